//! How appends come to a managed ledger: many with one submission, within limits, and given back when they are refused.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{
    AppendError, AppendSink, Handover, LedgerOptions, LedgerState, ManagedLedger, Position, Wait,
};
use folio_sync::test_util::ManualExecutor;
use folio_sync::time::Instant;
use folio_sync::{Arc, RejectReason};

use crate::world::{Fault, KEY, NAME, Op, World, ask, at, kept, layout, payload, small};

/// How many jobs the worker runs for ten appends that are given at once.
fn jobs_of(world: &World, ledger: &ManagedLedger<i64>) -> usize {
    (0..10).for_each(|n| ledger.append(payload(n), n));
    let mut jobs = 0;
    while world.worker.run_next() {
        jobs += 1;
    }
    assert_eq!(world.heard.take().len(), 10);
    jobs
}

fn jobs(handover: Handover) -> usize {
    let world = World::new();
    let ledger = world.open(LedgerOptions { handover, ..kept() });
    jobs_of(&world, &ledger)
}

/// 4.1: with batching off, by 0 or 1 or by name, each is a job of its own; otherwise as many with one as the limits say, 0 bytes being no limit.
#[test]
fn appends_share_a_job_within_the_limits_of_the_handover() {
    let batched = |items, bytes| Handover::Batched { items, bytes };
    assert_eq!(jobs(Handover::default()), 1);
    for alone in [Handover::Single, batched(0, 0), batched(1, 0)] {
        assert_eq!(jobs(alone), 10, "{alone:?}");
    }
    assert_eq!(jobs(batched(4, 0)), 3);
    // Entries of four bytes: two have eight, and a batch stops once it has as many as the limit.
    assert_eq!(jobs(batched(1_000, 8)), 5);
    assert_eq!(jobs(batched(1_000, 1)), 10);
    assert_eq!(jobs(batched(1_000, 0)), 1);
}

/// 4.1, I31: a ledger hands over as it was opened to, whatever others are opened to later.
#[test]
fn the_handover_is_the_one_that_it_was_opened_with() {
    let world = World::new();
    let open = |name, items| {
        let handover = Handover::Batched { items, bytes: 0 };
        world.factory.set_defaults(LedgerOptions { handover, ..kept() }).unwrap();
        let opened = ask(|done| world.factory.open(name, world.heard.clone(), done));
        world.worker.run_all();
        opened.once().unwrap()
    };
    let (first, second) = (open("first", 1_000), open("second", 4));
    assert_eq!((jobs_of(&world, &first), jobs_of(&world, &second)), (1, 3));
}

/// A payload that tells when it is gone.
fn counted(alive: &Arc<()>) -> Bytes {
    struct Held {
        bytes: [u8; 4],
        _alive: Arc<()>,
    }
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Held { bytes: *b"held", _alive: Arc::clone(alive) })
}

/// 4.1, I45, bug 32: whatever refuses an append, its payload is let go, and it is told once.
#[test]
fn a_refused_append_lets_its_payload_go() {
    let alive = Arc::new(());
    for case in 0..6 {
        let world = World::new();
        let options = LedgerOptions { max_queued: 1, ..kept() };
        let ledger = world.open(options);
        let expected = match case {
            0 => {
                world.worker.close();
                AppendError::Closed
            }
            1 => {
                ledger.append(payload(7), 7);
                AppendError::Rejected(RejectReason::Full)
            }
            2 => {
                ledger.finish();
                AppendError::Closed
            }
            3 => {
                assert!(world.ask(|done| ledger.terminate(done)).once().is_ok());
                AppendError::Terminated
            }
            4 => {
                world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
                AppendError::Storage(StoreError::Full)
            }
            _ => {
                let other = World::over(world.stores.clone());
                drop(other.open(kept()));
                AppendError::Fenced
            }
        };
        ledger.append(counted(&alive), 0);
        world.worker.run_all();
        let heard: Vec<_> = world.heard.take().into_iter().filter(|(token, _)| *token == 0).collect();
        assert_eq!(heard, [(0, Err(expected))], "case {case}");
        assert_eq!(Arc::strong_count(&alive), 1, "case {case}");
    }
}

/// Larger than the store takes: told at once, and the ledger goes on.
#[test]
fn an_entry_that_is_too_large_is_told_and_costs_nothing() {
    let world = World::new();
    let ledger = world.open(kept());
    let most = (5 << 20) + (64 << 10);
    ledger.append(vec![0; most + 1].into(), 0);
    let expected = AppendError::TooLarge { bytes: most + 1, most };
    assert_eq!(world.heard.take(), [(0, Err(expected))]);
    ledger.append(vec![0; most].into(), 1);
    world.append(&ledger, 2..3);
    assert_eq!(world.heard.positions(), [at(0, 0), at(0, 1)]);
}

/// Entries that are appended together come in their order, whatever the hand-over, and share its jobs; one that is too large costs the others nothing.
#[test]
fn entries_appended_together_are_told_in_their_order() {
    for handover in [Handover::default(), Handover::Single] {
        let world = World::new();
        let ledger = world.open(LedgerOptions { handover, ..kept() });
        let too_large = ledger.max_entry_bytes();
        let entry = |n| (if n == 150 { vec![0; too_large + 1].into() } else { payload(n) }, n);
        ledger.append_all((0..300).map(entry));
        ledger.append_all([]);
        let refused = AppendError::TooLarge { bytes: too_large + 1, most: too_large };
        assert_eq!(world.heard.take(), [(150, Err(refused))], "{handover:?}");
        world.worker.run_all();
        let appended = (0..300).filter(|n| *n != 150).zip((0..).map(|entry| Ok(at(0, entry))));
        assert_eq!(world.heard.take(), appended.collect::<Vec<_>>(), "{handover:?}");
    }
}

/// Of entries that are appended together those that there is no room for are refused, the last ones.
#[test]
fn entries_appended_together_are_refused_from_where_the_queue_is_full() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { max_queued: 100, ..kept() });
    ledger.append_all((0..150).map(|n| (payload(n), n)));
    let full = || Err(AppendError::Rejected(RejectReason::Full));
    assert_eq!(world.heard.take(), (100..150).map(|n| (n, full())).collect::<Vec<_>>());
    world.worker.run_all();
    assert_eq!(world.heard.positions(), (0..100).map(|entry| at(0, entry)).collect::<Vec<_>>());
}

/// What an iterator has given before it panics is appended.
#[test]
fn entries_before_a_panic_of_their_iterator_are_appended() {
    let world = World::new();
    let ledger = world.open(kept());
    let entries = (0..10).map(|n| if n == 3 { panic!("no more") } else { (payload(n), n) });
    let appended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| ledger.append_all(entries)));
    assert!(appended.is_err());
    world.worker.run_all();
    assert_eq!(world.heard.positions(), [at(0, 0), at(0, 1), at(0, 2)]);
}

/// bug 42: what a store answers is done on the worker, and not where it answers.
#[test]
fn a_ledger_is_made_on_the_worker() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Close, Fault::Held);
    world.append(&ledger, 0..4);
    drop(world.stores.asked());
    world.stores.let_go();
    assert_eq!(world.stores.asked(), []);
    world.stores.plan(Op::Commit, Fault::Held);
    world.worker.run_all();
    assert_eq!(world.stores.asked().len(), 2, "it is made, and written");
    world.stores.let_go();
    assert_eq!(ledger.state(), LedgerState::CreatingLedger);
    world.worker.run_all();
    assert_eq!(ledger.state(), LedgerState::Opened);
}

/// bug 34: an append that waits for a ledger has not been sent, and has no time to be late.
#[test]
fn an_append_that_was_not_sent_is_not_late() {
    let world = World::new();
    let most = Duration::from_secs(1);
    let ledger = world.open(LedgerOptions { append_timeout: Some(most), ..small() });
    world.stores.plan(Op::Create, Fault::Held);
    world.append(&ledger, 0..6);
    for _ in 0..5 {
        world.wait(most);
    }
    assert_eq!((world.heard.take().len(), ledger.state()), (4, LedgerState::CreatingLedger));
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(world.heard.positions(), [at(1, 0), at(1, 1)]);
    // The next one that is sent has its time again.
    world.stores.plan(Op::Append, Fault::Stuck);
    world.append(&ledger, 6..7);
    world.wait(most);
    assert_eq!(world.heard.positions(), [at(2, 0)]);
    assert_eq!(world.all(&ledger), layout(&[(0, 4), (1, 2), (2, 1)], 0));
}

/// Tells on which threads it was called.
struct Threads(Arc<folio_sync::Mutex<Vec<Option<String>>>>);

impl AppendSink<i64> for Threads {
    fn appended(&self, _: i64, _: Result<Position, AppendError>, _: Instant) {
        self.0.lock().push(std::thread::current().name().map(str::to_owned));
    }
}

/// 1.12: entries are told on the worker, whoever flushes meanwhile.
#[test]
fn entries_are_told_on_the_worker_though_another_thread_flushes() {
    let world = World::new();
    let threads = Arc::new(folio_sync::Mutex::new(Vec::new()));
    let sink = Threads(Arc::clone(&threads));
    let opened = ask(|done| world.factory.open_with(NAME, kept(), sink, done));
    world.worker.run_all();
    let ledger = Arc::new(opened.once().unwrap());
    let run = |worker: &ManualExecutor| {
        let worker = worker.clone();
        let thread = std::thread::Builder::new().name("worker".to_owned());
        thread.spawn(move || worker.run_all()).unwrap().join().unwrap();
    };
    ledger.append(payload(0), 0);
    run(&world.worker);
    // Nothing is on its way: it is called here and now, while another entry is appended.
    let (worker, appends) = (world.worker.clone(), Arc::clone(&ledger));
    ledger.flush(move || {
        appends.append(payload(1), 1);
        run(&worker);
    });
    // Something is: the answer comes, and then somebody flushes.
    world.stores.plan(Op::Append, Fault::Held);
    ledger.append(payload(2), 2);
    run(&world.worker);
    world.stores.let_go();
    ledger.flush(|| ());
    run(&world.worker);
    assert_eq!(*threads.lock(), ["worker"; 3].map(|name| Some(name.to_owned())));
}

/// I37, bug 21: who is woken has all that came with one read, and is told of nothing twice.
#[test]
fn a_woken_reader_has_all_that_came() {
    let world = World::new();
    let ledger = world.open(kept());
    let calls = Arc::new(folio_sync::Mutex::new(0));
    let counts = Arc::clone(&calls);
    let cursor = ledger.cursor(Position::EARLIEST, move || *counts.lock() += 1);
    assert_eq!(cursor.wait(), Wait::Waiting);
    (0..50).for_each(|n| ledger.append(payload(n), n));
    world.worker.run_all();
    assert_eq!(*calls.lock(), 1);
    assert_eq!(world.read(&cursor, 100).unwrap().len(), 50);
    assert_eq!(cursor.wait(), Wait::Waiting);
    drop(cursor);
    world.append(&ledger, 50..51);
    assert_eq!((*calls.lock(), Arc::strong_count(&calls)), (1, 1), "one that is gone is told nothing");
}

/// I39, I42, bug 30, bug 31: answers that come late, out of order, for ledgers that are long gone, change nothing.
#[test]
fn late_answers_of_many_ledgers_are_nobodys() {
    let world = World::new();
    let most = Duration::from_secs(1);
    let ledger = world.open(LedgerOptions { append_timeout: Some(most), ..kept() });
    for n in 0..6 {
        world.stores.plan(Op::Append, Fault::Held);
        world.append(&ledger, n..n + 1);
        world.wait(most);
    }
    assert_eq!(world.stores.let_go(), 6);
    world.worker.run_all();
    let expected: Vec<_> = (0..6).map(|n| (at(n + 1, 0), n)).collect();
    assert_eq!(world.heard.positions(), expected.iter().map(|(at, _)| *at).collect::<Vec<_>>());
    assert_eq!(world.all(&ledger), expected);
}

/// 4.8, I47, bug 40: a version that is another's is told, and from then on it is fenced.
#[test]
fn a_list_that_somebody_else_wrote_fences_for_good() {
    let world = World::new();
    let ledger = world.small();
    world.append(&ledger, 0..2);
    world.stores.keep(KEY, b"not ours");
    world.append(&ledger, 2..6);
    assert_eq!(ledger.state(), LedgerState::Fenced);
    let heard = world.heard.take();
    assert_eq!(heard[4..], [(4, Err(AppendError::Fenced)), (5, Err(AppendError::Fenced))]);
    assert_eq!(world.ready(&ledger), LedgerState::Fenced);
}

/// What waits behind entries that were refused is sent, though with them the ledger would have been full.
#[test]
fn what_waits_behind_a_refused_append_is_sent() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
    (0..5).for_each(|n| ledger.append(payload(n), n));
    world.worker.run_all();
    assert_eq!(world.heard.take().last(), Some(&(4, Ok(at(0, 0)))));
}

/// Behind an entry that was refused nothing is appended, if the options say so, whoever refused it, until the owner is ready; what was behind is told in order.
#[test]
fn nothing_is_appended_behind_a_refused_entry_until_the_owner_is_ready() {
    for by_store in [true, false] {
        let world = World::new();
        let ledger = world.open(LedgerOptions { stop_after_failure: true, max_queued: 3, ..kept() });
        let refused = if by_store {
            world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
            ledger.append(payload(0), 0);
            world.worker.run_all();
            AppendError::Storage(StoreError::Full)
        } else {
            (1..5).for_each(|n| ledger.append(payload(n), 10 + n));
            assert_eq!(world.heard.take(), [(14, Err(AppendError::Rejected(RejectReason::Full)))]);
            world.worker.run_all();
            AppendError::Stopped
        };
        assert!(world.heard.take().iter().all(|(_, told)| *told == Err(refused.clone())), "{refused}");
        world.append(&ledger, 5..7);
        let stopped = Err(AppendError::Stopped);
        assert_eq!(world.heard.take(), [(5, stopped.clone()), (6, stopped)]);
        assert_eq!(world.ready(&ledger), LedgerState::Opened);
        world.append(&ledger, 7..9);
        assert_eq!(world.heard.take(), [(7, Ok(at(0, 0))), (8, Ok(at(0, 1)))]);
        assert_eq!(world.all(&ledger), [(at(0, 0), 7), (at(0, 1), 8)]);
    }
}
