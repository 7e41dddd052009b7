//! Callbacks that start further random operations: each operation completes exactly once, and nothing leaks.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::storage::{Seed, StoreError};
use folio_ledger::{
    AppendError, Callbacks, CursorOptions, Handover, LedgerOptions, ManagedCursor, ManagedLedger, Policy,
    Position, ScanOptions,
};
use folio_sync::test_util::ManualExecutor;
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex, arc_dyn};

use crate::harness::{Fault, FaultyStores, Harness, NAME, Op, at, injected_error, payload, watch};

const RUNS: u64 = 150;

type Call = Box<dyn FnOnce(Result<Position, AppendError>, Instant) + Send>;
type Ledger = ManagedLedger<Call>;

/// The number of successes and failures of each kind of operation.
type Outcomes = BTreeMap<&'static str, (u64, u64)>;

/// The state of one run.
struct Run {
    seed: Mutex<Seed>,
    factory: folio_ledger::LedgerFactory,
    stores: FaultyStores,
    worker: ManualExecutor,
    options: LedgerOptions,
    ledger: Mutex<Option<Arc<Ledger>>>,
    cursors: Mutex<Vec<Arc<ManagedCursor>>>,
    /// The operations that have not completed, by ID.
    pending: Mutex<BTreeMap<u64, &'static str>>,
    outcomes: Mutex<Outcomes>,
    /// The number of steps left, which is also the ID of the next operation.
    steps_left: Mutex<u64>,
}

type Shared = Arc<Run>;

impl Run {
    fn below(&self, end: u64) -> u64 {
        self.seed.lock().below(end)
    }

    /// Drops the ledger and its cursors.
    fn drop_handles(&self) {
        let removed = (self.ledger.lock().take(), std::mem::take(&mut *self.cursors.lock()));
        drop(removed);
    }
}

/// Registers an operation and returns its callback, which records the outcome and takes up to two more steps.
fn track(state: &Shared, kind: &'static str) -> impl FnOnce(bool) + Send + use<> {
    let (state, number) = (Arc::clone(state), *state.steps_left.lock());
    state.pending.lock().insert(number, kind);
    move |is_ok| {
        assert_eq!(state.pending.lock().remove(&number), Some(kind), "the operation completes once");
        let mut outcomes = state.outcomes.lock();
        let count = outcomes.entry(kind).or_default();
        *if is_ok { &mut count.0 } else { &mut count.1 } += 1;
        drop(outcomes);
        (0..state.below(3)).for_each(|_| step(&state));
    }
}

fn done<A, E>(state: &Shared, kind: &'static str) -> impl FnOnce(Result<A, E>) + Send + use<A, E> {
    let complete = track(state, kind);
    move |result| complete(result.is_ok())
}

/// Takes one random step, unless the run has used up its steps.
fn step(state: &Shared) {
    {
        let mut steps_left = state.steps_left.lock();
        *steps_left = steps_left.saturating_sub(1);
        if *steps_left == 0 {
            return;
        }
    }
    let ledger = state.ledger.lock().clone();
    match (state.below(100), ledger) {
        (0..4, _) => {
            let ops = [Op::Append, Op::Create, Op::Close, Op::Delete, Op::Recover, Op::Get, Op::Commit];
            let faults = [
                Fault::Fail(injected_error()),
                Fault::Fail(StoreError::Full),
                Fault::HoldResponse,
                Fault::Stall,
            ];
            let [op, fault] = [7, 4].map(|end| usize::try_from(state.below(end)).unwrap());
            state.stores.inject(ops[op], faults[fault].clone());
        }
        (_, None) => open(state),
        (choice @ 4..60, Some(ledger)) => call_ledger(state, &ledger, choice),
        (choice, Some(_)) => call_cursor(state, choice),
    }
}

fn open(state: &Shared) {
    // The name cannot be opened while an open or a close is in progress.
    if state.factory.open_ledgers() > 0 {
        return;
    }
    let (owner, complete) = (Arc::clone(state), track(state, "open"));
    let opened = move |opened: Result<Ledger, _>| {
        let is_ok = opened.is_ok();
        let before = std::mem::replace(&mut *owner.ledger.lock(), opened.ok().map(Arc::new));
        drop(before);
        complete(is_ok);
    };
    state.factory.open_with(NAME, state.options.clone(), Callbacks).on_complete(opened);
}

fn call_ledger(state: &Shared, ledger: &Ledger, choice: u64) {
    match choice {
        4 => ledger.terminate().on_complete(done(state, "terminate")),
        5 => ledger.close().on_complete(done(state, "close")),
        6 => ledger.delete().on_complete(done(state, "delete")),
        7 => drop(state.ledger.lock().take()),
        8..10 => ledger.resume_appends().on_complete(done(state, "ready")),
        10..13 => ledger.set_properties([].into()).on_complete(done(state, "set")),
        13..17 => {
            let complete = track(state, "flush");
            ledger.flush().on_complete(move |_| complete(true));
        }
        17..21 => {
            let shared = Arc::clone(state);
            let cursor = ledger.cursor(Position::EARLIEST, move || step(&shared));
            state.cursors.lock().push(Arc::new(cursor));
        }
        21..25 => {
            let (owner, complete, shared) =
                (Arc::clone(state), track(state, "open cursor"), Arc::clone(state));
            let opened = move |cursor: Result<_, _>| {
                let is_ok = cursor.is_ok();
                owner.cursors.lock().extend(cursor.ok().map(Arc::new));
                complete(is_ok);
            };
            ledger.open_cursor("x", CursorOptions::default(), move || step(&shared)).on_complete(opened);
        }
        25 => ledger.delete_cursor("x").on_complete(done(state, "delete cursor")),
        _ => {
            let complete = track(state, "append");
            ledger.append(payload(0), Box::new(move |result, _| complete(result.is_ok())));
        }
    }
}

fn call_cursor(state: &Shared, choice: u64) {
    let Some(cursor) = state.cursors.lock().last().cloned() else { return };
    match choice {
        60..63 => {
            let removed = state.cursors.lock().pop();
            drop((cursor, removed));
        }
        63..70 => {
            let complete = track(state, "read");
            cursor.read(5, Vec::new(), move |read| complete(read.is_ok()));
        }
        70..75 => {
            let complete = track(state, "read or wait");
            cursor.read_or_wait(5, Vec::new(), move |read| complete(read.is_ok()));
        }
        75..80 => {
            let (complete, shared) = (track(state, "scan"), Arc::clone(state));
            let visit = move |_: &_| {
                step(&shared);
                true
            };
            cursor.scan(ScanOptions::default(), visit).on_complete(move |outcome| complete(outcome.is_ok()));
        }
        80..85 => {
            cursor.reset(at(i64::try_from(state.below(20)).unwrap(), 1)).on_complete(done(state, "reset"));
        }
        85..95 => {
            let _skipped = cursor.skip(state.below(5));
            cursor.flush().on_complete(done(state, "flush cursor"));
        }
        _ => _ = cursor.wait(),
    }
}

fn run(number: u64, outcomes: &mut Outcomes) {
    let harness = Harness::new();
    let before = harness.stores.ref_count();
    let options = LedgerOptions {
        completion: if number.is_multiple_of(2) { Policy::Inline } else { Policy::Affine },
        overflow: Some(arc_dyn!(harness.worker.clone() => dyn Executor)),
        handover: if number.is_multiple_of(5) { Handover::Single } else { Handover::default() },
        max_entries_per_ledger: 3,
        min_roll_age: Duration::ZERO,
        append_timeout: Some(Duration::from_secs(20)),
        cursor_interval: Duration::from_secs(number % 3),
        retention_bytes: Some(0),
        ..LedgerOptions::default()
    };
    let state = Arc::new(Run {
        seed: Mutex::new(Seed::new(number)),
        factory: harness.factory.clone(),
        stores: harness.stores.clone(),
        worker: harness.worker.clone(),
        options,
        ledger: Mutex::default(),
        cursors: Mutex::default(),
        pending: Mutex::default(),
        outcomes: Mutex::default(),
        steps_left: Mutex::new(1_000),
    });
    while *state.steps_left.lock() > 0 {
        match state.below(10) {
            0..5 => step(&state),
            5..8 => (0..state.below(9)).for_each(|_| _ = state.worker.run_next()),
            8 => _ = harness.stores.release_all(),
            _ => _ = harness.timers.advance(Duration::from_secs(state.below(30))),
        }
    }
    harness.stores.clear_faults();
    let shut = watch(harness.factory.close());
    for _ in 0..100 {
        state.drop_handles();
        harness.stores.release_all();
        harness.advance(Duration::from_secs(30));
    }
    assert_eq!(*state.pending.lock(), BTreeMap::new(), "run {number}: operations did not complete");
    assert!(!shut.is_pending(), "run {number}");
    assert_eq!((harness.factory.open_ledgers(), harness.timers.pending()), (0, 0), "run {number}");
    for (kind, (ok, failed)) in std::mem::take(&mut *state.outcomes.lock()) {
        let all = outcomes.entry(kind).or_default();
        *all = (all.0 + ok, all.1 + failed);
    }
    drop(state);
    assert_eq!(harness.stores.ref_count(), before, "run {number}: a handle to the stores leaked");
}

#[test]
#[ignore = "slow"]
fn operations_started_from_callbacks_complete_exactly_once() {
    let mut outcomes = Outcomes::new();
    (0..RUNS).for_each(|number| run(number, &mut outcomes));
    println!("{outcomes:?}");
    assert_eq!(outcomes.len(), 15, "every kind of operation occurs");
    assert!(outcomes.values().all(|&(ok, _)| ok > 50), "{outcomes:?}");
}
