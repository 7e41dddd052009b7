//! A lock-free page of 64 slots, whose state is tracked in atomic bitmaps.
//!
//! Sets of slots are passed as `u64` masks, in which bit `n` stands for slot `n`. A page does not know its
//! position in a log: its [`Owner`] decides what the slots represent.
//!
//! # Guarantees
//! *Progress.* No operation waits for another thread. An insert or a removal retries only when another one has
//! changed the page, and reclamation (see below) only when a reader has arrived or left.
//!
//! *Exactly once.* Each value is removed by exactly one of any racing removers, and is dropped once.
//!
//! *Memory.* Operations on a page do not allocate. A removed value stays in its slot only while the page has
//! readers. The last reader to leave, or a remover, then moves it out. A slot is not reused until then, so
//! continuously overlapping readers retain at most one page of values.
//!
//! *Sealing.* A page is permanently *sealed* when its last slot is freed and no reservations remain. A sealed
//! page is empty and rejects new reservations.
//!
//! # Protocol
//! An inserter first takes a *reservation*, which prevents sealing. A reader *pins* the page by incrementing
//! `pins` for the duration of its read. Three bitmaps hold the state of each slot:
//!
//! | State | `claimed` | `present` | `retired` | Meaning |
//! |---|---|---|---|---|
//! | free | 0 | 0 | 0 | The slot is empty. |
//! | claimed | 1 | 0 | 0 | One inserter is writing the value. |
//! | present | 1 | 1 | 0 | The value is visible to readers. |
//! | won | 1 | 0 | 0 | The value is removed, and one thread is responsible for it. |
//! | retired | 0 | 0 | 1 | The value is removed, and awaits reclamation. |
//!
//! 1. **Free to claimed.** An inserter sets the `claimed` bit by compare-and-set. If the bit was clear, the
//!    inserter owns the slot, and takes another reservation for it.
//! 2. **Claimed to present.** The inserter writes the value and publishes it by setting the `present` bit.
//! 3. **Present to won.** The remover whose compare-and-set clears the `present` bit wins the value.
//! 4. **Won to free or retired.** The remover checks `pins`. If the page is unpinned, it moves the value out
//!    and frees the slot. Otherwise it sets the `retired` bit and attempts reclamation.
//!
//! *Reclamation* frees retired slots. The last reader to unpin the page also runs it.
//!
//! 1. Check `pins`, and stop if the page is pinned. The last reader will reclaim instead.
//! 2. Swap `retired` with 0, which makes this thread the winner of all retired slots.
//! 3. Check `pins` again. If the page is pinned, restore the `retired` bits and go to step 1.
//! 4. Move the values out and free their slots.
//!
//! Step 3 is needed because, between steps 1 and 2, a new reader can start reading a value that another
//! remover then retires.
//!
//! A slot is freed after its value is moved out. Its reservation is released next, and the value's destructor
//! runs last.
//!
//! Before a remover retires a slot, it sets the slot's bit in a fourth bitmap, `held`, and clears `claimed`.
//! Reclamation then clears `held`. An inserter that claims a held slot stores its value in an [overflow] page.
//! Inserts in ascending order have a [shorter protocol](append).
//!
//! # Memory ordering
//! `life` (the reservation count and sealed bit) is a single word that is changed only by read-modify-writes
//! (RMWs), so the count needs no ordering. Decrements are `Release`, so that the owner of a sealed
//! page can acquire the removals that emptied it.
//!
//! `claimed`:
//!
//! - Clearing (`Release`) pairs with claiming (`Acquire`), so the old value has been moved out, or the
//!   inserter sees that it is `held`.
//!
//! `held`:
//!
//! - Clearing (`Release`) pairs with the inserter's load (`Acquire`), so the old value is moved out before a
//!   new one is written.
//!
//! `present`:
//!
//! - Publishing (`Release`) pairs with the load by a pinned reader (`Acquire`), with [`Page::present`]
//!   (`Acquire`) and with removal (`AcqRel`). An insert therefore happens before its value is read, reported
//!   present or moved out.
//! - Removal also pairs with [`Page::present`], so a search that finds the slot empty sees the inserts that
//!   preceded the removal.
//! - Reads and removals start with a load (`Acquire`) and return early if no requested slot is present. That is
//!   a valid result as of the load.
//!
//! `pins`:
//!
//! - The pin check is `fetch_add(0)` with `AcqRel`. It must be an RMW, because a load could return a stale
//!   count and miss a reader.
//! - Pinning (`Acquire`) pairs with the check, so a reader that pins after the check sees the cleared
//!   `present` bits.
//! - Unpinning (`AcqRel`) pairs with the check in both directions. The reader's accesses happen before the
//!   value is moved out, and the reader sees the slots retired before an earlier check.
//!
//! `retired`:
//!
//! - Retiring (`Release`) pairs with the swap (`Acquire`), so [`Owner::retiring`] has finished with a value
//!   before it is moved out.
//! - Restoring the bits is also `Release`. That is redundant, because an RMW continues the release sequence.
//! - The last reader's load is `Relaxed`. A remover always checks `pins` after retiring, so either the reader
//!   sees the bits or the remover sees that the reader has left.
//!
//! # Limits
//! - Each insert needs a reservation, but the page does not verify this. Releasing more reservations than
//!   were taken seals the page too early.
//! - Failed reservations stay counted. About 30 million failed reservations of 64 slots would overflow the
//!   count and reopen a sealed page, so a caller that finds a page sealed must make it unreachable.
//! - A page must have fewer than 2^32 concurrent readers.

use std::mem::MaybeUninit;
use std::panic::UnwindSafe;

use folio_sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

mod append;
mod collect;
mod incoming;
mod life;
#[cfg(all(test, loom))]
mod models;
mod overflow;
mod reclaim;
mod values;

pub(crate) use incoming::{Incoming, Single};
pub(crate) use life::{Fate, Sealed};
pub(crate) use overflow::Reclaimed;
pub(crate) use values::Values;

use crate::bits::Bits;
use crate::near;
use crate::size::PAGE_SLOTS;
use life::Life;

/// The number of slots in a page.
const SLOTS: usize = PAGE_SLOTS as usize;

/// Callbacks through which a page reports removals to the structure that contains it.
///
/// The callbacks must neither run user code nor panic. Values are dropped only after they return.
pub(crate) trait Owner<T> {
    /// Called when `values` have been removed but must stay in the page because a reader has it pinned.
    fn retiring<'a>(&self, values: impl Iterator<Item = &'a T>)
    where
        T: 'a;

    /// Called when `values` have been moved out of the page, before they are dropped.
    ///
    /// `retired` is `true` if they were previously passed to [`retiring`](Self::retiring). If `fate` is
    /// [`Fate::Sealed`], the implementation must make the page unreachable before it returns.
    fn released(&self, values: &Values<T>, retired: bool, fate: Fate);
}

/// An array of 64 slots that supports concurrent inserts, reads and removals.
///
/// See the [module documentation](self) for the guarantees and the protocol.
#[repr(C)]
pub(crate) struct Page<T> {
    /// The next overflow page, or null. Set at most once.
    overflow: AtomicPtr<Self>,
    /// The count of claimed slots and unused reservations, and the sealed bit.
    life: Life,
    /// Slots whose first value was [appended](append). Their bits in `claimed` and `present` are inverted.
    appended: AtomicU64,
    /// Slots whose values are visible. Set by the claiming inserter and cleared by the winning remover.
    present: AtomicU64,
    /// The values. Each is written by the inserter that claimed the slot, read by pinned readers that saw it
    /// present, and moved out by the thread that won it.
    slots: [UnsafeCell<MaybeUninit<T>>; SLOTS],
    /// The number of active readers. It follows the slots, so that readers write to no line that appends write to.
    pins: AtomicU32,
    /// Slots whose values were removed while the page was pinned and have not been moved out yet.
    retired: AtomicU64,
    /// Slots that still store a removed value.
    held: AtomicU64,
    /// Slots that are in use, from an inserter's claim until the value is moved out or held.
    claimed: AtomicU64,
}

// SAFETY: a page owns its values, and `T: Send` lets the receiving thread drop them or move them out.
unsafe impl<T: Send> Send for Page<T> {}
// SAFETY: threads that share a page read its values concurrently (`T: Sync`) and move values in and out
// (`T: Send`). The protocol in the module docs orders each write of a slot before its reads, and those reads
// before the next write.
unsafe impl<T: Send + Sync> Sync for Page<T> {}

// `overflow` owns its page, but as a raw pointer it would also require `Self: RefUnwindSafe`.
impl<T: UnwindSafe> UnwindSafe for Page<T> {}

impl<T> Page<T> {
    /// Creates an empty page directly on the heap, with `reserved` reservations for the caller.
    #[allow(clippy::unnecessary_box_returns, reason = "a page can be too large for the stack")]
    fn allocate(reserved: u32) -> Box<Self> {
        let mut page = Box::<Self>::new_uninit();
        // SAFETY: the box is valid for writes of a page and is not shared.
        unsafe { Self::write(page.as_mut_ptr(), reserved) };
        // SAFETY: `write` wrote all fields.
        unsafe { page.assume_init() }
    }

    /// Initializes an empty page in place, because a page can be too large for the stack.
    ///
    /// # Safety
    /// `page` must be valid for writes, and the caller must have exclusive access to it.
    pub(crate) unsafe fn write(page: *mut Self, reserved: u32) {
        /// Initializes one field in place.
        macro_rules! write {
            ($field:ident, $value:expr) => {{
                // SAFETY: `page` points to memory for a whole page, so the field is in bounds.
                let place = unsafe { &raw mut (*page).$field };
                // SAFETY: access is exclusive, and the field is not read before this write.
                unsafe { place.write($value) };
            }};
        }
        write!(overflow, AtomicPtr::new(std::ptr::null_mut()));
        write!(held, AtomicU64::new(0));
        write!(appended, AtomicU64::new(0));
        write!(life, Life::new(reserved));
        write!(pins, AtomicU32::new(0));
        write!(claimed, AtomicU64::new(0));
        write!(present, AtomicU64::new(0));
        write!(retired, AtomicU64::new(0));
        // Empty slots need initialization only under a model checker, whose cells carry tracking state.
        if size_of::<UnsafeCell<MaybeUninit<T>>>() != size_of::<T>() {
            // SAFETY: `page` points to memory for a whole page, so the field is in bounds.
            let slots = unsafe { &raw mut (*page).slots }.cast::<UnsafeCell<MaybeUninit<T>>>();
            for index in 0..SLOTS {
                // SAFETY: `index` is less than the array's length.
                let slot = unsafe { slots.add(index) };
                // SAFETY: access is exclusive, and the slot is not read before this write.
                unsafe { slot.write(UnsafeCell::new(MaybeUninit::uninit())) };
            }
        }
    }

    /// Returns the byte offset of `slot` from the start of the page.
    #[inline]
    pub(crate) const fn place_of(slot: u32) -> usize {
        std::mem::offset_of!(Self, slots) + slot as usize * size_of::<UnsafeCell<MaybeUninit<T>>>()
    }

    /// Returns the byte offset of the count that a reader increments.
    #[inline]
    pub(crate) const fn place_of_pins() -> usize {
        std::mem::offset_of!(Self, pins)
    }

    /// Prefetches the start of `slot`, which may lie beyond the page.
    #[inline]
    pub(crate) fn prefetch(&self, slot: u32) {
        near::fetch(std::ptr::from_ref(self).wrapping_byte_add(Self::place_of(slot)));
    }

    /// Takes reservations for `count` inserts.
    ///
    /// A reservation prevents the page from being sealed. It does not guarantee that a slot is free.
    ///
    /// # Errors
    /// Returns [`Sealed`] if the page is sealed.
    #[inline]
    pub(crate) fn reserve(&self, count: u32) -> Result<(), Sealed> {
        self.life.reserve(count)
    }

    /// Releases `count` unused reservations. Returns [`Fate::Sealed`] if this call sealed the page.
    #[inline]
    pub(crate) fn give_back(&self, count: u32) -> Fate {
        self.life.give_back(count)
    }

    /// Returns `true` if the page is sealed and accepts no more reservations.
    #[inline]
    pub(crate) fn is_sealed(&self) -> bool {
        self.life.is_sealed()
    }

    /// Returns the slots that have been [appended](append) to, whether or not they still have those values.
    #[inline]
    pub(crate) fn appended(&self) -> u64 {
        // Acquire: pairs with the Release in `append`, so the appended values are initialized.
        self.appended.load(Ordering::Acquire)
    }

    /// Returns the subset of `mask` whose slots still store a removed value.
    #[inline]
    fn held(&self, mask: u64) -> u64 {
        // Acquire: pairs with the Release in `take_out`, so the previous value has been moved out.
        self.held.load(Ordering::Acquire) & mask
    }

    /// Releases the claims on `slots`. It toggles their bits, which may be inverted.
    #[inline]
    fn unclaim(&self, slots: u64) {
        if slots != 0 {
            // Release: pairs with the Acquire in `claim`, so the values have been moved out or are held.
            step!("page.free", self.claimed.fetch_xor(slots, Ordering::Release));
        }
    }

    /// Writes the value of a slot that this caller has claimed.
    #[inline]
    fn fill(&self, slot: u32, value: T) {
        self.slots[slot as usize].with_mut(|place| {
            // SAFETY: the caller claimed the slot, so no other thread accesses it until it is published.
            let place = unsafe { &mut *place };
            place.write(value);
        });
    }

    /// Makes the slots in `mask` visible to readers. The caller must have claimed and filled them.
    #[inline]
    fn publish(&self, mask: u64) {
        // Release: publishes the values to the Acquire in `bitmaps`. The bits may be inverted.
        step!("page.publish", self.present.fetch_xor(mask, Ordering::Release));
    }

    /// Returns the subset of `mask` whose slots hold a visible value.
    #[inline]
    pub(crate) fn present(&self, mask: u64) -> u64 {
        self.bitmaps().visible() & mask
    }

    /// Calls `visit` for each value in `mask`, in slot order, and returns the mask of the visited slots.
    ///
    /// The values are an atomic snapshot of the page, and stay valid during the visit even if they are
    /// removed. `visit` may call any method of the page. If this reader is the last to leave, it moves the
    /// retired values into `removed`, even if `visit` panics.
    ///
    /// # Panics
    /// Panics if `removed` is not empty or `visit` panics.
    #[inline]
    pub(crate) fn read(
        &self,
        mask: u64,
        mut visit: impl FnMut(u32, &T),
        owner: &impl Owner<T>,
        removed: &mut Values<T>,
    ) -> u64 {
        assert!(removed.mask() == 0, "`removed` must be empty");
        // A miss does not need to pin the page.
        if self.present(mask) == 0 {
            return 0;
        }
        let inside = self.enter(owner, removed);
        let seen = self.readable(mask);
        for slot in Bits(seen) {
            // SAFETY: `inside` pinned the page before the slot was seen present.
            unsafe { self.visit(slot, &mut visit) };
        }
        drop(inside);
        seen
    }

    /// Removes the values in `mask`, and returns the mask of the slots that this call removed.
    ///
    /// If the page has no readers, the values are moved into `removed`. Otherwise they are retired until the
    /// readers leave. If the readers leave during this call, `removed` may also receive values that other
    /// calls retired.
    ///
    /// # Panics
    /// Panics if `removed` is not empty.
    fn remove(&self, mask: u64, owner: &impl Owner<T>, removed: &mut Values<T>) -> u64 {
        assert!(removed.mask() == 0, "`removed` must be empty");
        let won = self.hide(mask);
        if won != 0 {
            self.let_go(won, owner, removed);
        }
        won
    }
}

impl<T> Drop for Page<T> {
    fn drop(&mut self) {
        // Relaxed: `&mut self` guarantees exclusive access.
        let left = self.present(u64::MAX) | self.retired.load(Ordering::Relaxed);
        let mut values = Values::new();
        self.move_out(left, &mut values);
        self.drop_overflow();
    }
}
