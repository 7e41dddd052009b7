//! Cancel-safe async reads.
//!
//! A future fetches its entries without moving the read position, and moves it in the poll that returns them.
//! A future that is dropped earlier therefore loses no entry.

use std::future::poll_fn;
use std::task::{Context, Poll};

use folio_log::storage::{Position, ask};

use super::ManagedCursor;
use super::claim::ReadVersion;
use super::read::{ReadBounds, start_peek};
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
    /// Any number of tasks may call this concurrently, and each entry goes to one of them.
    ///
    /// # Cancel safety
    /// This method is cancel-safe. If the future is dropped, for example by a timeout or a `select!`, the read
    /// position is unchanged. Cached entries are returned in the first poll. A read from storage starts again
    /// with each new future, so pin the future outside a `select!` loop whose other branches are often ready.
    ///
    /// # Errors
    /// Fails with [`NoMoreEntries`](ReadError::NoMoreEntries) at the end of a terminated or finished managed
    /// ledger, with [`AlreadyWaiting`](ReadError::AlreadyWaiting) if a [`read_or_wait`](Self::read_or_wait)
    /// is waiting, and otherwise like [`read`](Self::read).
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
            let mut waiter = TailWaiter { cursor: self, max_position: bounds.max_position, id: None };
            if poll_fn(|context| waiter.poll(context)).await? == Wait::Closed {
                return Err(self.core.closed_error(&self.ledger));
            }
            drop(waiter);

            // The new entries may have been acknowledged, or claimed by another read, meanwhile.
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
            let version = self.core.reader.lock().version();
            let peek = ask(|done| start_peek(&self.ledger, &self.core, bounds, |read| done.complete(read)));
            let entries = peek.await?;

            if self.try_claim(version, &entries) {
                return Ok(entries);
            }
        }
    }

    /// Moves the read position past `entries`. Returns `false`, and does nothing, if it has moved since `version`.
    fn try_claim(&self, version: ReadVersion, entries: &[Entry]) -> bool {
        let last = entries.last().map(|entry| entry.position);
        let next_offset = last.map(|last| self.ledger.offset_after(last));

        let mut reader = self.core.reader.lock();
        if reader.version() != version {
            return false;
        }

        if let Some((last, next_offset)) = last.zip(next_offset) {
            reader.count_claim();
            self.core.set_read_position(&mut reader, next_offset, last.next());
        }
        drop(reader);

        self.ledger.counters.read_entries.add(entries.len() as u64);
        true
    }
}

/// Waits at the tail, and removes its waker from the cursor when it is dropped.
struct TailWaiter<'a> {
    cursor: &'a ManagedCursor,
    max_position: Position,
    /// Identifies the waker that the future last stored.
    id: Option<u64>,
}

impl TailWaiter<'_> {
    /// Returns [`Wait::Closed`] at the end of the log, and [`Wait::More`] once a read would not need to wait.
    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<Wait, ReadError>> {
        let ManagedCursor { ledger, core, .. } = self.cursor;
        // Cloning or dropping a waker runs arbitrary code, so do both outside the lock.
        let waker = context.waker().clone();

        // The lock ensures that the waker is in the slot before `notify_reader` looks for it.
        let mut slot = core.wait_slot.lock();
        if slot.has_read() {
            return Poll::Ready(Err(ReadError::AlreadyWaiting));
        }

        match core.tail.wait(core.next_unacked()) {
            // A seek, or another read, has moved the read position. The waiter flag stays set, because other
            // futures may depend on it.
            Wait::Waiting if core.has_more() || core.has_passed(ledger, self.max_position) => {
                Poll::Ready(Ok(Wait::More))
            }
            Wait::Waiting => {
                let previous = self.id.and_then(|id| slot.remove_waker(id));
                self.id = Some(slot.add_waker(waker));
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

        // Dropped outside the lock.
        let _waker = self.cursor.core.wait_slot.lock().remove_waker(id);
    }
}
