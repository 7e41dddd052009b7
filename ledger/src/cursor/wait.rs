//! Reads that wait for the tail.

use folio_sync::Arc;
use folio_sync::unwind::{self, contained};

use super::read::{Limits, ReadBounds};
use super::{CursorCore, ManagedCursor};
use crate::error::ReadError;
use crate::managed::Core;
use crate::position::Entry;
use crate::tail::Wait;

type Call = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// The read that waits, if one does.
#[derive(Default)]
pub(super) struct Waiting {
    read: Option<WaitingRead>,
    /// How often none waited that was to be called off.
    uncancelled: u32,
}

/// A read that waits until there is something to read.
struct WaitingRead {
    ledger: Arc<Core>,
    left: i64,
    limits: Limits,
    buffer: Vec<Entry>,
    /// What `uncancelled` was when it ceased to wait. Whoever wanted to call it off since then was told that it is answered: it waits no more.
    since: Option<u32>,
    done: Call,
}

impl Waiting {
    /// The read that waits, which does not any more.
    fn take(&mut self) -> Option<WaitingRead> {
        let mut read = self.read.take()?;
        read.since = Some(self.uncancelled);
        Some(read)
    }
}

impl WaitingRead {
    /// Reads, if there is something, or waits for it.
    fn go(mut self, core: &Arc<CursorCore>) {
        // The lock orders this before the call that ends the wait.
        let mut waiting = core.waiting.lock();
        if waiting.read.is_some() {
            drop(waiting);
            return self.end(Err(ReadError::AlreadyWaiting));
        }
        let since = *self.since.get_or_insert(waiting.uncancelled);
        match core.wait() {
            Wait::Waiting if since != waiting.uncancelled || self.has_all(core) => {
                drop(waiting);
                // If somebody has taken it he tells the listener.
                let _nobody_waits = core.tail.take_wish();
                let nothing = std::mem::take(&mut self.buffer);
                self.end(Ok(nothing));
            }
            Wait::Waiting => waiting.read = Some(self),
            Wait::More => {
                drop(waiting);
                self.read(core);
            }
            Wait::Closed => {
                drop(waiting);
                let is_gone = core.reader.lock().is_gone;
                let end = if is_gone { ReadError::Closed } else { ReadError::NoMoreEntries };
                let end = self.ledger.readable().err().unwrap_or(end);
                self.end(Err(end));
            }
        }
    }

    /// Whether all that it may have is read: what comes is behind that.
    fn has_all(&self, core: &CursorCore) -> bool {
        let Some((_, last)) = self.limits.as_deref() else { return false };
        // A ledger that is not there yet may still have it.
        let is_known = last.ledger <= self.ledger.segments.lock().last().ledger;
        is_known && self.ledger.behind(*last) <= core.next_left()
    }

    fn read(self, core: &Arc<CursorCore>) {
        let Self { ledger, left, limits, buffer, since, done } = self;
        let (again, theirs) = (Arc::clone(core), Arc::clone(&ledger));
        let moves = core.reader.lock().moves;
        let bounds = limits.clone();
        super::read::begin(&ledger, core, left, limits, buffer, move |read| match read {
            // It was deleted as it came, and there is nothing left to read; who has moved the cursor meanwhile hears of that instead.
            Ok(buffer) if buffer.is_empty() && !again.has_more() && again.reader.lock().moves == moves => {
                Self { ledger: theirs, left, limits: bounds, buffer, since, done }.go(&again);
            }
            read => done(read),
        });
    }

    fn end(self, result: Result<Vec<Entry>, ReadError>) {
        let Self { ledger, done, .. } = self;
        ledger.complete(result, done);
    }
}

impl CursorCore {
    /// Tells who waits that there is more, or an end.
    pub(crate) fn tell(core: &Arc<Self>) {
        let waiting = core.waiting.lock().take();
        match waiting {
            Some(waiting) => waiting.go(core),
            None => (core.more)(),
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
        WaitingRead { ledger, left, limits, buffer, since: None, done }.go(&self.core);
    }

    /// Calls off the read that waits: it is dropped, and not told. Whether there was one; if not, it is told, or has been: with its entries, or with none if they were deleted
    /// meanwhile.
    ///
    /// The listener may be called for what it waited for.
    pub fn cancel_read(&self) -> bool {
        let mut waiting = self.core.waiting.lock();
        let read = waiting.take();
        let is_cancelled = read.is_some();
        if !is_cancelled {
            waiting.uncancelled = waiting.uncancelled.wrapping_add(1);
        }
        drop(waiting);
        contained(|| drop(read));
        is_cancelled
    }

    /// The cursor goes: a read that waits hears that.
    pub(super) fn stop_waiting(&self) {
        let waiting = self.core.waiting.lock().take();
        if let Some(waiting) = waiting {
            waiting.end(Err(ReadError::Closed));
        }
    }
}
