//! Evicted pages, whose memory the next new pages reuse.
//!
//! A trim frees several pages at once, and the following inserts allocate as many. A page is too large for the
//! allocator's fast path.
//!
//! # Protocol
//! Each place is null or owns a page that no handle refers to, so reuse is like freeing and allocating it. Storing a
//! page (`Release`) pairs with taking it (`Acquire`), so the accesses of its last holders precede its reuse.

use std::marker::PhantomData;
use std::ptr::{self, NonNull};

use folio_sync::atomic::{AtomicPtr, Ordering};

use super::{AlignedBox, Linked};
use crate::size::SPARE_PAGES;

#[cfg(all(test, loom))]
mod models;

pub(crate) struct Spares<T> {
    places: [AtomicPtr<Linked<T>>; SPARE_PAGES],
    pages: PhantomData<Box<Linked<T>>>,
}

impl<T> Spares<T> {
    pub(crate) fn new() -> Self {
        Self { places: std::array::from_fn(|_| AtomicPtr::new(ptr::null_mut())), pages: PhantomData }
    }

    /// Retains `page`, which must be empty, or frees it if there are enough.
    pub(crate) fn put(&self, page: AlignedBox<Linked<T>>) {
        // Relaxed: only chooses a place.
        let Some(place) = self.places.iter().find(|place| place.load(Ordering::Relaxed).is_null()) else {
            return;
        };
        if !page.page.has_overflow() {
            drop(Self::replace(place, Some(page)));
        }
    }

    pub(crate) fn take(&self) -> Option<AlignedBox<Linked<T>>> {
        // Relaxed: only chooses a place.
        let place = self.places.iter().find(|place| !place.load(Ordering::Relaxed).is_null())?;
        Self::replace(place, None)
    }

    fn replace(
        place: &AtomicPtr<Linked<T>>,
        page: Option<AlignedBox<Linked<T>>>,
    ) -> Option<AlignedBox<Linked<T>>> {
        let page = page.map_or(ptr::null_mut(), |page| page.into_raw().as_ptr());
        // AcqRel: publishes the stored page, and acquires the taken one.
        let taken = NonNull::new(place.swap(page, Ordering::AcqRel))?;
        // SAFETY: the place owned the page, which came from a box, and the swap has removed it.
        Some(unsafe { AlignedBox::from_raw(taken) })
    }
}

impl<T> Drop for Spares<T> {
    fn drop(&mut self) {
        while self.take().is_some() {}
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use crate::core::Core;
    use crate::index::PageKey;

    /// Inserts an entry that takes the whole budget into a page of its own, which evicts the previous page.
    fn replace_page(core: &Core<()>, ledger: i64) {
        assert!(core.put((ledger, 0), (), 1, 0).is_ok());
    }

    #[test]
    fn evicted_page_is_reused_for_the_next_one() {
        let core = Core::trimming(1);
        (0..100).for_each(|ledger| replace_page(&core, ledger));
        assert_eq!(std::iter::from_fn(|| core.spares.take()).count(), 1);
    }

    #[test]
    fn evicted_page_is_not_reused_while_a_handle_has_it() {
        let core = Core::trimming(1);
        replace_page(&core, 0);
        let _held = core.index.find(PageKey { ledger: 0, number: 0 });
        replace_page(&core, 1);
        assert_eq!((core.pages(), core.spares.take().is_none()), (1, true));
    }
}
