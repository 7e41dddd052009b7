//! Compaction through the admin API and the binary protocol.

mod copies;
mod repair;
mod reports;

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, SubscriptionType};
use folio_wire::{Batch, BatchMessage, Entry, Metadata};
use serde_json::{Value, json};

use crate::client::{Client, ID, assert_not_allowed, change, http, send_entry, server, subscribe};

const T: &str = "persistent/public/default/prices";

fn get(server: &Server, path: &str) -> Value {
    let (status, body) = http(server, "GET", path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap_or_default()
}

/// Publishes each `KEY=VALUE` of `messages`.
pub(crate) fn put(producer: &mut Client, messages: &str) {
    for (key, value) in messages.split(' ').map(|text| text.split_once('=').unwrap()) {
        let mut metadata = Metadata::new("producer", 0, 1);
        metadata.partition_key = Some(key.as_bytes());
        producer.write(&send_entry(0, &Entry::new(metadata, value.as_bytes()).encode().unwrap()));
        producer.receipt(0);
    }
}

pub(crate) fn await_run(server: &Server, topic: &str) -> Value {
    let path = format!("{topic}/compaction");
    wait_until("the run has ended", || get(server, &path)["status"] != "RUNNING");
    get(server, &path)
}

pub(crate) fn compact(server: &Server) {
    change(server, "PUT", &format!("{T}/compaction"), "");
    assert_eq!(await_run(server, T), json!({ "status": "SUCCESS", "lastError": "" }));
}

pub(crate) fn compacted(topic: &str, change: impl FnOnce(&mut command::Subscribe)) -> Command {
    let Command::Subscribe(mut request) = subscribe(topic, "table", ID) else { unreachable!() };
    (request.read_compacted, request.durable) = (Some(true), Some(false));
    change(&mut request);
    Command::Subscribe(request)
}

/// Returns the values that a compacted consumer receives up to its last message ID.
pub(crate) fn values(reader: &mut Client) -> Vec<String> {
    let (last, mut values) = (reader.last_message_id(), Vec::new());
    reader.flow(10_000);
    let mut is_complete = last.entry < 0;
    while !is_complete {
        let (message, _, payload) = reader.message();
        is_complete = (message.message_id.ledger, message.message_id.entry) >= (last.ledger, last.entry);
        values.push(String::from_utf8(payload).unwrap());
    }
    reader
        .succeed(&Command::CloseConsumer(folio_wire::message!(command::ConsumerRequest { consumer_id: ID })));
    values
}

fn read(server: &Server) -> Vec<String> {
    let mut reader = Client::connect(server.address());
    wait_until("the reader is accepted", || match reader.request(&compacted("prices", |_| ())) {
        Command::Success(_) => true,
        Command::Error(error) if error.error() == command::ErrorCode::ServiceNotReady => false,
        other => panic!("{other:?}"),
    });
    values(&mut reader)
}

#[test]
fn a_run_shows_in_the_status_and_the_statistics() {
    let (server, path) = (server(), format!("{T}/compaction"));
    assert_eq!(["PUT", "GET"].map(|method| http(&server, method, &path, "").0), [404; 2]);
    let mut producer = Client::producer(&server, "prices");
    assert_eq!(get(&server, &path), json!({ "status": "NOT_RUN", "lastError": "" }));
    assert_eq!(get(&server, &format!("{T}/internalStats"))["compactedLedger"]["ledgerId"], -1);
    put(&mut producer, "a=1 b=2 a=3 c=4 c=");
    compact(&server);
    assert_eq!(read(&server), ["2", "3"]);
    put(&mut producer, "a=5");

    let stats = get(&server, &format!("{T}/stats"));
    assert_eq!(stats["compaction"]["lastCompactionRemovedEventCount"], 3);
    assert!(stats["compaction"]["lastCompactionSucceedTimestamp"].as_u64() > Some(0));
    assert_eq!(
        (&stats["subscriptions"]["__compaction"]["msgBacklog"], &stats["backlogSize"]),
        (&json!(1), &json!(0))
    );
    assert_eq!(get(&server, &format!("{T}/internalStats"))["compactedLedger"]["entries"], 2);
    assert_eq!(get(&server, "persistent/public/default"), json!(["persistent://public/default/prices"]));
}

#[test]
fn values_outlive_truncation_until_their_subscription_is_deleted() {
    let (server, subscription) = (server(), format!("{T}/subscription/__compaction"));
    put(&mut Client::producer(&server, "prices"), "a=1 a=2");
    compact(&server);
    change(&server, "PUT", &format!("{T}/unload"), "");
    change(&server, "DELETE", &format!("{T}/truncate"), "");
    assert_eq!(get(&server, &format!("{T}/internalStats"))["numberOfEntries"], 0);
    // A real subscription of that name comes first.
    for request in ["PUT", "DELETE"] {
        change(&server, request, &subscription, "");
    }
    assert_eq!(get(&server, &format!("{T}/subscriptions")), json!(["__compaction"]));
    assert_eq!(read(&server), ["2"]);
    change(&server, "DELETE", &subscription, "");
    assert_eq!((read(&server).len(), http(&server, "DELETE", &subscription, "").0), (0, 404));
}

#[test]
fn each_partition_is_compacted() {
    let server = server();
    change(&server, "PUT", &format!("{T}/partitions"), "2");
    for index in 0..2 {
        put(&mut Client::producer(&server, &format!("prices-partition-{index}")), "a=1 a=2");
    }
    change(&server, "PUT", &format!("{T}/compaction"), "");
    assert_eq!(http(&server, "GET", &format!("{T}/compaction"), "").0, 404);
    for index in 0..2 {
        assert_eq!(await_run(&server, &format!("{T}-partition-{index}"))["status"], "SUCCESS");
    }
    let stats = get(&server, &format!("{T}/partitioned-stats"));
    assert_eq!(stats["compaction"]["lastCompactionRemovedEventCount"], 2);
    change(&server, "POST", &format!("{T}/partitions"), "3");
    assert_eq!(get(&server, &format!("{T}-partition-2/subscriptions")), json!([]));
}

#[test]
fn only_ordered_subscriptions_of_persistent_topics_read_compacted() {
    let server = server();
    let mut client = Client::connect(server.address());
    for (topic, kind) in [
        ("prices", SubscriptionType::Shared),
        ("prices", SubscriptionType::KeyShared),
        ("non-persistent://public/default/prices", SubscriptionType::Exclusive),
    ] {
        let request = compacted(topic, |request| request.set_subscription_type(kind));
        assert_not_allowed(&client.request(&request), "`readCompacted` needs");
    }
    assert_eq!(get(&server, "persistent/public/default"), json!([]));
}

#[test]
fn thresholds_come_from_the_topic_the_namespace_and_the_server() {
    let builder = Server::builder().set("brokerServiceCompactionThresholdInBytes", "1000000").unwrap();
    let server =
        builder.set("brokerServiceCompactionMonitorIntervalInSeconds", "1").unwrap().in_memory().unwrap();
    let (namespace, topic) =
        ("namespaces/public/default/compactionThreshold", format!("{T}/compactionThreshold"));
    let applied = || get(&server, &format!("{topic}?applied=true"));
    put(&mut Client::producer(&server, "prices"), "a=1 a=2");
    assert_eq!(
        (get(&server, namespace), get(&server, &topic), applied()),
        (Value::Null, Value::Null, json!(1_000_000))
    );
    assert_eq!([http(&server, "PUT", namespace, "-1").0, http(&server, "POST", &topic, "-1").0], [412; 2]);
    change(&server, "POST", &topic, "0");
    change(&server, "PUT", namespace, "10");
    assert_eq!(
        (applied(), &get(&server, "namespaces/public/default")["compaction_threshold"]),
        (json!(0), &json!(10))
    );
    change(&server, "DELETE", &topic, "");
    wait_until("the topic is compacted", || get(&server, &format!("{T}/compaction"))["status"] == "SUCCESS");
    assert_eq!(read(&server), ["2"]);
}

#[test]
fn one_run_by_hand_does_not_retain_the_log_forever() {
    let mut builder = Server::builder();
    for (name, value) in [
        ("brokerServiceCompactionMonitorIntervalInSeconds", "1"),
        ("defaultRetentionTimeInMinutes", "0"),
        ("defaultRetentionSizeInMB", "0"),
        ("retentionCheckIntervalInSeconds", "1"),
    ] {
        builder = builder.set(name, value).unwrap();
    }
    let server = builder.in_memory().unwrap();
    let mut producer = Client::producer(&server, "prices");
    put(&mut producer, "a=1");
    compact(&server);
    for value in 2..=100 {
        put(&mut producer, &format!("a={value}"));
    }

    // Only closed ledgers are trimmed.
    change(&server, "PUT", &format!("{T}/unload"), "");
    wait_until("the log is trimmed", || get(&server, &format!("{T}/internalStats"))["numberOfEntries"] == 0);
    assert_eq!(read(&server), ["100"]);
}

#[test]
fn a_compacted_topic_is_not_deleted_as_inactive() {
    let builder = Server::builder().set("brokerDeleteInactiveTopicsFrequencySeconds", "1").unwrap();
    let server = builder.in_memory().unwrap();
    for topic in ["prices", "unused"] {
        put(&mut Client::producer(&server, topic), "a=1");
    }
    compact(&server);
    change(
        &server,
        "POST",
        "namespaces/public/default/retention",
        r#"{"retentionTimeInMinutes":0,"retentionSizeInMB":0}"#,
    );
    let policy = r#"{"deleteWhileInactive":true,"maxInactiveDurationSeconds":0,
                     "inactiveTopicDeleteMode":"delete_when_subscriptions_caught_up"}"#;
    change(&server, "POST", "namespaces/public/default/inactiveTopicPolicies", policy);
    wait_until("the other topic is deleted", || {
        !get(&server, "persistent/public/default").to_string().contains("unused")
    });
    assert_eq!(read(&server), ["1"]);
}

#[test]
fn the_pulsar_crate_receives_no_deleted_value_from_a_compressed_batch() {
    assert_eq!(read_halved_batch_with_pulsar_crate(300), [0, 300]);
    assert_eq!(read_halved_batch_with_pulsar_crate(400_000), [0, 400_000]);
    assert_eq!(read_halved_batch_with_pulsar_crate(2 << 20), [0, 2 << 20]);
}

/// Deletes the first of a batch's two keys, and returns the sizes of the values that a compacted reader receives.
fn read_halved_batch_with_pulsar_crate(value_bytes: usize) -> Vec<usize> {
    // The values compress so well that the snapshot keeps the original entry.
    let value = vec![b'x'; value_bytes];
    let mut plain = Vec::new();
    for key in ["deleted", "live"] {
        let mut message = BatchMessage::new(&value);
        message.partition_key = Some(key.as_bytes());
        message.encode_into(&mut plain).unwrap();
    }
    let compressed = lz4_flex::block::compress(&plain);
    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.messages_in_batch = Some(2);
    metadata.compression = 1;
    metadata.uncompressed_bytes = plain.len().try_into().unwrap();

    let server = server();
    let mut producer = Client::producer(&server, "prices");
    producer.write(&send_entry(0, &Entry::new(metadata, &compressed).encode().unwrap()));
    producer.receipt(0);
    put(&mut producer, "deleted= last=1");
    compact(&server);

    let mut reader = Client::pulsar_rs(&server);
    reader.succeed(&compacted("prices", |_| ()));
    reader.flow(10);
    let (_, bytes) = reader.read().unwrap();
    assert!(bytes.len() < 100_000, "a large batch should stay compressed");

    let entry = Entry::parse(&bytes).unwrap();
    let payload = folio_wire::decompress(&entry.metadata, entry.payload, u32::MAX).unwrap();
    Batch::new(2, &payload).map(|message| message.unwrap().payload.len()).collect()
}
