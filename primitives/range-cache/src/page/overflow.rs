//! Overflow pages, which let a slot be refilled while a reader still holds its removed value.
//!
//! A cache's page is the *primary* of a list of pages with the same slots. A value is stored in the first
//! page of the list whose slot is not `held`. Most lists consist of the primary alone.
//!
//! # Guarantees
//! *Progress.* A reader never makes an insert fail or wait. A read retries only if another thread has
//! inserted or removed one of the requested slots.
//!
//! *Consistency.* A slot is present in at most one page of the list. A read sees an atomic snapshot of the
//! list, except that it may overlook a value that is both inserted and removed while it takes the snapshot.
//!
//! *Memory.* An overflow page is added only if every page of the list is held at one of the inserted slots,
//! and is freed with the primary. Readers pin only pages with visible values, so the list has at most one
//! page per slot and one per concurrent operation, plus one.
//!
//! # Protocol
//! The primary's `claimed` bit grants a slot in the whole list, and the primary counts all reservations. An
//! overflow page has one permanent reservation and is never sealed. Its own `claimed` bits mean nothing.
//!
//! - **Insert.** Claim the slot in the primary. Fill and publish it in the first page where it is not held,
//!   appending a page by compare-and-set if necessary.
//! - **Remove.** Remove the slot from the page that has it. If that is an overflow page, then release the
//!   primary's claim, and release the primary's reservation once the value is moved out.
//! - **Read.** Pin the primary, load its `present` bits, and then check that it has no overflow page. If it
//!   has, pin each page with a requested value and load all `present` bits twice, until both rounds agree.
//!
//! # Orderings
//! - Appending a page (`Release`) pairs with each load of the link (`Acquire`), so the page is initialized.
//! - Releasing the primary's claim (`Release`) pairs with claiming it (`Acquire`), as in a single page.
//! - Publishing (`Release`) pairs with the first round of loads (`Acquire`), so the second round sees every
//!   insert and removal that happened before a value of the first.
//!
//! # Limits
//! - Reading a page that has overflow pages allocates.

use std::mem::{self, ManuallyDrop};
use std::{iter, ptr};

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::{Fate, Incoming, Owner, Page, Values};
use crate::bits::Runs;

/// Values that were moved out of a list of pages. Dropping it drops them.
pub(crate) struct Reclaimed<T> {
    primary: Values<T>,
    /// Further buffers, because several pages can yield a value for the same slot. Freed by `drop`, which
    /// keeps the common case inline.
    more: ManuallyDrop<Vec<Values<T>>>,
}

impl<T> Reclaimed<T> {
    #[inline]
    pub(crate) fn new() -> Self {
        Self { primary: Values::new(), more: ManuallyDrop::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        iter::once(&self.primary).chain(&*self.more).all(|values| values.mask() == 0)
    }

    /// Drops the values, like [`Values::clear`].
    pub(crate) fn clear(&mut self) {
        self.primary.clear();
        self.free_more();
    }

    #[cold]
    fn free_more(&mut self) {
        drop(mem::take(&mut *self.more));
    }
}

impl<T> Drop for Reclaimed<T> {
    #[inline]
    fn drop(&mut self) {
        if !self.more.is_empty() {
            self.free_more();
        }
    }
}

/// Returns an empty buffer at the end of `buffers`.
fn empty_buffer<T>(buffers: &mut Vec<Values<T>>) -> &mut Values<T> {
    if buffers.last().is_none_or(|values| values.mask() != 0) {
        buffers.push(Values::new());
    }
    buffers.last_mut().expect("a buffer has been pushed")
}

/// The result of [`Page::list_insert`].
pub(crate) struct Inserted {
    /// The slots that were filled.
    pub(crate) slots: u64,
    /// The number of overflow pages that were added for them.
    pub(crate) overflow_pages: u32,
}

/// A guard that pins the pages of a list in which a reader has found values.
struct Snapshot<'a, T, O: Owner<T>> {
    primary: &'a Page<T>,
    /// Each pinned page, and the slots that were present after it was pinned.
    pinned: Vec<(&'a Page<T>, u64)>,
    owner: &'a O,
    reclaimed: &'a mut Vec<Values<T>>,
}

impl<'a, T, O: Owner<T>> Snapshot<'a, T, O> {
    /// Takes a snapshot of the slots in `mask`, and returns those that are present.
    #[cold]
    fn take(&mut self, mask: u64) -> u64 {
        loop {
            for page in self.primary.list().filter(|page| page.present(mask) != 0) {
                page.pin();
                self.pinned.push((page, page.readable(mask)));
            }
            let seen = |page| {
                self.pinned.iter().find(|(pinned, _)| ptr::eq(*pinned, page)).map_or(0, |(_, seen)| *seen)
            };
            if step!("page.validate", self.primary.list().all(|page| page.present(mask) == seen(page))) {
                return self.pinned.iter().fold(0, |all, (_, seen)| all | seen);
            }
            self.unpin();
        }
    }

    /// Returns the pinned page in which the lowest of `slots` was present, and the mask of that slot.
    #[cold]
    fn lowest(&self, slots: u64) -> (&'a Page<T>, u64) {
        let bit = 1 << slots.trailing_zeros();
        (self.pinned.iter().find(|(_, seen)| seen & bit != 0).expect("the slot is in the snapshot").0, bit)
    }

    #[cold]
    fn unpin(&mut self) {
        while let Some((page, _)) = self.pinned.pop() {
            let primary = (!ptr::eq(page, self.primary)).then_some(self.primary);
            page.unpin(&Member { owner: self.owner, primary }, empty_buffer(self.reclaimed));
        }
    }
}

impl<T, O: Owner<T>> Drop for Snapshot<'_, T, O> {
    fn drop(&mut self) {
        self.unpin();
    }
}

/// The [`Owner`] of one page in a list. Forwards the callbacks to the list's owner.
struct Member<'a, T, O> {
    owner: &'a O,
    /// The primary, or `None` if this is the primary's own `Member`.
    primary: Option<&'a Page<T>>,
}

impl<T, O: Owner<T>> Owner<T> for Member<'_, T, O> {
    fn retiring<'a>(&self, values: impl Iterator<Item = &'a T>)
    where
        T: 'a,
    {
        self.owner.retiring(values);
    }

    fn released(&self, values: &Values<T>, retired: bool, fate: Fate) {
        let fate = self.primary.map_or(fate, |primary| primary.give_back(values.mask().count_ones()));
        self.owner.released(values, retired, fate);
    }
}

impl<T> Page<T> {
    /// Returns the next page of the list.
    #[inline]
    fn next(&self) -> Option<&Self> {
        // Acquire: pairs with the Release in `add_overflow`, so the page is initialized.
        let next = self.overflow.load(Ordering::Acquire);
        // SAFETY: a non-null link points to a boxed page, which is freed only when `self` is dropped.
        unsafe { next.as_ref() }
    }

    #[inline]
    pub(crate) fn has_overflow(&self) -> bool {
        self.next().is_some()
    }

    #[inline]
    pub(crate) fn overflow_pages(&self) -> u32 {
        self.list().skip(1).map(|_| 1).sum()
    }

    /// Returns this page and all that follow it.
    #[inline]
    pub(super) fn list(&self) -> impl Iterator<Item = &Self> {
        iter::successors(Some(self), |page| page.next())
    }

    /// Links a new page after this one, and returns `false` if another thread did so first.
    fn add_overflow(&self) -> bool {
        let fresh = Box::into_raw(Self::allocate(1));
        // Release: publishes the initialized page to the Acquire in `next`.
        let linked = step!(
            "page.append",
            self.overflow.compare_exchange(ptr::null_mut(), fresh, Ordering::Release, Ordering::Relaxed)
        );
        if linked.is_err() {
            // SAFETY: the page came from a box, and was not published.
            drop(unsafe { Box::from_raw(fresh) });
        }
        linked.is_ok()
    }

    /// Frees the pages that follow this one.
    pub(super) fn drop_overflow(&mut self) {
        // Relaxed: `&mut self` guarantees exclusive access.
        let mut next = self.overflow.load(Ordering::Relaxed);
        while !next.is_null() {
            // SAFETY: the page came from a box in `add_overflow`, and only its predecessor pointed to it.
            let page = unsafe { Box::from_raw(next) };
            // Relaxed (both): as above. Detaching the rest of the list keeps the drop from recursing.
            next = page.overflow.load(Ordering::Relaxed);
            page.overflow.store(ptr::null_mut(), Ordering::Relaxed);
        }
    }

    /// Returns the first page of the list in which none of the slots in `won` is held, and the number of pages
    /// that this call appended.
    ///
    /// The caller must have claimed these slots in `self`, and must fill them in the returned page.
    #[inline]
    fn vacancy(&self, won: u64) -> (&Self, u32) {
        if self.held(won) == 0 { (self, 0) } else { self.overflow_vacancy(won) }
    }

    #[cold]
    fn overflow_vacancy(&self, won: u64) -> (&Self, u32) {
        let mut page = self;
        let mut appended = 0;
        loop {
            match page.next() {
                None => appended += u32::from(page.add_overflow()),
                Some(next) if next.held(won) != 0 => page = next,
                Some(next) => {
                    next.reserve(won.count_ones()).expect("an overflow page has a permanent reservation");
                    return (next, appended);
                }
            }
        }
    }

    /// Inserts each of `values` whose slot is free, with a new reservation. The others remain in `values`.
    ///
    /// The slots are claimed in one atomic step and published in another. In between, `claimed` gets their mask, and
    /// must not run user code. The caller must have a reservation.
    pub(crate) fn list_insert(&self, values: &mut impl Incoming<T>, claimed: impl FnOnce(u64)) -> Inserted {
        let slots = self.claim(values.mask());
        claimed(slots);
        self.reserve(slots.count_ones()).expect("the caller's reservation prevents sealing");

        let (page, overflow_pages) = self.vacancy(slots);
        values.take_each(slots, |slot, value| page.fill(slot, value));
        page.publish(slots);
        Inserted { slots, overflow_pages }
    }

    /// Returns the subset of `mask` whose slots hold a visible value in any page of the list.
    #[inline]
    pub(crate) fn list_present(&self, mask: u64) -> u64 {
        self.list().fold(0, |present, page| present | step!("page.scan", page.present(mask)))
    }

    /// Visits the values in `mask` like [`read`](Self::read), in all pages of the list.
    #[inline]
    pub(crate) fn list_read(
        &self,
        mask: u64,
        mut visit: impl FnMut(u32, &T),
        owner: &impl Owner<T>,
        reclaimed: &mut Reclaimed<T>,
    ) -> u64 {
        // A miss does not need to pin the page.
        let inside = (self.present(mask) != 0).then(|| self.enter(owner, &mut reclaimed.primary));
        let mut seen = if inside.is_some() { self.readable(mask) } else { 0 };
        let (mut snapshot, mut page, mut run) = (None, self, seen);
        if self.next().is_some() {
            let empty = Snapshot { primary: self, pinned: Vec::new(), owner, reclaimed: &mut reclaimed.more };
            (seen, run) = (snapshot.insert(empty).take(mask), 0);
        }
        // Both cases share one loop, so that the visitor is inlined and its state stays in registers.
        let mut left = seen;
        loop {
            for slots in Runs(run) {
                for slot in slots {
                    // SAFETY: `snapshot` or else `inside` pinned `page` before the slot was seen present in it.
                    unsafe { page.visit(slot, &mut visit) };
                }
            }
            left &= !run;
            match &snapshot {
                Some(snapshot) if left != 0 => (page, run) = snapshot.lowest(left),
                _ => return seen,
            }
        }
    }

    /// Removes the values in `mask` like [`remove`](Self::remove), from all pages of the list.
    #[inline]
    pub(crate) fn list_remove(&self, mask: u64, owner: &impl Owner<T>, reclaimed: &mut Reclaimed<T>) -> u64 {
        let removed = self.remove(mask, owner, &mut reclaimed.primary);
        if self.next().is_none() { removed } else { self.remove_overflow(mask, removed, owner, reclaimed) }
    }

    /// Continues `list_remove` in the overflow pages, after it has `removed` these slots from the primary.
    #[cold]
    fn remove_overflow(
        &self,
        mask: u64,
        mut removed: u64,
        owner: &impl Owner<T>,
        reclaimed: &mut Reclaimed<T>,
    ) -> u64 {
        for page in self.list().skip(1) {
            let member = Member { owner, primary: Some(self) };
            // A slot that was refilled since this call emptied it keeps its new value.
            let won = page.remove(mask & !removed, &member, empty_buffer(&mut reclaimed.more));
            self.unclaim(won);
            removed |= won;
        }
        removed
    }
}
