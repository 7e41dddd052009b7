//! Thresholds, failed runs, former owners, and the deletion of snapshots.

use folio_broker::{ErrorKind, TopicOptions, TopicPolicies};
use folio_ledger::storage::StoreError;

use super::{TOPIC, broker};
use crate::helpers::{HOUR, MINUTE, SECOND};
use crate::support::node::TestNode;

#[test]
fn a_topic_that_is_only_read_compacted_does_not_enable_compaction() {
    let node = TestNode::built(TopicOptions::default());
    let consumer = node.compacted_consumer();
    node.put("a=1 a=2");
    assert_eq!(node.consume(&consumer), "a=1 a=2");
    let ledger = node.topic().ledger().properties();
    assert!(!node.topic().compaction_status().is_enabled && ledger.is_empty(), "{ledger:?}");
    assert_eq!(node.topic().ledger().cursors().len(), 1);
}

#[test]
fn a_threshold_starts_runs_on_open_and_on_idle_topics() {
    let node = broker();
    node.ok(node.broker.set_policies(TOPIC, TopicPolicies::new().compaction_threshold(100)));
    let producer = node.producer();
    node.put("a=1 a=2");
    node.pass(5 * MINUTE, MINUTE);
    assert_eq!(node.read(), "a=1 a=2");
    node.put("a=3 a=4 a=5 a=6");
    node.pass(MINUTE, MINUTE);
    assert_eq!(node.read(), "a=6");
    drop(producer);

    let node = node.restart();
    node.put("a=1 a=2 a=3 a=4 a=5 b=1");
    node.pass(HOUR, MINUTE);
    assert_eq!(node.read(), "a=5 b=1");
}

#[test]
fn without_a_threshold_a_closed_topic_is_compacted_and_trimmed_when_its_retention_ends() {
    let node = TestNode::built(TopicOptions::default());
    node.topic();
    node.ok(node.broker.set_policies(TOPIC, TopicPolicies::new().retention(4 * HOUR, u64::MAX)));
    node.put("a=1");
    node.compact();
    node.put("a=2 keyless a=3");
    node.unload();

    node.pass(3 * HOUR, MINUTE);
    assert_eq!(node.read(), "a=1 a=2 keyless a=3");

    let node = node.restart();
    node.pass(2 * HOUR, MINUTE);
    assert_eq!((node.topic().ledger().statistics().entries, node.read()), (0, "a=3".to_owned()));
}

#[test]
fn without_a_threshold_no_run_passes_the_backlog_of_a_subscription() {
    let node = broker();
    let consumer = node.compacted_consumer();
    node.put("a=1 a=2 keyless a=3 a=4 a=5 a=6");
    drop(consumer);
    node.pass(HOUR, MINUTE);

    assert_eq!(node.consume(&node.compacted_consumer()), "a=1 a=2 keyless a=3 a=4 a=5 a=6");
    node.pass(5 * MINUTE, MINUTE);
    assert!(node.topic().ledger().statistics().entries <= 1);
    assert_eq!(node.ok(node.broker.table_view(TOPIC)).get("a").unwrap(), "6");
}

#[test]
fn a_second_request_is_refused_during_a_run() {
    let node = broker();
    node.put("a=1");
    let (topic, first) = (node.topic(), node.topic().compact().unwrap());
    assert!(topic.compaction_status().is_running);
    assert_eq!(topic.compact().err().unwrap().kind(), ErrorKind::InUse);
    node.ok(first);
    assert!(!topic.compaction_status().is_running);
}

#[test]
fn a_crash_at_any_commit_of_a_run_loses_nothing() {
    for commits in 0.. {
        let node = broker();
        node.put("a=1 b=1 c=1 a=2");
        node.compact();
        node.put("b= d=1 c=2 d=2");
        *node.commits_left.lock() = commits;
        let _may_fail = node.patiently(node.broker.compact_topic(TOPIC));
        node.run();
        let next = node.next_at_same_time();
        let read = next.read();
        assert!(["a=2 c=2 d=2", "b=1 c=1 a=2 b= d=1 c=2 d=2"].contains(&&*read), "{commits}: {read}");
        next.pass(SECOND, SECOND / 50);
        assert_eq!(next.snapshots().len(), 1, "{commits}");
        next.compact();
        assert_eq!((next.read().as_str(), next.snapshots().len()), ("a=2 c=2 d=2", 1), "{commits}");
        if *node.commits_left.lock() > 0 {
            return assert!(commits > 3);
        }
    }
}

#[test]
fn a_run_on_a_full_disk_fails_and_deletes_its_output() {
    let node = broker();
    node.put("a=1 a=2");
    node.storage.fail_appends(0, [StoreError::Full]);
    let error = node.error(node.broker.compact_topic(TOPIC)).to_string();
    assert_eq!(node.topic().compaction_status().last_error.unwrap().to_string(), error);
    assert_eq!((node.read().as_str(), node.snapshots().len()), ("a=1 a=2", 0), "{error}");
    node.compact();
    assert!(node.read() == "a=2" && node.topic().compaction_status().last_error.is_none());
}

#[test]
fn a_former_owner_can_neither_commit_nor_delete_at_any_step() {
    for jobs in 0.. {
        let former = broker();
        former.put("a=1 b=1 a=2");
        former.compact();
        former.put("b=2 c=1");
        let topic = former.topic();
        let run = topic.compact().unwrap();
        let has_ended = (0..jobs).any(|_| !former.worker.run_next() && !former.dispatcher.run_next());
        let node = former.next_at_same_time();
        node.put("c=2");
        node.compact();
        let _may_be_fenced = (former.patiently(run), former.patiently(topic.drop_compacted()));
        former.run();
        assert_eq!(node.read(), "a=2 b=2 c=2", "{jobs}");
        let node = node.restart();
        assert_eq!((node.read().as_str(), node.snapshots().len()), ("a=2 b=2 c=2", 1), "{jobs}");
        if has_ended {
            return assert!(jobs > 3);
        }
    }
}

#[test]
fn dropping_the_values_frees_the_snapshot_and_the_log() {
    let node = broker();
    node.put("a=1 b=1 c=1");
    node.compact();
    node.put("d=1 e=1 f=1 g=1");
    node.patiently(node.topic().drop_compacted()).unwrap().unwrap();
    node.run();
    assert_eq!((node.read().as_str(), node.snapshots().len()), ("g=1", 0));
    let node = node.restart();
    assert!(!node.topic().compaction_status().is_enabled && node.topic().ledger().cursors().is_empty());
}

#[test]
fn an_interrupted_deletion_never_leaves_a_partial_table() {
    for commits in 0.. {
        let node = broker();
        node.put("a=1 b=1 c=1 d=1");
        node.compact();
        *node.commits_left.lock() = commits;
        let deleted = node.patiently(node.broker.delete_topic(TOPIC));
        let next = node.next_at_same_time();
        if let Ok(topic) = next.done(next.broker.existing_topic(TOPIC)) {
            if next.done(topic.open_compacted()).is_ok() {
                assert_eq!(next.read(), "a=1 b=1 c=1 d=1", "{commits}");
            }
            drop(topic);
            next.patiently(next.broker.force_delete_topic(TOPIC)).unwrap().unwrap();
        }
        assert_eq!(next.snapshots(), [""; 0], "{commits}");
        if matches!(deleted, Some(Ok(()))) {
            return assert!(commits > 1);
        }
    }
}
