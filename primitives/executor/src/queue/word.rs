//! The queue's 64-bit state word: the next ticket, the flags and the capacity in use.
//!
//! ```text
//! 63          34 33       32     31       30        29        28     27       0
//! +-------------+--------+------+--------+---------+---------+------+----------+
//! | next ticket | FINISH | SHUT | CLOSED | WAITING | RUNNING | IDLE | used     |
//! +-------------+--------+------+--------+---------+---------+------+----------+
//! ```

#![allow(clippy::cast_possible_truncation, reason = "the casts extract fields of less than 32 bits")]

/// The largest capacity in use, and its mask.
pub(crate) const MAX_USED: u32 = (1 << 28) - 1;
/// The consumer has found no ticket outstanding. The thread that clears this flag must wake it.
pub(crate) const IDLE: u64 = 1 << 28;
/// A thread is consuming. Only consumers that compete use this flag.
pub(crate) const RUNNING: u64 = 1 << 29;
/// Callers are in line, so free capacity is theirs.
pub(crate) const WAITING: u64 = 1 << 30;
/// The queue refuses new items, except a worker's continuations.
pub(crate) const CLOSED: u64 = 1 << 31;
/// The queued items must be rejected instead of run.
pub(crate) const SHUT: u64 = 1 << 32;
/// The turn that takes the last item must drop the handlers.
pub(crate) const FINISH: u64 = 1 << 33;

/// Tickets use the top bits, so they wrap without affecting other fields.
const TICKET_SHIFT: u32 = 34;
const TICKET_MASK: u32 = (u64::MAX >> TICKET_SHIFT) as u32;
/// The first item's ticket. It is just below the wrap, so that every queue, and every test, soon crosses that.
const FIRST_TICKET: u32 = TICKET_MASK - 1;

/// An item's sequence number, in 30 bits. Fewer than 2^28 are outstanding, so their order is never in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket(u32);

impl Ticket {
    pub(super) const FIRST: Self = Self(FIRST_TICKET);

    /// Returns the ticket of the item that follows `count` others.
    #[inline]
    pub(super) fn after(count: u64) -> Self {
        Self::FIRST.plus(count as u32)
    }

    #[inline]
    pub(super) fn plus(self, more: u32) -> Self {
        Self(self.0.wrapping_add(more) & TICKET_MASK)
    }

    /// Returns the number of tickets from `earlier` up to this one.
    #[inline]
    pub(super) fn since(self, earlier: Self) -> u32 {
        self.0.wrapping_sub(earlier.0) & TICKET_MASK
    }

    pub(super) fn is_before(self, other: Self) -> bool {
        self.since(other) > TICKET_MASK / 2
    }
}

/// A snapshot of the state word.
#[derive(Clone, Copy)]
pub(crate) struct Word(pub(super) u64);

impl Word {
    pub(super) const EMPTY: Self = Self((FIRST_TICKET as u64) << TICKET_SHIFT);

    /// Returns the next ticket to be claimed.
    #[inline]
    pub(super) fn ticket(self) -> Ticket {
        Ticket((self.0 >> TICKET_SHIFT) as u32)
    }

    /// Returns the capacity in use, by items and by permits.
    #[inline]
    pub(crate) fn used(self) -> u32 {
        self.0 as u32 & MAX_USED
    }

    /// Returns `true` if any of `flags` is set.
    #[inline]
    pub(crate) fn has(self, flags: u64) -> bool {
        self.0 & flags != 0
    }

    /// Returns the word after a claim of `count` tickets, which elects the claimant if the consumer was idle.
    #[inline]
    pub(super) fn with_tickets(self, count: u32) -> Self {
        Self(self.0.wrapping_add(u64::from(count) << TICKET_SHIFT) & !IDLE)
    }

    /// Returns the word with `count` more capacity in use, which must not exceed [`MAX_USED`].
    #[inline]
    pub(super) fn with_used(self, count: u32) -> Self {
        Self(self.0 + u64::from(count))
    }
}
