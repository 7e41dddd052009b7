//! Situations in which other brokers have failed, each on files and in a cluster. The numbers are those of the reports
//! in apache/pulsar, unless they name another project.

use std::time::Duration;

use folio_broker::client::{Consumer, Received};
use folio_broker::{
    Broker, BrokerOptions, CompactionOptions, ConsumerOptions, Position, Publish, Published,
    SubscriptionOptions, SubscriptionType, Topic, TopicPolicies, wait,
};
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::{HANG_TIMEOUT, TempDir, wait_until};
use folio_wire::{BatchMessage, Entry, Metadata};

const TOPIC: &str = "prices";

/// Runs `test` with a broker that trims each three entries as soon as it may, and compacts only on request.
fn on_each_store(test: impl Fn(&Broker)) {
    on_each_store_checked(Duration::ZERO, test);
}

/// Like [`on_each_store`], with a broker that checks for due runs at `interval`.
fn on_each_store_checked(interval: Duration, test: impl Fn(&Broker)) {
    let builder = || {
        let (mut options, mut compaction) = (BrokerOptions::default(), CompactionOptions::default());
        (options.topic.ledger.max_entries_per_ledger, options.topic.ledger.min_roll_age) =
            (3, Duration::ZERO);
        options.topic.ledger.retention_bytes = Some(0);
        (compaction.check_interval, compaction.max_key_bytes) = (interval, 64 << 10);
        Broker::builder().threads(1).options(options).compaction(compaction)
    };
    let (directory, cluster) = (TempDir::new("compaction"), MemoryEngines::new().link().connect().unwrap());
    for broker in [builder().open(directory.path()), builder().with_stores(cluster.log(), cluster.metadata())]
    {
        let broker = broker.unwrap();
        wait(broker.create_topic(TOPIC)).unwrap();
        test(&broker);
        wait(broker.close()).unwrap();
    }
    wait(cluster.close()).unwrap();
}

/// Like [`on_each_store`], on a topic that has been compacted while it was empty.
fn on_each_compacted(test: impl Fn(&Broker)) {
    on_each_store(|broker| {
        compact(broker);
        test(broker);
    });
}

fn topic(broker: &Broker) -> Topic {
    wait(broker.existing_topic(TOPIC)).unwrap()
}

fn compact(broker: &Broker) {
    wait(broker.compact_topic(TOPIC)).unwrap();
}

fn compact_and_trim(broker: &Broker) {
    compact(broker);
    wait_until("the log is trimmed", || topic(broker).ledger().statistics().entries <= 3);
}

/// Publishes each `KEY=VALUE` of `messages`, and returns the last position.
fn put(broker: &Broker, messages: &str) -> Position {
    let producer = wait(broker.producer(TOPIC)).unwrap();
    let enqueue =
        |(key, value): (&str, &str)| wait(producer.message(value.to_owned()).key(key).enqueue()).unwrap();
    let receipts: Vec<_> = messages.split(' ').map(|text| enqueue(text.split_once('=').unwrap())).collect();
    let mut results: Vec<_> = receipts.into_iter().map(wait).collect();
    let Some(Ok(Published::At(last))) = results.pop() else { panic!("not stored") };
    last
}

fn put_entry(broker: &Broker, entry: &Entry<'_>) {
    struct Ignored;
    impl folio_broker::ProducerListener for Ignored {
        fn published(
            &self,
            _: u64,
            _: Result<Published, folio_broker::PublishError>,
            _: folio_sync::time::Instant,
        ) {
        }
    }
    let (topic, options) = (topic(broker), folio_broker::ProducerOptions::default());
    let (last, mut producer) =
        (topic.ledger().last_confirmed(), wait(topic.producer(options, Ignored)).unwrap());
    let _backpressure = producer.publish(Publish::new(0, entry.encode().unwrap().into()));
    wait_until("the entry is stored", || {
        topic.ledger().last_confirmed() > last && topic.ledger().last_confirmed().entry >= 0
    });
}

fn put_batch(broker: &Broker, messages: impl IntoIterator<Item = (String, &'static str)>) {
    let (mut metadata, mut payload) = (Metadata::new("raw", 0, 1), Vec::new());
    for (key, value) in messages {
        let mut message = BatchMessage::new(value.as_bytes());
        message.partition_key = Some(key.as_bytes());
        message.encode_into(&mut payload).unwrap();
        *metadata.messages_in_batch.get_or_insert(0) += 1;
    }
    put_entry(broker, &Entry::new(metadata, &payload));
}

fn reader(broker: &Broker) -> Consumer {
    wait(broker.reader(TOPIC).compacted().queue_size(1)).unwrap()
}

fn receive(reader: &Consumer) -> Received {
    wait(reader.receive_timeout(HANG_TIMEOUT)).unwrap().expect("the reader hangs")
}

fn next(reader: &Consumer, count: usize) -> String {
    let text = |message: Received| {
        format!("{}={}", message.key.unwrap().escape_ascii(), message.payload.escape_ascii())
    };
    (0..count).map(|_| text(receive(reader))).collect::<Vec<_>>().join(" ")
}

fn table(broker: &Broker) -> String {
    let view = wait(broker.table_view(TOPIC)).unwrap();
    let mut pairs: Vec<_> = view
        .values()
        .iter()
        .map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()))
        .collect();
    pairs.sort();
    pairs.join(" ")
}

fn snapshots(broker: &Broker) -> Vec<String> {
    wait(broker.ledger_factory().names("folio://compacted/")).unwrap()
}

/// 12522
#[test]
fn the_log_is_trimmed_while_a_reader_crosses_to_the_next_snapshot() {
    on_each_compacted(|broker| {
        put(broker, "a=1 b=1 c=1 d=1 e=1");
        compact_and_trim(broker);
        put(broker, "f=1 g=1 h=1 i=1");
        let reader = reader(broker);
        reader.subscription().unwrap().allow_trimming();
        assert_eq!(next(&reader, 1), "a=1");
        put(broker, "j=1 k=1 l=1");
        compact_and_trim(broker);
        assert_eq!(next(&reader, 11), "b=1 c=1 d=1 e=1 f=1 g=1 h=1 i=1 j=1 k=1 l=1");
    });
}

/// 13629
#[test]
fn the_topic_is_unloaded_while_a_reader_is_among_values_that_the_log_has_lost() {
    on_each_compacted(|broker| {
        put(broker, "a=1 b=1 c=1 d=1 e=1 f=1 g=1");
        compact_and_trim(broker);
        let reader = reader(broker);
        assert_eq!(next(&reader, 2), "a=1 b=1");
        wait(broker.unload_topic(TOPIC)).unwrap();
        assert_eq!(next(&reader, 5), "c=1 d=1 e=1 f=1 g=1");
    });
}

/// 12429 and 11211
#[test]
fn later_runs_keep_the_keys_whose_ledgers_are_gone() {
    on_each_compacted(|broker| {
        for messages in ["a=1 b=1 c=1", "c=2 d=1 d=2", "e=1 e=2 e=3", "e=4"] {
            put(broker, messages);
            compact_and_trim(broker);
            wait(broker.unload_topic(TOPIC)).unwrap();
        }
        assert_eq!(table(broker), "a=1 b=1 c=2 d=2 e=4");
    });
}

/// 26631
#[test]
fn a_missing_snapshot_fails_reads_instead_of_giving_a_partial_table() {
    on_each_compacted(|broker| {
        put(broker, "a=1 b=1 c=1 d=1");
        compact_and_trim(broker);
        wait(broker.unload_topic(TOPIC)).unwrap();
        let (name, mut snapshot) = (&snapshots(broker)[0], None);
        wait_until("the snapshot is closed", || {
            snapshot = wait(broker.ledger_factory().ledger(name)).ok();
            snapshot.is_some()
        });
        wait(snapshot.unwrap().delete()).unwrap();
        for error in
            [wait(broker.table_view(TOPIC)).unwrap_err(), wait(broker.compact_topic(TOPIC)).unwrap_err()]
        {
            assert!(error.to_string().contains("snapshot is missing or damaged"), "{error}");
        }
        wait(topic(broker).drop_compacted()).unwrap();
        put(broker, "d=2");
        compact(broker);
        assert_eq!(table(broker), "d=2");
    });
}

/// 11003 and 8204
#[test]
fn a_threshold_retains_and_compacts_a_topic_without_subscriptions() {
    on_each_store_checked(Duration::from_millis(20), |broker| {
        wait(broker.set_policies(TOPIC, TopicPolicies::new().compaction_threshold(250))).unwrap();
        put(broker, "a=1 b=1 c=1 d=1");
        wait(broker.unload_topic(TOPIC)).unwrap();
        put(broker, "d=2 d=3 d=4 d=5 d=6 d=7 d=8 d=9");
        wait_until("a run has succeeded", || topic(broker).compaction_status().succeeded_at_ms.is_some());
        assert_eq!(table(broker), "a=1 b=1 c=1 d=9");
    });
}

/// 18808
#[test]
fn a_last_message_that_is_compacted_away_is_still_reached() {
    struct Positions(std::sync::mpsc::Sender<Position>);
    impl folio_broker::Consumer for Positions {
        fn deliver(&self, batch: folio_broker::Batch<'_>) -> folio_broker::WriteStatus {
            batch.messages.iter().for_each(|message| self.0.send(message.position).unwrap());
            folio_broker::WriteStatus::On
        }
    }
    on_each_compacted(|broker| {
        let (last, (sender, positions)) = (put(broker, "a=1 b=1"), std::sync::mpsc::channel());
        let options = SubscriptionOptions::new(SubscriptionType::Exclusive);
        let subscription = wait(topic(broker).subscribe("s", options)).unwrap();
        let handle = subscription.compacted_consumer(ConsumerOptions::default(), Positions(sender)).unwrap();
        assert_eq!(wait(handle.last_message(Some((last, None)))).unwrap(), Some((last, None)));
        put(broker, "b=");
        compact(broker);
        handle.flow(10);
        while positions.recv_timeout(HANG_TIMEOUT).expect("the reader hangs") < last {}
    });
}

/// 21917
#[test]
fn a_batch_without_values_is_not_waited_for() {
    on_each_compacted(|broker| {
        put(broker, "a=1");
        put_batch(broker, [("b", "1"), ("b", ""), ("c", "")].map(|(key, value)| (key.to_owned(), value)));
        compact(broker);
        assert_eq!((table(broker).as_str(), topic(broker).compaction_status().entries), ("a=1", 1));
    });
}

/// 25817
#[test]
fn an_unbatched_null_value_deletes_its_key() {
    on_each_compacted(|broker| {
        put(broker, "a=1 b=1 c=1");
        let mut metadata = Metadata::new("raw", 0, 1);
        (metadata.partition_key, metadata.null_value) = (Some(&b"a"[..]), true);
        put_entry(broker, &Entry::new(metadata, &[]));
        // Nothing, compressed with LZ4.
        (metadata.partition_key, metadata.null_value, metadata.compression) = (Some(&b"b"[..]), false, 1);
        put_entry(broker, &Entry::new(metadata, &[0]));
        compact(broker);
        assert_eq!(
            (next(&reader(broker), 1).as_str(), topic(broker).compaction_status().entries),
            ("c=1", 1)
        );
    });
}

/// 6173
#[test]
fn runs_succeed_on_an_empty_topic_and_after_a_final_tombstone() {
    on_each_compacted(|broker| {
        assert_eq!(table(broker), "");
        for (messages, expected) in [("a=1 a=", ""), ("b=", ""), ("a=2", "a=2")] {
            put(broker, messages);
            compact(broker);
            compact(broker);
            assert_eq!(table(broker), expected);
        }
    });
}

/// 6482
#[test]
#[ignore = "slow"]
fn a_run_over_batches_stays_within_the_memory_for_keys() {
    on_each_compacted(|broker| {
        for batch in 0..12 {
            put_batch(
                broker,
                (0..1_000).map(|index| (format!("key-{}", (batch * 1_000 + index) % 9_000), "value")),
            );
        }
        compact(broker);
        assert_eq!(wait(broker.table_view(TOPIC)).unwrap().values().len(), 9_000);
        assert_eq!(topic(broker).compaction_status().removed, 3_000);
        // The keys alone need twice the memory, so the run must have taken several passes.
        assert!(snapshots(broker)[0].rsplit_once('.').unwrap().1.parse::<u32>().unwrap() > 2);
    });
}

/// 21745 and 20982
#[test]
fn the_cursor_is_no_subscription_and_deletion_leaves_no_snapshot() {
    on_each_compacted(|broker| {
        put(broker, "a=1 b=1 c=1 d=1");
        compact(broker);
        let cursor = topic(broker).ledger().cursors().remove(0).name;
        assert!(topic(broker).subscriptions().is_empty());
        assert!(wait(topic(broker).unsubscribe_if_unused(&cursor)).is_err());
        put(broker, "e=1");
        let run = topic(broker).compact().unwrap();
        wait(broker.force_delete_topic(TOPIC)).unwrap();
        let _may_be_stopped = wait(run);
        assert_eq!((snapshots(broker), table(broker)), (Vec::new(), String::new()));
    });
}

/// Redpanda 4824
#[test]
fn an_uncommitted_value_does_not_replace_a_committed_one() {
    on_each_compacted(|broker| {
        let (committed, topic) = (put(broker, "a=1 a=committed"), topic(broker));
        topic.set_max_read_position(committed);
        put(broker, "a=uncommitted");
        compact(broker);
        assert_eq!(topic.compaction_status().horizon, Some(committed.next()));
        assert_eq!(next(&reader(broker), 1), "a=committed");
    });
}
