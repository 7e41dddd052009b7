//! Appends, which fill a *run* of consecutive slots above all earlier ones with one read-modify-write (RMW).
//!
//! # Guarantees
//! *Progress.* Any thread may append, and none waits for another. If an append is not possible, the thread
//! closes the page to appends and claims its slots in the `claimed` bitmap.
//!
//! *Consistency.* An append is linearizable with all other operations, and reads remain atomic snapshots.
//!
//! # Protocol
//! Besides its count, `life` holds the slots of the latest append, a `CLOSED` bit and the page's
//! [credit](crate::credit).
//!
//! 1. **Claim.** One compare-and-set of `life` takes the reservations, claims the run and spends credit.
//!    The page must be open, and the latest append must be to lower slots and be published.
//! 2. **Publish.** The appender writes the values and sets their bits in `appended`. A store is enough, because
//!    no other append can start before it.
//! 3. **Close.** Every other kind of insert first sets `CLOSED`, which is never cleared.
//!
//! An append is therefore always the first use of its slots. It writes neither `claimed` nor `present`, so the
//! slots' bits in both are *inverted* from then on: 0 means claimed, or present. Later operations toggle them.
//!
//! The visible slots are `present ^ appended`. A reader loads `appended` before and after `present`, and retries
//! if it has changed. That can happen only once for each slot.
//!
//! # Orderings
//! - Publishing (`Release`) pairs with a reader's first load of `appended` (`Acquire`), so the value is
//!   initialized. It also pairs with the next appender's load (`Acquire`), because that thread's store must
//!   publish the earlier values too.
//! - Claiming (`AcqRel`) pairs with closing (`Acquire`), so the closer sees all earlier appends in `appended`.
//! - Removing (`AcqRel`) pairs with the load of `present` (`Acquire`), so the second load of `appended` sees the
//!   append of every removed value.
//!
//! # Limits
//! - After one insert out of order, one duplicate or one batch with a gap, the rest of the page takes no appends.

use std::ops::Range;

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::{Page, Values};
use crate::bits::{Runs, between};

/// A run of slots that is claimed for an append, which its holder must fill.
#[must_use = "the slots stay claimed until they are filled"]
pub(crate) struct Appending<'a, T> {
    page: &'a Page<T>,
    slots: Range<u32>,
    /// The slots of the earlier appends.
    earlier: u64,
}

impl<T> Appending<'_, T> {
    /// Returns the slot after the run.
    #[inline]
    pub(crate) fn end(&self) -> u32 {
        self.slots.end
    }

    /// Returns the slot after the previous append, or 0 if there was none.
    #[inline]
    pub(crate) fn earlier_end(&self) -> u32 {
        u64::BITS - self.earlier.leading_zeros()
    }

    /// Stores and publishes the `value` of a run of one slot.
    #[inline]
    pub(crate) fn fill(self, value: T) {
        debug_assert_eq!(self.slots.len(), 1);
        self.page.fill(self.slots.start, value);
        self.publish(1 << self.slots.start);
    }

    /// Stores and publishes the `values` for which the run was claimed.
    #[inline]
    pub(crate) fn fill_all(self, values: &mut Values<T>) {
        let run = between(self.slots.start, self.slots.end - 1);
        assert_eq!(values.mask(), run, "each claimed slot needs a value");
        values.take_each(run, |slot, value| self.page.fill(slot, value));
        self.publish(run);
    }

    #[inline]
    fn publish(&self, run: u64) {
        // Release: publishes the values to the Acquire in `bitmaps` and `claim_run`.
        step!("page.publish_append", self.page.appended.store(self.earlier | run, Ordering::Release));
    }
}

/// The values that two of a page's bitmaps had at the same time.
pub(super) struct Bitmaps {
    present: u64,
    appended: u64,
}

impl Bitmaps {
    #[inline]
    pub(super) fn visible(&self) -> u64 {
        self.present ^ self.appended
    }
}

impl<T> Page<T> {
    /// Claims `slot` with a new reservation, and spends `cost` of the page's credit.
    ///
    /// Returns `None` and changes nothing if the slot cannot be appended to, or the credit is too small.
    #[inline]
    pub(crate) fn claim_append(&self, slot: u32, cost: u64) -> Option<Appending<'_, T>> {
        self.claim_run(slot..slot + 1, cost)
    }

    /// Claims the slots of `values` like [`claim_append`](Self::claim_append), if they are consecutive.
    #[inline]
    pub(crate) fn claim_all(&self, values: &Values<T>) -> Option<Appending<'_, T>> {
        let mut runs = Runs(values.mask());
        let slots = runs.next()?;
        if runs.next().is_some() { None } else { self.claim_run(slots, 0) }
    }

    #[inline]
    fn claim_run(&self, slots: Range<u32>, cost: u64) -> Option<Appending<'_, T>> {
        // Acquire: pairs with the Release in `Appending::publish`, so this append republishes the earlier values.
        let earlier = self.appended.load(Ordering::Acquire);
        // The latest append must be published. The added bit stands for it in a page that has had none.
        let follows = |end| end <= slots.start && (earlier << 1 | 1) >> end == 1;
        self.life.append(slots.clone(), cost, follows).then_some(Appending { page: self, slots, earlier })
    }

    /// Claims `slot` like [`claim_append`](Self::claim_append), if it directly follows the latest append.
    ///
    /// Returns `None` if the page is empty, because it then needs a new place in the eviction order.
    #[inline]
    pub(crate) fn claim_next(&self, slot: u32, cost: u64) -> Option<Appending<'_, T>> {
        // Acquire: as in `claim_run`.
        let earlier = self.appended.load(Ordering::Acquire);
        // Relaxed: a removal that races with this insert can be taken to follow it.
        let removed = self.present.load(Ordering::Relaxed);
        let is_next = earlier != removed && earlier >> (slot.checked_sub(1)?) == 1;
        let is_claimed = is_next && self.life.append(slot..slot + 1, cost, |end| end == slot);
        is_claimed.then_some(Appending { page: self, slots: slot..slot + 1, earlier })
    }

    /// Returns `true` if every value that the caller has seen in this page was appended.
    #[inline]
    pub(crate) fn has_only_appends(&self) -> bool {
        !self.life.is_closed()
    }

    /// Returns a snapshot of `present` and `appended`.
    #[inline]
    pub(super) fn bitmaps(&self) -> Bitmaps {
        loop {
            // Acquire: pairs with the Release in `Appending::publish`, so the appended values are initialized.
            let appended = self.appended.load(Ordering::Acquire);
            // Acquire: pairs with the Release in `publish` and `hide`.
            let present = self.present.load(Ordering::Acquire);
            // Relaxed: the load above has acquired every append that preceded a change of `present`.
            if self.appended.load(Ordering::Relaxed) == appended {
                return Bitmaps { present, appended };
            }
        }
    }

    /// Closes the page to appends, claims the unclaimed slots in `mask`, which may be held, and returns their mask.
    pub(super) fn claim(&self, mask: u64) -> u64 {
        let latest = self.life.close();
        // Relaxed: closing has acquired all appends but the latest.
        let inverted = self.appended.load(Ordering::Relaxed) | latest;

        let claim = |claimed: u64| Some(((claimed ^ inverted) | mask) ^ inverted);
        // Acquire: pairs with the Release in `unclaim`, so the previous value has been moved out or is held.
        let (Ok(before) | Err(before)) =
            step!("page.claim", self.claimed.fetch_update(Ordering::Acquire, Ordering::Relaxed, claim));
        mask & !(before ^ inverted)
    }

    /// Hides the visible slots in `mask` from new readers, and returns the mask of those that this call won.
    #[inline]
    pub(super) fn hide(&self, mask: u64) -> u64 {
        loop {
            let seen = self.bitmaps();
            let won = seen.visible() & mask;
            if won == 0 {
                return 0;
            }

            // AcqRel: pairs with the Release in `publish`, so a value that refilled a slot is written before it is
            // moved out. Also publishes the remover's earlier inserts and the appends in `seen` to the Acquire in
            // `bitmaps`. These slots have been used, so their bits in `appended` cannot change any more.
            let hidden = step!(
                "page.remove",
                self.present.compare_exchange(
                    seen.present,
                    seen.present ^ won,
                    Ordering::AcqRel,
                    Ordering::Relaxed
                )
            );
            if hidden.is_ok() {
                return won;
            }
        }
    }
}
