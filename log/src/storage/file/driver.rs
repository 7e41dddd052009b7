//! Running the writer: on the store's thread, or on a thread that would otherwise only wait for its request.
//!
//! # Protocol
//! One mutex guards the writer, and only its holder receives from the inbox. The store's thread releases it while it
//! waits for requests. If that thread is parked, a caller can take the mutex and the thread's place as the inbox's
//! waiter, so that its request wakes nobody. It commits once, and then wakes the store's thread if requests remain
//! or the commit has caused background work.

use std::time::Duration;

use folio_sync::time::{Clock, SystemClock};
use folio_sync::{Arc, Mutex, unwind};

use super::Shared;
use super::pacer::{CommitPacer, LARGE_COMMIT_BYTES};
use super::request::WriteRequest;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// How long after a small commit the store's thread may start the jobs of idle workers.
const INLINE_TIME: Duration = Duration::from_millis(1);
/// A commit within both limits also counts as small if no request waits. The work after it grows mostly with the
/// entries, and a batch of messages is one entry.
const MAX_INLINE_ENTRIES: usize = 64;
const MAX_INLINE_BYTES: usize = 256 << 10;

pub(super) struct Driver<D: Directory> {
    shared: Arc<Shared<D>>,
    /// `None` once the writer has stopped. A thread takes it out while it commits, so that a panic drops it.
    running: Mutex<Option<Box<Running<D>>>>,
}

struct Running<D: Directory> {
    writer: LogWriter<D>,
    requests: Vec<WriteRequest>,
    clock: SystemClock,
    pacer: Option<CommitPacer>,
}

impl<D: Directory> Driver<D> {
    /// Creates a driver whose paced commits start at least `interval` apart.
    pub(super) fn new(writer: LogWriter<D>, interval: Duration) -> Self {
        let shared = Arc::clone(writer.shared());
        let pacer = CommitPacer::for_store(&shared.options, interval);
        let running = Running { writer, requests: Vec::new(), clock: SystemClock::new(), pacer };
        Self { shared, running: Mutex::new(Some(Box::new(running))) }
    }

    /// Runs the store's thread until the inbox is closed or the writer has panicked.
    pub(super) fn run(&self) {
        unwind::contained(|| self.serve());

        // After a panic, health checks must learn that nothing is written any more.
        self.shared.state.lock().refusal = Some(StoreError::Shut);

        // Reject the remaining requests, so that no caller waits forever even after a panic.
        self.shared.inbox.close();
        let mut remaining = Vec::new();
        self.shared.inbox.try_recv_all(&mut remaining);
        for request in remaining {
            request.reject(StoreError::Shut);
        }
    }

    fn serve(&self) {
        let mut appended_bytes = 0;
        let mut slot = self.running.lock();
        let Some(mut running) = slot.take() else { return };

        loop {
            let now = running.clock.now();
            let delays = [running.writer.maintain(now, appended_bytes), running.writer.mark_if_idle(now)];
            let delay = delays.into_iter().flatten().min();

            *slot = Some(running);
            drop(slot);
            let is_open = self.shared.inbox.wait(delay);
            slot = self.running.lock();

            // The writer may have panicked on a caller's thread meanwhile.
            let Some(returned) = slot.take() else { return };
            running = returned;
            if !is_open {
                return running.writer.shutdown();
            }
            appended_bytes = running.commit_paced(&self.shared);
        }
    }

    /// Calls `submit`, and commits its requests on this thread if the store's thread is idle.
    ///
    /// That saves waking two threads. This thread then also runs the completions of other requests in the commit.
    pub(super) fn commit_here(&self, submit: &mut dyn FnMut()) {
        let Some(mut slot) = self.running.try_lock() else { return submit() };
        let Some(store_thread) = self.shared.inbox.take_waiter() else {
            drop(slot);
            return submit();
        };

        // After a panic, the store's thread must wake to reject the remaining requests.
        let mut must_wake = true;
        let running = slot.take();
        unwind::contained(|| {
            submit();
            if let Some(mut running) = running {
                must_wake = running.commit_for_caller(&self.shared);
                *slot = Some(running);
            }
        });
        drop(slot);

        if must_wake { store_thread.unpark() } else { self.shared.inbox.restore_waiter(store_thread) }
    }
}

impl<D: Directory> Running<D> {
    /// Commits the queued requests, and waits until the next commit may start. Returns the appended bytes.
    fn commit_paced(&mut self, shared: &Shared<D>) -> usize {
        let Self { writer, requests, clock, pacer } = self;
        shared.inbox.try_recv_all(requests);
        shared.linger(requests);
        let appended_bytes = requests.iter().map(WriteRequest::weight).sum();

        // Other requests come in sequences, such as a rollover, that appends wait for.
        let only_appends = requests.iter().all(|request| matches!(request, WriteRequest::Append { .. }));
        let pacer = pacer.as_mut().filter(|_| only_appends && !requests.is_empty());
        let next_commit =
            pacer.and_then(|pacer| pacer.on_commit(clock.now(), requests.len(), appended_bytes));

        // The work that follows a large commit is worth waking other threads for.
        let has_few_entries = appended_bytes <= MAX_INLINE_BYTES
            && requests.iter().map(WriteRequest::entry_count).sum::<usize>() <= MAX_INLINE_ENTRIES;
        let is_small = || appended_bytes < LARGE_COMMIT_BYTES || has_few_entries && shared.inbox.is_empty();
        let mut deadline = None;
        let has_time = || {
            let now = clock.now();
            now < *deadline.get_or_insert_with(|| if is_small() { now + INLINE_TIME } else { now })
        };
        writer.process_requests(requests, has_time);

        if let Some(next_commit) = next_commit {
            folio_sync::thread::sleep(next_commit.since(clock.now()));
        }
        appended_bytes
    }

    /// Commits the queued requests at once. Returns `true` if that has caused background work.
    fn commit_for_caller(&mut self, shared: &Shared<D>) -> bool {
        shared.inbox.try_recv_all(&mut self.requests);
        self.writer.process_requests(&mut self.requests, || false);
        self.writer.archiver.control.note_appends();
        self.writer.has_new_background_work()
    }
}
