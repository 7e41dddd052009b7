//! The settings of ledgers, retention, compaction and the deletion of what is inactive.

use std::time::Duration;

use folio::Server;
use folio_broker::wait;

use super::delivery::assert_streams;
use super::{Case, End, MINUTE, ROUTE, SECOND, TOPIC, assert_after, publish, run, topic};
use crate::client::{Client, change};
use crate::compaction::{compact, compacted, put, values};

const MIN_AGE: &str = "managedLedgerMinLedgerRolloverTimeMinutes";
const MAX_AGE: &str = "managedLedgerMaxLedgerRolloverTimeMinutes";
const MAX_ENTRIES: &str = "managedLedgerMaxEntriesPerLedger";
const THRESHOLD: &str = "brokerServiceCompactionThresholdInBytes";
const THRESHOLD_INTERVAL: &str = "brokerServiceCompactionMonitorIntervalInSeconds";
const TOPIC_INTERVAL: &str = "brokerDeleteInactiveTopicsFrequencySeconds";
const SUBSCRIPTION_TIME: &str = "subscriptionExpirationTimeMinutes";
const SUBSCRIPTION_INTERVAL: &str = "subscriptionExpiryCheckIntervalInMinutes";

pub(super) const CASES: &[Case] = &[
    ("managedLedgerCacheSizeMB", cache),
    ("managedLedgerAddEntryHandoverMaxBatchItems", |end| assert_streams(end.server(&[]).address(), 200)),
    ("managedLedgerAddEntryHandoverMaxBatchBytesSize", |end| assert_streams(end.server(&[]).address(), 200)),
    ("managedLedgerMaxSizePerLedgerMbytes", |end| {
        rollover(&end.server(&[(MIN_AGE, "0")]), 1 << 20, end.only_if_low());
    }),
    (MAX_ENTRIES, |end| rollover(&end.server(&[(MIN_AGE, "0")]), 1, end.only_if_low())),
    (MIN_AGE, |end| {
        rollover(&end.server(&[(MAX_ENTRIES, "1"), (MAX_AGE, "2147483647")]), 1, end.time(MINUTE));
    }),
    (MAX_AGE, |end| rollover(&end.server(&[(MIN_AGE, "0")]), 1, end.time(MINUTE))),
    ("defaultRetentionTimeInMinutes", retention),
    ("defaultRetentionSizeInMB", retention),
    ("retentionCheckIntervalInSeconds", retention_after_unload),
    (THRESHOLD, automatic_compaction),
    (THRESHOLD_INTERVAL, automatic_compaction),
    ("topicCompactionTombstoneRetentionSeconds", tombstones),
    ("topicCompactionKeyMemoryMB", key_memory),
    (TOPIC_INTERVAL, inactive_topic),
    ("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", inactive_topic),
    (SUBSCRIPTION_TIME, inactive_subscription),
    (SUBSCRIPTION_INTERVAL, inactive_subscription),
];

#[test]
fn both_ends_have_their_effect() {
    run(CASES);
}

fn cache(end: &End) {
    let server = end.server(&[]);
    assert_streams(server.address(), 20);
    assert_eq!(topic(&server).ledger().cache().snapshot().storage_entries >= 20, end.is_low);
}

/// Asserts that messages go to a new ledger `delay` after one of `bytes` bytes.
fn rollover(server: &Server, bytes: usize, delay: Duration) {
    let mut producer = Client::producer(server, TOPIC);
    let first = producer.publish(0, &vec![7; bytes]);
    assert_after(delay, || producer.publish(1, b"message").ledger != first.ledger);
}

fn retention(end: &End) {
    let server = end.server(&[(MIN_AGE, "0"), (MAX_ENTRIES, "1")]);
    publish(&server, 3, 10);
    assert_after(end.only_if_low(), || topic(&server).ledger().statistics().entries < 3);
}

fn automatic_compaction(end: &End) {
    let server = end.server(&[(THRESHOLD, "1"), (THRESHOLD_INTERVAL, "1")]);
    put(&mut Client::producer(&server, TOPIC), "a=1 a=2");
    assert_after(end.only_if_low(), || topic(&server).compaction_status().entries == 1);
}

/// Checks whether a consumer that has read a value gets its deletion after two more runs.
fn tombstones(end: &End) {
    let server = end.server(&[]);
    let mut producer = Client::producer(&server, TOPIC);
    put(&mut producer, "a=1");
    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted(TOPIC, |_| ()));
    reader.flow(1);
    assert_eq!(reader.message().2, b"1");

    for messages in ["a= b=2", "c=3"] {
        put(&mut producer, messages);
        compact(&server);
    }
    let expected: &[&str] = if end.is_low { &["2", "3"] } else { &["", "2", "3"] };
    assert_eq!(values(&mut reader), expected);
}

/// Compacts more keys than the lowest memory holds.
fn key_memory(end: &End) {
    const KEYS: usize = 40;
    let server = end.server(&[]);
    let mut producer = Client::producer(&server, TOPIC);
    for value in ["old", "new"] {
        for index in 0..KEYS {
            put(&mut producer, &format!("{index}{}={value}", "k".repeat(30_000)));
        }
    }
    compact(&server);

    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted(TOPIC, |_| ()));
    assert_eq!(values(&mut reader), ["new"; KEYS]);
}

fn inactive_topic(end: &End) {
    let server = end.server(&[("brokerDeleteInactiveTopicsEnabled", "true"), (TOPIC_INTERVAL, "1")]);
    change(&server, "PUT", ROUTE, "");

    // The first check only starts the time.
    std::thread::sleep(SECOND);
    assert_after(end.time(SECOND), || wait(server.broker().topics()).unwrap().is_empty());
}

fn inactive_subscription(end: &End) {
    let server = end.server(&[(SUBSCRIPTION_TIME, "1"), (SUBSCRIPTION_INTERVAL, "1")]);
    change(&server, "PUT", &format!("{ROUTE}/subscription/s"), "");
    assert_after(end.time(MINUTE), || topic(&server).subscriptions().is_empty());
}

fn retention_after_unload(end: &End) {
    let server = end.server(&[("defaultRetentionTimeInMinutes", "0")]);
    publish(&server, 1, 1);

    change(&server, "PUT", &format!("{ROUTE}/unload"), "");
    assert_after(end.time(SECOND), || topic(&server).ledger().statistics().entries == 0);
}
