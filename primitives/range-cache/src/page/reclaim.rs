//! Pinning and reclamation. A removed value is moved out immediately, or once the last reader has left.

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::{Owner, Page, Values};
use crate::bits::Bits;

impl<T> Page<T> {
    /// Pins the page until the returned guard is dropped.
    #[inline]
    pub(super) fn enter<'a, O: Owner<T>>(
        &'a self,
        owner: &'a O,
        removed: &'a mut Values<T>,
    ) -> Inside<'a, T, O> {
        self.pin();
        Inside { page: self, owner, removed }
    }

    /// Pins the page. The caller must call [`unpin`](Self::unpin) exactly once.
    #[inline]
    pub(super) fn pin(&self) {
        // Acquire: pairs with the Release in `look`, so a reader that pins after a remover's check sees the
        // `present` bits that the remover cleared.
        step!("page.enter", self.pins.fetch_add(1, Ordering::Acquire));
    }

    /// Releases a pin. The last reader moves the retired values into `removed`.
    #[inline]
    pub(super) fn unpin(&self, owner: &impl Owner<T>, removed: &mut Values<T>) {
        // AcqRel: pairs with `look` in both directions. This reader's accesses happen before the values are
        // moved out, and the load below sees the slots retired before any earlier `look`.
        let before = step!("page.leave", self.pins.fetch_sub(1, Ordering::AcqRel));
        // Relaxed: see above.
        if before == 1 && self.retired.load(Ordering::Relaxed) != 0 {
            self.reclaim(owner, removed);
        }
    }

    /// Returns the subset of `mask` that the caller, which has just pinned the page, may read.
    #[inline]
    pub(super) fn readable(&self, mask: u64) -> u64 {
        step!("page.read", self.present(mask))
    }

    /// Calls `visit` with the value in `slot`.
    ///
    /// # Safety
    /// The caller must have seen the slot present after pinning the page, and must still hold that pin.
    #[inline]
    pub(super) unsafe fn visit<R>(&self, slot: u32, visit: &mut impl FnMut(u32, &T) -> R) -> R {
        self.slots[slot as usize].with(|place| {
            // SAFETY: this reader saw the slot present after pinning the page, so the value is not moved out
            // until it unpins.
            let place = unsafe { &*place };
            // SAFETY: the slot was present, so it is initialized.
            visit(slot, unsafe { place.assume_init_ref() })
        })
    }

    /// Returns the number of readers that have the page pinned.
    ///
    /// Uses a read-modify-write, because a load could return a stale count and miss a reader.
    #[inline]
    fn look(&self) -> u32 {
        // AcqRel: acquires the accesses of readers that have unpinned. Releases this thread's updates of
        // `present` and `retired` to readers that pin or unpin later.
        step!("page.look", self.pins.fetch_add(0, Ordering::AcqRel))
    }

    /// Moves the values in `won` into `removed`, or retires them if the page is pinned.
    #[inline]
    pub(super) fn let_go(&self, won: u64, owner: &impl Owner<T>, removed: &mut Values<T>) {
        if self.look() == 0 {
            self.take_out(won, false, owner, removed);
            return;
        }
        let values = Bits(won).map(|slot| {
            self.slots[slot as usize].with(|place| {
                // SAFETY: this thread won the slot. No other thread can move the value out until it is
                // retired below.
                let place = unsafe { &*place };
                // SAFETY: the slot was present, so it is initialized.
                unsafe { place.assume_init_ref() }
            })
        });
        owner.retiring(values);

        // Relaxed: `unclaim` publishes the bits to the next inserter.
        self.held.fetch_or(won, Ordering::Relaxed);
        self.unclaim(won);

        // Release: pairs with the Acquire in `reclaim`, so the removal and the `retiring` callback happen
        // before another thread takes these slots.
        step!("page.retire", self.retired.fetch_or(won, Ordering::Release));
        self.reclaim(owner, removed);
    }

    /// Moves all retired values into `removed`, unless the page is pinned.
    #[cold]
    fn reclaim(&self, owner: &impl Owner<T>, removed: &mut Values<T>) {
        loop {
            if self.look() != 0 {
                // The last reader will reclaim when it unpins.
                return;
            }
            // Acquire: pairs with the Release in `let_go` and below, so the removal of these values happens
            // first.
            let taken = step!("page.take", self.retired.swap(0, Ordering::Acquire));
            if taken == 0 {
                return;
            }
            if self.look() == 0 {
                self.take_out(taken, true, owner, removed);
                return;
            }
            // Release: as in `let_go`.
            step!("page.put_back", self.retired.fetch_or(taken, Ordering::Release));
        }
    }

    /// Moves the values in `slots` out, frees the slots, releases their reservations and notifies `owner`.
    #[inline]
    fn take_out(&self, slots: u64, retired: bool, owner: &impl Owner<T>, removed: &mut Values<T>) {
        self.move_out(slots, removed);
        if retired {
            // Release: pairs with the Acquire in `held`, so the values are moved out before the slots are
            // reused.
            step!("page.unhold", self.held.fetch_and(!slots, Ordering::Release));
        } else {
            self.unclaim(slots);
        }
        let fate = self.life.give_back(slots.count_ones());
        owner.released(removed, retired, fate);
    }

    /// Moves the values in `slots` into `removed`. The caller must have exclusive access to them.
    #[inline]
    pub(super) fn move_out(&self, slots: u64, removed: &mut Values<T>) {
        removed.put_each(slots, |slot| {
            self.slots[slot as usize].with_mut(|place| {
                // SAFETY: the caller won the slot and then saw the page unpinned, or has exclusive access to
                // the page.
                let place = unsafe { &*place };
                // SAFETY: the slot was present, so it is initialized. Winning a slot clears its bit, so the
                // value is moved out only once.
                unsafe { place.assume_init_read() }
            })
        });
    }
}

/// A guard that pins a page. Dropping the last guard reclaims the retired values.
pub(super) struct Inside<'a, T, O: Owner<T>> {
    page: &'a Page<T>,
    owner: &'a O,
    removed: &'a mut Values<T>,
}

impl<T, O: Owner<T>> Drop for Inside<'_, T, O> {
    #[inline]
    fn drop(&mut self) {
        self.page.unpin(self.owner, self.removed);
    }
}
