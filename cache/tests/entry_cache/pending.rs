//! Coalescing of overlapping storage reads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use crate::common::{Value, ValueTracker, run_threads, wait_until};
use crate::storage::{MockStorage, failure};
use folio_cache::pending::{PendingReads, ReadDone, ReadStorage, StorageFailure, Stored};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{Arc, Mutex};
use folio_test_support::Random;

/// The results that callbacks have received.
#[derive(Clone, Default)]
struct Results(Arc<Mutex<Vec<Completion>>>);

/// The label of a request, and its entry IDs or error message.
type Completion = (&'static str, Result<Vec<i64>, String>);

impl Results {
    /// Returns a callback that records its result under `label` and drops the values.
    fn callback(
        &self,
        label: &'static str,
    ) -> impl FnOnce(Result<Vec<Value>, StorageFailure>) + Send + 'static {
        let results = self.clone();
        move |result| {
            let entries = result.map(|values| values.iter().map(|value| value.position.1).collect());
            results.0.lock().push((label, entries.map_err(|failure| failure.to_string())));
        }
    }

    /// Removes and returns the results received so far.
    fn take(&self) -> Vec<Completion> {
        std::mem::take(&mut self.0.lock())
    }

    /// Asserts that only the request `label` has completed, with these entries.
    #[track_caller]
    fn assert_only(&self, label: &'static str, entries: impl IntoIterator<Item = i64>) {
        assert_eq!(self.take(), [(label, Ok(entries.into_iter().collect()))]);
    }
}

/// `PendingReads` over mock storage.
struct Fixture {
    reads: PendingReads<Value>,
    storage: MockStorage,
    tracker: ValueTracker,
    results: Results,
}

impl Fixture {
    fn new() -> Self {
        let tracker = ValueTracker::new(4_096);
        let storage = MockStorage::new(&tracker);
        Self { reads: PendingReads::new(storage.clone()), storage, tracker, results: Results::default() }
    }

    /// Reads these entries of ledger 1.
    fn read(&self, label: &'static str, first: i64, last: i64) {
        let count = u32::try_from(last - first + 1).unwrap();
        self.reads.read(1, first, count, self.results.callback(label));
    }

    /// Asserts that no read is outstanding and that every value was dropped.
    #[track_caller]
    fn assert_no_leaks(self) {
        assert_eq!((self.storage.waiting(), self.reads.in_flight()), (0, 0));
        assert_eq!(self.results.take(), []);
        self.tracker.assert_all_dropped();
    }
}

#[test]
fn single_request_makes_one_storage_read() {
    let fixture = Fixture::new();
    fixture.read("a", 3, 5);
    assert_eq!(fixture.storage.log(), [(1, 3, 3)]);
    assert_eq!(fixture.results.take(), [], "no callback runs before storage completes");
    fixture.storage.next().complete();
    fixture.results.assert_only("a", 3..=5);
    fixture.assert_no_leaks();
}

#[test]
fn identical_requests_share_one_storage_read() {
    let fixture = Fixture::new();
    let (sender, receiver) = mpsc::channel();
    for _ in 0..3 {
        let sender = sender.clone();
        fixture.reads.read(1, 3, 3, move |values| sender.send(values.unwrap()).unwrap());
    }
    assert_eq!(fixture.storage.log(), [(1, 3, 3)]);
    assert_eq!(fixture.reads.counts().coalesced, 2);
    fixture.storage.next().complete();
    let delivered: Vec<_> = (0..3).map(|_| receiver.recv().unwrap()).collect();
    assert_eq!(fixture.tracker.with_copies(3), 3, "only two of the three requests get clones");
    drop(delivered);
    fixture.assert_no_leaks();
}

#[test]
fn request_within_a_larger_read_joins_it() {
    let fixture = Fixture::new();
    fixture.read("all", 0, 9);
    fixture.read("begin", 0, 2);
    fixture.read("middle", 4, 5);
    fixture.read("end", 9, 9);
    assert_eq!(fixture.storage.log(), [(1, 0, 10)]);
    fixture.storage.next().complete();
    let results = fixture.results.take();
    let entries = |range: std::ops::RangeInclusive<i64>| Ok(range.collect::<Vec<_>>());
    assert_eq!(
        results,
        [
            ("all", entries(0..=9)),
            ("begin", entries(0..=2)),
            ("middle", entries(4..=5)),
            ("end", entries(9..=9))
        ],
        "callbacks run in request order"
    );
    fixture.assert_no_leaks();
}

#[test]
fn exact_match_completes_without_waiting_for_a_larger_request() {
    let fixture = Fixture::new();
    fixture.read("small", 4, 5);
    fixture.read("large", 3, 9);
    assert_eq!(fixture.storage.log(), [(1, 4, 2), (1, 3, 1), (1, 6, 4)]);
    fixture.reads.invalidate(1);
    fixture.read("whole", 0, 9);
    fixture.read("part", 4, 5);
    assert_eq!(fixture.storage.log().len(), 4, "the request joins the larger read");
    fixture.reads.invalidate(1);
    fixture.read("exact", 4, 5);
    fixture.read("larger", 4, 6);
    fixture.read("again", 4, 5);
    assert_eq!(fixture.storage.log()[4..], [(1, 4, 2), (1, 6, 1)]);
    fixture.storage.take(4).complete();
    assert_eq!(
        fixture.results.take().iter().map(|(label, _)| *label).collect::<Vec<_>>(),
        ["exact", "again"]
    );
    fixture.storage.complete_all();
    assert_eq!(fixture.results.take().len(), 5);
    fixture.assert_no_leaks();
}

#[test]
fn request_whose_start_is_in_flight_reads_only_its_end() {
    let fixture = Fixture::new();
    fixture.read("a", 0, 4);
    fixture.read("b", 2, 8);
    assert_eq!(fixture.storage.log(), [(1, 0, 5), (1, 5, 4)]);
    fixture.storage.next().complete();
    fixture.results.assert_only("a", 0..=4);
    fixture.storage.next().complete();
    fixture.results.assert_only("b", 2..=8);
    fixture.assert_no_leaks();
}

#[test]
fn request_whose_end_is_in_flight_reads_only_its_start() {
    let fixture = Fixture::new();
    fixture.read("a", 5, 9);
    fixture.read("b", 2, 8);
    assert_eq!(fixture.storage.log(), [(1, 5, 5), (1, 2, 3)]);
    fixture.storage.take(1).complete();
    assert_eq!(fixture.results.take(), [], "the request waits for all its subranges");
    fixture.storage.next().complete();
    assert_eq!(fixture.results.take().len(), 2);
    fixture.assert_no_leaks();
}

#[test]
fn request_whose_middle_is_in_flight_reads_only_both_ends() {
    let fixture = Fixture::new();
    fixture.read("a", 4, 5);
    fixture.read("b", 2, 8);
    assert_eq!(fixture.storage.log(), [(1, 4, 2), (1, 2, 2), (1, 6, 3)]);
    fixture.storage.next().complete();
    fixture.results.assert_only("a", 4..=5);
    fixture.storage.take(1).complete();
    fixture.storage.next().complete();
    fixture.results.assert_only("b", 2..=8);
    fixture.assert_no_leaks();
}

#[test]
fn request_spanning_several_reads_reads_each_gap_once() {
    let fixture = Fixture::new();
    fixture.read("a", 2, 3);
    fixture.read("b", 6, 7);
    fixture.read("all", 0, 9);
    fixture.read("again", 0, 9);
    assert_eq!(fixture.storage.log(), [(1, 2, 2), (1, 6, 2), (1, 0, 2), (1, 4, 2), (1, 8, 2)]);
    assert_eq!(fixture.storage.complete_all(), 5);
    let results = fixture.results.take();
    assert_eq!(results.len(), 4);
    for label in ["all", "again"] {
        assert!(results.contains(&(label, Ok((0..=9).collect()))));
    }
    assert_eq!(fixture.reads.counts().coalesced, 2);
    fixture.assert_no_leaks();
}

#[test]
fn adjacent_ranges_and_other_ledgers_are_not_coalesced() {
    let fixture = Fixture::new();
    fixture.read("a", 0, 4);
    fixture.read("b", 5, 9);
    fixture.reads.read(2, 0, 5, fixture.results.callback("c"));
    assert_eq!(fixture.storage.log(), [(1, 0, 5), (1, 5, 5), (2, 0, 5)]);
    assert_eq!(fixture.reads.counts().coalesced, 0);
    assert_eq!(fixture.storage.complete_all(), 3);
    assert_eq!(fixture.results.take().len(), 3);
    fixture.assert_no_leaks();
}

#[test]
fn storage_failure_fails_each_waiting_request_once() {
    let fixture = Fixture::new();
    fixture.read("a", 4, 5);
    fixture.read("b", 4, 5);
    fixture.read("wide", 2, 8);
    fixture.storage.take(1).complete();
    fixture.storage.take(1).complete();
    fixture.storage.next().fail();
    let results = fixture.results.take();
    assert_eq!(results.iter().map(|(label, _)| *label).collect::<Vec<_>>(), ["a", "b", "wide"]);
    assert!(results.iter().all(|(_, result)| result == &Err(failure().to_string())));
    assert_eq!(fixture.reads.counts().failed, 1);
    fixture.read("a", 4, 5);
    fixture.storage.next().complete();
    fixture.results.assert_only("a", 4..=5);
    fixture.assert_no_leaks();
}

#[test]
fn storage_that_drops_a_read_or_panics_fails_it_as_abandoned() {
    struct FaultyStorage;
    impl ReadStorage<Value> for FaultyStorage {
        fn read(&self, _: i64, first: i64, _: u32, done: ReadDone<Value>) {
            let _held = done;
            assert_ne!(first, 1, "intentional panic");
        }
    }
    let (reads, results) = (PendingReads::new(FaultyStorage), Results::default());
    for first in [0, 1] {
        reads.read(1, first, 3, results.callback("a"));
        assert_eq!(results.take(), [("a", Err(StorageFailure::Abandoned.to_string()))]);
    }
    assert_eq!(reads.in_flight(), 0);
}

#[test]
fn requests_complete_after_pending_reads_is_dropped() {
    let Fixture { reads, storage, tracker, results } = Fixture::new();
    reads.read(1, 0, 3, results.callback("a"));
    reads.read(1, 5, 3, results.callback("b"));
    drop(reads);
    storage.next().complete();
    results.assert_only("a", 0..3);
    drop(storage);
    assert_eq!(results.take(), [("b", Err(StorageFailure::Abandoned.to_string()))]);
    tracker.assert_all_dropped();
}

#[test]
fn short_or_long_storage_results_yield_a_prefix_of_each_request() {
    for returned in 0..=14 {
        let fixture = Fixture::new();
        fixture.read("all", 0, 9);
        fixture.read("begin", 0, 3);
        fixture.read("end", 6, 9);
        fixture.read("beyond", 8, 11);
        fixture.storage.next().complete_with(returned);
        while fixture.storage.waiting() > 0 {
            fixture.storage.next().complete();
        }
        let prefix = |range: std::ops::Range<i64>| -> Result<Vec<i64>, String> {
            // A request starts again if the read that it has joined ends before its first entry.
            let is_complete = returned >= 10 || range.start >= i64::from(returned).max(1);
            Ok(range.filter(|entry| is_complete || *entry < i64::from(returned)).collect())
        };
        let mut results = fixture.results.take();
        results.sort();
        assert_eq!(
            results,
            [
                ("all", prefix(0..10)),
                ("begin", prefix(0..4)),
                ("beyond", prefix(8..12)),
                ("end", prefix(6..10))
            ],
            "{returned} of 10: no entry may be skipped"
        );
        fixture.assert_no_leaks();
    }
}

#[test]
fn empty_requests_and_extreme_entry_ids_are_handled() {
    let fixture = Fixture::new();
    fixture.reads.read(1, 7, 0, fixture.results.callback("none"));
    fixture.results.assert_only("none", []);
    fixture.reads.read(1, i64::MAX - 1, u32::MAX, fixture.results.callback("end"));
    fixture.reads.read(1, i64::MAX, 1, fixture.results.callback("last"));
    fixture.reads.read(1, i64::MIN, 2, fixture.results.callback("begin"));
    assert_eq!(fixture.storage.log(), [(1, i64::MAX - 1, 2), (1, i64::MIN, 2)]);
    let read = fixture.storage.next();
    let values = vec![fixture.tracker.value((1, i64::MAX - 1), 1), fixture.tracker.value((1, i64::MAX), 1)];
    read.done.succeed(values);
    assert_eq!(
        fixture.results.take(),
        [("end", Ok(vec![i64::MAX - 1, i64::MAX])), ("last", Ok(vec![i64::MAX]))]
    );
    fixture.storage.next().complete();
    fixture.results.assert_only("begin", [i64::MIN, i64::MIN + 1]);
    fixture.assert_no_leaks();
}

#[test]
fn callback_can_reenter_pending_reads() {
    let Fixture { reads, storage, tracker, results } = Fixture::new();
    let (handle, recorder, completer) = (reads.clone(), results.clone(), storage.clone());
    reads.read(1, 0, 3, move |values| {
        drop(values);
        handle.read(1, 0, 3, recorder.callback("joins nothing"));
        handle.invalidate(1);
        handle.clear();
        assert_eq!(handle.in_flight(), 1);
        completer.next().complete();
    });
    reads.read(1, 0, 3, results.callback("second"));
    storage.next().complete();
    assert_eq!(results.take(), [("joins nothing", Ok(vec![0, 1, 2])), ("second", Ok(vec![0, 1, 2]))]);
    assert_eq!(storage.log(), [(1, 0, 3), (1, 0, 3)], "no request joins a read that is being delivered");
    drop(reads);
    tracker.assert_all_dropped();
}

#[test]
fn synchronous_storage_completion_does_not_deadlock() {
    struct SyncStorage(AtomicUsize);
    impl ReadStorage<i64> for SyncStorage {
        fn read(&self, _: i64, first: i64, count: u32, done: ReadDone<i64>) {
            match self.0.fetch_add(1, Ordering::Relaxed) % 2 {
                0 => done.fail(failure()),
                _ => done.succeed((first..first + i64::from(count)).collect::<Vec<_>>()),
            }
        }
    }
    let reads = PendingReads::new(SyncStorage(AtomicUsize::new(0)));
    let (sender, receiver) = mpsc::channel();
    let handle = reads.clone();
    reads.read(1, 0, 3, move |failed| {
        assert!(failed.is_err());
        handle.read(1, 0, 3, move |entries| sender.send(entries.unwrap()).unwrap());
    });
    assert_eq!(receiver.recv().unwrap(), [0, 1, 2]);
}

#[test]
fn panicking_callback_or_clone_affects_only_its_own_request() {
    struct PanicsOnClone(i64);
    impl Clone for PanicsOnClone {
        fn clone(&self) -> Self {
            assert_ne!(self.0, 4, "intentional panic");
            Self(self.0)
        }
    }
    #[derive(Clone)]
    struct QueueingStorage(Arc<Mutex<Vec<ReadDone<PanicsOnClone>>>>);
    impl ReadStorage<PanicsOnClone> for QueueingStorage {
        fn read(&self, _: i64, _: i64, _: u32, done: ReadDone<PanicsOnClone>) {
            self.0.lock().push(done);
        }
    }
    let queueing = QueueingStorage(Arc::default());
    let reads = PendingReads::new(queueing.clone());
    let (sender, receiver) = mpsc::channel();
    reads.read(1, 0, 5, |_| panic!("intentional panic"));
    let request = |first, count| {
        let sender = sender.clone();
        reads.read(1, first, count, move |result| sender.send(result.map(|values| values.len())).unwrap());
    };
    request(0, 3);
    request(2, 3);
    request(1, 4);
    let done = queueing.0.lock().pop().unwrap();
    done.succeed((0..5).map(PanicsOnClone).collect::<Vec<_>>());
    assert!(matches!(receiver.recv().unwrap(), Ok(3)));
    assert!(matches!(receiver.recv().unwrap(), Err(StorageFailure::Panicked)));
    assert!(matches!(receiver.recv().unwrap(), Ok(4)), "the last request gets the originals");
}

#[test]
fn panicking_destructors_of_surplus_entries_are_contained() {
    struct PanicsOnDrop(i64, Arc<AtomicUsize>);
    impl Clone for PanicsOnDrop {
        fn clone(&self) -> Self {
            self.1.fetch_add(1, Ordering::Relaxed);
            Self(self.0, Arc::clone(&self.1))
        }
    }
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            self.1.fetch_sub(1, Ordering::Relaxed);
            assert!((4..6).contains(&self.0) || std::thread::panicking(), "intentional panic");
        }
    }
    struct SyncStorage(Arc<AtomicUsize>);
    impl ReadStorage<PanicsOnDrop> for SyncStorage {
        fn read(&self, _: i64, first: i64, count: u32, done: ReadDone<PanicsOnDrop>) {
            // Return more entries than were requested.
            self.0.fetch_add(10, Ordering::Relaxed);
            assert_eq!((first, count), (4, 2));
            done.succeed((4..14).map(|entry| PanicsOnDrop(entry, Arc::clone(&self.0))).collect::<Vec<_>>());
        }
    }
    let alive = Arc::new(AtomicUsize::new(0));
    let (sender, receiver) = mpsc::channel();
    PendingReads::new(SyncStorage(Arc::clone(&alive)))
        .read(1, 4, 2, move |entries| sender.send(entries.unwrap()).unwrap());
    let entries = receiver.recv().unwrap();
    assert_eq!(entries.iter().map(|entry| entry.0).collect::<Vec<_>>(), [4, 5]);
    assert_eq!(alive.load(Ordering::Relaxed), 2);
}

/// New requests start new storage reads, and the earlier requests still complete.
#[test]
fn invalidation_detaches_reads_in_flight() {
    let fixture = Fixture::new();
    fixture.read("old", 0, 4);
    fixture.reads.read(2, 0, 5, fixture.results.callback("other"));
    fixture.reads.invalidate(1);
    fixture.read("new", 0, 4);
    fixture.read("joined", 1, 3);
    fixture.reads.read(2, 1, 2, fixture.results.callback("with other"));
    assert_eq!(fixture.storage.log(), [(1, 0, 5), (2, 0, 5), (1, 0, 5)]);
    fixture.storage.next().complete();
    fixture.results.assert_only("old", 0..=4);
    fixture.read("still joined", 2, 2);
    fixture.reads.clear();
    fixture.reads.read(2, 0, 5, fixture.results.callback("anew"));
    assert_eq!(fixture.storage.log().len(), 4, "only the request after `clear` starts another read");
    assert_eq!(fixture.storage.complete_all(), 3);
    let results: Vec<_> = fixture.results.take().into_iter().map(|(label, _)| label).collect();
    assert_eq!(results, ["anew", "new", "joined", "still joined", "other", "with other"]);
    fixture.assert_no_leaks();
}

/// Those reads may fail for the same reason, so new requests must not join them.
#[test]
fn failure_detaches_the_other_reads_of_its_ledger() {
    let fixture = Fixture::new();
    fixture.read("a", 0, 4);
    fixture.read("b", 5, 9);
    fixture.reads.read(2, 5, 5, fixture.results.callback("other"));
    fixture.storage.next().fail();
    fixture.read("c", 5, 9);
    fixture.reads.read(2, 5, 5, fixture.results.callback("joins"));
    assert_eq!(fixture.storage.log(), [(1, 0, 5), (1, 5, 5), (2, 5, 5), (1, 5, 5)]);
    assert_eq!(fixture.storage.complete_all(), 3);
    assert_eq!(fixture.results.take().len(), 5);
    fixture.assert_no_leaks();
}

#[test]
fn stalled_completion_blocks_no_other_request() {
    for (when, joins) in [(When::Before, true), (When::After, false)] {
        let fixture = Fixture::new();
        fixture.read("a", 0, 4);
        let (read, stop) = (fixture.storage.next(), Stop::new("pending.take", when));
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| stop.run(|| read.complete()));
            let stopped = stop.stopped();
            fixture.read("b", 0, 4);
            assert_eq!(fixture.storage.waiting(), usize::from(!joins));
            fixture.storage.complete_all();
            fixture.reads.read(2, 0, 5, fixture.results.callback("c"));
            fixture.storage.complete_all();
            drop(stopped);
            thread.join().unwrap();
        });
        assert_eq!(fixture.results.take().len(), 3);
        fixture.assert_no_leaks();
    }
}

#[test]
fn concurrent_requests_complete_once_whatever_storage_returns() {
    const READS: usize = 400;
    let tracker = ValueTracker::new(READS * 4 * 64);
    let storage = MockStorage::new(&tracker);
    let reads = PendingReads::new(storage.clone());
    let (completed, requesters_done) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    run_threads(6, |thread| {
        let mut random = Random::new(thread as u64);
        if thread < 4 {
            for _ in 0..READS {
                let (first, count) = (random.below(40), random.below(24_u32));
                let completed = Arc::clone(&completed);
                reads.read(1, first, count, move |result| {
                    completed.fetch_add(1, Ordering::Relaxed);
                    let Ok(values) = result else { return };
                    assert!(values.len() <= count as usize);
                    let positions = values.iter().map(|value| value.position.1);
                    assert!(positions.eq((first..).take(values.len())), "in order, without gaps");
                });
                if random.below(50) == 0 {
                    reads.invalidate(1);
                }
            }
            requesters_done.fetch_add(1, Ordering::Release);
            return;
        }
        while requesters_done.load(Ordering::Acquire) < 4 || reads.in_flight() > 0 {
            let waiting = storage.waiting();
            if waiting < 4 && requesters_done.load(Ordering::Acquire) < 4 {
                std::thread::yield_now();
                continue;
            }
            let read = storage.try_take(random.below(waiting.max(1)));
            let Some(read) = read else { continue };
            let (wanted, kind) = (read.range.2, random.below(6));
            match kind {
                0 => read.fail(),
                1 => drop(read),
                2 => read.complete_with(wanted + 3),
                3 => read.complete_with(random.below(wanted)),
                _ => read.complete(),
            }
        }
    });
    wait_until("all requests have completed", || completed.load(Ordering::Relaxed) == 4 * READS);
    let counts = reads.counts();
    assert_eq!(counts.begun, counts.answered);
    assert!(counts.coalesced > 0 && counts.failed > 0);
    tracker.assert_all_dropped();
}

#[test]
fn sliced_results_are_delivered_like_any_other() {
    let fixture = Fixture::new();
    fixture.read("a", 0, 2);
    fixture.storage.next().complete_sliced();
    fixture.results.assert_only("a", 0..=2);
    assert!(Stored::sliced(vec![1]).sliced && !Stored::from(vec![1]).sliced);
    fixture.assert_no_leaks();
}
