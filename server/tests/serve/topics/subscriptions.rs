//! The admin routes for subscriptions.

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;
use folio_wire::{Entry, Metadata};
use serde_json::json;

use super::{ORDERS, get, orders};
use crate::client::{Client, ID, change, http, send_entry, server, subscribe};

/// Publishes "0", "1" and so on with the given publish times, and returns their ledger.
pub(super) fn publish(server: &Server, topic: &str, times_ms: &[u64]) -> i64 {
    let mut producer = Client::producer(server, topic);
    let ids = (0..).zip(times_ms).map(|(index, time_ms)| {
        let entry = Entry::new(Metadata::new("p", index, *time_ms), index.to_string().as_bytes()).encode();
        producer.write(&send_entry(index, &entry.unwrap()));
        producer.receipt(index)
    });
    ids.collect::<Vec<_>>()[0].ledger
}

/// Returns the joined payloads of the backlog of `subscription`, which is the path of one.
fn backlog(server: &Server, subscription: &str) -> String {
    let path = |position| format!("{subscription}/position/{position}?createIfMissing=false");
    let responses = (1..).map(|position| http(server, "GET", &path(position), ""));
    responses.take_while(|(status, _)| *status != 404).take(20).map(|(_, payload)| payload).collect()
}

fn id(ledger: i64, entry: i64) -> String {
    json!({ "ledgerId": ledger, "entryId": entry }).to_string()
}

fn consumer(server: &Server, topic: &str, kind: SubscriptionType, is_durable: bool) -> Client {
    let Command::Subscribe(mut request) = subscribe(topic, "s", ID) else { unreachable!() };
    (request.subscription_type, request.durable) = (kind.into(), Some(is_durable));
    let mut client = Client::connect(server.address());
    client.succeed(&Command::Subscribe(request));
    client
}

#[track_caller]
fn assert_consumer_closed(consumer: &mut Client) {
    let mut responses = std::iter::repeat_with(|| consumer.response());
    let response = responses.find(|response| !matches!(response, Command::ActiveConsumerChange(_)));
    assert!(matches!(response, Some(Command::CloseConsumer(_))), "{response:?}");
}

#[test]
fn a_new_subscription_starts_at_the_given_id() {
    let server = server();
    let ledger = publish(&server, "orders", &[1; 3]);
    for (name, body, expected) in [
        ("earliest", id(-1, -1), "012"),
        ("middle", id(ledger, 1), "12"),
        ("latest", id(i64::MAX, i64::MAX), ""),
        ("a%2Bb%252Bc", "null".to_owned(), ""),
    ] {
        let subscription = orders(&format!("subscription/{name}"));
        change(&server, "PUT", &subscription, &body);
        assert_eq!(http(&server, "PUT", &subscription, &id(-1, -1)).0, 409);
        assert_eq!(backlog(&server, &subscription), expected);
    }
    assert_eq!(get(&server, &orders("subscriptions")), json!(["a b+c", "earliest", "latest", "middle"]));
}

#[test]
fn skips_expiries_and_resets_move_a_subscription_and_survive_a_restart() {
    let directory = TempDir::new("serve-subscriptions");
    let server = Server::builder().open(directory.path()).unwrap();
    let (subscription, future) = (orders("subscription/s"), u64::MAX / 2);
    change(&server, "PUT", &subscription, "");
    let ledger = publish(&server, "orders", &[10, 20, 30, future, future]);
    let excluded = json!({ "ledgerId": ledger, "entryId": 1, "excluded": true }).to_string();
    for (route, body, expected) in [
        ("skip/2", String::new(), "234"),
        ("resetcursor", id(ledger, 1), "1234"),
        ("resetcursor", excluded, "234"),
        ("skip_all", String::new(), ""),
        (&*format!("resetcursor/{future}"), String::new(), "34"),
        // The server has stored all messages since this time, whatever their publish times say.
        ("resetcursor/20", String::new(), "01234"),
        ("resetcursor/-5", String::new(), "01234"),
        ("expireMessages", id(ledger, 0), "1234"),
        ("expireMessages", id(-1, -1), "1234"),
        ("expireMessages/99999999999", String::new(), "1234"),
        ("expireMessages/60", String::new(), "34"),
        ("expireMessages", id(ledger, 4), ""),
        ("resetcursor", id(-1, -1), "01234"),
        ("resetcursor", id(i64::MAX, i64::MAX), ""),
        ("resetcursor", id(ledger, 2), "234"),
    ] {
        change(&server, "POST", &format!("{subscription}/{route}"), &body);
        assert_eq!(backlog(&server, &subscription), expected, "{route} {body}");
    }
    assert_eq!(http(&server, "POST", &format!("{subscription}/expireMessages"), &id(ledger, 5)).0, 409);
    assert_eq!(http(&server, "POST", &format!("{subscription}/skip/-1"), "").0, 400);
    server.shutdown().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(backlog(&server, &subscription), "234");
}

#[test]
fn expiry_stops_at_the_first_recent_message() {
    let server = server();
    change(&server, "PUT", &orders("subscription/s"), "");
    publish(&server, "orders", &[1, u64::MAX / 2, 1, 1, 1]);
    change(&server, "POST", &orders("all_subscription/expireMessages/60"), "");
    assert_eq!(backlog(&server, &orders("subscription/s")), "1234");
}

#[test]
fn requests_work_with_connected_consumers_of_any_type() {
    use SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
    let server = server();
    let subscription = orders("subscription/s");
    publish(&server, "orders", &[1; 3]);
    for (kind, is_durable) in
        [Exclusive, Failover, Shared, KeyShared].into_iter().flat_map(|kind| [(kind, true), (kind, false)])
    {
        let mut first = consumer(&server, "orders", kind, is_durable);
        assert_eq!(get(&server, &orders("subscriptions")), json!(["s"]));
        assert_eq!(http(&server, "PUT", &subscription, "").0, 409);
        change(&server, "POST", &format!("{subscription}/skip/2"), "");
        assert_eq!(backlog(&server, &subscription), "2");
        change(&server, "POST", &format!("{subscription}/resetcursor/0"), "");
        assert_consumer_closed(&mut first);
        assert_eq!(backlog(&server, &subscription), "012");

        let mut second = consumer(&server, "orders", kind, is_durable);
        assert_eq!(http(&server, "DELETE", &subscription, "").0, 412);
        change(&server, "DELETE", &format!("{subscription}?force=true"), "");
        assert_consumer_closed(&mut second);
        assert_eq!(get(&server, &orders("subscriptions")), json!([]));
    }
}

#[test]
fn skipped_messages_are_not_delivered_to_a_connected_consumer() {
    let server = server();
    let mut consumer = consumer(&server, "orders", SubscriptionType::Shared, true);
    publish(&server, "orders", &[1; 3]);
    change(&server, "POST", &orders("subscription/s/skip/2"), "");
    consumer.flow(10);
    assert_eq!(consumer.message().2, b"2");
}

#[test]
fn a_subscription_of_a_non_persistent_topic_is_listed_and_deleted_by_its_name() {
    const TOPIC: &str = "non-persistent/a/b/t";
    let server = server();
    let mut consumers =
        [(); 2].map(|()| consumer(&server, "non-persistent://a/b/t", SubscriptionType::Shared, true));
    assert_eq!(get(&server, &format!("{TOPIC}/subscriptions")), json!(["s"]));
    change(&server, "DELETE", &format!("{TOPIC}/subscription/s?force=true"), "");
    consumers.iter_mut().for_each(assert_consumer_closed);
    assert_eq!(get(&server, &format!("{TOPIC}/subscriptions")), json!([]));
}

#[test]
fn requests_cover_all_partitions_or_none() {
    let server = server();
    let subscription = orders("subscription/s");
    let backlogs =
        || [0, 1].map(|index| backlog(&server, &format!("{ORDERS}-partition-{index}/subscription/s")));
    change(&server, "PUT", &orders("partitions"), "2");
    change(&server, "PUT", &subscription, "");
    publish(&server, "orders-partition-0", &[1, 2]);
    publish(&server, "orders-partition-1", &[2]);
    for (route, expected) in [
        ("skip_all", ["", ""]),
        ("resetcursor/2", ["01", "0"]),
        ("expireMessages/0", ["01", "0"]),
        ("expireMessages/1", ["", ""]),
        ("resetcursor/0", ["01", "0"]),
    ] {
        change(&server, "POST", &format!("{subscription}/{route}"), "");
        assert_eq!(backlogs(), expected, "{route}");
    }
    let _consumer = Client::consumer(&server, "orders-partition-1", "s");
    assert_eq!(http(&server, "DELETE", &subscription, "").0, 412);
    assert_eq!(backlogs(), ["01", "0"]);
    change(&server, "DELETE", &format!("{subscription}?force=true"), "");
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));
}

#[test]
fn a_reset_into_a_batch_redelivers_only_the_rest_of_it() {
    let server = server();
    change(&server, "PUT", &orders("subscription/s"), "");
    let mut metadata = Metadata::new("p", 0, 1);
    metadata.messages_in_batch = Some(3);
    let mut producer = Client::producer(&server, "orders");
    producer.write(&send_entry(0, &Entry::new(metadata, b"batch").encode().unwrap()));
    let ledger = producer.receipt(0).ledger;
    assert_eq!(get(&server, &orders("lastMessageId"))["batchIndex"], 2);
    producer.publish(3, b"next");
    for (index, excluded, expected) in [
        (1, false, (0, vec![0b110])),
        (1, true, (0, vec![0b100])),
        (2, true, (3, vec![])),
        (0, false, (0, vec![])),
    ] {
        let target = json!({ "ledgerId": ledger, "entryId": 0, "batchIndex": index, "excluded": excluded });
        change(&server, "POST", &orders("subscription/s/resetcursor"), &target.to_string());
        let mut consumer = Client::consumer(&server, "orders", "s");
        consumer.flow(1);
        let (message, sequence_id, _) = consumer.message();
        assert_eq!((sequence_id, message.ack_set), expected);
    }
}

#[test]
fn internal_cursors_are_not_subscriptions() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    publish(&server, "orders", &[1]);
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));
    assert_eq!(http(&server, "POST", &orders("subscription/folio.deduplication/skip_all"), "").0, 404);
    assert_eq!(http(&server, "DELETE", &orders("subscription/folio.deduplication"), "").0, 404);
}
