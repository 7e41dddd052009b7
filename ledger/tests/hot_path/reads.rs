//! Reads from the cache and from storage: completion threads, nesting and failures.

use folio_completer::{DEFAULT_DEPTH_LIMIT, current_depth};
use folio_ledger::storage::StoreError;
use folio_ledger::{ManagedCursor, Policy, ReadError, Wait};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, arc_dyn};

use crate::harness::{
    Behavior, Harness, ReadReply, at, entries, injected_error, panic_quietly, read, read_all,
};

/// Returns the number of entries read from the cache and from storage.
fn counts(harness: &Harness) -> (u64, u64) {
    let counts = harness.ledger.cache().snapshot();
    (counts.entries_hit, counts.storage_entries)
}

#[test]
fn cached_reads_do_not_call_storage() {
    let harness = Harness::new();
    let (cursor, _) = harness.cursor(0);
    harness.fill(0..100);
    assert_eq!(read(&cursor, 70), Ok(entries(0..70)));
    assert_eq!(read(&cursor, 70), Ok(entries(70..100)));
    assert_eq!(read(&cursor, 70), Ok(Vec::new()), "there is no more");
    assert_eq!(harness.storage.take_calls(), []);
    assert_eq!(counts(&harness), (100, 0));
}

#[test]
fn uncached_read_calls_storage_once() {
    let harness = Harness::uncached();
    harness.fill(0..100);
    let (cursor, _) = harness.cursor(0);
    assert_eq!(read(&cursor, 70), Ok(entries(0..70)));
    assert_eq!(read(&cursor, 70), Ok(entries(70..100)));
    assert_eq!(harness.storage.take_reads(), [(0, 70), (70, 30)]);
    assert_eq!(counts(&harness), (0, 100));
}

#[test]
fn each_cache_gap_is_read_from_storage_once() {
    let harness = Harness::new();
    let (cursor, _) = harness.cursor(0);
    harness.fill(0..200);
    for gap in [0..2, 5..6, 60..130, 199..200] {
        harness.uncache(gap);
    }
    assert_eq!(read(&cursor, 1_000), Ok(entries(0..200)));
    assert_eq!(harness.storage.take_reads(), [(0, 2), (5, 1), (60, 70), (199, 1)]);
    assert_eq!(counts(&harness), (126, 74));
}

#[test]
fn failed_read_leaves_the_cursor_in_place_and_can_be_retried() {
    let harness = Harness::new();
    let (cursor, _) = harness.cursor(0);
    harness.fill(0..10);
    harness.uncache(3..5);
    assert_eq!(read(&cursor, 2), Ok(entries(0..2)));
    harness.storage.set_behavior(Behavior::Fails);
    assert_eq!(read(&cursor, 4), Err(ReadError::Storage(injected_error())));
    assert_eq!(cursor.position(), at(2), "the cursor has not moved");
    harness.storage.set_behavior(Behavior::Normal);
    assert_eq!(read_all(&cursor), entries(2..10));
}

#[test]
fn storage_panic_fails_the_read_once() {
    let harness = Harness::new();
    let (cursor, _) = harness.cursor(0);
    harness.fill(0..10);
    harness.uncache(3..5);
    harness.storage.set_behavior(Behavior::Panics);
    let results = read(&cursor, 10);
    assert_eq!(results, Err(ReadError::Storage(StoreError::Dropped)));
    harness.storage.set_behavior(Behavior::Normal);
    assert_eq!(read(&cursor, 10), Ok(entries(0..10)));
}

#[test]
fn short_storage_read_shortens_the_result_and_skips_nothing() {
    let harness = Harness::new();
    let (cursor, _) = harness.cursor(0);
    harness.fill(0..10);
    harness.uncache(3..5);
    harness.storage.set_behavior(Behavior::ShortRead);
    let short = read(&cursor, 10).unwrap();
    assert!(!short.is_empty() && short.len() < 10);
    let end = i64::try_from(short.len()).unwrap();
    assert_eq!((&short, cursor.position()), (&entries(0..end), at(end)));
    harness.storage.set_behavior(Behavior::Normal);
    assert_eq!(read_all(&cursor), entries(end..10));
}

#[test]
fn read_clears_and_reuses_its_buffer() {
    let harness = Harness::new();
    harness.fill(0..10);
    let (cursor, _) = harness.cursor(0);
    let (mut buffer, result) = (Vec::with_capacity(16), Arc::new(Mutex::new(None)));
    buffer.extend(entries(20..22));
    let (address, slot) = (buffer.as_ptr().addr(), Arc::clone(&result));
    cursor.read(5, buffer, move |read| *slot.lock() = Some(read));
    let read = result.lock().take().unwrap().unwrap();
    assert_eq!(read, entries(0..5));
    assert_eq!(read.as_ptr().addr(), address);
}

#[test]
fn inline_reads_complete_on_the_calling_thread() {
    let harness = Harness::new();
    harness.fill(0..10);
    let handovers = harness.worker.handovers();
    let (cursor, _) = harness.cursor(0);
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(read(&cursor, 10), Ok(entries(0..10)))).join().unwrap();
    });
    assert_eq!((harness.worker.queued(), harness.worker.handovers()), (0, handovers));
}

/// A read that starts on the worker completes immediately. Any other is queued.
#[test]
fn affine_reads_complete_on_the_worker() {
    let harness = Harness::with(|options| options.completion = Policy::Affine);
    harness.fill(0..10);
    let cursor = Arc::new(harness.cursor(0).0);
    let reply = ReadReply::start(&cursor, 4);
    assert!(!reply.is_ready());
    assert_eq!((cursor.position(), harness.worker.queued()), (at(4), 1));
    harness.worker.run_all();
    assert_eq!(reply.result(), Ok(entries(0..4)));

    let (reader, reply) = (Arc::clone(&cursor), Arc::new(Mutex::new(None)));
    let slot = Arc::clone(&reply);
    harness.worker.submit(Job::new(move || *slot.lock() = Some(read(&reader, 10)))).unwrap();
    assert_eq!(harness.worker.run_all(), 1, "nothing further is queued");
    assert_eq!(reply.lock().take(), Some(Ok(entries(4..10))));
}

/// A chain of single-entry reads, each started from the previous callback.
struct Chain {
    cursor: ManagedCursor,
    read: Mutex<Vec<i64>>,
    deepest: Mutex<u32>,
}

impl Chain {
    fn start(cursor: ManagedCursor) -> Arc<Self> {
        let chain = Arc::new(Self { cursor, read: Mutex::default(), deepest: Mutex::default() });
        Self::read_next(&chain);
        chain
    }

    fn read_next(from: &Arc<Self>) {
        let chain = Arc::clone(from);
        from.cursor.read(1, Vec::new(), move |result| {
            {
                let mut deepest = chain.deepest.lock();
                *deepest = current_depth().max(*deepest);
            }
            let entries = result.unwrap();
            chain.read.lock().extend(entries.iter().map(|entry| entry.position.entry));
            if !entries.is_empty() {
                Self::read_next(&chain);
            }
        });
    }
}

#[test]
fn nested_reads_move_to_the_worker_at_the_depth_limit() {
    let harness = Harness::new();
    harness.fill(0..1_000);
    let chain = Chain::start(harness.cursor(0).0);
    let limit = i64::from(DEFAULT_DEPTH_LIMIT);
    assert_eq!(*chain.read.lock(), (0..limit).collect::<Vec<_>>());
    assert_eq!(harness.worker.queued(), 1);
    harness.worker.run_all();
    assert_eq!(*chain.read.lock(), (0..1_000).collect::<Vec<_>>());
    assert_eq!(*chain.deepest.lock(), DEFAULT_DEPTH_LIMIT);
}

#[test]
fn nested_reads_prefer_the_overflow_executor_to_the_worker() {
    let overflow = ManualExecutor::new();
    let given = overflow.clone();
    let harness = Harness::with(|options| options.overflow = Some(arc_dyn!(given => dyn Executor)));
    harness.fill(0..100);
    let submissions = harness.worker.submissions();
    let chain = Chain::start(harness.cursor(0).0);
    overflow.run_all();
    assert_eq!(*chain.read.lock(), (0..100).collect::<Vec<_>>());
    assert_eq!(harness.worker.submissions(), submissions);
    assert_eq!(overflow.submissions(), 100 / usize::try_from(DEFAULT_DEPTH_LIMIT).unwrap());
}

#[test]
fn sequential_reads_do_not_count_toward_the_depth_limit() {
    let harness = Harness::new();
    harness.fill(0..40);
    let (cursor, _) = harness.cursor(0);
    for n in 0..40 {
        assert_eq!(read(&cursor, 1), Ok(entries(n..n + 1)));
    }
    assert_eq!(harness.worker.queued(), 0);
}

#[test]
fn read_rejected_by_the_worker_fails_once_and_can_be_retried() {
    let harness = Harness::with(|options| options.completion = Policy::Affine);
    harness.fill(0..10);
    let (cursor, _) = harness.cursor(0);
    harness.worker.refuse_next(1);
    assert_eq!(read(&cursor, 4), Err(ReadError::Rejected(RejectReason::Refused)));
    assert_eq!(cursor.position(), at(0));
    let reply = ReadReply::start(&cursor, 4);
    harness.worker.run_all();
    assert_eq!(reply.result(), Ok(entries(0..4)));
    harness.worker.close();
    assert_eq!(read(&cursor, 4), Err(ReadError::Rejected(RejectReason::Closed)));
}

#[test]
fn read_dropped_by_the_worker_fails_once() {
    let harness = Harness::with(|options| options.completion = Policy::Affine);
    harness.fill(0..10);
    let (cursor, _) = harness.cursor(0);
    let reply = ReadReply::start(&cursor, 4);
    drop(harness.worker.take_next());
    assert_eq!(reply.result(), Err(ReadError::Rejected(RejectReason::Closed)));
}

/// Starts each read from the previous callback, until one fails.
fn read_until_error(cursor: &Arc<ManagedCursor>, results: &Arc<Mutex<Vec<Result<usize, ReadError>>>>) {
    let (next, slot) = (Arc::clone(cursor), Arc::clone(results));
    cursor.read(1, Vec::new(), move |result| {
        let ok = result.is_ok();
        slot.lock().push(result.map(|entries| entries.len()));
        if ok {
            read_until_error(&next, &slot);
        }
    });
}

#[test]
fn nested_reads_fail_once_at_the_depth_limit_if_the_worker_is_closed() {
    let harness = Harness::new();
    harness.fill(0..100);
    harness.worker.close();
    let (cursor, _) = harness.cursor(0);
    let (cursor, results) = (Arc::new(cursor), Arc::new(Mutex::new(Vec::new())));

    read_until_error(&cursor, &results);
    let mut expected = vec![Ok(1); usize::try_from(DEFAULT_DEPTH_LIMIT).unwrap()];
    expected.push(Err(ReadError::Rejected(RejectReason::Closed)));
    assert_eq!(*results.lock(), expected);
}

#[test]
fn read_callback_panic_is_contained_and_the_cursor_advances() {
    let harness = Harness::new();
    harness.fill(0..10);
    let (cursor, _) = harness.cursor(0);
    cursor.read(4, Vec::new(), |_| panic_quietly());
    assert_eq!(read(&cursor, 4), Ok(entries(4..8)));

    let harness = Harness::with(|options| options.completion = Policy::Affine);
    harness.fill(0..10);
    let (cursor, _) = harness.cursor(0);
    harness.worker.close();
    cursor.read(4, Vec::new(), |result| {
        assert_eq!(result, Err(ReadError::Rejected(RejectReason::Closed)));
        panic_quietly();
    });
    assert_eq!(cursor.position(), at(0), "a rejected read does not advance");
}

#[test]
fn stored_but_unconfirmed_entries_are_not_read() {
    let harness = Harness::new();
    harness.fill(0..3);
    let cursor = Arc::new(harness.cursor(0).0);
    let (reads, seen) = (Arc::clone(&cursor), Arc::new(Mutex::new(Vec::new())));
    let slot = Arc::clone(&seen);
    harness.storage.on_append(move || slot.lock().push((read(&reads, 100), reads.wait())));
    harness.submit(3..5);
    harness.worker.run_all();
    assert_eq!(*seen.lock(), [(Ok(entries(0..3)), Wait::Waiting)]);
    assert_eq!(read(&cursor, 100), Ok(entries(3..5)));
    harness.storage.on_append(|| ());
}
