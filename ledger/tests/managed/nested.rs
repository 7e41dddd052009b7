//! Who is told something asks for more at once, whatever it is: all are told once, and in the end all is let go of.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::storage::{Seed, StoreError};
use folio_ledger::{
    AppendError, Callbacks, CursorOptions, Done, Handover, LedgerOptions, ManagedCursor, ManagedLedger,
    Policy, Position, ScanOptions, Unanswered,
};
use folio_sync::test_util::ManualExecutor;
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex, arc_dyn};

use crate::world::{Fault, NAME, Op, Stores, World, ask, at, broken, payload};

const RUNS: u64 = 150;

type Call = Box<dyn FnOnce(Result<Position, AppendError>, Instant) + Send>;
type Ledger = ManagedLedger<Call>;

/// How often each question was answered well, and otherwise.
type Answered = BTreeMap<&'static str, (u64, u64)>;

/// What one run has.
struct Scene {
    seed: Mutex<Seed>,
    factory: folio_ledger::LedgerFactory,
    stores: Stores,
    worker: ManualExecutor,
    options: LedgerOptions,
    ledger: Mutex<Option<Arc<Ledger>>>,
    cursors: Mutex<Vec<Arc<ManagedCursor>>>,
    /// Questions that are not answered, by their numbers.
    open: Mutex<BTreeMap<u64, &'static str>>,
    answered: Mutex<Answered>,
    /// How much is still to be asked; also the number of the next question.
    left: Mutex<u64>,
}

type Shared = Arc<Scene>;

impl Scene {
    fn below(&self, end: u64) -> u64 {
        self.seed.lock().below(end)
    }

    /// Lets go of the ledger and its cursors.
    fn leave(&self) {
        let gone = (self.ledger.lock().take(), std::mem::take(&mut *self.cursors.lock()));
        drop(gone);
    }
}

/// Notes a question; what it gives hears whether that was answered well, and goes on.
fn question(scene: &Shared, what: &'static str) -> impl FnOnce(bool) + Send + 'static {
    let (scene, number) = (Arc::clone(scene), *scene.left.lock());
    scene.open.lock().insert(number, what);
    move |is_ok| {
        assert_eq!(scene.open.lock().remove(&number), Some(what), "it is told once");
        let mut answered = scene.answered.lock();
        let count = answered.entry(what).or_default();
        *if is_ok { &mut count.0 } else { &mut count.1 } += 1;
        drop(answered);
        (0..scene.below(3)).for_each(|_| act(&scene));
    }
}

fn done<A: Send + 'static, E: Unanswered + Send + 'static>(scene: &Shared, what: &'static str) -> Done<A, E> {
    let told = question(scene, what);
    Done::new(move |answer: Result<A, E>| told(answer.is_ok()))
}

/// Does something, as long as there is something to be done.
fn act(scene: &Shared) {
    {
        let mut left = scene.left.lock();
        *left = left.saturating_sub(1);
        if *left == 0 {
            return;
        }
    }
    let ledger = scene.ledger.lock().clone();
    match (scene.below(100), ledger) {
        (0..4, _) => {
            let ops = [Op::Append, Op::Create, Op::Close, Op::Delete, Op::Recover, Op::Get, Op::Commit];
            let faults = [Fault::Fails(broken()), Fault::Fails(StoreError::Full), Fault::Held, Fault::Stuck];
            let [op, fault] = [7, 4].map(|end| usize::try_from(scene.below(end)).unwrap());
            scene.stores.plan(ops[op], faults[fault].clone());
        }
        (_, None) => open(scene),
        (what @ 4..60, Some(ledger)) => ask_ledger(scene, &ledger, what),
        (what, Some(_)) => ask_cursor(scene, what),
    }
}

fn open(scene: &Shared) {
    // While it is being opened, or closed, it cannot be.
    if scene.factory.open_ledgers() > 0 {
        return;
    }
    let (has, told) = (Arc::clone(scene), question(scene, "open"));
    let opened = move |opened: Result<Ledger, _>| {
        let is_ok = opened.is_ok();
        let before = std::mem::replace(&mut *has.ledger.lock(), opened.ok().map(Arc::new));
        drop(before);
        told(is_ok);
    };
    scene.factory.open_with(NAME, scene.options.clone(), Callbacks, Done::new(opened));
}

fn ask_ledger(scene: &Shared, ledger: &Ledger, what: u64) {
    match what {
        4 => ledger.terminate(done(scene, "terminate")),
        5 => ledger.close(done(scene, "close")),
        6 => ledger.delete(done(scene, "delete")),
        7 => drop(scene.ledger.lock().take()),
        8..10 => ledger.resume_appends(done(scene, "ready")),
        10..13 => ledger.set_properties([].into(), done(scene, "set")),
        13..17 => {
            let told = question(scene, "flush");
            ledger.flush(move || told(true));
        }
        17..21 => {
            let more = Arc::clone(scene);
            let cursor = ledger.cursor(Position::EARLIEST, move || act(&more));
            scene.cursors.lock().push(Arc::new(cursor));
        }
        21..25 => {
            let (has, told, more) = (Arc::clone(scene), question(scene, "open cursor"), Arc::clone(scene));
            let opened = Done::new(move |cursor: Result<_, _>| {
                let is_ok = cursor.is_ok();
                has.cursors.lock().extend(cursor.ok().map(Arc::new));
                told(is_ok);
            });
            ledger.open_cursor("x", CursorOptions::default(), move || act(&more), opened);
        }
        25 => ledger.delete_cursor("x", done(scene, "delete cursor")),
        _ => {
            let told = question(scene, "append");
            ledger.append(payload(0), Box::new(move |result, _| told(result.is_ok())));
        }
    }
}

fn ask_cursor(scene: &Shared, what: u64) {
    let Some(cursor) = scene.cursors.lock().last().cloned() else { return };
    match what {
        60..63 => {
            let gone = scene.cursors.lock().pop();
            drop((cursor, gone));
        }
        63..70 => {
            let told = question(scene, "read");
            cursor.read(5, Vec::new(), move |read| told(read.is_ok()));
        }
        70..75 => {
            let told = question(scene, "read or wait");
            cursor.read_or_wait(5, Vec::new(), move |read| told(read.is_ok()));
        }
        75..80 => {
            let (told, more) = (question(scene, "scan"), Arc::clone(scene));
            let see = move |_: &_| {
                act(&more);
                true
            };
            cursor.scan(ScanOptions::default(), see, move |outcome| told(outcome.is_ok()));
        }
        80..85 => cursor.reset(at(i64::try_from(scene.below(20)).unwrap(), 1), done(scene, "reset")),
        85..95 => {
            let _skipped = cursor.skip(scene.below(5));
            cursor.flush(done(scene, "flush cursor"));
        }
        _ => _ = cursor.wait(),
    }
}

fn run(number: u64, answered: &mut Answered) {
    let world = World::new();
    let before = world.stores.references();
    let options = LedgerOptions {
        completion: if number.is_multiple_of(2) { Policy::Inline } else { Policy::Affine },
        overflow: Some(arc_dyn!(world.worker.clone() => dyn Executor)),
        handover: if number.is_multiple_of(5) { Handover::Single } else { Handover::default() },
        max_entries_per_ledger: 3,
        min_roll_age: Duration::ZERO,
        append_timeout: Some(Duration::from_secs(20)),
        cursor_interval: Duration::from_secs(number % 3),
        ..LedgerOptions::default()
    };
    let scene = Arc::new(Scene {
        seed: Mutex::new(Seed::new(number)),
        factory: world.factory.clone(),
        stores: world.stores.clone(),
        worker: world.worker.clone(),
        options,
        ledger: Mutex::default(),
        cursors: Mutex::default(),
        open: Mutex::default(),
        answered: Mutex::default(),
        left: Mutex::new(1_000),
    });
    while *scene.left.lock() > 0 {
        match scene.below(10) {
            0..5 => act(&scene),
            5..8 => (0..scene.below(9)).for_each(|_| _ = scene.worker.run_next()),
            8 => _ = world.stores.let_go(),
            _ => _ = world.timers.advance(Duration::from_secs(scene.below(30))),
        }
    }
    world.stores.forget_plan();
    let shut = ask(|done| world.factory.shutdown(done));
    for _ in 0..100 {
        scene.leave();
        world.stores.let_go();
        world.wait(Duration::from_secs(30));
    }
    assert_eq!(*scene.open.lock(), BTreeMap::new(), "run {number}: these are not answered");
    assert!(!shut.none_yet(), "run {number}");
    assert_eq!((world.factory.open_ledgers(), world.timers.pending()), (0, 0), "run {number}");
    for (what, (ok, failed)) in std::mem::take(&mut *scene.answered.lock()) {
        let all = answered.entry(what).or_default();
        *all = (all.0 + ok, all.1 + failed);
    }
    drop(scene);
    assert_eq!(world.stores.references(), before, "run {number}: something keeps the stores");
}

/// I24, I34, I42, I45: appends, reads, scans, cursors, ends and openings, each asked from the answer of another, while stores fail.
#[test]
fn whatever_is_asked_from_an_answer_is_told_once() {
    let mut answered = Answered::new();
    (0..RUNS).for_each(|number| run(number, &mut answered));
    println!("{answered:?}");
    assert_eq!(answered.len(), 15, "each of them happens");
    assert!(answered.values().all(|&(ok, _)| ok > 50), "{answered:?}");
}
