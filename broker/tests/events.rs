//! The `tracing` events of a broker.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod support;

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::sync::Once;
use std::task::{Context, Waker};
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, Publish, RemoteOptions, SubscriptionOptions, SubscriptionType,
    TopicOptions, TopicPolicies,
};

use crate::support::node::{TestNode, entry, join, publish, retain_all, send, watch};

const MINUTE: Duration = Duration::from_secs(60);
const TOPIC: &str = r#"topic="orders""#;
const BOTH: &str = r#"topic="orders" subscription="billing""#;

thread_local! {
    /// Each test runs its whole broker on its own thread, so this holds only its events.
    static LOG: RefCell<Vec<u8>> = RefCell::default();
}

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a broker without a cache whose events of all levels are recorded.
fn traced_broker(options: TopicOptions) -> TestNode {
    static INIT: Once = Once::new();
    INIT.call_once(|| {
        let format = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
        format.with_max_level(tracing::Level::TRACE).with_writer(|| LogWriter).init();
    });
    LOG.take();
    TestNode::uncached(options)
}

/// Returns the events since the previous call.
fn take_events() -> Vec<String> {
    String::from_utf8_lossy(&LOG.take()).lines().map(|line| line.trim().to_owned()).collect()
}

fn take_warnings() -> Vec<String> {
    take_events().iter().filter_map(|line| Some(line.strip_prefix("WARN ")?.to_owned())).collect()
}

#[test]
fn lifecycle_is_logged_and_messages_are_not() {
    let node = traced_broker(retain_all());
    let (topic, mut producer) = node.topic_with(0);
    let (received, consumer) = join(&node.subscribe(&topic, SubscriptionType::Shared), "a\nb", 1_000);
    let epoch = topic.ledger().epoch();
    assert_eq!(
        take_events(),
        [
            format!("INFO topic opened {TOPIC} epoch={epoch}"),
            format!(r#"DEBUG producer connected {TOPIC} producer="one""#),
            format!("INFO subscription opened {BOTH} durable=true"),
            format!(r#"DEBUG consumer connected {BOTH} consumer="a\nb""#),
        ]
    );

    publish(&mut producer, 0..100);
    node.run();
    assert_eq!(consumer.acknowledge(received.positions()), Ok(100));
    node.advance(MINUTE);
    assert_eq!(take_events(), [""; 0]);

    let shutdown = watch(node.broker.close());
    node.run();
    shutdown.result().unwrap();
    drop((producer, consumer));
    assert_eq!(
        take_events(),
        [
            format!(r#"DEBUG producer closed {TOPIC} producer="one" reason=Unloaded"#),
            format!(r#"DEBUG consumer closed {BOTH} consumer="a\nb" reason=Unloaded"#),
            format!("INFO subscription closed {BOTH} reason=Unloaded"),
            format!("INFO topic closed {TOPIC}"),
        ]
    );
}

#[test]
fn fencing_is_logged_once() {
    let node = traced_broker(retain_all());
    let (topic, mut producer) = node.topic_with(1);
    let _consumer = join(&node.subscribe(&topic, SubscriptionType::Exclusive), "a", 10);
    node.run();
    let new_owner = node.successor();
    new_owner.topic();
    publish(&mut producer, 1..50);
    node.run();
    assert_eq!(
        take_warnings(),
        [format!("topic fenced by another owner {TOPIC}"), format!(r#"consumer fenced {BOTH} consumer="a""#)]
    );
}

#[test]
fn failed_appends_are_logged_once_with_their_cause() {
    let mut options = retain_all();
    options.ledger.max_queued = 1;
    let node = traced_broker(options);
    let (_topic, mut producer) = node.topic_with(0);
    publish(&mut producer, 0..50);
    node.run();
    let cause = "the ledger's worker rejected the entry: the queue is full";
    assert_eq!(take_warnings(), [format!("append failed; closing all producers {TOPIC} error={cause}")]);
}

#[test]
fn failed_reads_are_logged_once_per_backoff() {
    let node = traced_broker(retain_all());
    let (topic, mut producer) = node.topic_with(0);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (_, consumer) = join(&subscription, "a", 10);
    node.storage.fail_reads(true);
    for sequence in 0..10 {
        publish(&mut producer, [sequence]);
        consumer.flow(1);
        node.run();
    }
    assert!(subscription.statistics().failed_reads >= 10);
    node.advance(Duration::from_secs(15));
    let warning =
        |seconds| format!("read failed {BOTH} error={} retry_in={seconds}s", support::injected_read_error());
    assert_eq!(take_warnings(), [15, 30].map(warning));
}

#[test]
fn exceeded_quota_names_the_subscription() {
    let size = entry("one", 0).len() as u64;
    let (backlog, bytes) = (10 * size, 4 * size);
    for then in [
        BacklogQuotaPolicy::HoldProducers,
        BacklogQuotaPolicy::RefuseProducers,
        BacklogQuotaPolicy::DropOldest,
    ] {
        let node =
            traced_broker(TopicOptions { backlog_quota: Some(BacklogQuota { bytes, then }), ..retain_all() });
        let (topic, _producer) = node.topic_with(10);
        node.subscribe(&topic, SubscriptionType::Exclusive);
        node.advance(MINUTE);
        let expected = if then == BacklogQuotaPolicy::DropOldest {
            format!("dropped the oldest entries to meet the backlog quota {BOTH} entries=6")
        } else {
            format!(
                "backlog quota exceeded {BOTH} backlog_bytes={backlog} quota_bytes={bytes} policy={then:?}"
            )
        };
        assert_eq!(take_warnings(), [expected]);
    }
}

#[test]
fn evictions_by_age_share_a_warning_that_counts_the_delayed_entries() {
    let second = Duration::from_secs(1);
    let node = traced_broker(retain_all());
    node.clock.set_wall(UNIX_EPOCH + MINUTE);
    let (topic, mut producer) = node.topic_with(0);
    node.subscribe(&topic, SubscriptionType::Shared);

    let policies = TopicPolicies::new().backlog_age_quota(second, BacklogQuotaPolicy::DropOldest);
    let mut applied = pin!(node.broker.set_policies("orders", policies));
    while applied.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        node.run();
    }

    for sequence in 0..13 {
        send(&mut producer, sequence, |metadata| {
            metadata.publish_time_ms = 1;
            metadata.deliver_at_ms = (sequence % 2 == 1).then_some(3_600_000);
        });
        node.run();
        node.advance(second);
    }
    let warning = |(entries, before_due)| {
        format!(
            "dropped entries older than the backlog quota {BOTH} entries={entries} before_due={before_due}"
        )
    };
    assert_eq!(take_warnings(), [(1, 0), (10, 5)].map(warning));

    node.advance(MINUTE);
    assert_eq!(take_warnings(), [warning((2, 1))]);
}

#[test]
fn expiry_is_logged_only_when_entries_expire() {
    let node = traced_broker(TopicOptions { message_ttl: Some(MINUTE), ..retain_all() });
    node.clock.set_wall(UNIX_EPOCH + MINUTE * 100);
    let (topic, _producer) = node.topic_with(10);
    node.subscribe(&topic, SubscriptionType::Exclusive);
    take_events();
    node.advance(MINUTE);
    node.advance(MINUTE);
    assert_eq!(take_events(), [format!("INFO entries expired {BOTH} entries=10")]);
}

#[test]
fn replication_is_logged() {
    let (eu, node) = (TestNode::new(retain_all()), traced_broker(retain_all()));
    let (topic, mut producer) = node.topic_with(0);
    let settle = || (0..5).for_each(|_| [&node, &eu].into_iter().for_each(TestNode::run));
    node.broker.register_cluster("eu", eu.broker.connector());
    let _added = watch(topic.add_remote(RemoteOptions::geo("us", "eu")));
    let _backpressure = producer.publish(Publish::new(0, "not an entry".into()));
    settle();
    eu.unload();
    settle();
    let _results = [watch(topic.pause_remote("eu")), watch(topic.remove_remote("eu"))];
    settle();
    let fields = format!(r#"{TOPIC} remote="eu""#);
    assert_eq!(
        take_events().into_iter().filter(|event| event.contains(&fields)).collect::<Vec<_>>(),
        [
            format!("INFO remote connected {fields}"),
            format!("WARN skipped malformed entries {fields} entries=1"),
            format!(
                "WARN replication failed {fields} error=the remote failed: the topic was unloaded; open it again retry_in=100ms"
            ),
            format!("INFO remote paused {fields}"),
            format!("INFO remote removed {fields}"),
        ]
    );
}

#[test]
fn delayed_entries_that_pause_reading_are_logged_and_do_not_expire() {
    let node = traced_broker(TopicOptions { message_ttl: Some(MINUTE), ..retain_all() });
    let (topic, mut producer) = node.topic_with(0);
    let options =
        SubscriptionOptions { max_delayed: 2, ..SubscriptionOptions::new(SubscriptionType::Shared) };
    let _consumer = join(&node.try_subscribe(&topic, options).unwrap(), "one", 100);
    let now_ms = node.clock_minutes() * 60_000 + 60_000;
    for sequence in 0..3 {
        send(&mut producer, sequence, |metadata| {
            (metadata.publish_time_ms, metadata.deliver_at_ms) = (now_ms, Some(i64::MAX));
        });
        node.run();
    }
    let paused =
        "reading pauses, because the delayed entries have reached `max_delayed` or the memory budget";
    assert_eq!(take_warnings(), [format!("{paused} {BOTH} entries=2")]);
    (0..3).for_each(|_| node.advance(MINUTE));
    assert_eq!(topic.subscriptions()[0].backlog, 3);
}
