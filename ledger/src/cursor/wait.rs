//! Reads that wait at the tail for new entries.

use std::task::Waker;

use folio_log::storage::Position;
use folio_sync::Arc;
use folio_sync::unwind::{self, contained, for_each_contained};

use super::read::{ExtraBounds, ReadBounds};
use super::{CursorCore, ManagedCursor};
use crate::entry::Entry;
use crate::error::ReadError;
use crate::managed::LedgerCore;
use crate::tail::Wait;

type ReadCallback = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// Holds a cursor's waiting `read_or_wait` call, or else its waiting futures.
#[derive(Default)]
pub(super) struct WaitSlot {
    read: Option<WaitingRead>,
    /// The wakers of the tasks that wait in `next_entries`, sorted by their IDs.
    wakers: Vec<(u64, Waker)>,
    last_waker_id: u64,
    /// The wrapping count of `cancel_read` calls that found no waiting read.
    missed_cancels: u32,
}

/// A pending `read_or_wait` call.
struct WaitingRead {
    ledger: Arc<LedgerCore>,
    max_entries: i64,
    limits: ExtraBounds,
    buffer: Vec<Entry>,
    /// The value of `missed_cancels` when the read started or last left the slot.
    ///
    /// If the count has changed since, `cancel_read` has reported that this read will complete, so it must
    /// not wait again.
    missed_cancels_seen: Option<u32>,
    done: ReadCallback,
}

impl WaitSlot {
    /// Returns `true` if a `read_or_wait` call is waiting.
    pub(super) fn has_read(&self) -> bool {
        self.read.is_some()
    }

    /// Stores `waker` until the next notification, and returns its ID.
    pub(super) fn add_waker(&mut self, waker: Waker) -> u64 {
        self.last_waker_id += 1;
        self.wakers.push((self.last_waker_id, waker));
        self.last_waker_id
    }

    /// Removes and returns the waker `id`, unless it has been woken.
    pub(super) fn remove_waker(&mut self, id: u64) -> Option<Waker> {
        let index = self.wakers.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(self.wakers.remove(index).1)
    }

    /// Removes and returns the waiting read.
    fn take(&mut self) -> Option<WaitingRead> {
        let mut read = self.read.take()?;
        read.missed_cancels_seen = Some(self.missed_cancels);
        Some(read)
    }
}

impl WaitingRead {
    /// Starts the read if entries are available, and otherwise parks it or completes it if it cannot wait.
    fn read_or_wait(mut self, core: &Arc<CursorCore>) {
        // The lock ensures that the read is in the slot before `notify_reader` looks for it.
        let mut slot = core.wait_slot.lock();
        if slot.read.is_some() || !slot.wakers.is_empty() {
            drop(slot);
            return self.complete(Err(ReadError::AlreadyWaiting));
        }

        let missed_cancels_seen = *self.missed_cancels_seen.get_or_insert(slot.missed_cancels);
        match core.wait() {
            Wait::Waiting
                if missed_cancels_seen != slot.missed_cancels || self.reached_max_position(core) =>
            {
                // The flag is cleared under the lock, before another read can depend on it. If another thread
                // has already taken it, that thread calls the listener.
                let _had_waiter = core.tail.take_waiter();
                drop(slot);
                let empty = std::mem::take(&mut self.buffer);
                self.complete(Ok(empty));
            }
            Wait::Waiting => slot.read = Some(self),
            Wait::More => {
                drop(slot);
                self.read(core);
            }
            Wait::Closed => {
                drop(slot);
                let error = core.closed_error(&self.ledger);
                self.complete(Err(error));
            }
        }
    }

    /// Returns `true` if the cursor has passed `max_position`, so that no new entry can satisfy the read.
    fn reached_max_position(&self, core: &CursorCore) -> bool {
        self.limits.as_deref().is_some_and(|&(_, max_position)| core.has_passed(&self.ledger, max_position))
    }

    fn read(self, core: &Arc<CursorCore>) {
        let Self { ledger, max_entries, limits, buffer, missed_cancels_seen, done } = self;
        let retry_core = Arc::clone(core);
        let retry_ledger = Arc::clone(&ledger);
        let seek_generation = core.reader.lock().seek_generation;
        let retry_limits = limits.clone();

        super::read::start_read(&ledger, core, max_entries, limits, buffer, move |result| match result {
            // The new entries were acknowledged, or claimed by another read, so wait again. After a seek,
            // return the empty result instead.
            Ok(buffer)
                if buffer.is_empty()
                    && !retry_core.has_more()
                    && retry_core.reader.lock().seek_generation == seek_generation =>
            {
                Self {
                    ledger: retry_ledger,
                    max_entries,
                    limits: retry_limits,
                    buffer,
                    missed_cancels_seen,
                    done,
                }
                .read_or_wait(&retry_core);
            }
            result => done(result),
        });
    }

    fn complete(self, result: Result<Vec<Entry>, ReadError>) {
        let Self { ledger, done, .. } = self;
        ledger.complete_read(result, done);
    }
}

impl CursorCore {
    /// Resumes the waiting read or wakes the waiting futures, or calls the listener if there are none.
    ///
    /// All futures are woken, because any of them may be dropped before it reads.
    pub(crate) fn notify_reader(core: &Arc<Self>) {
        let mut slot = core.wait_slot.lock();
        let read = slot.take();
        // The last waker is taken separately, so that a single reader causes no allocation.
        let last = slot.wakers.pop();
        let earlier = slot.wakers.split_off(0);
        drop(slot);

        match (read, last) {
            (Some(read), _) => read.read_or_wait(core),
            (None, Some(last)) => {
                for_each_contained(earlier.into_iter().chain([last]), |(_, waker)| waker.wake());
            }
            (None, None) => (core.listener)(),
        }
    }

    /// Returns `true` if no entry up to `max_position` remains to be read, and none can be appended.
    pub(super) fn has_passed(&self, ledger: &LedgerCore, max_position: Position) -> bool {
        // `max_position` may be in a ledger that does not exist yet.
        let is_known = max_position.ledger <= ledger.spans.lock().last().ledger;
        is_known && ledger.offset_after(max_position) <= self.next_unacked()
    }

    /// Returns why no more entries will arrive, after [`Wait::Closed`].
    pub(super) fn closed_error(&self, ledger: &LedgerCore) -> ReadError {
        let is_closed = self.reader.lock().is_closed;
        let error = if is_closed { ReadError::Closed } else { ReadError::NoMoreEntries };
        ledger.check_readable().err().unwrap_or(error)
    }
}

impl ManagedCursor {
    /// Reads like [`read`](Self::read), but defers the read until an entry is available.
    ///
    /// While the read is waiting, new entries complete `done` instead of calling the listener. If the cursor
    /// has already passed [`max_position`](ReadBounds::max_position), the read returns no entries without
    /// waiting.
    ///
    /// In addition to the errors of `read`, `done` can receive:
    ///
    /// - [`NoMoreEntries`](ReadError::NoMoreEntries) at the end of a terminated or finished managed ledger.
    /// - [`AlreadyWaiting`](ReadError::AlreadyWaiting) if another read is waiting. That read is unaffected.
    /// - [`Closed`](ReadError::Closed) if the cursor is dropped while the read is waiting.
    ///
    /// In async code, use [`next_entries`](Self::next_entries). A future that wraps this method loses the
    /// entries if it is dropped, for example by a timeout, because the read still advances the cursor.
    pub fn read_or_wait(
        &self,
        bounds: impl Into<ReadBounds>,
        mut buffer: Vec<Entry>,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) {
        unwind::clear(&mut buffer);
        let (max_entries, limits) = bounds.into().split();
        let ledger = Arc::clone(&self.ledger);
        let done = Box::new(done);
        WaitingRead { ledger, max_entries, limits, buffer, missed_cancels_seen: None, done }
            .read_or_wait(&self.core);
    }

    /// Cancels a waiting [`read_or_wait`](Self::read_or_wait), and drops its callback without calling it.
    ///
    /// Returns `false` if no read was waiting. A read that is already in flight then completes as usual, with
    /// no entries if they were all acknowledged in the meantime.
    ///
    /// After a cancellation, the listener may be called for the entries that the read was waiting for.
    pub fn cancel_read(&self) -> bool {
        let mut slot = self.core.wait_slot.lock();
        let read = slot.take();
        let is_cancelled = read.is_some();
        if !is_cancelled {
            slot.missed_cancels = slot.missed_cancels.wrapping_add(1);
        }
        drop(slot);

        // Dropping the callback runs user code, so the lock must be released first.
        contained(|| drop(read));
        is_cancelled
    }

    /// Fails the waiting read, if any, with [`ReadError::Closed`].
    pub(super) fn fail_waiting_read(&self) {
        let read = self.core.wait_slot.lock().take();
        if let Some(read) = read {
            read.complete(Err(ReadError::Closed));
        }
    }
}
