//! Opening a managed ledger: recovery, fencing and cleanup after a failed step. Also factory shutdown.

use std::time::Duration;

use folio_ledger::storage::{LogStorage, StoreError};
use folio_ledger::{
    AppendError, ConfigError, Handover, LedgerError, LedgerOpenError, LedgerOptions, LedgerState,
    MAX_NAME_BYTES, Position,
};

use crate::harness::{
    Fault, Harness, KEY, NAME, Op, at, call_sync, injected_error, layout, payload, retain_all, small_ledgers,
    watch,
};

#[test]
fn entries_survive_a_reopen() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..6);
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    let ledger = harness.open_small();
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 2)], 0));
    assert_eq!(ledger.last_confirmed(), at(1, 1));
    harness.append(&ledger, 6..8);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 2), (2, 2)], 0));
}

#[test]
fn entry_and_byte_counts_survive_a_clean_close() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..6);
    let sizes = |ledger: &folio_ledger::ManagedLedger<i64>| {
        let counts = ledger.statistics();
        (counts.ledgers, counts.entries, counts.bytes, ledger.bytes_from(at(1, 0)))
    };
    assert_eq!(sizes(&ledger), (2, 6, 24, 8));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open_small();
    assert_eq!(sizes(&ledger), (3, 6, 24, 8));
}

/// The new owner sees all acknowledged entries, and the old owner's in-flight append fails.
#[test]
fn opening_fences_a_live_previous_owner() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..3);
    harness.stores.inject(Op::Append, Fault::Stall);
    harness.append(&ledger, 3..4);
    let other = Harness::with_stores(harness.stores.clone());
    let taken = other.open(retain_all());
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert_eq!(harness.sink.take()[3], (3, Err(AppendError::Fenced)));
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert_eq!(other.read_ledger(&taken), layout(&[(0, 3)], 0));
}

#[test]
fn opening_writes_the_list_before_it_deletes_an_empty_ledger() {
    let harness = Harness::new();
    harness.crash(harness.open(retain_all()));
    let harness = Harness::with_stores(harness.stores.clone());
    drop(harness.stores.take_calls());
    let ledger = harness.try_open(retain_all()).result().unwrap();
    harness.worker.run_all();
    let steps: Vec<_> = harness.stores.take_calls().into_iter().map(|(op, _)| op).collect();
    let expected =
        [Op::Get, Op::Get, Op::Commit, Op::Commit, Op::Recover, Op::List, Op::Create, Op::Commit, Op::Delete];
    assert_eq!(steps, expected);
    assert_eq!(harness.stores.ledgers(NAME), [1000]);
    harness.append(&ledger, 0..1);
    assert_eq!(harness.sink.positions(), [at(1000, 0)]);
}

/// The store calls of a reopen, each with the number of earlier calls of the same operation.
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

/// Whether or not the failed step was applied, no acknowledged entry is lost and no ledger leaks.
#[test]
fn next_open_completes_a_recovery_that_failed_at_any_step() {
    for (op, before) in STEPS {
        for is_applied in [false, true] {
            let harness = Harness::new();
            let ledger = harness.open_small();
            harness.append(&ledger, 0..6);
            harness.crash(ledger);
            let next = Harness::with_stores(harness.stores.clone());
            (0..before).for_each(|_| next.stores.inject(op, Fault::Pass));
            next.stores.inject(
                op,
                if is_applied {
                    Fault::ApplyThenFail(injected_error())
                } else {
                    Fault::Fail(injected_error())
                },
            );
            let failed = next.try_open(small_ledgers()).result().map(drop);
            assert_eq!(
                failed,
                Err(LedgerOpenError::Storage(injected_error())),
                "{op:?}, applied: {is_applied}"
            );
            assert_eq!(next.factory.open_ledgers(), 0);
            let ledger = next.open_small();
            assert_eq!(
                next.read_ledger(&ledger),
                layout(&[(0, 4), (1, 2)], 0),
                "{op:?}, applied: {is_applied}"
            );
            next.append(&ledger, 6..7);
            let stored: Vec<_> = next.stores.ledgers(NAME);
            assert_eq!(stored.len(), 3, "{op:?}, applied: {is_applied}: {stored:?}");
        }
    }
}

/// At most two extra ledgers remain: the one created last, and one that the stored list may still name.
#[test]
fn failed_opens_do_not_accumulate_ledgers() {
    for fault in
        [Fault::Fail(StoreError::Full), Fault::Fail(injected_error()), Fault::ApplyThenFail(injected_error())]
    {
        let harness = Harness::new();
        let ledger = harness.open_small();
        harness.append(&ledger, 0..6);
        assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
        for _ in 0..5 {
            harness.stores.inject(Op::Commit, Fault::Pass);
            harness.stores.inject(Op::Commit, fault.clone());
            assert!(harness.try_open(small_ledgers()).result().is_err());
            harness.worker.run_all();
        }
        let left = harness.stores.ledgers(NAME).len();
        assert!(left <= 4, "{fault:?}: {left} ledgers");
        assert_eq!(harness.read_ledger(&harness.open_small()), layout(&[(0, 4), (1, 2)], 0), "{fault:?}");
    }
}

#[test]
fn reopening_with_the_largest_properties_never_stops_appends() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    let properties = [("name".to_owned(), "x".repeat(63 * 1024 - 10))].into();
    assert_eq!(harness.ask(ledger.set_properties(properties)).result(), Ok(()));
    drop(ledger);
    harness.worker.run_all();
    for entry in 0..200 {
        harness.append(&harness.open_small(), entry..entry + 1);
        harness.worker.run_all();
    }
    assert!(harness.read_ledger(&harness.open_small()).into_iter().map(|(_, entry)| entry).eq(0..200));
}

#[test]
fn open_fails_if_a_store_drops_the_request_or_the_worker_is_closed() {
    let harness = Harness::new();
    harness.stores.inject(Op::Create, Fault::Fail(StoreError::Dropped));
    let failed = harness.try_open(retain_all()).result().map(drop);
    assert_eq!(failed, Err(LedgerOpenError::Storage(StoreError::Dropped)));
    harness.stores.inject(Op::Get, Fault::HoldResponse);
    let opening = harness.try_open(retain_all());
    assert!(opening.is_pending());
    harness.worker.close();
    harness.stores.release_all();
    assert_eq!(opening.result().map(drop), Err(LedgerOpenError::Unanswered));
    assert_eq!(harness.factory.open_ledgers(), 0);
}

#[test]
fn missing_last_ledger_is_removed_from_the_list() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..6);
    harness.crash(ledger);
    harness.stores.lose_ledger(1);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open_small();
    assert_eq!(next.read_ledger(&ledger), layout(&[(0, 4)], 0));
    next.append(&ledger, 6..7);
    assert!(next.sink.positions()[0] > at(1, 0), "ledger IDs are not reused");
}

/// A recreated managed ledger starts at the first epoch, although the leftover ledger has a higher one.
#[test]
fn deleted_ledger_can_be_recreated_despite_a_leftover_ledger() {
    let harness = Harness::new();
    for _ in 0..3 {
        drop(harness.open_small());
        harness.worker.run_all();
    }
    let ledger = harness.open_small();
    call_sync(|done| harness.stores.create(NAME, 99, 4, done)).unwrap();
    harness.ask(ledger.delete()).result().unwrap();
    assert_eq!((harness.stores.ledgers(NAME), harness.stores.get_metadata(KEY)), (vec![99], None));
    let ledger = harness.open_small();
    harness.append(&ledger, 0..1);
    assert_eq!(harness.read_ledger(&ledger).len(), 1);
    assert!(!harness.stores.ledgers(NAME).contains(&99), "the leftover ledger is deleted");
}

/// The stalled open does not continue when its response finally arrives.
#[test]
fn timed_out_open_does_not_fence_a_later_owner() {
    let harness = Harness::new();
    harness.stores.inject(Op::Get, Fault::Stall);
    let late = harness.try_open(retain_all());
    harness.advance(retain_all().metadata_timeout * 5);
    assert!(matches!(late.result(), Err(LedgerOpenError::Storage(StoreError::Failed(_)))));
    let ledger = harness.open(retain_all());
    let written = harness.stores.get_metadata(KEY);
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert_eq!(harness.stores.get_metadata(KEY), written);
    harness.append(&ledger, 0..1);
    assert_eq!(harness.read_ledger(&ledger).len(), 1);
}

#[test]
fn one_of_two_concurrent_opens_fails_as_contended() {
    let harness = Harness::new();
    drop(harness.open(retain_all()));
    harness.worker.run_all();
    let other = Harness::with_stores(harness.stores.clone());
    harness.stores.inject(Op::Commit, Fault::Stall);
    let first = harness.try_open(retain_all());
    let second = other.open(retain_all());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(first.result().map(drop), Err(LedgerOpenError::Contended));
    other.append(&second, 0..1);
    assert_eq!(other.sink.positions().len(), 1);
}

#[test]
fn name_cannot_be_opened_twice_in_one_factory() {
    let harness = Harness::new();
    harness.stores.inject(Op::Get, Fault::HoldResponse);
    let first = harness.try_open(retain_all());
    assert_eq!(harness.try_open(retain_all()).result().map(drop), Err(LedgerOpenError::AlreadyOpen));
    harness.stores.release_all();
    harness.worker.run_all();
    let ledger = first.result().unwrap();
    assert_eq!(harness.try_open(retain_all()).result().map(drop), Err(LedgerOpenError::AlreadyOpen));
    assert_eq!(harness.factory.open_ledgers(), 1);
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    let again = harness.open(retain_all());
    drop(ledger);
    assert_eq!(harness.factory.open_ledgers(), 1, "dropping the old handle does not unregister the new one");
    assert_eq!(harness.try_open(retain_all()).result().map(drop), Err(LedgerOpenError::AlreadyOpen));
    drop(again);
    harness.worker.run_all();
    assert_eq!(harness.factory.open_ledgers(), 0);
}

#[test]
fn open_waits_for_a_close_that_is_in_progress() {
    for is_dropped in [true, false] {
        let harness = Harness::new();
        let ledger = harness.open(retain_all());
        ledger.append(payload(0), 0);
        harness.stores.inject(Op::Close, Fault::HoldResponse);
        if is_dropped {
            drop(ledger);
        } else {
            ledger.close().on_complete(drop);
            harness.crash(ledger);
        }

        let first = harness.try_open(retain_all());
        let second = harness.try_open(retain_all());
        assert!(first.is_pending() && second.is_pending());
        harness.stores.release_all();
        harness.worker.run_all();

        let reopened = first.result().unwrap();
        assert_eq!(harness.read_ledger(&reopened), [(at(0, 0), 0)]);
        assert_eq!(second.result().map(drop), Err(LedgerOpenError::AlreadyOpen));
    }
}

#[test]
fn shutdown_fails_an_open_that_waits_for_a_close() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.stores.inject(Op::Close, Fault::HoldResponse);
    drop(ledger);
    let opened = harness.try_open(retain_all());

    let shut_down = harness.ask(harness.factory.close());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(opened.result().map(drop), Err(LedgerOpenError::Shut));
    assert_eq!((shut_down.result(), harness.factory.open_ledgers()), (Ok(()), 0));
}

#[test]
fn open_rejects_invalid_names_options_and_records() {
    let harness = Harness::new();
    for bytes in [0, MAX_NAME_BYTES + 1] {
        let opened = watch(harness.factory.open(&"n".repeat(bytes), harness.sink.clone()));
        assert_eq!(opened.result().map(drop), Err(LedgerOpenError::Name { bytes }));
    }
    let no_create = LedgerOptions { create: false, ..retain_all() };
    assert_eq!(harness.try_open(no_create.clone()).result().map(drop), Err(LedgerOpenError::NotFound));
    let (min, max) = (Duration::from_secs(2), Duration::from_secs(1));
    for (options, error) in [
        (LedgerOptions { max_queued: 0, ..retain_all() }, ConfigError::MaxQueued(0)),
        (LedgerOptions { max_queued: usize::MAX, ..retain_all() }, ConfigError::MaxQueued(usize::MAX)),
        (LedgerOptions { max_entries_per_ledger: 0, ..retain_all() }, ConfigError::NoRoom),
        (LedgerOptions { max_bytes_per_ledger: 0, ..retain_all() }, ConfigError::NoRoom),
        (
            LedgerOptions { min_roll_age: min, max_roll_age: max, ..retain_all() },
            ConfigError::RollAges { min, max },
        ),
        (LedgerOptions { metadata_timeout: Duration::ZERO, ..retain_all() }, ConfigError::NoTime),
        (LedgerOptions { append_timeout: Some(Duration::ZERO), ..retain_all() }, ConfigError::NoTime),
        (LedgerOptions { read_timeout: Some(Duration::ZERO), ..retain_all() }, ConfigError::NoTime),
    ] {
        assert_eq!(harness.factory.set_defaults(options.clone()), Err(error));
        assert_eq!(harness.try_open(options).result().map(drop), Err(LedgerOpenError::Config(error)));
    }
    harness.stores.put_metadata(KEY, b"\x03whatever comes");
    let newer = LedgerOpenError::Version { found: 3, known: 2 };
    assert_eq!(harness.try_open(retain_all()).result().map(drop), Err(newer));
    harness.stores.put_metadata(KEY, b"\x01");
    assert_eq!(harness.try_open(no_create).result().map(drop), Err(LedgerOpenError::Damaged));
    assert_eq!(harness.factory.open_ledgers(), 0);
}

#[test]
fn new_defaults_apply_only_to_ledgers_opened_later() {
    let harness = Harness::new();
    harness.factory.set_defaults(small_ledgers()).unwrap();
    let opened = watch(harness.factory.open("first", harness.sink.clone()));
    harness.worker.run_all();
    let first = opened.result().unwrap();
    let handover = Handover::Batched { items: 2, bytes: 0 };
    harness
        .factory
        .set_defaults(LedgerOptions { handover, max_entries_per_ledger: 2, ..small_ledgers() })
        .unwrap();
    assert_eq!(harness.factory.defaults().handover, handover);
    let opened = watch(harness.factory.open("second", harness.sink.clone()));
    harness.worker.run_all();
    let second = opened.result().unwrap();
    for ledger in [&first, &second] {
        harness.append(ledger, 0..8);
    }
    assert_eq!((first.statistics().created_ledgers, second.statistics().created_ledgers), (3, 5));
}

#[test]
fn managed_ledgers_share_stores_without_sharing_ids_or_entries() {
    let harness = Harness::new();
    let names = ["a", "b", "c"];
    let ledgers = names.map(|name| {
        let opened = watch(harness.factory.open_with(name, small_ledgers(), harness.sink.clone()));
        harness.worker.run_all();
        opened.result().unwrap()
    });
    for (n, ledger) in (0..).zip(&ledgers) {
        harness.append(ledger, n * 100..n * 100 + 6);
    }
    for (n, ledger) in (0..).zip(&ledgers) {
        let numbers: Vec<_> = harness.read_ledger(ledger).into_iter().map(|(_, number)| number).collect();
        assert!(numbers.iter().copied().eq(n * 100..n * 100 + 6), "{numbers:?}");
    }
    let mut all: Vec<_> = names.iter().flat_map(|name| harness.stores.ledgers(name)).collect();
    all.sort_unstable();
    assert_eq!(all, [0, 1, 2, 3, 4, 5]);
}

#[test]
fn shutdown_finishes_appends_closes_ledgers_and_rejects_opens() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    ledger.append(payload(0), 0);
    let shut = watch(harness.factory.close());
    assert!(shut.is_pending());
    harness.worker.run_all();
    assert_eq!(shut.result(), Ok(()));
    assert_eq!(harness.sink.positions(), [at(0, 0)]);
    assert_eq!((ledger.state(), harness.factory.open_ledgers()), (LedgerState::Closed, 0));
    assert_eq!(harness.try_open(retain_all()).result().map(drop), Err(LedgerOpenError::Shut));
    assert_eq!(watch(harness.factory.close()).result(), Ok(()), "shutdown is idempotent");
}

#[test]
fn shutdown_waits_for_a_dropped_ledger_to_close() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..1);
    harness.stores.inject(Op::Close, Fault::HoldResponse);
    drop(ledger);
    let shut = watch(harness.factory.close());
    harness.worker.run_all();
    assert!(shut.is_pending());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(shut.result(), Ok(()));
    assert_eq!(harness.timers.pending(), 0);
    assert_eq!(harness.stores.ref_count(), 3, "one in the harness and two in the factory");
}

#[test]
fn shutdown_closes_a_ledger_that_is_still_opening() {
    let harness = Harness::new();
    harness.stores.inject(Op::Create, Fault::HoldResponse);
    let opened = harness.try_open(retain_all());
    let shut = watch(harness.factory.close());
    harness.stores.release_all();
    harness.worker.run_all();
    let ledger = opened.result().unwrap();
    assert_eq!(shut.result(), Ok(()));
    assert_eq!(ledger.state(), LedgerState::Closed);
    harness.append(&ledger, 0..1);
    assert_eq!(harness.sink.take(), [(0, Err(AppendError::Closed))]);
}

#[test]
fn position_arithmetic_crosses_ledger_boundaries() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    assert_eq!(ledger.last_confirmed(), at(0, -1));
    assert_eq!(ledger.before(Position::LATEST), at(0, -1));
    harness.append(&ledger, 0..6);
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

#[test]
fn shutdown_reports_a_failed_close() {
    let harness = Harness::new();
    let _ledger = harness.open_small();
    harness.stores.inject(Op::Close, Fault::Fail(injected_error()));
    let shut = watch(harness.factory.close());
    harness.worker.run_all();
    assert_eq!(shut.result(), Err(LedgerError::Storage(injected_error())));
}

#[test]
fn concurrent_property_changes_do_not_overwrite_each_other() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    ledger.set_property("a", "1").on_complete(drop);
    assert_eq!(harness.ask(ledger.set_property("b", "2")).result(), Ok(()));
    assert!(harness.ask(ledger.set_property("c", &"x".repeat(64 << 10))).result().is_err());
    let expected = [("a", "1"), ("b", "2")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    assert_eq!(*ledger.properties(), expected);
    drop(ledger);
    harness.worker.run_all();
    assert_eq!(*harness.open_small().properties(), expected);
}

#[test]
fn id_survives_a_reopen_but_not_a_deletion() {
    let harness = Harness::new();
    let id = harness.open_small().id();
    harness.worker.run_all();
    let ledger = harness.open_small();
    assert_eq!(ledger.id(), id);
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    assert_ne!(harness.open_small().id(), id);
}
