//! Stores that do not answer, limits that are none, and many who ask at once: nobody waits for ever.

use std::sync::mpsc;
use std::time::Duration;

use folio_ledger::storage::{MemoryStorage, RedbMetadata, RedbOptions, StoreError};
use folio_ledger::{
    AppendError, Done, Handover, LedgerError, LedgerOpenError, LedgerOptions, LedgerState, Promises,
};

use crate::process::Process;
use crate::world::{Fault, KEY, NAME, Op, World, ask, at, broken, cursor, kept, small};
use folio_test_support::TempDir;

const MINUTE: Duration = Duration::from_secs(60);

/// I52: a store that does not answer holds up neither an end, nor a close, nor a shutdown.
#[test]
fn ends_that_a_store_does_not_answer_have_their_time() {
    for op in [Op::Append, Op::Close, Op::Commit] {
        let world = World::new();
        let ledger = world.open(LedgerOptions { append_timeout: Some(MINUTE), ..kept() });
        world.stores.plan(op, Fault::Stuck);
        world.append(&ledger, 0..1);
        let ended = world.ask(|done| ledger.terminate(done));
        let closed = world.ask(|done| ledger.close(done));
        let shut = ask(|done| world.factory.shutdown(done));
        for _ in 0..10 {
            world.wait(MINUTE);
        }
        assert!(!ended.none_yet() && !closed.none_yet() && !shut.none_yet(), "{op:?}");
        let told = world.heard.take();
        let expected = if op == Op::Append { Err(AppendError::Terminated) } else { Ok(at(0, 0)) };
        assert_eq!(told, [(0, expected)], "{op:?}");
        assert_eq!(world.timers.pending(), 0, "{op:?}");
    }
}

/// I45: a close waits for an append that has no time of its own, or for ledgers that cannot be deleted, as long as a change may take; then it goes on, and they are told.
#[test]
fn a_close_waits_for_what_is_held_up_only_so_long() {
    let world = World::new();
    let ledger = world.open(kept());
    world.append(&ledger, 0..1);
    world.stores.plan(Op::Append, Fault::Stuck);
    world.append(&ledger, 1..3);
    let shut = ask(|done| world.factory.shutdown(done));
    world.worker.run_all();
    world.wait(MINUTE / 2);
    assert!(shut.none_yet());
    world.wait(MINUTE / 2);
    assert_eq!(shut.once(), Ok(()));
    let closed = Err(AppendError::Closed);
    assert_eq!(world.heard.take(), [(0, Ok(at(0, 0))), (1, closed.clone()), (2, closed)]);
    assert_eq!(world.timers.pending(), 0);

    let world = World::new();
    let ledger = world.open(kept());
    (0..20).for_each(|_| world.stores.plan(Op::Delete, Fault::Fails(broken())));
    let deleted = world.ask(|done| ledger.delete(done));
    let shut = ask(|done| world.factory.shutdown(done));
    world.worker.run_all();
    world.wait(MINUTE);
    assert_eq!((deleted.once(), shut.once()), (Err(LedgerError::Closed), Ok(())));
    assert_eq!(world.timers.pending(), 0);
}

/// I45: cursors that go on deleting while it is being closed hold up nothing: what they had deleted before is kept, and ledgers that they let go go later.
#[test]
fn a_close_does_not_wait_for_cursors_that_go_on_deleting() {
    for (interval, flushes, most) in [(0, false, 1_000), (1, true, 1_000), (1, false, 1)] {
        let world = World::new();
        let options = LedgerOptions {
            cursor_interval: Duration::from_secs(interval),
            retention_time: Some(Duration::ZERO),
            max_entries_per_ledger: most,
            ..small()
        };
        let ledger = world.open(options.clone());
        let billing = cursor(&world, &ledger);
        world.append(&ledger, 0..50);
        (0..100).for_each(|_| world.stores.plan(Op::Commit, Fault::Held));
        assert_eq!(billing.skip(5), Ok(5));
        let closed = world.ask(|done| ledger.close(done));
        let mut rounds = 0;
        while world.factory.open_ledgers() > 0 {
            rounds += 1;
            assert!(rounds < 10, "it waits for ever: {interval}, {flushes}, {most}");
            let _refused_when_it_is_closed = billing.skip(1);
            if flushes {
                billing.flush(Done::new(|_| ()));
            }
            world.worker.run_all();
            world.stores.let_go();
            world.worker.run_all();
        }
        assert_eq!(closed.once(), Ok(()));
        drop(billing);
        world.stores.forget_plan();
        let ledger = world.open(options);
        let left = cursor(&world, &ledger).backlog();
        assert!((40..=45).contains(&left), "{left} are left");
    }
}

/// I52: the same for a deletion, at each of its steps, whose ledgers may be tried for a while.
#[test]
fn deletions_that_a_store_does_not_answer_have_their_time() {
    for (op, before) in [(Op::Commit, 0), (Op::Delete, 0), (Op::Commit, 1)] {
        let world = World::new();
        let ledger = world.open(kept());
        world.append(&ledger, 0..1);
        (0..before).for_each(|_| world.stores.plan(op, Fault::Works));
        world.stores.plan(op, Fault::Stuck);
        let deleted = world.ask(|done| ledger.delete(done));
        let closed = world.ask(|done| ledger.close(done));
        for _ in 0..30 {
            world.wait(MINUTE);
        }
        assert!(deleted.once().is_err() || op == Op::Commit, "{op:?}");
        assert!(!closed.none_yet(), "{op:?}");
    }
}

/// I52: an opening has its time, too; what comes late is left to the next.
#[test]
fn an_opening_that_a_store_does_not_answer_has_its_time() {
    let world = World::new();
    world.stores.plan(Op::Create, Fault::Stuck);
    let opened = world.try_open(kept());
    let shut = ask(|done| world.factory.shutdown(done));
    for _ in 0..4 {
        world.wait(MINUTE);
    }
    assert!(matches!(opened.once(), Err(LedgerOpenError::Storage(StoreError::Failed(_)))));
    assert_eq!(shut.once(), Ok(()));
    world.stores.let_go();
    world.worker.run_all();
    let next = World::over(world.stores.clone());
    let ledger = next.open(kept());
    next.append(&ledger, 0..1);
    assert_eq!((next.heard.positions().len(), next.stores.ledgers(NAME).len()), (1, 1));
}

/// I42: the time of an append counts from when it was sent, whatever is answered before it.
#[test]
fn an_append_behind_one_that_was_answered_has_its_time() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { append_timeout: Some(MINUTE), ..kept() });
    world.stores.plan(Op::Append, Fault::Held);
    world.append(&ledger, 0..1);
    world.stores.plan(Op::Append, Fault::Stuck);
    world.append(&ledger, 1..2);
    // The first is answered, and the timer fires before the worker looks.
    world.stores.let_go_first();
    world.timers.advance(MINUTE);
    world.worker.run_all();
    world.wait(MINUTE);
    // What was not settled yet goes with it.
    assert_eq!(world.heard.positions(), [at(1, 0), at(1, 1)]);
}

/// I48, I50: a ledger whose list is being written when all is deleted goes, too.
#[test]
fn a_deletion_during_a_roll_leaves_nothing() {
    for op in [Op::Close, Op::Create, Op::Commit] {
        for fault in [Fault::Held, Fault::Stuck] {
            let world = World::new();
            let ledger = world.small();
            world.stores.plan(op, fault);
            world.append(&ledger, 0..6);
            let deleted = world.ask(|done| ledger.delete(done));
            let failed: Vec<_> = world.heard.take().into_iter().skip(4).map(|(_, told)| told).collect();
            assert_eq!(failed, [Err(AppendError::Fenced), Err(AppendError::Fenced)], "{op:?}");
            world.stores.let_go();
            world.worker.run_all();
            assert_eq!(deleted.once(), Ok(()), "{op:?}");
            assert_eq!((world.stores.ledgers(NAME), world.stores.kept(KEY)), (vec![], None), "{op:?}");
        }
    }
}

/// The last answer of a deletion is lost: it is found to be done, and asked again it is.
#[test]
fn a_deletion_whose_last_answer_is_lost_is_done() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..2);
    world.stores.plan(Op::Commit, Fault::Works);
    world.stores.plan(Op::Commit, Fault::Loses(broken()));
    assert_eq!(world.ask(|done| ledger.delete(done)).once(), Ok(()));
    assert_eq!(world.ask(|done| ledger.delete(done)).once(), Ok(()));
    assert_eq!((world.factory.open_ledgers(), world.stores.kept(KEY)), (0, None));
}

/// Times that never come are none, and break nothing.
#[test]
fn the_longest_times_may_be_set() {
    let world = World::new();
    let most = Duration::MAX;
    let mut cache = world.cache.options();
    cache.ttl = most;
    world.cache.set_options(cache).unwrap();
    let ledger = world.open(LedgerOptions {
        max_roll_age: most,
        retention_time: Some(most),
        retention_bytes: None,
        metadata_timeout: most,
        append_timeout: Some(most),
        read_timeout: Some(most),
        ..small()
    });
    world.append(&ledger, 0..10);
    assert_eq!((ledger.state(), world.heard.positions().len()), (LedgerState::Opened, 10));
    assert_eq!(world.all(&ledger).len(), 10);
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
}

/// Many at once, over a store that answers many with one commit: each has a number, and none is refused.
#[test]
fn a_hundred_ledgers_are_opened_at_once() {
    let temp = TempDir::new("managed-many");
    let metadata = RedbMetadata::open(temp.path().join("metadata.redb"), &RedbOptions::default()).unwrap();
    let process = Process::new(MemoryStorage::new(), metadata, LedgerOptions::default());
    let (tell, told) = mpsc::channel();
    for n in 0..100 {
        let tell = tell.clone();
        process.factory.open(
            &format!("ledger {n}"),
            Promises,
            Done::new(move |opened| tell.send(opened).unwrap()),
        );
    }
    let ledgers: Vec<_> = (0..100).map(|_| told.recv().unwrap().unwrap()).collect();
    let mut numbers: Vec<_> = ledgers.iter().map(|ledger| ledger.last_confirmed().ledger).collect();
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers.len(), 100);
    drop(ledgers);
    process.shut();
}

/// What waits behind the roll's change of the list is written.
#[test]
fn what_waits_behind_a_roll_is_written() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { max_roll_age: Duration::MAX, ..small() });
    world.stores.plan(Op::Commit, Fault::Stuck);
    world.append(&ledger, 0..5);
    let set = |done| ledger.set_properties([("a".to_owned(), "b".to_owned())].into(), done);
    let set = world.ask(set);
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(set.once(), Ok(()));
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
}

/// All times, and sizes, at their most.
#[test]
fn options_at_their_most() {
    let most = Some(Duration::MAX);
    for handover in [Handover::Single, Handover::Batched { items: usize::MAX, bytes: u64::MAX }] {
        let world = World::new();
        let ledger = world.open(LedgerOptions {
            handover,
            append_timeout: most,
            read_timeout: most,
            metadata_timeout: Duration::from_secs(60),
            retention_time: most,
            retention_bytes: None,
            max_bytes_per_ledger: u64::MAX,
            min_roll_age: Duration::ZERO,
            max_entries_per_ledger: 1,
            ..LedgerOptions::default()
        });
        world.append(&ledger, 0..10);
        assert_eq!(world.heard.positions().len(), 10);
        assert_eq!(world.all(&ledger).len(), 10);
    }
    let world = World::new();
    let ledger = world.open(LedgerOptions { max_queued: 1, max_entries_per_ledger: 1, ..small() });
    world.append(&ledger, 0..10);
    assert_eq!(world.heard.positions().len(), 10);
}

/// Thousands of changes that are refused one after another do not nest.
#[test]
fn changes_that_are_too_large_do_not_nest() {
    let run = || {
        let world = World::new();
        let ledger = world.small();
        world.stores.plan(Op::Commit, Fault::Stuck);
        let first = world.ask(|done| ledger.set_properties([].into(), done));
        let large = "x".repeat(64 * 1024);
        let all: Vec<_> = (0..1_000)
            .map(|_| {
                world.ask(|done| {
                    ledger.set_properties([(String::new(), large.clone())].into(), done);
                })
            })
            .collect();
        world.stores.let_go();
        world.worker.run_all();
        assert_eq!(first.once(), Ok(()));
        for one in all {
            assert!(matches!(one.once(), Err(LedgerError::Storage(StoreError::TooLarge { .. }))));
        }
    };
    std::thread::Builder::new().stack_size(512 * 1024).spawn(run).unwrap().join().unwrap();
}

/// I52: a question for numbers of ledgers that is not answered is asked again, once, for all that wait.
#[test]
fn a_number_that_is_not_told_is_asked_for_again() {
    let world = World::new();
    world.stores.plan(Op::Get, Fault::Works);
    world.stores.plan(Op::Get, Fault::Stuck);
    let opened = world.try_open(small());
    let others: Vec<_> = (0..10)
        .map(|n| ask(|done| world.factory.open_with(&format!("{n}"), small(), world.heard.clone(), done)))
        .collect();
    world.wait(MINUTE / 2);
    assert!(opened.none_yet());
    drop(world.stores.asked());
    world.wait(MINUTE / 2);
    let asked = world.stores.asked_of(Op::Get).len();
    assert_eq!(asked, 1, "for all of them");
    assert!(others.iter().all(|other| other.once().is_ok()));
    let ledger = opened.once().unwrap();
    world.append(&ledger, 0..6);
    assert_eq!(world.heard.positions().len(), 6);
    // A block that comes after all is one more.
    assert_eq!(world.stores.let_go(), 1);
    world.append(&ledger, 6..14);
    let positions = world.heard.positions();
    assert!(positions.len() == 8 && positions.is_sorted());
}

/// A list that is damaged so that no number comes after its last one is told; others have numbers as before.
#[test]
fn a_ledger_behind_which_there_is_no_number_harms_no_other() {
    let world = World::new();
    // The epoch is the greatest that there is.
    world.stores.keep(KEY, b"\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x07\x01\x00\x00\x00\x00");
    assert!(matches!(world.try_open(small()).once(), Err(LedgerOpenError::Storage(StoreError::Invalid(_)))));
    let other = ask(|done| world.factory.open_with("other", small(), world.heard.clone(), done));
    world.worker.run_all();
    let other = other.once().unwrap();
    world.append(&other, 0..6);
    assert_eq!(world.heard.positions().len(), 6);
    // The number of the next ledger itself.
    for next in [&[0xff; 8][..], b"\xff\xff\xff\xff\xff\xff\xff\x7f"] {
        let world = World::new();
        world.stores.keep("next-ledger", next);
        assert!(matches!(
            world.try_open(small()).once(),
            Err(LedgerOpenError::Storage(StoreError::Invalid(_)))
        ));
    }
}
