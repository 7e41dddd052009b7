//! Running the writer on the store's thread.

use std::time::Duration;

use folio_sync::time::{Clock, SystemClock};
use folio_sync::{Arc, unwind};

use super::Shared;
use super::pacer::{CommitPacer, LARGE_COMMIT_BYTES};
use super::request::WriteRequest;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;
use crate::storage::layer::removal::RemovalTimer;

/// How long after a small commit the store's thread may start the jobs of idle workers.
const INLINE_TIME: Duration = Duration::from_millis(1);
/// A commit within both limits also counts as small if no request waits. The work after it grows mostly with the
/// entries, and a batch of messages is one entry.
const MAX_INLINE_ENTRIES: usize = 64;
const MAX_INLINE_BYTES: usize = 256 << 10;

pub(super) struct Driver<D: Directory> {
    writer: LogWriter<D>,
    requests: Vec<WriteRequest>,
    clock: SystemClock,
    pacer: Option<CommitPacer>,
    removal_timer: RemovalTimer,
}

impl<D: Directory> Driver<D> {
    /// Creates a driver whose paced commits start at least `interval` apart.
    pub(super) fn new(writer: LogWriter<D>, interval: Duration) -> Self {
        let pacer = CommitPacer::for_store(&writer.shared().options, interval);
        Self {
            writer,
            requests: Vec::new(),
            clock: SystemClock::new(),
            pacer,
            removal_timer: RemovalTimer::default(),
        }
    }

    /// Runs the store's thread until the inbox is closed or the writer has panicked.
    pub(super) fn run(self) {
        let shared = Arc::clone(self.writer.shared());
        unwind::contained(|| self.serve(&shared));

        // After a panic, health checks must learn that nothing is written any more.
        shared.state.lock().refusal = Some(StoreError::Shut);

        // Reject the remaining requests, so that no caller waits forever even after a panic.
        shared.inbox.close();
        let mut remaining = Vec::new();
        shared.inbox.try_recv_all(&mut remaining);
        for request in remaining {
            request.reject(StoreError::Shut);
        }
    }

    fn serve(mut self, shared: &Shared<D>) {
        let mut appended_bytes = 0;
        loop {
            let now = self.clock.now();
            let delays = [self.writer.maintain(now, appended_bytes), self.writer.mark_if_idle(now)];
            if !shared.inbox.wait(delays.into_iter().flatten().min()) {
                return self.writer.shutdown();
            }
            appended_bytes = self.commit_paced(shared);
        }
    }

    /// Commits the queued requests, and waits until the next commit may start. Returns the appended bytes.
    fn commit_paced(&mut self, shared: &Shared<D>) -> usize {
        let Self { writer, requests, clock, pacer, removal_timer } = self;
        shared.inbox.try_recv_all(requests);
        shared.linger(requests);
        let appended_bytes = requests.iter().map(WriteRequest::weight).sum();

        let now = clock.now();
        if removal_timer.take_if_due(now) {
            writer.fail_if_removed();
        }

        // Other requests come in sequences, such as a rollover, that appends wait for.
        let only_appends = requests.iter().all(|request| matches!(request, WriteRequest::Append { .. }));
        let pacer = pacer.as_mut().filter(|_| only_appends && !requests.is_empty());
        let next_commit = pacer.and_then(|pacer| pacer.on_commit(now, requests.len(), appended_bytes));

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
}
