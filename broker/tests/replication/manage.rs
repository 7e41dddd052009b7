//! Adding, pausing, resuming and removing remotes, and how their cursors are stored.

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, CloseReason, InitialPosition, RemoteOptions, RemoteState,
    ReplicationError, SubscribeError, SubscriptionOptions, SubscriptionType, TopicOptions,
};
use folio_ledger::CursorError;

use crate::helpers::{SECOND, change, last_error, link, pass, run, sequences, status, to_eu};
use crate::scripted::{Scripted, Source};
use crate::support::node::{TestNode, entry, publish, retain_all, watch};
use crate::support::raw;

const CURSOR: &str = "folio.remote.eu";

#[test]
fn invalid_requests_name_their_cause_and_store_nothing() {
    let node = TestNode::new(retain_all());
    node.broker.register_cluster("eu", Scripted::default());
    let topic = node.topic();
    let with = |configure: fn(&mut RemoteOptions)| {
        let mut options = to_eu();
        configure(&mut options);
        options
    };
    for (options, message) in [
        (RemoteOptions::geo("", "eu"), "`local_cluster` must have 1 to 64 ASCII"),
        (RemoteOptions::geo("us", "e/u"), "`cluster` must have 1 to 64 ASCII"),
        (RemoteOptions::geo("us", "e".repeat(65)), "`cluster` must have 1 to 64 ASCII"),
        (RemoteOptions::geo("eu", "eu"), "`cluster` must differ from `local_cluster`"),
        (RemoteOptions::shadow("eu", "eu", "orders"), "`cluster` must differ from `local_cluster`"),
        (RemoteOptions::shadow("us", "eu", ""), "`shadow_topic` must be 1 to 500 bytes long"),
        (RemoteOptions::geo("us", "asia"), "cluster \"asia\" is not registered"),
        (with(|options| options.max_pending = 0), "`max_pending` must be greater than 0"),
        (with(|options| options.max_pending_bytes = 0), "`max_pending_bytes` must be greater than 0"),
        (with(|options| options.read_batch = 0), "`read_batch` must be greater than 0"),
        (with(|options| options.step_budget = 0), "`step_budget` must be greater than 0"),
    ] {
        let error = change(&node, topic.add_remote(options)).unwrap_err();
        assert!(error.to_string().starts_with(message) && !error.is_retryable(), "{error}");
    }
    let not_found = Err(ReplicationError::NotFound("eu".to_owned()));
    assert_eq!(change(&node, topic.pause_remote("eu")), not_found);
    assert_eq!(change(&node, topic.resume_remote("eu")), not_found);
    assert_eq!(change(&node, topic.remove_remote("eu")), not_found);
    assert_eq!((topic.remotes(), topic.ledger().cursors()), (vec![], vec![]));
    node.unload();
    let closed = Err(ReplicationError::Closed(CloseReason::Unloaded));
    assert_eq!(change(&node, topic.add_remote(to_eu())), closed);
}

#[test]
fn raw_topic_is_refused_and_keeps_a_stored_backlog() {
    let mut source = Source::uncached(|_| ());
    source.publish(0..2);
    let (node, mut options) = (&source.node, source.node.broker.options());
    options.topic = raw();
    node.broker.set_options(options).unwrap();
    node.unload();
    let topic = node.topic();
    assert_eq!(change(node, topic.add_remote(to_eu())), Err(ReplicationError::RawTopic));
    let status = status(&topic);
    assert_eq!(
        (status.state, status.backlog, status.last_error),
        (RemoteState::Stopped, 2, Some(ReplicationError::RawTopic))
    );
}

#[test]
fn remote_survives_a_restart_with_its_options_and_backlog() {
    let (us, eu) = (TestNode::new(TopicOptions::default()), TestNode::new(retain_all()));
    let mut options = to_eu();
    (options.max_pending, options.max_pending_bytes, options.read_batch, options.step_budget) =
        (7, 7_000, 3, 5);
    (options.rate.messages, options.rate.bytes, options.start) = (900, 90_000, InitialPosition::Latest);
    let (_, mut producer) = us.topic_with(1);
    link(&us, &eu, options.clone());
    publish(&mut producer, 1..4);
    us.run();
    let restarted = us.successor();
    drop((producer, us));
    let topic = restarted.topic();
    let stored = status(&topic);
    assert_eq!(
        (stored.options, stored.backlog, stored.backlog_bytes),
        (options, 3, 3 * entry("one", 1).len() as u64)
    );
    assert_eq!(stored.last_error, Some(ReplicationError::UnknownCluster("eu".to_owned())));
    restarted.broker.register_cluster("eu", eu.broker.connector());
    run(&[&restarted, &eu]);
    assert_eq!((sequences(&eu, &eu.topic()), status(&topic).backlog), (vec![1, 2, 3], 0));
}

/// Later releases must read these names and values.
#[test]
fn stored_properties_are_stable() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, RemoteOptions::shadow("us", "eu", "audit"));
    let (_, _producer) = us.topic_with(1);
    run(&[&us, &eu]);
    let cursor = topic.ledger().cursors().remove(0);
    let properties: Vec<_> =
        cursor.properties.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let expected = "cluster=eu folio.kind=remote local-cluster=us max-pending=50000 max-pending-bytes=16777216 \
                    paused=false rate-bytes=0 rate-messages=0 read-batch=500 shadow-topic=audit \
                    start-at-latest=false step-budget=64";
    assert_eq!((cursor.name.as_str(), properties.join(" ").as_str()), ("folio.remote.eu/audit", expected));
    let random = u64::from_str_radix(&topic.ledger().properties()["folio.stream.eu/audit"], 16).unwrap();
    let audit = crate::helpers::open(&eu, "audit");
    let copy = crate::helpers::log(&eu, &audit).remove(0).payload;
    let stamps = format!("{:?}", folio_wire::Entry::parse(&copy).unwrap().metadata.properties);
    let stream = random.wrapping_add(topic.ledger().id());
    assert_eq!(stamps, format!(r#"{{"folio.source": "{stream:016x}:0:0", "folio.shadow-of": "us/orders"}}"#));
    assert_eq!(audit.ledger().cursors()[0].properties["folio.kind"], "sources");
}

#[test]
fn pause_survives_a_restart_and_new_options() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    assert_eq!(change(&us, topic.pause_remote("eu")), Ok(()));
    let (_, _producer) = us.topic_with(3);
    let restarted = us.successor();
    let mut options = to_eu();
    options.read_batch = 2;
    let topic = link(&restarted, &eu, options.clone());
    let paused = status(&topic);
    assert_eq!((paused.state, paused.backlog, paused.options), (RemoteState::Paused, 3, options));
    assert_eq!(eu.topic().statistics().producers, []);
    assert_eq!(change(&restarted, topic.resume_remote("eu")), Ok(()));
    run(&[&restarted, &eu]);
    assert_eq!((sequences(&eu, &eu.topic()), status(&topic).state), (vec![0, 1, 2], RemoteState::Connected));
}

#[test]
fn adding_or_resuming_a_connected_remote_keeps_its_connection() {
    let source = Source::uncached(|_| ());
    assert_eq!(change(&source.node, source.topic.add_remote(to_eu())), Ok(()));
    assert_eq!(change(&source.node, source.topic.resume_remote("eu")), Ok(()));
    assert_eq!(source.remote.0.lock().attempts, 1);
}

#[test]
fn concurrent_operations_apply_in_order_and_a_readded_remote_continues_its_stream() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    let (_, mut producer) = us.topic_with(2);
    run(&[&us, &eu]);
    let results =
        [watch(topic.pause_remote("eu")), watch(topic.remove_remote("eu")), watch(topic.resume_remote("eu"))];
    run(&[&us, &eu]);
    assert_eq!(results.map(|result| result.result().is_ok()), [true, true, false]);
    assert_eq!((topic.remotes(), topic.ledger().cursors()), (vec![], vec![]));
    publish(&mut producer, [2]);
    link(&us, &eu, to_eu());
    assert_eq!((sequences(&eu, &eu.topic()), eu.topic().statistics().duplicates), (vec![0, 1, 2], 2));
}

#[test]
fn remote_is_not_a_subscription_and_no_quota_drops_its_backlog() {
    for policy in [BacklogQuotaPolicy::DropOldest, BacklogQuotaPolicy::RefuseProducers] {
        let backlog_quota = Some(BacklogQuota { bytes: 1, then: policy });
        let mut source = Source::cached(TopicOptions { backlog_quota, ..TopicOptions::default() }, |_| ());
        source.publish(0..5);
        source.pass(120 * SECOND);
        source.publish(5..6);
        assert_eq!((source.status().backlog, source.topic.subscriptions()), (6, vec![]));
        assert_eq!(change(&source.node, source.topic.pause_remote("eu")), Ok(()));
        let options = SubscriptionOptions::new(SubscriptionType::Exclusive);
        let reserved = SubscribeError::Cursor(CursorError::AlreadyOpen);
        assert_eq!(watch(source.topic.subscribe(CURSOR, options)).result().unwrap_err(), reserved);
        assert_eq!(watch(source.topic.unsubscribe(CURSOR)).result(), Err(reserved));
    }
}

#[test]
fn subscriptions_named_like_replication_cursors_stay_subscriptions() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    for (node, name) in [(&us, CURSOR), (&eu, "folio.sources.positions")] {
        node.subscribe_to(&node.topic(), name, SubscriptionType::Exclusive);
        node.unload();
        assert_eq!(node.topic().remotes(), []);
    }
    link(&us, &eu, to_eu());
    let (_, _producer) = us.topic_with(3);
    pass(&[&us, &eu], 61 * SECOND);
    for (node, name) in [(&us, CURSOR), (&eu, "folio.sources.positions")] {
        node.unload();
        let topic = node.topic();
        assert_eq!(topic.subscriptions().iter().map(|info| info.name.as_str()).collect::<Vec<_>>(), [name]);
        assert_eq!(node.subscribe_to(&topic, name, SubscriptionType::Exclusive).statistics().backlog, 3);
    }
    assert_eq!(status(&us.topic()).backlog, 0);
}

#[test]
fn long_shadow_names_get_distinct_cursors() {
    let source = Source::uncached(|_| ());
    for last in ["a", "b"] {
        let options = RemoteOptions::shadow("us", "eu", "é".repeat(249) + last);
        assert_eq!(change(&source.node, source.topic.add_remote(options)), Ok(()));
    }
    assert_eq!((source.topic.remotes().len(), source.remote.open_producers()), (3, 3));
}

#[test]
fn unreadable_cursor_is_reported_instead_of_replaced() {
    let source = Source::uncached(|_| ());
    source.node.unload();
    source.node.damage_cursor(CURSOR);
    let topic = source.node.topic();
    let added = change(&source.node, topic.add_remote(to_eu()));
    assert!(matches!(added, Err(ReplicationError::Cursor(CursorError::Damaged { .. }))), "{added:?}");
}

#[test]
fn repaired_remote_sends_its_backlog_and_nothing_twice() {
    let (us, eu) = (TestNode::new(TopicOptions::default()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    let (_, mut producer) = us.topic_with(2);
    run(&[&us, &eu]);
    assert_eq!(change(&us, topic.pause_remote("eu")), Ok(()));
    publish(&mut producer, 2..4);
    us.unload();
    us.damage_cursor(CURSOR);
    let topic = us.topic();
    us.advance(600 * SECOND);
    assert_eq!(change(&us, topic.repair_remote(to_eu())), Ok(()));
    run(&[&us, &eu]);
    assert_eq!((sequences(&eu, &eu.topic()), topic.subscriptions()), (vec![0, 1, 2, 3], vec![]));
}

#[test]
fn last_entry_at_open_is_stored_until_the_remote_connects() {
    let us = TestNode::new(retain_all());
    let eu = TestNode::new(retain_all());
    link(&us, &eu, to_eu());
    let (topic, _producer) = us.topic_with(2);
    run(&[&us, &eu]);
    let last = topic.ledger().last_confirmed();

    let restarted = us.successor();
    let topic = restarted.topic();
    assert_eq!(topic.ledger().properties()["folio.unchecked-after.eu"], format!("{}:1", last.ledger));
    assert_eq!(topic.last_entry_at_open("eu"), Some(last));

    link(&restarted, &eu, to_eu());
    assert_eq!(topic.last_entry_at_open("eu"), None);
}

#[test]
fn reopened_topic_sends_nothing_until_the_check_of_its_remote_is_persisted() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    link(&us, &eu, to_eu());
    let restarted = us.successor();
    let (topic, _producer) = restarted.topic_with(2);
    let unchecked = || topic.ledger().properties()["folio.unchecked.eu"].clone();
    assert_eq!(unchecked(), topic.ledger().last_confirmed().ledger.to_string());
    // The destination admits the connection once it has reopened its topic.
    eu.unload();
    restarted.broker.register_cluster("eu", eu.broker.connector());
    restarted.run();
    *restarted.commits_left.lock() = 0;
    run(&[&restarted, &eu]);
    assert_eq!((sequences(&eu, &eu.topic()), status(&topic).state), (vec![], RemoteState::Stopped));

    let next = restarted.successor();
    let topic = link(&next, &eu, to_eu());
    assert_eq!(sequences(&eu, &eu.topic()), [0, 1]);
    assert_eq!(topic.ledger().properties()["folio.unchecked.eu"], "");
}

#[test]
fn source_topic_that_is_deleted_and_created_again_loses_nothing() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    for _ in 0..2 {
        drop(us.topic_with(2));
        link(&us, &eu, to_eu());
        let deleted = watch(us.broker.delete_topic("orders"));
        run(&[&us, &eu]);
        deleted.result().unwrap();
    }
    assert_eq!(sequences(&eu, &eu.topic()), [0, 1, 0, 1]);
}

#[test]
fn terminated_topic_still_replicates_its_backlog() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let (topic, _producer) = us.topic_with(2);
    let _terminated = watch(topic.terminate());
    us.run();
    link(&us, &eu, to_eu());
    assert_eq!((sequences(&eu, &eu.topic()), status(&topic).last_error), (vec![0, 1], None));
}

/// Whatever closes its topic, the replicator closes its connection and does not reconnect.
#[test]
fn replicator_ends_with_its_topic() {
    for ending in ["unload", "delete", "fence", "drop"] {
        let (node, remote) = (TestNode::new(retain_all()), Scripted::default());
        node.broker.register_cluster("eu", remote.clone());
        let (topic, _) = node.topic_with(1);
        assert_eq!(change(&node, topic.add_remote(to_eu())), Ok(()));
        match ending {
            "unload" => node.unload(),
            "delete" => drop(watch(node.broker.delete_topic("orders"))),
            "fence" => {
                node.successor().topic();
                remote.ack(0);
            }
            _ => {
                let dispatcher = node.dispatcher.clone();
                drop((topic, node));
                dispatcher.run_all();
                assert_eq!(remote.open_producers(), 0);
                continue;
            }
        }
        pass(&[&node], 70 * SECOND);
        assert_eq!((remote.open_producers(), remote.0.lock().attempts), (0, 1), "{ending}");
        assert!(topic.remotes().iter().all(|remote| remote.state == RemoteState::Stopped), "{ending}");
        assert!(ending != "fence" || last_error(&topic).contains("fenced"));
    }
}

/// The destination must not discard the entries that an earlier remote left out.
#[test]
fn remote_that_is_added_again_at_an_earlier_position_loses_nothing() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let (topic, mut producer) = us.topic_with(0);
    let starts = [InitialPosition::Earliest, InitialPosition::Latest, InitialPosition::Earliest];
    for (sequence, start) in (0..).step_by(2).zip(starts) {
        publish(&mut producer, [sequence]);
        us.run();
        let mut options = to_eu();
        options.start = start;
        link(&us, &eu, options);
        publish(&mut producer, [sequence + 1]);
        run(&[&us, &eu]);
        assert_eq!(change(&us, topic.remove_remote("eu")), Ok(()));
    }
    assert_eq!(sequences(&eu, &eu.topic()), [0, 1, 3, 0, 1, 2, 3, 4, 5]);
}

#[test]
fn position_that_was_never_sent_starts_one_new_stream() {
    let mut source = Source::uncached(|_| ());
    assert_eq!(change(&source.node, source.topic.remove_remote("eu")), Ok(()));
    source.publish(0..5);
    source.remote.0.lock().last_position = Some(crate::support::at(2));
    assert_eq!(change(&source.node, source.topic.add_remote(to_eu())), Ok(()));
    source.pass(60 * SECOND);
    let ids: Vec<_> = source.remote.0.lock().streams.iter().map(|stream| stream.id).collect();
    assert!(ids.len() == 3 && ids[0] == ids[1] && ids[1] != ids[2], "{ids:?}");
    assert_eq!(
        last_error(&source.topic),
        "the remote failed: its `last_position` is 0:2, although the stream is new"
    );
    assert_eq!((source.status().state, source.remote.sent()), (RemoteState::Stopped, vec![]));
}
