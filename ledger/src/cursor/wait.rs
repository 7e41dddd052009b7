//! Reads that wait for the tail.

use folio_sync::Arc;
use folio_sync::unwind::{self, contained};

use super::read::{ExtraBounds, ReadBounds};
use super::{CursorCore, ManagedCursor};
use crate::error::ReadError;
use crate::managed::LedgerCore;
use crate::position::Entry;
use crate::tail::Wait;

type ReadCallback = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// The read that waits, if one does.
#[derive(Default)]
pub(super) struct WaitSlot {
    read: Option<WaitingRead>,
    /// How often none waited that was to be called off.
    missed_cancels: u32,
}

/// A read that waits until there is something to read.
struct WaitingRead {
    ledger: Arc<LedgerCore>,
    max_entries: i64,
    limits: ExtraBounds,
    buffer: Vec<Entry>,
    /// What `uncancelled` was when it ceased to wait. Whoever wanted to call it off since then was told that it is answered: it waits no more.
    missed_cancels_seen: Option<u32>,
    done: ReadCallback,
}

impl WaitSlot {
    /// The read that waits, which does not any more.
    fn take(&mut self) -> Option<WaitingRead> {
        let mut read = self.read.take()?;
        read.missed_cancels_seen = Some(self.missed_cancels);
        Some(read)
    }
}

impl WaitingRead {
    /// Reads, if there is something, or waits for it.
    fn read_or_wait(mut self, core: &Arc<CursorCore>) {
        // The lock orders this before the call that ends the wait.
        let mut waiting = core.wait_slot.lock();
        if waiting.read.is_some() {
            drop(waiting);
            return self.complete(Err(ReadError::AlreadyWaiting));
        }
        let since = *self.missed_cancels_seen.get_or_insert(waiting.missed_cancels);
        match core.wait() {
            Wait::Waiting if since != waiting.missed_cancels || self.reached_max_position(core) => {
                drop(waiting);
                // If somebody has taken it he tells the listener.
                let _nobody_waits = core.tail.take_waiter();
                let nothing = std::mem::take(&mut self.buffer);
                self.complete(Ok(nothing));
            }
            Wait::Waiting => waiting.read = Some(self),
            Wait::More => {
                drop(waiting);
                self.read(core);
            }
            Wait::Closed => {
                drop(waiting);
                let is_gone = core.reader.lock().is_closed;
                let end = if is_gone { ReadError::Closed } else { ReadError::NoMoreEntries };
                let end = self.ledger.check_readable().err().unwrap_or(end);
                self.complete(Err(end));
            }
        }
    }

    /// Whether all that it may have is read: what comes is behind that.
    fn reached_max_position(&self, core: &CursorCore) -> bool {
        let Some((_, last)) = self.limits.as_deref() else { return false };
        // A ledger that is not there yet may still have it.
        let is_known = last.ledger <= self.ledger.spans.lock().last().ledger;
        is_known && self.ledger.offset_after(*last) <= core.next_unacked()
    }

    fn read(self, core: &Arc<CursorCore>) {
        let Self { ledger, max_entries: left, limits, buffer, missed_cancels_seen: since, done } = self;
        let (again, theirs) = (Arc::clone(core), Arc::clone(&ledger));
        let moves = core.reader.lock().seek_generation;
        let bounds = limits.clone();
        super::read::start_read(&ledger, core, left, limits, buffer, move |read| match read {
            // It was deleted as it came, and there is nothing left to read; who has moved the cursor meanwhile hears of that instead.
            Ok(buffer)
                if buffer.is_empty() && !again.has_more() && again.reader.lock().seek_generation == moves =>
            {
                Self {
                    ledger: theirs,
                    max_entries: left,
                    limits: bounds,
                    buffer,
                    missed_cancels_seen: since,
                    done,
                }
                .read_or_wait(&again);
            }
            read => done(read),
        });
    }

    fn complete(self, result: Result<Vec<Entry>, ReadError>) {
        let Self { ledger, done, .. } = self;
        ledger.complete_read(result, done);
    }
}

impl CursorCore {
    /// Tells who waits that there is more, or an end.
    pub(crate) fn notify_reader(core: &Arc<Self>) {
        let waiting = core.wait_slot.lock().take();
        match waiting {
            Some(waiting) => waiting.read_or_wait(core),
            None => (core.listener)(),
        }
    }
}

impl ManagedCursor {
    /// Reads as [`read`](Self::read) does, but waits until there is something to read.
    ///
    /// It does not wait for what it may not have: with a [`max_position`](ReadBounds::max_position) that has been read it brings nothing at once. While it waits `done` is called instead of the listener. It hears [`NoMoreEntries`](ReadError::NoMoreEntries) at the end of a ledger that has one,
    /// [`AlreadyWaiting`](ReadError::AlreadyWaiting) when another read waits, which goes on to, and [`Closed`](ReadError::Closed) when the cursor is dropped meanwhile.
    pub fn read_or_wait(
        &self,
        bounds: impl Into<ReadBounds>,
        mut buffer: Vec<Entry>,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) {
        unwind::clear(&mut buffer);
        let (left, limits) = bounds.into().split();
        let (ledger, done) = (Arc::clone(&self.ledger), Box::new(done));
        WaitingRead { ledger, max_entries: left, limits, buffer, missed_cancels_seen: None, done }
            .read_or_wait(&self.core);
    }

    /// Calls off the read that waits: it is dropped, and not told. Whether there was one; if not, it is told, or has been: with its entries, or with none if they were deleted
    /// meanwhile.
    ///
    /// The listener may be called for what it waited for.
    pub fn cancel_read(&self) -> bool {
        let mut waiting = self.core.wait_slot.lock();
        let read = waiting.take();
        let is_cancelled = read.is_some();
        if !is_cancelled {
            waiting.missed_cancels = waiting.missed_cancels.wrapping_add(1);
        }
        drop(waiting);
        contained(|| drop(read));
        is_cancelled
    }

    /// The cursor goes: a read that waits hears that.
    pub(super) fn fail_waiting_read(&self) {
        let waiting = self.core.wait_slot.lock().take();
        if let Some(waiting) = waiting {
            waiting.complete(Err(ReadError::Closed));
        }
    }
}
