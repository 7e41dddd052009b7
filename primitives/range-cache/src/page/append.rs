//! Appends, which fill a *run* of consecutive slots above all earlier ones with one read-modify-write (RMW).
//!
//! # Guarantees
//! *Progress.* Any thread may append, and none waits for another. If an append is not possible, the thread
//! closes the page to appends and claims its slots in the `claimed` bitmap.
//!
//! *Consistency.* An append is linearizable with all other operations, and reads remain atomic snapshots.
//!
//! # Protocol
//! Besides its count, `life` holds the slots of the latest append and a `CLOSED` bit.
//!
//! 1. **Claim.** One compare-and-set of `life` takes the reservations and claims the run.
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
//! - Claiming (`Release`) pairs with closing (`Acquire`), so the closer sees all earlier appends in `appended`.
//! - The check for a vacant page (`AcqRel`) pairs with claiming (`AcqRel`) in both directions. It sees the earlier
//!   appends, and the later ones see what preceded it.
//! - Removing (`AcqRel`) pairs with the load of `present` (`Acquire`), so the second load of `appended` sees the
//!   append of every removed value.
//!
//! # Limits
//! - After one insert out of order, one duplicate, one refusal or one batch with a gap, the rest of the page takes no
//!   appends.

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::{Incoming, Page};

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
    /// Moves `values` into their slots, with new reservations, and publishes them.
    ///
    /// Returns `false` and changes nothing if they cannot be appended. The caller needs no reservation.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy a single value through the stack")]
    pub(crate) fn append(&self, values: &mut impl Incoming<T>) -> bool {
        let Some(slots) = values.consecutive_slots() else { return false };

        // This append republishes the earlier values, so it acquires them.
        let earlier = self.appended();
        // The latest append must be published. The added bit stands for it in a page that has had none.
        let follows = |end| end <= slots.start && (earlier << 1 | 1) >> end == 1;
        if !self.life.append(slots.clone(), follows) {
            return false;
        }

        let run = values.mask();
        values.take_each(run, |slot, value| self.fill(slot, value));
        // Release: publishes the values to the Acquire in `appended`.
        step!("page.publish_append", self.appended.store(earlier | run, Ordering::Release));
        true
    }

    /// Returns a snapshot of `present` and `appended`.
    #[inline]
    pub(super) fn bitmaps(&self) -> Bitmaps {
        loop {
            let appended = self.appended();
            // Acquire: pairs with the Release in `publish` and `hide`.
            let present = self.present.load(Ordering::Acquire);
            // Relaxed: the load above has acquired every append that preceded a change of `present`.
            if self.appended.load(Ordering::Relaxed) == appended {
                return Bitmaps { present, appended };
            }
        }
    }

    /// Makes all later appends fail. Returns the slots of the earlier ones, the latest of which may be unpublished.
    pub(crate) fn close_to_appends(&self) -> u64 {
        let latest = self.life.close();
        // Relaxed: closing has acquired all appends but the latest.
        self.appended.load(Ordering::Relaxed) | latest
    }

    /// Returns `true` if no slot of the list is claimed or present. An insert that it misses sees the caller's writes.
    pub(crate) fn is_vacant(&self) -> bool {
        let latest = self.life.latest_append();
        // Relaxed: `latest_append` has acquired all appends but the latest.
        let inverted = self.appended.load(Ordering::Relaxed) | latest;
        // Release: publishes the caller's writes to the Acquire in `claim`. A load could miss an earlier claim.
        self.claimed.fetch_add(0, Ordering::Release) == inverted
    }

    /// Closes the page to appends, claims the unclaimed slots in `mask`, which may be held, and returns their mask.
    pub(super) fn claim(&self, mask: u64) -> u64 {
        let inverted = self.close_to_appends();
        let claim = |claimed: u64| Some(((claimed ^ inverted) | mask) ^ inverted);
        // Acquire: pairs with the Release in `unclaim`, so the previous value has been moved out or is held.
        let (Ok(before) | Err(before)) =
            step!("page.claim", self.claimed.try_update(Ordering::Acquire, Ordering::Relaxed, claim));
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
