//! The atomic state through which a cursor waits for new entries.

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::step;

#[cfg(all(test, loom))]
mod models;

/// The waiter flag: the reader must be notified of the next entry or of the close.
const WAITING: u64 = 1;
/// Set when no more entries will arrive.
const CLOSED: u64 = 2;
/// The bit position of the confirmed entry count.
const SHIFT: u32 = 2;

/// One cursor's view of the tail: the confirmed entry count, a waiter flag and a closed flag in one atomic.
///
/// The ledger's worker raises the count and takes the waiter flag in a single operation. The reader sets the
/// flag only if the count has not changed. No wake-up is lost: either the reader sees the entry, or the
/// worker sees the flag.
#[derive(Debug)]
pub(crate) struct Tail(AtomicU64);

/// The result of [`ManagedCursor::wait`](crate::ManagedCursor::wait).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the listener is called only after `Wait::Waiting`"]
pub enum Wait {
    /// An entry is available, or was when the ledger closed.
    ///
    /// Read it, then call `wait` again. The listener is not called for this entry.
    More,
    /// All confirmed entries have been read.
    ///
    /// The listener will be called once, when an entry becomes available or no more can arrive. Call `wait`
    /// again after that.
    Waiting,
    /// All entries have been read, and no more will arrive.
    ///
    /// The managed ledger is closed, finished, terminated, deleted or fenced, or the cursor was deleted.
    Closed,
}

impl Tail {
    /// Creates an open tail with `confirmed` entries and no waiter.
    pub(crate) fn new(confirmed: i64) -> Self {
        Self(AtomicU64::new(pack(confirmed)))
    }

    /// Returns the number of confirmed entries.
    pub(crate) fn confirmed(&self) -> i64 {
        // Acquire: pairs with the Release in `confirm`, making the cached and stored entries visible.
        unpack(self.0.load(Ordering::Acquire))
    }

    /// Raises the confirmed count. Returns `true` if the caller must notify the reader.
    ///
    /// Only the ledger's worker may call this.
    pub(crate) fn confirm(&self, confirmed: i64) -> bool {
        // Relaxed: the exchange validates this value, and no other thread changes the count.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            // A newly opened cursor may already have this count.
            if unpack(word) >= confirmed {
                return false;
            }
            let next = pack(confirmed) | (word & CLOSED);
            // AcqRel: publishes the entries, and acquires the writes that the reader made before it waited.
            match step!(
                "tail.confirm",
                self.0.compare_exchange_weak(word, next, Ordering::AcqRel, Ordering::Relaxed)
            ) {
                Ok(_) => return word & WAITING != 0,
                Err(actual) => word = actual,
            }
        }
    }

    /// Closes the tail. Returns `true` if the caller must notify the reader.
    pub(crate) fn close(&self) -> bool {
        // AcqRel: see `confirm`.
        let word = step!("tail.close", self.0.fetch_or(CLOSED, Ordering::AcqRel));
        // Relaxed: atomicity alone ensures that only one thread takes the flag.
        word & WAITING != 0 && self.0.fetch_and(!WAITING, Ordering::Relaxed) & WAITING != 0
    }

    /// Returns `true` if the waiter flag is set.
    ///
    /// If it is not, the reader sees the caller's earlier writes when it next sets the flag.
    pub(crate) fn has_waiter(&self) -> bool {
        // AcqRel: a read-modify-write, so that a later exchange in `wait` synchronises with it.
        step!("tail.has_waiter", self.0.fetch_or(0, Ordering::AcqRel)) & WAITING != 0
    }

    /// Clears the waiter flag. Returns `true` if it was set.
    pub(crate) fn take_waiter(&self) -> bool {
        // AcqRel: see `confirm`.
        step!("tail.take_waiter", self.0.fetch_and(!WAITING, Ordering::AcqRel)) & WAITING != 0
    }

    /// Sets the waiter flag and returns `Waiting`, unless the entry at `offset` is confirmed (`More`) or the
    /// tail is closed (`Closed`).
    pub(crate) fn wait(&self, offset: i64) -> Wait {
        // Acquire: see `confirmed`.
        let mut word = self.0.load(Ordering::Acquire);
        loop {
            if unpack(word) > offset {
                return Wait::More;
            }
            if word & CLOSED != 0 {
                return Wait::Closed;
            }
            // AcqRel: releases the reader's earlier writes to `confirm`, and acquires from `has_waiter`.
            match step!(
                "tail.wait",
                self.0.compare_exchange_weak(word, word | WAITING, Ordering::AcqRel, Ordering::Acquire)
            ) {
                Ok(_) => return Wait::Waiting,
                Err(actual) => word = actual,
            }
        }
    }
}

#[expect(clippy::cast_sign_loss, reason = "a count is never negative")]
fn pack(confirmed: i64) -> u64 {
    (confirmed as u64) << SHIFT
}

#[expect(clippy::cast_possible_wrap, reason = "the shift clears the sign bit")]
fn unpack(word: u64) -> i64 {
    (word >> SHIFT) as i64
}
