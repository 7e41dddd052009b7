//! Loom models of cursors: waiting reads and persistence racing with appends, acknowledgements and drops.

use std::task::{Context, Poll, Wake, Waker};

use folio_sync::atomic::AtomicU32;

use super::*;
use crate::ReadError;
use crate::cursor::{CursorError, CursorHead, PersistStatus, cursor_key};
use crate::encoding::Properties;
use crate::managed::CursorOptions;
use crate::storage::{MetadataStore, Versioned};
use crate::unstable::{CursorCallbacks, LedgerCallbacks};

/// Counts successful and unsuccessful completions.
#[derive(Clone, Default)]
struct CompletionCounts(Arc<(AtomicU32, AtomicU32)>);

impl CompletionCounts {
    fn record(&self, is_success: bool) {
        // Relaxed: read only after all threads are joined.
        if is_success { &self.0.0 } else { &self.0.1 }.fetch_add(1, Ordering::Relaxed);
    }

    fn counts(&self) -> (u32, u32) {
        (self.0.0.load(Ordering::Relaxed), self.0.1.load(Ordering::Relaxed))
    }
}

/// Starts a waiting read and returns its completion counts. Receiving exactly one entry counts as success.
fn read_or_wait(cursor: &ManagedCursor) -> CompletionCounts {
    let completions = CompletionCounts::default();
    let recorder = completions.clone();
    cursor.read_or_wait(1, Vec::new(), move |read: Result<Vec<_>, ReadError>| {
        recorder.record(read.is_ok_and(|entries| entries.len() == 1));
    });
    completions
}

/// A read that starts waiting while an entry is appended receives it exactly once.
#[test]
fn waiting_read_racing_append() {
    Model::new("waiting read racing append").few_executions("races on one lock and one atomic").check(|| {
        let (ledger, mut appender, worker) = ledger();
        let (cursor, _) = at_tail(&ledger);
        let append_thread = thread::spawn(move || append(&mut appender));
        let completions = read_or_wait(&cursor);
        append_thread.join().unwrap();
        assert_eq!(completions.counts(), (1, 0));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// Counts a wake-up as a successful completion.
impl Wake for CompletionCounts {
    #[allow(clippy::disallowed_types, reason = "a waker is built from the standard library's `Arc`")]
    fn wake(self: std::sync::Arc<Self>) {
        self.record(true);
    }
}

/// A future that starts waiting while an entry is appended either returns the entry or is woken.
#[test]
fn async_read_racing_append() {
    Model::new("async read racing append").few_executions("races on one lock and one atomic").check(|| {
        let (ledger, mut appender, worker) = ledger();
        let (cursor, _) = at_tail(&ledger);
        let wake_ups = CompletionCounts::default();
        #[allow(clippy::disallowed_types, reason = "a waker is built from the standard library's `Arc`")]
        let waker = Waker::from(std::sync::Arc::new(wake_ups.clone()));
        let mut context = Context::from_waker(&waker);

        let append_thread = thread::spawn(move || append(&mut appender));
        let mut read = Box::pin(cursor.next_entries(1));
        let mut polled = read.as_mut().poll(&mut context);
        append_thread.join().unwrap();

        if polled.is_pending() {
            assert_eq!(wake_ups.counts(), (1, 0));
            polled = read.as_mut().poll(&mut context);
        }
        assert!(matches!(polled, Poll::Ready(Ok(entries)) if entries.len() == 1));
        drop(read);
        drop(cursor);
        close(ledger, &worker);
    });
}

/// If a backward reset races with `wait`, the reader either sees `More` or is notified exactly once.
#[test]
fn reset_racing_wait() {
    model("reset racing wait", || {
        let (ledger, mut appender, worker) = ledger();
        append(&mut appender);
        let (cursor, notified) = at_tail(&ledger);
        let cursor = Arc::new(cursor);
        let other_cursor = Arc::clone(&cursor);
        let other =
            thread::spawn(move || other_cursor.reset_then(Position::EARLIEST, crate::Done::new(|_| ())));
        let is_waiting = cursor.wait() == Wait::Waiting;
        other.join().unwrap();
        worker.run_all();
        // Relaxed: all threads are joined.
        assert_eq!(notified.load(Ordering::Relaxed), u64::from(is_waiting));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// A rewind that races with the start of a read is not lost: that read or the next returns the first entry.
#[test]
fn rewind_racing_read() {
    Model::new("rewind racing read").few_executions("races on one lock").check(|| {
        let (ledger, mut appender, worker) = ledger();
        let cursor = Arc::new(ledger.cursor(Position::EARLIEST, || ()));
        append(&mut appender);
        append(&mut appender);
        cursor.seek(cursor.position().next());
        let other_cursor = Arc::clone(&cursor);
        let other = thread::spawn(move || other_cursor.rewind());
        cursor.read(1, Vec::new(), |read| assert!(read.is_ok()));
        other.join().unwrap();
        assert!(cursor.position().entry <= 1, "the read overwrote the rewind");
        drop(cursor);
        close(ledger, &worker);
    });
}

/// If a cancellation races with an append, the read is either cancelled or receives the entry.
#[test]
fn cancel_racing_append() {
    Model::new("cancel racing append").few_executions("races on one lock and one atomic").check(|| {
        let (ledger, mut appender, worker) = ledger();
        let (cursor, _) = at_tail(&ledger);
        let completions = read_or_wait(&cursor);
        let append_thread = thread::spawn(move || append(&mut appender));
        let is_cancelled = cursor.cancel_read();
        append_thread.join().unwrap();
        assert_eq!(completions.counts(), (u32::from(!is_cancelled), 0));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// A waiting read completes exactly once when dropping the cursor races with an append.
#[test]
fn drop_racing_append() {
    model("drop racing append", || {
        let (ledger, mut appender, worker) = ledger();
        let (cursor, _) = at_tail(&ledger);
        let completions = read_or_wait(&cursor);
        let append_thread = thread::spawn(move || append(&mut appender));
        drop(cursor);
        append_thread.join().unwrap();
        let (succeeded, failed) = completions.counts();
        assert_eq!(succeeded + failed, 1);
        close(ledger, &worker);
    });
}

/// Returns a ledger with two unacknowledged entries, its durable cursor, its worker and the metadata store.
fn durable() -> (Ledger, ManagedCursor, ManualExecutor, Arc<MemoryMetadata>) {
    let metadata = Arc::new(MemoryMetadata::new());
    let (ledger, mut appender, worker) =
        open_over(stub_log(Immediate), Arc::clone(&metadata), AssertingSink, 50_000);
    let opened = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&opened);
    let done = crate::Done::new(move |cursor| *slot.lock() = Some(cursor));
    ledger.open_cursor_then("c", CursorOptions::default(), || (), done);
    worker.run_all();
    append(&mut appender);
    append(&mut appender);
    worker.run_all();
    let cursor = opened.lock().take().unwrap().unwrap();
    (ledger, cursor, worker, metadata)
}

/// Returns the cursor's persisted head.
fn persisted_head(metadata: &MemoryMetadata) -> CursorHead {
    let stored = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&stored);
    let done = Done::new(move |found: Result<Option<Versioned>, _>| *slot.lock() = found.unwrap());
    // The ID of the first managed ledger is the first epoch, 1.
    metadata.get(&cursor_key(1, "c", 0), done);
    let value = stored.lock().take().unwrap().value;
    CursorHead::decode(&value).unwrap().0
}

/// A reset that races with an acknowledgement takes effect in memory and in the store. The acknowledgement is
/// applied before it, applied after it, or rejected.
#[test]
fn reset_racing_delete() {
    model("reset racing delete", || {
        let (ledger, cursor, worker, metadata) = durable();
        let position = cursor.first_unacked();
        let cursor = Arc::new(cursor);
        let other_cursor = Arc::clone(&cursor);
        let other_worker = worker.clone();
        let other = thread::spawn(move || {
            let count = other_cursor.delete([position]);
            // This allows a write to be in flight when the reset starts.
            other_worker.run_all();
            count
        });
        let end = position.next().next();
        let completions = CompletionCounts::default();
        let recorder = completions.clone();
        cursor.reset_then(
            end,
            crate::Done::new(move |reset: Result<(), CursorError>| recorder.record(reset.is_ok())),
        );
        worker.run_all();
        let count = other.join().unwrap();
        worker.run_all();
        assert_eq!(completions.counts(), (1, 0));
        assert!(matches!(count, Ok(0 | 1) | Err(CursorError::Resetting)));
        assert_eq!((cursor.first_unacked(), cursor.backlog()), (end, 0));
        assert_eq!(persisted_head(&metadata).first_unacked, (position.ledger, 2));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// A property update and a concurrent acknowledgement are both persisted, in either order.
#[test]
fn properties_racing_delete() {
    model("properties racing delete", || {
        let (ledger, cursor, worker, metadata) = durable();
        let position = cursor.first_unacked();
        let cursor = Arc::new(cursor);
        let other_cursor = Arc::clone(&cursor);
        let other_worker = worker.clone();
        let other = thread::spawn(move || {
            other_cursor.set_properties(Properties::from([("a".to_owned(), "b".to_owned())])).unwrap();
            other_worker.run_all();
        });
        assert_eq!(cursor.delete([position]), Ok(1));
        other.join().unwrap();
        let completions = CompletionCounts::default();
        let recorder = completions.clone();
        cursor.flush_then(crate::Done::new(move |status| {
            recorder.record(status == Ok(PersistStatus::Persisted));
        }));
        worker.run_all();
        assert_eq!(completions.counts(), (1, 0));
        let stored = persisted_head(&metadata);
        assert_eq!((stored.first_unacked, stored.properties.len()), ((position.ledger, 1), 1));
        drop(cursor);
        close(ledger, &worker);
    });
}
