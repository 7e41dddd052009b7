//! Measuring backlogs, checking their quotas, and describing and trimming ledgers.

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};
use serde_json::{Value, json};

use super::{ORDERS, fetch, get, orders};
use crate::client::{Client, ID, change, entry, frame, http, send, send_entry, server};

fn analyze(server: &Server, start: &Value) -> Value {
    let (status, body) = http(server, "POST", &orders("subscription/s/analyzeBacklog"), &start.to_string());
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn an_analysis_counts_the_messages_of_the_unacknowledged_entries() {
    let server = server();
    let mut consumer = Client::consumer(&server, "orders", "s");
    let empty = analyze(&server, &Value::Null);
    assert!(empty["entries"] == 0 && empty.get("firstMessageId").is_none(), "{empty}");

    let mut producer = Client::producer(&server, "orders");
    let mut ids = Vec::new();
    for (sequence_id, size) in [(0, Some(2)), (10, Some(4)), (20, Some(8)), (30, None)] {
        let mut metadata = Metadata::new("producer", sequence_id, 1);
        metadata.messages_in_batch = size;
        producer.write(&send_entry(sequence_id, &Entry::new(metadata, &[0; 100]).encode().unwrap()));
        ids.push(producer.receipt(sequence_id));
    }
    let ledger = ids[0].ledger;

    // Only the last message of the second batch stays unacknowledged.
    ids[1].ack_set = vec![0b1000];
    let ack = message!(command::Ack { consumer_id: ID, message_ids: ids[..3].to_vec(), request_id: Some(1) });
    consumer.write(&frame(&Command::Ack(ack), &[]));
    assert!(matches!(consumer.response(), Command::AckResponse(_)));

    for (start, entries, messages, first) in [
        (Value::Null, 2, 5, 1),
        (json!("earliest"), 3, 7, 0),
        (json!({ "ledgerId": ledger, "entryId": 2 }), 1, 1, 3),
    ] {
        let result = analyze(&server, &start);
        assert_eq!([&result["entries"], &result["messages"]], [entries, messages], "{start}");
        assert_eq!(result["firstMessageId"], format!("{ledger}:{first}"));
        assert_eq!(result["lastMessageId"], format!("{ledger}:3"));
        assert_eq!(result["aborted"], false);
    }
    assert_eq!(analyze(&server, &json!("latest")), empty);

    consumer.flow(100);
    assert_eq!([consumer.message().1, consumer.message().1], [10, 30]);
}

#[test]
fn an_analysis_stops_at_its_limit_and_the_command_resumes_it() {
    let server = server();
    change(&server, "PUT", &orders("subscription/s"), "");
    let mut producer = Client::producer(&server, "orders");
    for first in (0..10_500).step_by(500) {
        producer.write(&(first..first + 500).flat_map(|id| send(id, b"m")).collect::<Vec<_>>());
        (first..first + 500).for_each(|id| drop(producer.receipt(id)));
    }

    let partial = analyze(&server, &Value::Null);
    assert!(partial["aborted"] == true && partial["entries"].as_u64().unwrap() <= 10_000, "{partial}");

    let output = std::process::Command::new(env!("CARGO_BIN_EXE_folio"))
        .args(["admin", "--admin-url", &format!("http://{}", server.http_address())])
        .args("topics analyze-backlog orders -s s -b 99999 -q".split(' '))
        .output()
        .unwrap();
    let total: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(total["aborted"] == false && total["messages"] == 10_500, "{total}");
    assert_eq!(total["firstMessageId"], partial["firstMessageId"]);
}

#[test]
fn trimming_deletes_only_the_ledgers_that_are_neither_needed_nor_retained() {
    let server = Server::builder().set("retentionCheckIntervalInSeconds", "0").unwrap().in_memory().unwrap();
    change(&server, "PUT", &orders("subscription/s"), "");
    let ledgers = [0, 1].map(|sequence_id| {
        let id = Client::producer(&server, "orders").publish(sequence_id, b"message");
        change(&server, "PUT", &orders("unload"), "");
        id.ledger
    });
    change(&server, "POST", &orders("subscription/s/skip/1"), "");
    let size = entry(0, b"message").len();
    let first_id = json!({ "ledgerId": ledgers[0], "entryId": 0 });

    assert_eq!(http(&server, "POST", &orders("trim"), "").0, 200);
    let info = get(&server, &orders("internal-info"));
    assert_eq!(
        info["ledgers"][0],
        json!({ "ledgerId": ledgers[0], "entries": 1, "size": size, "isOffloaded": false })
    );
    assert_eq!(info["cursors"], json!({ "s": { "markDelete": first_id } }));
    assert_eq!(http(&server, "PUT", &orders("backlogSize"), &first_id.to_string()), (200, size.to_string()));

    change(&server, "PUT", &orders("unload"), "");
    let nothing = r#"{"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}"#;
    change(&server, "POST", "namespaces/public/default/retention", nothing);
    assert_eq!(http(&server, "POST", &orders("trim"), "").0, 200);

    // Any other request would open the topic, which also trims it.
    wait_until("the acknowledged ledger is deleted", || {
        let mut oldest = None;
        server.broker().visit_open_topics(|topic| oldest = Some(topic.ledger().ledger_sizes()[0].0));
        oldest == Some(ledgers[1])
    });

    let last = fetch(&server, "POST", &orders("terminate"));
    assert_eq!(get(&server, &orders("internal-info"))["terminatedPosition"]["ledgerId"], last["ledgerId"]);
}

#[test]
fn the_quota_check_evicts_a_backlog_that_is_slightly_too_large() {
    let server = server();
    change(&server, "PUT", &orders("subscription/s"), "");
    let payload = [0; 1_000];
    let quota = json!({ "limitSize": 50 * entry(0, &payload).len(), "policy": "consumer_backlog_eviction" });
    change(&server, "POST", &orders("backlogQuota"), &quota.to_string());
    let backlog = || get(&server, &orders("stats"))["subscriptions"]["s"]["msgBacklog"].as_u64().unwrap();

    let mut producer = Client::producer(&server, "orders");
    for sequence_id in 0..54 {
        producer.publish(sequence_id, &payload);
    }
    assert!(backlog() > 50);

    change(&server, "GET", "brokers/backlog-quota-check", "");
    wait_until("the oldest messages are evicted", || backlog() <= 50);
}

#[test]
fn the_routes_need_an_existing_persistent_topic() {
    let server = server();
    change(&server, "PUT", &format!("non-{ORDERS}"), "");
    change(&server, "PUT", &format!("{ORDERS}-wide/partitions"), "2");

    for (method, route, of_partitioned) in [
        ("POST", "subscription/s/analyzeBacklog", 405),
        ("PUT", "backlogSize", 405),
        ("POST", "trim", 200),
        ("GET", "internal-info", 200),
    ] {
        let topics = [ORDERS.to_owned(), format!("non-{ORDERS}"), format!("{ORDERS}-wide")];
        let statuses =
            topics.map(|topic| http(&server, method, &format!("{topic}/{route}"), r#""earliest""#).0);
        assert_eq!(statuses, [404, 405, of_partitioned], "{route}");
    }
    assert!(server.broker().open_topics().is_empty());
}
