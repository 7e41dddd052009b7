//! Races between a replicator's reads, sends, acknowledgements, failures and termination.

use std::time::Duration;

use folio_broker::{RemoteState, ReplicationError};
use folio_ledger::{Policy, Position, ReadError};
use folio_sync::{Arc, Mutex};

use crate::helpers::{
    SECOND, change, last_error, link, live_payloads, log, pass, run, sequences, status, to_eu,
};
use crate::scripted::{OnConnect, RECONNECT, Scripted, Source};
use crate::support::inject_panic;
use crate::support::node::{TestNode, publish, retain_all, watch};

const NONE: [i64; 0] = [];
const RESTART: Duration = Duration::from_secs(5);

/// Returns a source that has sent entries 0 and 1, and whose read of entries 2 and 3 is in flight.
fn with_read_in_flight() -> Source {
    let mut source = Source::uncached(|_| ());
    source.publish(0..2);
    source.node.storage.hold_reads(true);
    source.publish(2..4);
    assert_eq!((source.remote.sent(), source.reads()), (vec![0, 1], vec![0, 2]));
    source
}

/// Completes the reads in flight, and lets later ones complete at once.
fn release_reads(source: &Source) {
    source.node.storage.answer_reads();
    source.node.storage.hold_reads(false);
    source.run();
}

/// An acknowledgement from another thread starts no read while a batch is being sent.
#[test]
fn acknowledgement_during_a_send_starts_no_read() {
    let mut source = Source::uncached(|options| options.read_batch = 2);
    let (storage, dispatcher) = (source.node.storage.clone(), source.node.dispatcher.clone());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&seen);
    source.remote.on_send(move |remote| {
        std::thread::scope(|scope| drop(scope.spawn(|| remote.ack(0))));
        record.lock().push((storage.reads(), dispatcher.queued()));
    });
    source.publish(0..4);
    assert_eq!(*seen.lock(), [(vec![(0, 2)], 0), (vec![(2, 2)], 0)]);
    assert_eq!(source.remote.sent(), [0, 1, 2, 3]);
}

/// An acknowledgement from within `send` does not nest another send.
#[test]
fn inline_acknowledgement_does_not_recurse() {
    let mut source = Source::cached(retain_all(), |options| options.max_pending = 1);
    source.remote.acknowledge_inline();
    source.publish(0..4);
    assert_eq!(source.remote.sent(), [0, 1, 2, 3]);
    assert_eq!((source.status().backlog, source.status().last_error), (0, None));
}

/// A turn yields after its budget, and keeps its ownership while it is queued.
#[test]
fn turn_yields_after_its_step_budget() {
    for budget in [1, 2, 3, 64, 128] {
        let mut source =
            Source::cached(retain_all(), |options| (options.read_batch, options.step_budget) = (1, budget));
        source.store(0..256);
        assert!(source.node.dispatcher.run_next());
        let (reads, mut sent) = (source.topic.ledger().statistics().read_entries, source.remote.sent());
        assert_eq!((reads, sent.len()), (budget.div_ceil(2).into(), budget as usize / 2));
        source.topic.set_max_read_position(Position::LATEST);
        assert_eq!(source.node.dispatcher.queued(), 1, "demand during a yield queues nothing");
        source.run();
        sent.extend(source.remote.sent());
        assert_eq!(sent, (0..256).collect::<Vec<_>>());
    }
}

/// The result of a cancelled read is dropped, and older entries are sent first.
#[test]
fn read_that_outlives_its_connection_is_dropped_and_repeated() {
    let source = with_read_in_flight();
    source.remote.ack(0);
    source.remote.fail();
    source.pass(SECOND);
    assert_eq!(source.reads(), NONE, "no read starts while one is in flight");
    release_reads(&source);
    assert_eq!((source.remote.sent(), source.reads(), live_payloads()), (vec![1, 2, 3], vec![1], 0));
}

/// A failure between the decision to read and the read itself cancels that read.
#[test]
fn failure_just_before_a_read_cancels_it() {
    let mut source = Source::uncached(|_| ());
    source.publish(0..1);
    source.remote.0.lock().before_read = Some(Arc::new(Scripted::fail));
    source.publish(1..2);
    assert_eq!((source.remote.sent(), source.reads(), live_payloads()), (vec![0], vec![0, 1], 0));
    source.pass(RECONNECT);
    assert_eq!((source.remote.sent(), source.reads()), (vec![0, 1], vec![0]));
}

/// A failure frees the whole window at once, and recovery rewinds before it reads.
#[test]
fn failed_send_frees_the_window_and_rewinds() {
    let mut source = Source::uncached(|options| options.max_pending = 1);
    source.publish(0..1);
    assert_eq!(source.status().in_flight, 1);
    source.remote.fail();
    source.publish(1..2);
    let status = source.status();
    assert_eq!((status.state, status.in_flight, status.backlog), (RemoteState::Connecting, 0, 2));
    assert_eq!((source.remote.open_producers(), source.reads()), (0, vec![0]));
    source.pass(RECONNECT);
    assert_eq!((source.remote.sent(), source.reads()), (vec![0, 0], vec![0]));
}

/// A failed read waits for its timer or an acknowledgement, and the timer then adds no read.
#[test]
fn failed_read_is_retried_by_the_timer_or_an_acknowledgement() {
    let mut source = Source::uncached(|_| ());
    source.publish(0..1);
    source.node.storage.fail_reads(true);
    source.publish(1..4);
    source.pass_almost(SECOND);
    assert_eq!(source.reads(), [0, 1]);
    assert!(matches!(source.status().last_error, Some(ReplicationError::Read(ReadError::Storage(_)))));
    source.pass(RECONNECT);
    assert_eq!(source.node.storage.reads(), [(1, 1)], "the batch size drops to 1");
    source.pass_almost(2 * SECOND);
    assert_eq!(source.reads(), NONE, "the backoff doubles");
    source.node.storage.fail_reads(false);
    source.remote.ack(0);
    source.run();
    assert_eq!(source.node.storage.reads(), [(1, 1), (2, 2)]);
    source.pass(5 * SECOND);
    assert_eq!((source.reads(), source.remote.sent()), (vec![], vec![0, 1, 2, 3]));
}

/// An acknowledgement during a read queues nothing, and allows one immediate retry if that read fails.
#[test]
fn acknowledgement_during_a_failing_read_allows_one_retry() {
    let source = with_read_in_flight();
    source.remote.ack(0);
    assert_eq!(source.node.dispatcher.queued(), 0);
    source.node.storage.fail_reads(true);
    release_reads(&source);
    assert_eq!(source.reads(), [2]);
    source.pass_almost(SECOND);
    assert_eq!(source.reads(), NONE);
    source.pass(RECONNECT);
    assert_eq!(source.reads(), [2]);
}

/// A replicator that cannot set its timer terminates. The topic starts another one later.
#[test]
fn rejected_timer_terminates_the_replicator() {
    let mut source = Source::uncached(|_| ());
    source.node.storage.fail_reads(true);
    source.store(0..2);
    source.node.timers.refuse_next(1);
    source.node.dispatcher.run_all();
    assert_eq!(last_error(&source.topic), "the replicator stopped: its timer was rejected");
    assert_eq!(source.status().state, RemoteState::Stopped);
    assert_eq!((source.is_cursor_open(), source.remote.open_producers()), (false, 0));
    source.node.storage.fail_reads(false);
    source.pass_almost(RESTART);
    assert_eq!(source.reads(), [0]);
    source.pass(RECONNECT);
    assert_eq!(source.remote.sent(), [0, 1]);
}

/// Each failed attempt to connect leaves one timer, with a longer delay, and reads nothing.
#[test]
fn failing_connector_is_retried_with_backoff() {
    for on_connect in [OnConnect::Refuse, OnConnect::Panic] {
        let mut source = Source::uncached(|_| ());
        source.remote.0.lock().on_connect = on_connect;
        source.remote.fail();
        source.publish(0..2);
        for (attempts, tenths) in (2..).zip([1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600]) {
            source.pass(RECONNECT * (tenths - 1));
            assert_eq!(source.remote.0.lock().attempts, attempts - 1);
            source.pass(RECONNECT);
            assert_eq!(source.remote.0.lock().attempts, attempts);
        }
        assert_eq!((source.status().state, source.reads()), (RemoteState::Connecting, vec![]));
    }
}

/// An old connection's events do not affect the new one.
#[test]
fn late_errors_do_not_affect_a_newer_connection() {
    let mut source = Source::uncached(|_| ());
    let old = source.remote.listener();
    source.remote.fail();
    source.publish(0..2);
    source.pass(RECONNECT);
    old.acknowledged(Position::LATEST);
    old.failed(folio_broker::RemoteError::permanent("late"));
    source.pass(10 * SECOND);
    let status = source.status();
    assert_eq!((status.state, status.backlog), (RemoteState::Connected, 2));
    assert_eq!(
        (source.remote.sent(), source.reads(), source.remote.0.lock().attempts),
        (vec![0, 1], vec![0], 2)
    );
}

/// Entries whose completion is rejected after the cursor has advanced are read again.
#[test]
fn rejected_completion_is_read_again() {
    for is_disconnected in [false, true] {
        let mut options = retain_all();
        options.ledger.completion = Policy::Affine;
        let mut source = Source::cached(options, |_| ());
        source.publish(0..1);
        source.remote.ack(0);
        source.run();
        source.store(1..3);
        if is_disconnected {
            source.remote.0.lock().before_read = Some(Arc::new(Scripted::fail));
        }
        source.node.worker.refuse_next(1);
        source.node.dispatcher.run_all();
        assert_eq!((source.topic.ledger().statistics().read_entries, source.remote.sent()), (3, vec![0]));
        source.publish(3..4);
        source.pass(if is_disconnected { RECONNECT } else { SECOND });
        assert_eq!(source.remote.sent(), [1, 2, 3]);
    }
}

/// The remote's callbacks do no cursor work, and share one queued turn.
#[test]
fn callbacks_only_queue_one_turn() {
    for fails in [false, true] {
        let mut source = Source::uncached(|options| options.max_pending = 2);
        source.publish(0..3);
        assert_eq!((source.remote.sent(), source.reads()), (vec![0, 1], vec![0]));
        source.remote.ack(0);
        if fails {
            source.remote.fail();
        } else {
            source.remote.ack(1);
        }
        assert_eq!(
            (source.node.dispatcher.queued(), source.status().backlog, source.reads()),
            (1, 3, vec![])
        );
        source.run();
        source.pass(RECONNECT);
        assert_eq!(source.reads(), [if fails { 1 } else { 2 }]);
    }
}

/// A replicator whose turn is rejected or dropped terminates, without acknowledging anything.
#[test]
fn rejected_turn_terminates_the_replicator() {
    for is_dropped in [false, true] {
        let mut source = Source::uncached(|_| ());
        source.publish(0..2);
        source.node.dispatcher.refuse_next((!is_dropped).into());
        source.remote.ack(1);
        drop(source.node.dispatcher.take_next());
        let status = source.status();
        assert_eq!((status.state, status.backlog, status.in_flight), (RemoteState::Stopped, 2, 0));
        assert_eq!((source.is_cursor_open(), source.remote.open_producers(), live_payloads()), (false, 0, 0));
        source.pass(RESTART);
        assert_eq!(source.remote.sent(), [0, 1, 0, 1]);
    }
}

/// After a panic in a step, replication continues later from the first unacknowledged entry.
#[test]
fn panic_in_a_step_is_followed_by_a_rewind() {
    let mut source = Source::uncached(|_| ());
    source.publish(0..1);
    source.store(1..2);
    source.node.broker_clock.panic_once();
    source.run();
    assert_eq!(last_error(&source.topic), "the replicator stopped: it panicked: planted");
    source.pass(RESTART);
    assert_eq!((source.remote.sent(), source.status().state), (vec![0, 0, 1], RemoteState::Connected));
}

/// A result that was published before the read panicked is sent once.
#[test]
fn read_that_completes_and_then_panics_is_sent_once() {
    let mut source = Source::uncached(|_| ());
    source.node.storage.panic_after_reads();
    source.publish(0..2);
    source.pass(10 * SECOND);
    assert_eq!(
        (source.remote.sent(), source.reads(), source.status().last_error),
        (vec![0, 1], vec![0], None)
    );
}

/// A result that arrives during or after termination is only released.
#[test]
fn result_during_or_after_termination_is_released() {
    for is_late in [false, true] {
        let source = with_read_in_flight();
        let paused = watch(source.topic.pause_remote("eu"));
        if is_late {
            source.run();
        }
        release_reads(&source);
        source.remote.ack(1);
        source.pass(10 * SECOND);
        assert_eq!((paused.result(), source.remote.sent(), source.reads()), (Ok(()), vec![], vec![]));
        assert_eq!((live_payloads(), source.remote.open_producers(), source.is_cursor_open()), (0, 0, false));
        assert_eq!(source.status().backlog, 4);
    }
}

/// A panic in `send` releases the batch, and nothing is read before the timer.
#[test]
fn panic_in_send_fails_the_connection() {
    let mut source = Source::uncached(|options| options.read_batch = 2);
    source.remote.on_send(|_| inject_panic());
    source.publish(0..3);
    assert_eq!((source.remote.sent(), source.reads(), live_payloads()), (vec![0, 1], vec![0], 0));
    assert_eq!(last_error(&source.topic), "the remote failed: its producer panicked: planted");
    source.remote.acknowledge_inline();
    source.pass(RECONNECT);
    assert_eq!((source.remote.sent(), source.status().backlog), (vec![0, 1, 2], 0));
}

/// A publish that fails at the destination while a read is in flight is stored once.
#[test]
fn backlog_drains_after_a_failed_publish_during_a_read() {
    let (us, eu) = (TestNode::uncached(retain_all()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    let (_, mut producer) = us.topic_with(2);
    us.storage.hold_reads(true);
    publish(&mut producer, 2..4);
    us.run();
    eu.storage.fail_appends(0, [folio_ledger::storage::StoreError::Full]);
    run(&[&us, &eu]);
    assert!(last_error(&topic).contains("failed to publish"), "{}", last_error(&topic));
    us.storage.answer_reads();
    us.storage.hold_reads(false);
    pass(&[&us, &eu], 5 * SECOND);
    assert_eq!((sequences(&eu, &eu.topic()), status(&topic).backlog), (vec![0, 1, 2, 3], 0));
}

/// With every second read failing, the destination still gets each entry once and in order.
#[test]
#[ignore = "slow"]
fn alternating_read_failures_lose_nothing() {
    let (us, eu) = (TestNode::uncached(retain_all()), TestNode::new(retain_all()));
    let (source, _producer) = us.topic_with(10_000);
    us.storage.hold_reads(true);
    let topic = link(&us, &eu, to_eu());
    for read in 0.. {
        assert!(read < 100_000, "replication makes no progress");
        us.storage.fail_reads(read % 2 == 0);
        us.storage.answer_reads();
        run(&[&us, &eu]);
        if status(&topic).backlog == 0 {
            break;
        }
        us.advance(60 * SECOND);
    }
    assert!(source.ledger().statistics().failed_reads >= 10_000);
    us.storage.hold_reads(false);
    let stamps = log(&eu, &eu.topic()).into_iter().map(|copy| {
        let metadata = folio_wire::Entry::parse(&copy.payload).unwrap().metadata;
        let stamp = std::str::from_utf8(metadata.properties.get("folio.source").unwrap()).unwrap();
        (stamp.split_once(':').unwrap().1.to_owned(), metadata.sequence_id)
    });
    assert!(stamps.eq((0..10_000).map(|entry| (format!("0:{entry}"), entry))));
}

/// A read that fails after its connection has failed is completed, and causes no backoff.
#[test]
fn read_failure_after_a_disconnect_is_settled() {
    let source = with_read_in_flight();
    source.remote.fail();
    source.run();
    source.node.storage.hold_reads(false);
    source.pass(RECONNECT);
    assert_eq!(source.remote.sent(), [0, 1, 2, 3]);
    assert_eq!(last_error(&source.topic), "the remote failed: connection reset");
}

#[test]
fn dropped_listener_fails_the_connection() {
    let mut source = Source::uncached(|_| ());
    source.publish(0..1);
    let listeners = std::mem::take(&mut source.remote.0.lock().listeners);
    drop(listeners);
    source.pass(RECONNECT * 2);
    assert_eq!(last_error(&source.topic), "the remote failed: the connection dropped its listener");
    assert_eq!(source.remote.sent(), [0, 0]);
}

#[test]
fn permanent_error_stops_until_the_remote_is_resumed() {
    let mut source = Source::uncached(|_| ());
    source.remote.listener().failed(folio_broker::RemoteError::permanent("not authorized"));
    source.publish(0..2);
    source.pass(120 * SECOND);
    assert_eq!((source.status().state, source.remote.0.lock().attempts), (RemoteState::Stopped, 1));
    assert_eq!(change(&source.node, source.topic.resume_remote("eu")), Ok(()));
    assert_eq!(source.remote.sent(), [0, 1]);
}

#[test]
fn backoff_grows_while_connections_fail_early() {
    let source = Source::uncached(|_| ());
    for (lifetime, tenths) in [(0, 1), (0, 2), (9, 4), (10, 1)] {
        source.pass(lifetime * SECOND);
        source.remote.fail();
        source.run();
        source.pass_almost(tenths * RECONNECT);
        assert_eq!(source.remote.open_producers(), 0);
        source.pass(RECONNECT);
        assert_eq!(source.remote.open_producers(), 1);
    }
}
