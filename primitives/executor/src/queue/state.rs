//! The atomic operations on the [state word](super::word). The [queue](super) explains their orderings.

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{RejectReason, step};

use super::word::{CLOSED, FINISH, IDLE, MAX_USED, RUNNING, SHUT, Ticket, WAITING, Word};
use crate::pacing;

/// Consecutive tickets whose slots are not yet written.
#[must_use = "a slot that is not published blocks all later items"]
pub(crate) struct Claim {
    /// The word before the claim.
    replaced: Word,
    pub(super) count: u32,
}

impl Claim {
    #[inline]
    pub(super) fn first(&self) -> Ticket {
        self.replaced.ticket()
    }

    /// Returns `true` if the claim has cleared `IDLE`.
    #[inline]
    pub(crate) fn is_elected(&self) -> bool {
        self.replaced.has(IDLE)
    }

    pub(crate) fn count(&self) -> usize {
        self.count as usize
    }
}

/// How a turn ended.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// No ticket is outstanding, so the next claim elects its producer.
    Idle,
    /// Tickets are outstanding, and the caller must arrange for another turn.
    Again,
    /// `FINISH` is set and all items have been taken. `RUNNING` stays set, so no other turn begins.
    Finished,
}

/// The state word of a queue.
pub(crate) struct State(AtomicU64);

impl State {
    pub(super) fn new(flags: u64) -> Self {
        Self(AtomicU64::new(Word::EMPTY.0 | flags))
    }

    #[inline]
    pub(crate) fn load(&self) -> Word {
        // Acquire: a thread that sees a flag, or free capacity, sees what preceded it. Pairs with `set` and `release`.
        Word(self.0.load(Ordering::Acquire))
    }

    /// Sets `flags`, and returns the previous word.
    pub(crate) fn set(&self, flags: u64) -> Word {
        // Release: pairs with `load`.
        Word(step!("queue.set", self.0.fetch_or(flags, Ordering::Release)))
    }

    /// Takes up to `wanted` tickets and their capacity, unless `max_used` is reached or callers are in line.
    #[inline]
    pub(crate) fn claim(&self, wanted: u32, max_used: u32) -> Result<Claim, RejectReason> {
        let mut count = 0;
        let replaced = self.update(|word| {
            count = wanted.min(free_capacity(word, max_used)?);
            Ok(word.with_tickets(count).with_used(count))
        })?;
        Ok(Claim { replaced, count })
    }

    /// Takes a ticket for an item whose capacity is already in use.
    #[inline]
    pub(crate) fn claim_reserved(&self) -> Result<Claim, RejectReason> {
        let claim =
            |word: Word| if word.has(CLOSED) { Err(RejectReason::Closed) } else { Ok(word.with_tickets(1)) };
        Ok(Claim { replaced: self.update(claim)?, count: 1 })
    }

    /// Takes a ticket and its capacity beyond any bound, even if the queue is closed.
    pub(crate) fn claim_continuation(&self) -> Result<Claim, RejectReason> {
        let replaced = self.update(|word| match word.used() {
            _ if word.has(SHUT) => Err(RejectReason::Closed),
            MAX_USED => Err(RejectReason::Full),
            _ => Ok(word.with_tickets(1).with_used(1)),
        })?;
        Ok(Claim { replaced, count: 1 })
    }

    /// Takes the capacity of one item without a ticket, unless `max_used` is reached or callers are in line.
    #[inline]
    pub(crate) fn reserve(&self, max_used: u32) -> Result<(), RejectReason> {
        self.update(|word| free_capacity(word, max_used).map(|_| word.with_used(1))).map(drop)
    }

    /// Takes the capacity of one item beyond the bound, and ahead of the line. Returns `false` if far too much is used.
    #[cfg(feature = "futures-sink")]
    pub(crate) fn overdraw(&self) -> bool {
        // The other half is for `admit`, which may be about to add what it has found free.
        let add = |word: Word| {
            if word.used() < MAX_USED / 2 { Ok(word.with_used(1)) } else { Err(RejectReason::Full) }
        };
        self.update(add).is_ok()
    }

    /// Replaces the word with the result of `change`, and returns the previous word.
    #[inline]
    fn update(
        &self,
        mut change: impl FnMut(Word) -> Result<Word, RejectReason>,
    ) -> Result<Word, RejectReason> {
        loop {
            // Relaxed: the compare-and-set validates this value.
            let seen = Word(self.0.load(Ordering::Relaxed));
            let changed = change(seen)?;

            let tried = step!(
                "queue.claim",
                // Acquire: makes the consumer's waiter and the moved tail visible. Pairs with `go_idle` and
                // `next_ticket`.
                self.0.compare_exchange_weak(seen.0, changed.0, Ordering::Acquire, Ordering::Relaxed)
            );
            match tried {
                Ok(_) => return Ok(seen),
                Err(found) if Word(found).ticket() != seen.ticket() => pacing::back_off(),
                // A receiver that takes single tasks updates the word as often as a producer.
                Err(found) if Word(found).used() + 1 == seen.used() => pacing::back_off(),
                Err(_) => {}
            }
        }
    }

    /// Returns the capacity of `count` items, and returns the previous word.
    #[inline]
    pub(crate) fn release(&self, count: u32) -> Word {
        // Release: publishes the weight that was returned before. Pairs with `load`.
        Word(step!("queue.release", self.0.fetch_sub(count.into(), Ordering::Release)))
    }

    /// Takes `count` of the free capacity for waiters, and clears `WAITING` if they were the last.
    ///
    /// `WAITING` must be set, and the caller must hold the line's lock.
    pub(crate) fn admit(&self, count: u32, were_last: bool) {
        let cleared = if were_last { WAITING } else { 0 };
        // Relaxed: the count and the flag publish no other data.
        step!("queue.admit", self.0.fetch_add(u64::from(count).wrapping_sub(cleared), Ordering::Relaxed));
    }

    /// Returns the next ticket. The claims of that ticket and of later ones see the caller's earlier writes.
    pub(super) fn next_ticket(&self) -> Ticket {
        // Release: pairs with `update`.
        Word(step!("queue.retire", self.0.fetch_or(0, Ordering::Release))).ticket()
    }

    /// Clears `IDLE`, and returns `true` if it was set.
    pub(crate) fn clear_idle(&self) -> bool {
        // Acquire: makes the consumer's waiter visible. Pairs with `go_idle`.
        Word(step!("queue.elect", self.0.fetch_and(!IDLE, Ordering::Acquire))).has(IDLE)
    }

    /// Sets `IDLE` and clears `RUNNING`, unless the next ticket differs from `head` or a flag in `barred` is set.
    #[inline]
    pub(super) fn go_idle(&self, head: Ticket, barred: u64) -> Result<(), Word> {
        let change =
            |bits| (Word(bits).ticket() == head && bits & barred == 0).then_some(bits & !RUNNING | IDLE);
        // Release: publishes the consumer's waiter and its position. Pairs with `update`, `clear_idle` and `begin`.
        step!("queue.idle", self.0.try_update(Ordering::Release, Ordering::Relaxed, change))
            .map(drop)
            .map_err(Word)
    }

    /// Sets `RUNNING` and returns the word, unless the queue is idle or another thread is consuming.
    pub(super) fn begin(&self) -> Option<Word> {
        let change = |bits| (bits & (IDLE | RUNNING) == 0).then_some(bits | RUNNING);
        // Acquire: makes the previous turn visible. Pairs with `go_idle` and `end`.
        step!("queue.begin", self.0.try_update(Ordering::Acquire, Ordering::Relaxed, change)).ok().map(Word)
    }

    /// Ends a turn that has taken the items before `head`.
    pub(super) fn end(&self, head: Ticket) -> Ended {
        let Err(word) = self.go_idle(head, FINISH) else { return Ended::Idle };
        if word.ticket() == head {
            return Ended::Finished;
        }

        // Release: publishes the consumer's position and the effects of its items. Pairs with `begin`.
        step!("queue.again", self.0.fetch_and(!RUNNING, Ordering::Release));
        Ended::Again
    }
}

/// Returns the capacity that a new caller may take, which is not 0.
#[inline]
fn free_capacity(word: Word, max_used: u32) -> Result<u32, RejectReason> {
    if !word.has(CLOSED | WAITING) && word.used() < max_used {
        Ok(max_used - word.used())
    } else if word.has(CLOSED) {
        Err(RejectReason::Closed)
    } else {
        Err(RejectReason::Full)
    }
}
