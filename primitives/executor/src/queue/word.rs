//! The queue's 64-bit state word: the next ticket, the flags and the number of pending items.
//!
//! ```text
//! 63            32 31      30       29      28     27               0
//! +---------------+--------+--------+--------+------+-----------------+
//! | next ticket   | CLOSED | SHUT   | QUEUED | FLUSH| pending         |
//! +---------------+--------+--------+--------+------+-----------------+
//! ```
//!
//! A queue with a small bound needs only the lower half of `pending`. It lends the upper half to the executor's count
//! of used capacity, so that one compare-and-set can both acquire capacity and claim a ticket.
//!
//! ```text
//! 27        26       14 13        0
//! +---------+----------+----------+
//! | WAITING | used     | pending  |
//! +---------+----------+----------+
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

/// The bit offset of the count of used capacity.
pub(crate) const USED_SHIFT: u32 = 14;
/// The largest count of used capacity that fits into the word, and its mask.
///
/// Twice as many items can be pending, because a batch frees its capacity before its turn ends.
pub(crate) const MAX_USED: u32 = (1 << 13) - 1;
/// Callers are waiting for capacity.
pub(crate) const WAITING: u64 = 1 << 27;

/// How a queue uses the lower 28 bits of its word, and when a claim can take the shortcut of *joining*.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// What a joining claim adds to the word.
    step: u64,
    /// The lower half of the word, without `QUEUED` and `FLUSH`, must be below this.
    limit: u32,
    /// The maximum number of pending items, and their mask.
    pub(super) max_pending: u32,
}

impl Layout {
    pub(crate) const UNBOUNDED: Self = Self { step: TICKET + 1, limit: MOST, max_pending: MOST };
    /// For a queue whose producers have more to do than claiming.
    pub(crate) const NEVER_JOINABLE: Self = Self { limit: 0, ..Self::UNBOUNDED };

    /// Returns the layout in which joining also acquires one of `bound` units of capacity, if that count fits.
    pub(crate) fn bounded(bound: u32) -> Option<Self> {
        (bound <= MAX_USED).then_some(Self {
            step: TICKET + (1 << USED_SHIFT) + 1,
            limit: bound << USED_SHIFT,
            max_pending: (1 << USED_SHIFT) - 1,
        })
    }

    /// Returns the word after a joining claim, if the queue is open and has capacity.
    #[inline]
    pub(super) fn joined(self, bits: u64) -> Option<u64> {
        // `CLOSED`, `SHUT` and `WAITING` make the value exceed the limit.
        let is_joinable = low(bits & !(QUEUED | FLUSH)) < self.limit;
        let schedule = if self.is_idle(bits) { QUEUED } else { 0 };
        is_joinable.then(|| bits.wrapping_add(self.step) | schedule)
    }

    /// Returns `true` if no item is pending.
    #[inline]
    pub(super) fn is_idle(self, bits: u64) -> bool {
        low(bits) & self.max_pending == 0
    }

    #[inline]
    pub(super) fn decode(self, bits: u64) -> Word {
        Word(bits & !u64::from(MOST ^ self.max_pending))
    }
}

/// A snapshot of the state word, without the bits that it has lent.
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
