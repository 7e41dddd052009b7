//! The queue's 64-bit state word: the next ticket, the flags and the number of pending items.
//!
//! ```text
//! 63            32 31      30       29      28     27               0
//! +---------------+--------+--------+--------+------+-----------------+
//! | next ticket   | CLOSED | SHUT   | QUEUED | FLUSH| pending         |
//! +---------------+--------+--------+--------+------+-----------------+
//! ```

#![allow(clippy::cast_possible_truncation, reason = "the casts extract the 32-bit halves of the word")]

use std::fmt;

/// The increment for one ticket. Tickets use the upper half, so they wrap without affecting other fields.
pub(crate) const TICKET: u64 = 1 << 32;
/// The queue rejects new items, except continuations.
pub(crate) const CLOSED: u64 = 1 << 31;
/// The queue is shut down. Pending items must be rejected instead of run.
pub(crate) const SHUT: u64 = 1 << 30;
/// The turn is available. The thread that clears this bit becomes the consumer.
pub(crate) const QUEUED: u64 = 1 << 29;
/// At least one flush is pending.
pub(crate) const FLUSH: u64 = 1 << 28;
/// The maximum number of pending items, and the mask of the pending count.
pub(crate) const MOST: u32 = (1 << 28) - 1;

/// A snapshot of the state word.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Word(pub(crate) u64);

impl Word {
    /// Returns the next ticket to be claimed. Tickets wrap around.
    pub(crate) fn ticket(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Returns the number of items that are claimed but not yet finished.
    pub(crate) fn pending(self) -> u32 {
        low(self.0) & MOST
    }

    /// Returns `true` if the queue is open, is not idle, and has fewer than `most` pending items.
    #[inline]
    pub(crate) fn is_joinable(self, most: u32) -> bool {
        // `CLOSED` and `SHUT` make the value exceed any count.
        (1..most.min(MOST)).contains(&low(self.0 & !(QUEUED | FLUSH)))
    }

    pub(crate) fn has(self, flag: u64) -> bool {
        self.0 & flag != 0
    }

    /// Returns the ticket of the first unfinished item, which is the wrapping count of finished items.
    pub(crate) fn done(self) -> u32 {
        self.ticket().wrapping_sub(self.pending())
    }
}

impl fmt::Debug for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Word")
            .field("ticket", &self.ticket())
            .field("pending", &self.pending())
            .field("closed", &self.has(CLOSED))
            .field("shut", &self.has(SHUT))
            .field("queued", &self.has(QUEUED))
            .field("flush", &self.has(FLUSH))
            .finish()
    }
}

/// Returns the lower 32 bits of `word`.
pub(crate) const fn low(word: u64) -> u32 {
    word as u32
}

/// Returns `true` if `position` is at or after `mark` in wrapping order.
///
/// The two tickets must be less than 2^31 apart.
pub(crate) fn reached(position: u32, mark: u32) -> bool {
    position.wrapping_sub(mark).cast_signed() >= 0
}
