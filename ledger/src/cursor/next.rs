//! Cancel-safe async reads.
//!
//! A future fetches its entries without moving the read position, and moves it in the poll that returns them.
//! A future that is dropped earlier therefore loses no entry.

use std::future::poll_fn;
use std::task::{Context, Poll};

use folio_log::storage::{Position, ask};
use folio_sync::atomic::Ordering;

use super::read::{ReadBounds, start_peek};
use super::{CursorCore, ManagedCursor};
use crate::entry::Entry;
use crate::error::ReadError;
use crate::tail::Wait;

impl ManagedCursor {
    /// Waits for the next unacknowledged entries, returns them, and advances the read position.
    ///
    /// The result may have fewer entries than `bounds` allows. It is empty only if `bounds` allows none, or if
    /// the cursor has passed [`max_position`](ReadBounds::max_position). While this method waits, new entries
    /// wake its task instead of calling the listener.
    ///
    /// Entries read from storage count as in flight until they are dropped. [Detach](Entry::detach) any
    /// entries that you hold across reads.
    ///
    /// # Cancel safety
    /// This method is cancel-safe. If the future is dropped, for example by a timeout or a `select!`, the read
    /// position is unchanged. Cached entries are returned in the first poll. A read from storage starts again
    /// with each new future, so pin the future outside a `select!` loop whose other branches are often ready.
    ///
    /// # Errors
    /// Fails with [`NoMoreEntries`](ReadError::NoMoreEntries) at the end of a terminated or finished managed
    /// ledger, with [`AlreadyWaiting`](ReadError::AlreadyWaiting) if another read is waiting, and otherwise like
    /// [`read`](Self::read).
    ///
    /// # Examples
    /// ```
    /// use folio_ledger::{LedgerFactory, wait};
    ///
    /// let factory = LedgerFactory::in_memory()?;
    /// let ledger = wait(factory.ledger("orders"))?;
    /// let cursor = wait(ledger.durable_cursor("billing"))?;
    /// wait(ledger.append_future("hello".into()))?;
    /// assert_eq!(wait(cursor.next_entries(100))?[0].payload, "hello");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn next_entries(&self, bounds: impl Into<ReadBounds>) -> Result<Vec<Entry>, ReadError> {
        let bounds = bounds.into();
        while bounds.max_entries > 0 && !self.core.has_passed(&self.ledger, bounds.max_position) {
            let mut waiter = TailWaiter { core: &self.core, id: None };
            if poll_fn(|context| waiter.poll(context)).await? == Wait::Closed {
                return Err(self.core.closed_error(&self.ledger));
            }
            drop(waiter);

            // The new entries may have been acknowledged meanwhile.
            let entries = self.try_next_entries(bounds).await?;
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
        Ok(Vec::new())
    }

    /// Like [`next_entries`](Self::next_entries), but returns no entries instead of waiting at the tail.
    ///
    /// This method is cancel-safe.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read).
    pub async fn try_next_entries(&self, bounds: impl Into<ReadBounds>) -> Result<Vec<Entry>, ReadError> {
        let bounds = bounds.into();
        loop {
            let seek_generation = self.core.reader.lock().seek_generation;
            let peek = ask(|done| start_peek(&self.ledger, &self.core, bounds, |read| done.complete(read)));
            let entries = peek.await?;

            if self.try_advance(seek_generation, entries.last().map(|entry| entry.position)) {
                return Ok(entries);
            }
        }
    }

    /// Moves the read position past `last`. Returns `false`, and does nothing, if there has been a seek.
    fn try_advance(&self, seek_generation: u32, last: Option<Position>) -> bool {
        let next_offset = last.map(|last| self.ledger.offset_after(last));

        let mut reader = self.core.reader.lock();
        if reader.seek_generation != seek_generation {
            return false;
        }

        if let Some((last, next_offset)) = last.zip(next_offset) {
            // Relaxed: the next read happens after this one.
            self.core.read_offset.store(next_offset, Ordering::Relaxed);
            reader.active.advance_to((last.ledger, last.entry + 1));
        }
        true
    }
}

/// Waits at the tail, and removes its waker from the cursor when it is dropped.
struct TailWaiter<'a> {
    core: &'a CursorCore,
    /// Set once the future has waited.
    id: Option<u32>,
}

impl TailWaiter<'_> {
    /// Returns [`Wait::More`] or [`Wait::Closed`] once either applies.
    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<Wait, ReadError>> {
        // Cloning or dropping a waker runs arbitrary code, so do both outside the lock.
        let waker = context.waker().clone();

        // The lock ensures that the waker is in the slot before `notify_reader` looks for it.
        let mut slot = self.core.wait_slot.lock();
        if slot.has_read() || (slot.waker.is_some() && self.id != Some(slot.last_waiter)) {
            return Poll::Ready(Err(ReadError::AlreadyWaiting));
        }

        match self.core.wait() {
            Wait::Waiting => {
                slot.last_waiter = slot.last_waiter.wrapping_add(1);
                self.id = Some(slot.last_waiter);
                let previous = slot.waker.replace(waker);
                drop(slot);
                drop(previous);
                Poll::Pending
            }
            ready => Poll::Ready(Ok(ready)),
        }
    }
}

impl Drop for TailWaiter<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };

        // After this future was woken, another one may have started to wait.
        let mut slot = self.core.wait_slot.lock();
        let waker = if slot.last_waiter == id { slot.waker.take() } else { None };
        drop(slot);
        drop(waker);
    }
}
