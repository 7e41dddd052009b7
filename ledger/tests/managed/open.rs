//! Opening: what is recovered, who is fenced, and what is left when a step fails.

use std::time::Duration;

use folio_ledger::storage::{LogStorage, StoreError};
use folio_ledger::{
    AppendError, ConfigError, Done, Handover, LedgerError, LedgerOpenError, LedgerOptions, LedgerState,
    MAX_NAME_BYTES, Position,
};

use crate::world::{Fault, KEY, NAME, Op, World, ask, at, broken, kept, layout, now, payload, small};

/// 1.15: what was appended is there when it is opened again.
#[test]
fn what_was_appended_is_there_when_it_is_opened_again() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..6);
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    let ledger = world.small();
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 2)], 0));
    assert_eq!(ledger.last_confirmed(), at(1, 1));
    world.append(&ledger, 6..8);
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 2), (2, 2)], 0));
}

/// 1.15: an orderly close forgets neither entries nor bytes.
#[test]
fn bytes_are_known_after_an_orderly_close() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..6);
    let known = |ledger: &folio_ledger::ManagedLedger<i64>| {
        let counts = ledger.statistics();
        (counts.ledgers, counts.entries, counts.bytes, ledger.bytes_from(at(1, 0)))
    };
    assert_eq!(known(&ledger), (2, 6, 24, 8));
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    let next = World::over(world.stores.clone());
    let ledger = next.small();
    assert_eq!(known(&ledger), (3, 6, 24, 8));
}

/// 1.15, I45: the owner before is dead, or is thought to be: what it had been told is there, and it appends nothing more.
#[test]
fn an_owner_that_still_lives_is_fenced() {
    let world = World::new();
    let ledger = world.open(kept());
    world.append(&ledger, 0..3);
    world.stores.plan(Op::Append, Fault::Stuck);
    world.append(&ledger, 3..4);
    let other = World::over(world.stores.clone());
    let taken = other.open(kept());
    assert_eq!(world.stores.let_go(), 1);
    world.worker.run_all();
    assert_eq!(world.heard.take()[3], (3, Err(AppendError::Fenced)));
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert_eq!(other.all(&taken), layout(&[(0, 3)], 0));
}

/// I50: what the steps ask of the stores, in their order: the list is written before a ledger is deleted.
#[test]
fn an_empty_ledger_goes_and_the_list_is_written_first() {
    let world = World::new();
    drop(world.open(kept()));
    world.worker.run_all();
    drop(world.stores.asked());
    let ledger = world.try_open(kept()).once().unwrap();
    world.worker.run_all();
    let steps: Vec<_> = world.stores.asked().into_iter().map(|(op, _)| op).collect();
    let expected = [Op::Get, Op::Commit, Op::Recover, Op::List, Op::Create, Op::Commit, Op::Delete];
    assert_eq!(steps, expected);
    assert_eq!(world.stores.ledgers(NAME), [1]);
    world.append(&ledger, 0..1);
    assert_eq!(world.heard.positions(), [at(1, 0)]);
}

/// Each step of an opening that is not the first one of its name, and how often it comes before.
const STEPS: [(Op, usize); 8] = [
    (Op::Get, 0),
    (Op::Get, 1),
    (Op::Commit, 0),
    (Op::Commit, 1),
    (Op::Recover, 0),
    (Op::List, 0),
    (Op::Create, 0),
    (Op::Commit, 2),
];

/// 4.8: whatever step fails, done or not, the next opening has all that was acknowledged, and leaves no ledger behind.
#[test]
fn recovery_that_fails_at_any_step_is_done_by_the_next() {
    for (op, before) in STEPS {
        for lost in [false, true] {
            let world = World::new();
            let ledger = world.small();
            world.append(&ledger, 0..6);
            // It dies.
            world.dies(ledger);
            let next = World::over(world.stores.clone());
            (0..before).for_each(|_| next.stores.plan(op, Fault::Works));
            next.stores.plan(op, if lost { Fault::Loses(broken()) } else { Fault::Fails(broken()) });
            let failed = next.try_open(small()).once().map(drop);
            assert_eq!(failed, Err(LedgerOpenError::Storage(broken())), "{op:?}, lost: {lost}");
            assert_eq!(next.factory.open_ledgers(), 0);
            let ledger = next.small();
            assert_eq!(next.all(&ledger), layout(&[(0, 4), (1, 2)], 0), "{op:?}, lost: {lost}");
            next.append(&ledger, 6..7);
            let named: Vec<_> = next.stores.ledgers(NAME);
            assert_eq!(named.len(), 3, "{op:?}, lost: {lost}: {named:?}");
        }
    }
}

/// I50: however often an opening fails, and at whatever step, no more than two ledgers are left: one that was made, and one that what is written may still have.
#[test]
fn openings_that_fail_do_not_pile_up_ledgers() {
    for fault in [Fault::Fails(StoreError::Full), Fault::Fails(broken()), Fault::Loses(broken())] {
        let world = World::new();
        let ledger = world.small();
        world.append(&ledger, 0..6);
        assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
        for _ in 0..5 {
            world.stores.plan(Op::Commit, Fault::Works);
            world.stores.plan(Op::Commit, fault.clone());
            assert!(world.try_open(small()).once().is_err());
            world.worker.run_all();
        }
        let left = world.stores.ledgers(NAME).len();
        assert!(left <= 4, "{fault:?}: {left} ledgers");
        assert_eq!(world.all(&world.small()), layout(&[(0, 4), (1, 2)], 0), "{fault:?}");
    }
}

#[test]
fn reopening_with_the_largest_properties_never_stops_appends() {
    let world = World::new();
    let ledger = world.small();
    let properties = [("name".to_owned(), "x".repeat(63 * 1024 - 10))].into();
    assert_eq!(world.ask(|done| ledger.set_properties(properties, done)).once(), Ok(()));
    drop(ledger);
    world.worker.run_all();
    for entry in 0..200 {
        world.append(&world.small(), entry..entry + 1);
        world.worker.run_all();
    }
    assert!(world.all(&world.small()).into_iter().map(|(_, entry)| entry).eq(0..200));
}

/// I52: A store that drops what it is asked fails the opening, and does not let it wait.
#[test]
fn a_dropped_answer_and_a_worker_that_is_shut_are_answers() {
    let world = World::new();
    world.stores.plan(Op::Create, Fault::Fails(StoreError::Dropped));
    let failed = world.try_open(kept()).once().map(drop);
    assert_eq!(failed, Err(LedgerOpenError::Storage(StoreError::Dropped)));
    world.stores.plan(Op::Get, Fault::Held);
    let asked = world.try_open(kept());
    assert!(asked.none_yet());
    world.worker.close();
    world.stores.let_go();
    assert_eq!(asked.once().map(drop), Err(LedgerOpenError::Unanswered));
    assert_eq!(world.factory.open_ledgers(), 0);
}

/// 1.15: the last ledger is gone though the list has it: the others are there.
#[test]
fn a_last_ledger_that_is_missing_is_dropped() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..6);
    world.dies(ledger);
    world.stores.lose(1);
    let next = World::over(world.stores.clone());
    let ledger = next.small();
    assert_eq!(next.all(&ledger), layout(&[(0, 4)], 0));
    next.append(&ledger, 6..7);
    assert!(next.heard.positions()[0] > at(1, 0), "a number is not used again");
}

/// What is deleted begins again with the first epoch. A ledger that was left over, and keeps the old epochs in the store, does not keep it from that.
#[test]
fn a_deleted_ledger_is_made_again_though_one_of_its_ledgers_was_left_over() {
    let world = World::new();
    for _ in 0..3 {
        drop(world.small());
        world.worker.run_all();
    }
    let ledger = world.small();
    now(|done| world.stores.create(NAME, 99, 4, done)).unwrap();
    world.ask(|done| ledger.delete(done)).once().unwrap();
    assert_eq!((world.stores.ledgers(NAME), world.stores.kept(KEY)), (vec![99], None));
    let ledger = world.small();
    world.append(&ledger, 0..1);
    assert_eq!(world.all(&ledger).len(), 1);
    assert!(!world.stores.ledgers(NAME).contains(&99), "what was left over is gone");
}

/// An opening that has had its time goes no further when an answer comes after all: who has opened it since is not fenced by it.
#[test]
fn an_opening_that_has_had_its_time_fences_nobody() {
    let world = World::new();
    world.stores.plan(Op::Get, Fault::Stuck);
    let late = world.try_open(kept());
    world.wait(kept().metadata_timeout * 5);
    assert!(matches!(late.once(), Err(LedgerOpenError::Storage(StoreError::Failed(_)))));
    let ledger = world.open(kept());
    let written = world.stores.kept(KEY);
    assert_eq!(world.stores.let_go(), 1);
    world.worker.run_all();
    assert_eq!(world.stores.kept(KEY), written);
    world.append(&ledger, 0..1);
    assert_eq!(world.all(&ledger).len(), 1);
}

/// I47: two at the same time: one has it, and the other hears of it.
#[test]
fn of_two_that_open_at_once_one_is_told() {
    let world = World::new();
    drop(world.open(kept()));
    world.worker.run_all();
    let other = World::over(world.stores.clone());
    world.stores.plan(Op::Commit, Fault::Stuck);
    let first = world.try_open(kept());
    let second = other.open(kept());
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(first.once().map(drop), Err(LedgerOpenError::Contended));
    other.append(&second, 0..1);
    assert_eq!(other.heard.positions().len(), 1);
}

#[test]
fn a_name_is_opened_once_at_a_time() {
    let world = World::new();
    world.stores.plan(Op::Get, Fault::Held);
    let first = world.try_open(kept());
    assert_eq!(world.try_open(kept()).once().map(drop), Err(LedgerOpenError::AlreadyOpen));
    world.stores.let_go();
    world.worker.run_all();
    let ledger = first.once().unwrap();
    assert_eq!(world.try_open(kept()).once().map(drop), Err(LedgerOpenError::AlreadyOpen));
    assert_eq!(world.factory.open_ledgers(), 1);
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    let again = world.open(kept());
    drop(ledger);
    assert_eq!(world.factory.open_ledgers(), 1, "the name is the new one's");
    world.stores.plan(Op::Close, Fault::Held);
    drop(again);
    assert_eq!(
        world.try_open(kept()).once().map(drop),
        Err(LedgerOpenError::AlreadyOpen),
        "it is being closed"
    );
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(world.factory.open_ledgers(), 0);
}

#[test]
fn bad_names_options_and_formats_are_told() {
    let world = World::new();
    for bytes in [0, MAX_NAME_BYTES + 1] {
        let opened =
            ask(|done: Done<_, _>| world.factory.open(&"n".repeat(bytes), world.heard.clone(), done));
        assert_eq!(opened.once().map(drop), Err(LedgerOpenError::Name { bytes }));
    }
    let none = LedgerOptions { create: false, ..kept() };
    assert_eq!(world.try_open(none.clone()).once().map(drop), Err(LedgerOpenError::NotFound));
    let (min, max) = (Duration::from_secs(2), Duration::from_secs(1));
    for (options, error) in [
        (LedgerOptions { max_queued: 0, ..kept() }, ConfigError::MaxQueued(0)),
        (LedgerOptions { max_queued: usize::MAX, ..kept() }, ConfigError::MaxQueued(usize::MAX)),
        (LedgerOptions { max_entries_per_ledger: 0, ..kept() }, ConfigError::NoRoom),
        (LedgerOptions { max_bytes_per_ledger: 0, ..kept() }, ConfigError::NoRoom),
        (
            LedgerOptions { min_roll_age: min, max_roll_age: max, ..kept() },
            ConfigError::RollAges { min, max },
        ),
        (LedgerOptions { metadata_timeout: Duration::ZERO, ..kept() }, ConfigError::NoTime),
        (LedgerOptions { append_timeout: Some(Duration::ZERO), ..kept() }, ConfigError::NoTime),
        (LedgerOptions { read_timeout: Some(Duration::ZERO), ..kept() }, ConfigError::NoTime),
    ] {
        assert_eq!(world.factory.set_defaults(options.clone()), Err(error));
        assert_eq!(world.try_open(options).once().map(drop), Err(LedgerOpenError::Config(error)));
    }
    world.stores.keep(KEY, b"\x03whatever comes");
    let newer = LedgerOpenError::Version { found: 3, known: 2 };
    assert_eq!(world.try_open(kept()).once().map(drop), Err(newer));
    world.stores.keep(KEY, b"\x01");
    assert_eq!(world.try_open(none).once().map(drop), Err(LedgerOpenError::Damaged));
    assert_eq!(world.factory.open_ledgers(), 0);
}

/// 4.1, I31: what a ledger is opened with stays; new defaults are for ledgers that are opened later.
#[test]
fn limits_are_captured_when_it_is_opened() {
    let world = World::new();
    world.factory.set_defaults(small()).unwrap();
    let opened = ask(|done| world.factory.open("first", world.heard.clone(), done));
    world.worker.run_all();
    let first = opened.once().unwrap();
    let handover = Handover::Batched { items: 2, bytes: 0 };
    world.factory.set_defaults(LedgerOptions { handover, max_entries_per_ledger: 2, ..small() }).unwrap();
    assert_eq!(world.factory.defaults().handover, handover);
    let opened = ask(|done| world.factory.open("second", world.heard.clone(), done));
    world.worker.run_all();
    let second = opened.once().unwrap();
    for ledger in [&first, &second] {
        world.append(ledger, 0..8);
    }
    assert_eq!((first.statistics().created_ledgers, second.statistics().created_ledgers), (3, 5));
}

/// Ledgers of many names have numbers of their own; one name does not see another's.
#[test]
fn many_names_share_the_stores() {
    let world = World::new();
    let names = ["a", "b", "c"];
    let ledgers = names.map(|name| {
        let opened = ask(|done| world.factory.open_with(name, small(), world.heard.clone(), done));
        world.worker.run_all();
        opened.once().unwrap()
    });
    for (n, ledger) in (0..).zip(&ledgers) {
        world.append(ledger, n * 100..n * 100 + 6);
    }
    for (n, ledger) in (0..).zip(&ledgers) {
        let numbers: Vec<_> = world.all(ledger).into_iter().map(|(_, number)| number).collect();
        assert!(numbers.iter().copied().eq(n * 100..n * 100 + 6), "{numbers:?}");
    }
    let mut all: Vec<_> = names.iter().flat_map(|name| world.stores.ledgers(name)).collect();
    all.sort_unstable();
    assert_eq!(all, [0, 1, 2, 3, 4, 5]);
}

/// An orderly end: what was appended is there, nothing more is opened, and all are closed.
#[test]
fn a_shut_factory_has_closed_its_ledgers() {
    let world = World::new();
    let ledger = world.open(kept());
    ledger.append(payload(0), 0);
    let shut = ask(|done| world.factory.shutdown(done));
    assert!(shut.none_yet());
    world.worker.run_all();
    assert_eq!(shut.once(), Ok(()));
    assert_eq!(world.heard.positions(), [at(0, 0)]);
    assert_eq!((ledger.state(), world.factory.open_ledgers()), (LedgerState::Closed, 0));
    assert_eq!(world.try_open(kept()).once().map(drop), Err(LedgerOpenError::Shut));
    assert_eq!(ask(|done| world.factory.shutdown(done)).once(), Ok(()), "it is shut already");
}

/// One that was dropped, and is not closed yet, is waited for; then nothing keeps the stores.
#[test]
fn a_shutdown_waits_for_what_was_dropped() {
    let world = World::new();
    let ledger = world.open(kept());
    world.append(&ledger, 0..1);
    world.stores.plan(Op::Close, Fault::Held);
    drop(ledger);
    let shut = ask(|done| world.factory.shutdown(done));
    world.worker.run_all();
    assert!(shut.none_yet());
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(shut.once(), Ok(()));
    assert_eq!(world.timers.pending(), 0);
    assert_eq!(world.stores.references(), 3, "the test's, and the factory's two");
}

/// A ledger that is opened while the factory shuts is closed, too.
#[test]
fn what_is_being_opened_when_the_factory_shuts_is_closed() {
    let world = World::new();
    world.stores.plan(Op::Create, Fault::Held);
    let opened = world.try_open(kept());
    let shut = ask(|done| world.factory.shutdown(done));
    world.stores.let_go();
    world.worker.run_all();
    let ledger = opened.once().unwrap();
    assert_eq!(shut.once(), Ok(()));
    assert_eq!(ledger.state(), LedgerState::Closed);
    world.append(&ledger, 0..1);
    assert_eq!(world.heard.take(), [(0, Err(AppendError::Closed))]);
}

/// 1.1: positions have an order across ledgers.
#[test]
fn positions_have_an_order_across_ledgers() {
    let world = World::new();
    let ledger = world.small();
    assert_eq!(ledger.last_confirmed(), at(0, -1));
    assert_eq!(ledger.before(Position::LATEST), at(0, -1));
    world.append(&ledger, 0..6);
    assert_eq!(ledger.valid_from(at(0, 4)), at(1, 0));
    assert_eq!(ledger.valid_from(Position::EARLIEST), at(0, 0));
    assert_eq!(ledger.valid_from(Position::LATEST), at(1, 2));
    assert_eq!(ledger.before(at(1, 0)), at(0, 3));
    assert_eq!(ledger.before(Position::LATEST), at(1, 1));
    assert_eq!(ledger.entries_between(at(0, 2), at(1, 1)), 3);
    assert_eq!(ledger.entries_between(at(1, 1), at(0, 2)), 0);
    assert!(ledger.contains(at(0, 3)) && ledger.contains(at(1, 1)));
    assert!(!ledger.contains(at(0, 4)) && !ledger.contains(at(1, 2)) && !ledger.contains(at(0, -1)));
}

/// The last ledger that is closed has its say, too.
#[test]
fn a_shutdown_tells_what_went_wrong() {
    let world = World::new();
    let _ledger = world.small();
    world.stores.plan(Op::Close, Fault::Fails(broken()));
    let shut = ask(|done| world.factory.shutdown(done));
    world.worker.run_all();
    assert_eq!(shut.once(), Err(LedgerError::Storage(broken())));
}

#[test]
fn concurrent_property_changes_do_not_overwrite_each_other() {
    let world = World::new();
    let ledger = world.small();
    ledger.set_property("a", "1", Done::new(drop));
    assert_eq!(world.ask(|done| ledger.set_property("b", "2", done)).once(), Ok(()));
    assert!(world.ask(|done| ledger.set_property("c", &"x".repeat(64 << 10), done)).once().is_err());
    let expected = [("a", "1"), ("b", "2")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    assert_eq!(*ledger.properties(), expected);
    drop(ledger);
    world.worker.run_all();
    assert_eq!(*world.small().properties(), expected);
}

#[test]
fn id_survives_a_reopen_but_not_a_deletion() {
    let world = World::new();
    let id = world.small().id();
    world.worker.run_all();
    let ledger = world.small();
    assert_eq!(ledger.id(), id);
    assert_eq!(world.ask(|done| ledger.delete(done)).once(), Ok(()));
    assert_ne!(world.small().id(), id);
}
