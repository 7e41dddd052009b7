//! Tests the statistics of topics, and the metrics.

pub(crate) mod ages;
mod reports;
mod stalls;

use folio::Server;
use folio_test_support::HANG_TIMEOUT;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, InitialPosition, KeyValue, SubscriptionType};
use folio_wire::{Entry, Metadata, message};
use serde_json::{Value, json};

use crate::client::{Client, ID, change, entry, http, send_entry, server};

const PAYLOAD: [u8; 100] = [7; 100];

/// Returns the stored size of `count` messages that [`publish`] sends.
fn bytes(count: u64) -> u64 {
    count * entry(0, &PAYLOAD).len() as u64
}

fn publish(server: &Server, topic: &str, count: u64) -> (Client, Vec<command::MessageId>) {
    let mut client = Client::producer(server, topic);
    let ids = (0..count).map(|sequence| client.publish(sequence, &PAYLOAD)).collect();
    (client, ids)
}

fn subscription(topic: &str, name: &str, kind: SubscriptionType, consumer: &str) -> command::Subscribe {
    message!(command::Subscribe {
        topic: topic.to_owned(),
        subscription: name.to_owned(),
        subscription_type: kind.into(),
        consumer_id: ID,
        consumer_name: Some(consumer.to_owned()),
        initial_position: Some(InitialPosition::Earliest.into()),
    })
}

fn join(server: &Server, request: command::Subscribe) -> Client {
    let mut client = Client::connect(server.address());
    client.succeed(&Command::Subscribe(request));
    client
}

fn receive(client: &mut Client, count: u32) {
    client.flow(count);
    (0..count).for_each(|_| drop(client.message()));
}

fn acknowledge(client: &mut Client, ids: &[command::MessageId]) {
    let ack = message!(command::Ack { consumer_id: ID, request_id: Some(1), message_ids: ids.to_vec() });
    assert!(
        matches!(client.request(&Command::Ack(ack)), Command::AckResponse(response) if response.error.is_none())
    );
}

fn leave(mut client: Client) {
    client.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
}

#[track_caller]
fn get(server: &Server, path: &str) -> Value {
    let (status, body) = http(server, "GET", path, "");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[track_caller]
fn stats(server: &Server, topic: &str) -> Value {
    get(server, &format!("persistent/public/default/{topic}/stats"))
}

/// Asserts that `actual` has the fields of `expected`, at any depth. Arrays must have the same length.
#[track_caller]
fn assert_has(actual: &Value, expected: &Value) {
    assert!(has(actual, expected), "expected {expected:#} in {actual:#}");
}

fn has(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(key, value)| has(&actual[key], value))
        }
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len() && actual.iter().zip(expected).all(|(one, other)| has(one, other))
        }
        _ => actual == expected,
    }
}

#[track_caller]
fn eventually(mut condition: impl FnMut() -> bool) {
    let started = std::time::Instant::now();
    while !condition() {
        assert!(started.elapsed() < HANG_TIMEOUT, "the condition never held");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
}

#[test]
fn stats_list_producers_subscriptions_and_consumers() {
    let server = server();
    let pair = |key: &str, value: &[u8]| message!(KeyValue { key: key.into(), value: value.into() });
    let mut request = subscription("orders", "billing", SubscriptionType::Failover, "a");
    request.metadata = vec![pair("team", b"shop"), pair("large", &[b'x'; 1_024]), pair("binary", b"\xff")];
    let mut active = join(&server, request);
    assert!(matches!(active.response(), Command::ActiveConsumerChange(_)));
    let (producer, ids) = publish(&server, "orders", 5);
    receive(&mut active, 3);
    acknowledge(&mut active, &ids[..1]);
    let _standby = join(&server, subscription("orders", "billing", SubscriptionType::Failover, "b"));
    let mut request = subscription("orders", "reader", SubscriptionType::Exclusive, "");
    request.durable = Some(false);
    let mut reader = join(&server, request);
    receive(&mut reader, 5);

    let address = |client: &Client| format!("/{}", client.0.local_addr().unwrap());
    let all = stats(&server, "orders");
    let billing = json!({
        "type": "Failover", "isDurable": true, "activeConsumerName": "a", "msgBacklog": 4, "backlogSize": bytes(4),
        "msgOutCounter": 3, "bytesOutCounter": bytes(3),
        "consumers": [
            { "consumerName": "a", "msgOutCounter": 3, "address": address(&active) },
            { "consumerName": "b", "msgOutCounter": 0 },
        ],
    });
    let expected = json!({
        "msgInCounter": 5, "bytesInCounter": bytes(5), "msgOutCounter": 8, "storageSize": bytes(5),
        "backlogSize": bytes(4), "deduplicationStatus": "Disabled", "backlogQuotaLimitSize": -1,
        "publishers": [{ "producerId": ID, "accessMode": "Shared", "address": address(&producer) }],
        "subscriptions": { "billing": billing, "reader": { "isDurable": false, "msgBacklog": 5, "msgOutCounter": 5 } },
    });
    assert_has(&all, &expected);
    let first = &all["subscriptions"]["billing"]["consumers"][0];
    assert_eq!(first["metadata"], json!({ "team": "shop", "binary": "\u{fffd}" }));
    assert!(humantime::parse_rfc3339(first["connectedSince"].as_str().unwrap()).unwrap().elapsed().is_ok());

    let brief =
        get(&server, "persistent/public/default/orders/stats?excludePublishers=true&excludeConsumers=true");
    assert_has(&brief, &json!({ "publishers": [], "subscriptions": { "billing": { "consumers": [] } } }));

    let position = |index: usize| format!("{}:{}", ids[index].ledger, ids[index].entry);
    let expected = json!({
        "entriesAddedCounter": 5, "numberOfEntries": 5, "totalSize": bytes(5), "lastConfirmedEntry": position(4),
        "state": "LedgerOpened", "ledgers": [{ "ledgerId": ids[0].ledger, "entries": 5, "size": bytes(5) }],
        "cursors": { "billing": { "markDeletePosition": position(0), "active": true } },
    });
    assert_has(&get(&server, "persistent/public/default/orders/internalStats"), &expected);

    leave(reader);
    leave(active);
    drop(producer);
    eventually(|| stats(&server, "orders")["publishers"] == json!([]));
    let billing = json!({ "msgOutCounter": 3, "consumers": [{ "consumerName": "b" }] });
    let expected = json!({ "msgOutCounter": 8, "subscriptions": { "billing": billing, "reader": null } });
    assert_has(&stats(&server, "orders"), &expected);
}

#[test]
fn counters_count_the_messages_of_a_batch_and_the_backlog_counts_entries() {
    let server = server();
    let (mut consumer, mut producer) = (Client::consumer(&server, "t", "s"), Client::producer(&server, "t"));
    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.messages_in_batch = Some(4);
    producer.write(&send_entry(0, &Entry::new(metadata, &PAYLOAD).encode().unwrap()));
    producer.receipt(0);
    receive(&mut consumer, 1);
    let expected =
        json!({ "msgInCounter": 4, "msgOutCounter": 4, "subscriptions": { "s": { "msgBacklog": 1 } } });
    assert_has(&stats(&server, "t"), &expected);
}

#[test]
fn counters_restart_with_a_new_subscription_or_topic_instance() {
    let server = server();
    let _published = publish(&server, "t", 3);
    let consume = |count| {
        let mut consumer = Client::consumer(&server, "t", "s");
        receive(&mut consumer, count);
        leave(consumer);
    };
    let delivered = || {
        let stats = stats(&server, "t");
        [&stats, &stats["subscriptions"]["s"]].map(|part| part["msgOutCounter"].as_u64().unwrap())
    };
    consume(3);
    consume(2);
    assert_eq!(delivered(), [5, 5]);
    folio_broker::wait(server.broker().unsubscribe("t", "s")).unwrap();
    leave(Client::consumer(&server, "t", "s"));
    assert_eq!(delivered(), [5, 0]);
    consume(1);
    assert_eq!(delivered(), [6, 1]);
    folio_broker::wait(server.broker().unload_topic("t")).unwrap();
    assert_eq!(delivered(), [0, 0]);
}

#[test]
fn consumers_with_one_name_get_their_own_statistics() {
    let server = server();
    let mut clients =
        [(); 2].map(|()| join(&server, subscription("t", "s", SubscriptionType::Shared, "twin")));
    let (_producer, ids) = publish(&server, "t", 3);
    receive(&mut clients[0], 1);
    receive(&mut clients[1], 2);
    for (client, unacked) in clients.iter_mut().zip([1, 2]) {
        let address = format!("/{}", client.0.local_addr().unwrap());
        eventually(|| {
            let request = Command::ConsumerStats(message!(command::ConsumerStats { consumer_id: ID }));
            let Command::ConsumerStatsResponse(own) = client.request(&request) else {
                panic!("no statistics")
            };
            assert_eq!((own.address(), own.backlog(), own.subscription_type()), (&*address, 3, "Shared"));
            own.unacked_messages() == unacked
        });
    }
    let consumers = json!([{ "unackedMessages": 1 }, { "unackedMessages": 2 }]);
    assert_has(&stats(&server, "t")["subscriptions"]["s"]["consumers"], &consumers);

    // No permit or message follows, so nothing else wakes the dispatcher.
    acknowledge(&mut clients[1], &ids[1..]);
    let consumers = json!([{ "unackedMessages": 1 }, { "unackedMessages": 0 }]);
    let expected = json!({ "unackedMessages": 1, "consumers": consumers });
    eventually(|| has(&stats(&server, "t")["subscriptions"]["s"], &expected));
}

#[test]
fn partitioned_stats_sum_the_partitions() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/p/partitions", "3");
    change(&server, "PUT", "persistent/public/default/p/properties", r#"{"owner": "shop"}"#);
    let quota = r#"{"limitSize": 50000, "policy": "producer_exception"}"#;
    change(&server, "POST", "namespaces/public/default/backlogQuota", quota);
    let _clients = [("p-partition-0", 2), ("p-partition-1", 3)].map(|(partition, count)| {
        let mut consumer = join(&server, subscription(partition, "s", SubscriptionType::Shared, "worker"));
        let published = publish(&server, partition, count);
        receive(&mut consumer, 2);
        (consumer, published)
    });
    let partition = |index: u32| format!("persistent://public/default/p-partition-{index}");
    let expected = json!({
        "msgInCounter": 5, "storageSize": bytes(5), "backlogSize": bytes(5), "backlogQuotaLimitSize": 50_000,
        "metadata": { "partitions": 3, "properties": { "owner": "shop" } },
        "subscriptions": { "s": { "msgBacklog": 5, "consumers": [{ "consumerName": "worker", "msgOutCounter": 4 }] } },
        "partitions": {
            partition(0): { "msgInCounter": 2 }, partition(1): { "msgInCounter": 3 }, partition(2): { "msgInCounter": 0 },
        },
    });
    assert_has(&get(&server, "persistent/public/default/p/partitioned-stats"), &expected);
    let sum = get(&server, "persistent/public/default/p/partitioned-stats?perPartition=false");
    assert_eq!((&sum["msgInCounter"], &sum["partitions"]), (&json!(5), &json!({})));
    let internal = get(&server, "persistent/public/default/p/partitioned-internalStats");
    assert_has(&internal, &json!({ "partitions": { partition(1): { "numberOfEntries": 3 } } }));
}

#[test]
fn non_persistent_topics_list_subscriptions_by_their_names() {
    let (server, topic) = (server(), "non-persistent://public/default/live");
    let mut consumer = Client::consumer(&server, topic, "s");
    let _published = publish(&server, topic, 2);
    receive(&mut consumer, 2);
    let all = get(&server, "non-persistent/public/default/live/stats");
    let subscription = json!({ "isDurable": false, "msgOutCounter": 2, "msgBacklog": 0 });
    assert_has(
        &all,
        &json!({ "msgInCounter": 2, "storageSize": null, "subscriptions": { "s": subscription } }),
    );
    assert_eq!(all["subscriptions"].as_object().unwrap().len(), 1);
    let internal = get(&server, "non-persistent/public/default/live/internalStats");
    assert_eq!(internal, json!({ "entriesAddedCounter": 2, "cursors": { "s": {} } }));
}

#[test]
fn bad_requests_are_refused_and_create_nothing() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/p/partitions", "1");
    let _published = publish(&server, "plain", 1);
    let before = folio_broker::wait(server.broker().topics()).unwrap();
    for (path, expected) in [
        ("missing/stats", 404),
        ("missing/internalStats", 404),
        ("missing/partitioned-stats", 404),
        ("plain/partitioned-stats", 404),
        ("plain/partitioned-internalStats", 404),
        ("p/stats", 404),
        ("p-partition-1/stats", 404),
        ("p-partition-0/stats", 200),
        ("plain/stats?excludeConsumers=maybe", 400),
    ] {
        let (status, body) = http(&server, "GET", &format!("persistent/public/default/{path}"), "");
        assert_eq!((status, body.contains("reason")), (expected, expected != 200), "{path}: {body}");
    }
    assert_eq!(folio_broker::wait(server.broker().topics()).unwrap(), before);
}

#[test]
fn forced_unsubscribe_removes_a_non_durable_subscription_with_all_its_consumers() {
    let server = server();
    let [mut first, mut second] = ["a", "b"].map(|name| {
        let mut request = subscription("t", "s", SubscriptionType::Shared, name);
        request.durable = Some(false);
        join(&server, request)
    });
    first.succeed(&Command::Unsubscribe(message!(command::Unsubscribe {
        consumer_id: ID,
        force: Some(true)
    })));
    assert!(matches!(second.response(), Command::CloseConsumer(_)));
    assert_eq!(stats(&server, "t")["subscriptions"], json!({}));
}
