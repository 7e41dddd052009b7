//! Reference-counted pages, and the handles that keep them alive: [`Counted`] and [`Owned`].

use std::ops::Deref;
use std::ptr::{self, NonNull};

use folio_sync::atomic::{AtomicU32, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

use super::Leaf;
use super::aligned::AlignedBox;
use super::pool::low;
use crate::history::History;
use crate::near;
use crate::page::Page;
use crate::range::PageKey;
use crate::size::MOST_COUNTED;

/// The number of low bits of a page word that count readers. The remaining bits hold the address.
const READER_BITS: u32 = 14;
const READERS: u64 = (1 << READER_BITS) - 1;

/// The top byte of a pointer, where an allocator may store a tag. A page word holds it in the same place.
const TAG: u64 = 0xFF << 56;

/// The shift of the 48 address bits in a page word. Pages are aligned to 64 bytes, so the lowest six of those
/// bits are 0 and can overlap the reader count.
const ADDRESS_SHIFT: u32 = READER_BITS - 6;

/// The number of references that the index holds to a linked page.
///
/// It far exceeds all other references, so readers that release theirs before the reader count has been
/// transferred cannot bring `refs` to zero.
const BIAS: u32 = 1 << 31;

/// A page with its key, reference count, rank and history.
///
/// The slots separate two cache lines. Appends use the first, which has the rank, and readers write to the last.
#[repr(C, align(64))]
pub(crate) struct Linked<T> {
    /// The page's key in the index. Immutable.
    pub(crate) key: PageKey,
    /// The page's place in the [eviction order](crate::ranking), or 0 while it has none.
    pub(crate) rank: AtomicU64,
    /// The ID of the page's index. Written before the page is linked.
    pub(super) index_id: u32,
    /// The pool number of the page's leaf. Written before the page is linked.
    pub(super) leaf: u32,
    pub(crate) page: Page<T>,
    pub(crate) history: History,
    /// `BIAS` for the index, plus one per owned reference. Unlinking replaces `BIAS` with the page word's
    /// reader count, and those readers then decrement this field.
    refs: AtomicU32,
    /// A zero-sized marker that lets loom detect a race between holding the page (a read) and freeing it (a
    /// write).
    alive: UnsafeCell<()>,
}

// SAFETY: `alive` contains only `()`, so it has no data to race on. The other fields are `Sync` whenever
// `Page<T>` is.
unsafe impl<T: Send + Sync> Sync for Linked<T> {}

const _: () = assert!(
    cfg!(any(loom, shuttle)) || std::mem::offset_of!(Linked<u64>, page) + Page::<u64>::place_of(0) == 64,
    "the slots must start the second cache line of `Linked`"
);

/// Packs a pointer's tag and address into a page word.
#[inline]
pub(super) const fn pack(pointer: u64) -> u64 {
    pointer & TAG | pointer << ADDRESS_SHIFT & !TAG
}

/// Extracts the pointer from a page word.
#[inline]
pub(super) const fn unpack(word: u64) -> u64 {
    word & TAG | (word & !TAG & !READERS) >> ADDRESS_SHIFT
}

/// Encodes `page` as a page word with a reader count of 0.
#[inline]
fn address<T>(page: NonNull<Linked<T>>) -> u64 {
    pack(page.as_ptr().expose_provenance() as u64)
}

/// Returns `true` if `word` points to `page`.
#[inline]
fn names<T>(word: u64, page: NonNull<Linked<T>>) -> bool {
    word & !READERS == address(page)
}

/// Returns the page pointer in `word`, or null if the word is empty.
#[inline]
fn named<T>(word: u64) -> *mut Linked<T> {
    ptr::with_exposed_provenance_mut(
        usize::try_from(unpack(word)).expect("page address should fit in `usize`"),
    )
}

impl<T> Linked<T> {
    /// The memory of one page, in bytes.
    pub(crate) const BYTES: u64 = AlignedBox::<Self>::LAYOUT.size() as u64;

    /// Creates an unlinked page with a reservation for the caller.
    ///
    /// The reference count already includes the index and the handle that [`Linked::link`] returns.
    pub(crate) fn boxed(key: PageKey) -> AlignedBox<Self> {
        let linked = AlignedBox::<Self>::allocate();
        let fields = linked.as_ptr();
        let pointer = fields.expose_provenance() as u64;
        assert!(
            unpack(pack(pointer)) == pointer,
            "page address {pointer:#x} must fit in 48 bits, apart from a tag in its top byte"
        );
        /// Initializes one field in place.
        macro_rules! write {
            ($field:ident, $value:expr) => {{
                // SAFETY: `fields` points to an allocation for `Self`, so the field is in bounds.
                let place = unsafe { &raw mut (*fields).$field };
                // SAFETY: the allocation is not shared yet, and the field is not read before this write.
                unsafe { place.write($value) };
            }};
        }
        write!(refs, AtomicU32::new(BIAS + 1));
        write!(key, key);
        write!(rank, AtomicU64::new(0));
        write!(history, History::default());
        write!(leaf, 0);
        write!(index_id, 0);
        write!(alive, UnsafeCell::new(()));
        // SAFETY: `fields` points to an allocation for `Self`, so the field is in bounds.
        let page = unsafe { &raw mut (*fields).page };
        // SAFETY: `page` is valid for writes, and the allocation is not shared yet.
        unsafe { Page::write(page, 1) };
        // SAFETY: all fields have been written.
        unsafe { AlignedBox::from_raw(linked) }
    }

    /// Prefetches the header, the count of readers and `slot`.
    #[inline]
    pub(crate) fn prefetch(&self, slot: u32) {
        bring_near(ptr::from_ref(self), slot);
    }

    /// Returns the slots that are [written](crate::history).
    #[inline]
    pub(crate) fn written(&self) -> u64 {
        self.history.written(&self.page)
    }

    /// Returns the leaf of this page, which must have been linked.
    pub(crate) fn leaf(&self) -> Leaf {
        Leaf(self.leaf)
    }

    /// Installs the page in an empty `word` and returns the caller's reference to it.
    ///
    /// # Errors
    /// Returns the page if `word` already points to another one.
    pub(super) fn link(fresh: AlignedBox<Self>, word: &AtomicU64) -> Result<Owned<T>, AlignedBox<Self>> {
        let page = fresh.into_raw();
        // Release: publishes the initialized page to the Acquire in `Counted::enter_from`.
        match step!(
            "index.link_page",
            word.compare_exchange(0, address(page), Ordering::Release, Ordering::Relaxed)
        ) {
            Ok(_) => Ok(Owned(page)),
            // SAFETY: the page came from a box, and was not published.
            Err(_) => Err(unsafe { AlignedBox::from_raw(page) }),
        }
    }

    /// Clears `word` if it still points to this page, and transfers its reader count to `refs`.
    ///
    /// Returns `true` if this call unlinked the page.
    pub(super) fn unlink(&self, word: &AtomicU64) -> bool {
        let page = NonNull::from(self);
        // Relaxed: only the initial value for the CAS loop.
        let mut found = word.load(Ordering::Relaxed);
        while names(found, page) {
            // AcqRel: pairs with the Release in `Counted::drop`, so the accesses of readers that have left
            // happen before the page is freed. Also publishes the page's removals to a search that misses it.
            match step!(
                "index.unlink_page",
                word.compare_exchange_weak(found, 0, Ordering::AcqRel, Ordering::Relaxed)
            ) {
                Ok(_) => {
                    // SAFETY: only the thread that wins the CAS releases the index's references. `self` is
                    // borrowed from a `Counted` or `Owned`, so the page outlives this call.
                    unsafe { release(page, BIAS - low(found & READERS)) };
                    return true;
                }
                Err(now) => found = now,
            }
        }
        false
    }
}

/// Prefetches the header, the count of readers and one slot of `page`, which may be null.
///
/// A read-modify-write stalls until its cache line arrives. Without the prefetch, the slot would be fetched
/// only after the header.
#[inline]
fn bring_near<T>(page: *const Linked<T>, slot: u32) {
    near::fetch(page);
    for place in [Page::<T>::place_of_pins(), Page::<T>::place_of(slot)] {
        near::fetch(page.wrapping_byte_add(std::mem::offset_of!(Linked<T>, page) + place));
    }
}

/// Releases `count` references, and frees the page if they were the last.
///
/// # Safety
/// The caller must own the references, and must not use the page afterwards unless it holds another.
unsafe fn release<T>(page: NonNull<Linked<T>>, count: u32) {
    // SAFETY: the caller's references keep the page alive until they are released.
    let refs = unsafe { &(*page.as_ptr()).refs };
    // Release: pairs with the Acquire below, so this holder's accesses happen before the page is freed.
    if step!("index.release", refs.fetch_sub(count, Ordering::Release)) != count {
        return;
    }

    // Acquire: orders all other holders' accesses before the deallocation.
    refs.load(Ordering::Acquire);
    // SAFETY: no references remain, and the page came from a box.
    let linked = unsafe { AlignedBox::from_raw(page) };
    linked.alive.with_mut(|_| ());
}

/// A handle that keeps a page alive for one operation, through the reader count in its page word.
pub(crate) struct Counted<'a, T> {
    page: NonNull<Linked<T>>,
    /// The word that counts this reader, or `None` if the reader holds a reference in `refs` instead.
    word: Option<&'a AtomicU64>,
}

impl<'a, T> Counted<'a, T> {
    /// Returns a handle to the page that `word` points to, if any.
    ///
    /// If the leaf may have been reused, the caller must check the page's key and index.
    #[inline]
    pub(super) fn enter(word: &'a AtomicU64) -> Option<Self> {
        // Relaxed: only the initial value for the CAS loop.
        Self::enter_from(word, word.load(Ordering::Relaxed))
    }

    /// Returns a handle like [`enter`](Self::enter), after prefetching the page's header and `slot`.
    #[inline]
    pub(super) fn enter_to_read(word: &'a AtomicU64, slot: u32) -> Option<Self> {
        // Relaxed: as in `enter`.
        let found = word.load(Ordering::Relaxed);
        bring_near(named::<T>(found), slot);
        Self::enter_from(word, found)
    }

    #[inline]
    fn enter_from(word: &'a AtomicU64, mut found: u64) -> Option<Self> {
        loop {
            if found == 0 {
                return None;
            }
            // Acquire: pairs with the Release in `link`, so the page is initialized. Unlike `fetch_add`, a
            // CAS cannot increment a word that has just been cleared.
            match step!(
                "index.count_in",
                word.compare_exchange_weak(found, found + 1, Ordering::Acquire, Ordering::Relaxed)
            ) {
                Ok(_) => break,
                Err(now) => found = now,
            }
        }
        // SAFETY: a non-zero word holds the address of a page, which is not null.
        let page = unsafe { NonNull::new_unchecked(named(found)) };
        let counted = Self { page, word: Some(word) };
        counted.alive.with(|_| ());
        if found & READERS >= MOST_COUNTED {
            return Some(counted.uncount());
        }
        Some(counted)
    }

    /// Switches to a reference, so that the reader count does not overflow.
    ///
    /// The upper half of the count's range is headroom for readers that have incremented it but not switched
    /// yet.
    #[cold]
    fn uncount(self) -> Self {
        self.own().into()
    }

    /// Returns an owned reference to the page, which can outlive this handle.
    pub(crate) fn own(&self) -> Owned<T> {
        // Relaxed: `self` keeps the page alive during the increment.
        self.refs.fetch_add(1, Ordering::Relaxed);
        Owned(self.page)
    }

    /// Returns `true` if this reader is counted in the page word rather than in `refs`.
    #[cfg(all(test, loom))]
    pub(super) fn is_counted(&self) -> bool {
        self.word.is_some()
    }
}

#[cfg(all(test, loom))]
impl<T> Linked<T> {
    pub(super) fn references(&self) -> u32 {
        self.refs.load(Ordering::Relaxed)
    }
}

impl<T> Drop for Counted<'_, T> {
    #[inline]
    fn drop(&mut self) {
        self.alive.with(|_| ());
        if let Some(word) = self.word {
            // Relaxed: only the initial value for the CAS loop.
            let mut found = word.load(Ordering::Relaxed);
            while names(found, self.page) {
                // Release: pairs with the Acquire in `unlink`, so this reader's accesses happen before the
                // page is freed. A CAS is needed because the word may no longer point to this page.
                match step!(
                    "index.count_out",
                    word.compare_exchange_weak(found, found - 1, Ordering::Release, Ordering::Relaxed)
                ) {
                    Ok(_) => return,
                    Err(now) => found = now,
                }
            }
        }
        // SAFETY: this reader owns a reference. Either it took one, or unlinking converted its count to one.
        unsafe { release(self.page, 1) };
    }
}

impl<T> Deref for Counted<'_, T> {
    type Target = Linked<T>;

    #[inline]
    fn deref(&self) -> &Linked<T> {
        // SAFETY: this handle's reader count or reference keeps the page alive.
        unsafe { self.page.as_ref() }
    }
}

/// An owned reference to a page. An inserter or a reader holds one for its current page.
pub(crate) struct Owned<T>(NonNull<Linked<T>>);

// SAFETY: sending the handle shares the page, and `Page<T>` is `Send + Sync` under these bounds. Any thread
// may release the reference.
unsafe impl<T: Send + Sync> Send for Owned<T> {}
// SAFETY: `&Owned<T>` exposes only `&Linked<T>`, which is `Sync` under these bounds.
unsafe impl<T: Send + Sync> Sync for Owned<T> {}

impl<T> Owned<T> {
    /// Consumes the handle without releasing its reference, and returns the page pointer.
    fn keep(self) -> NonNull<Linked<T>> {
        let page = self.0;
        std::mem::forget(self);
        page
    }
}

impl<T> From<Owned<T>> for Counted<'_, T> {
    fn from(owned: Owned<T>) -> Self {
        Self { page: owned.keep(), word: None }
    }
}

impl<T> Deref for Owned<T> {
    type Target = Linked<T>;

    #[inline]
    fn deref(&self) -> &Linked<T> {
        // SAFETY: this reference keeps the page alive.
        unsafe { self.0.as_ref() }
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        self.alive.with(|_| ());
        // SAFETY: this handle owns one reference and is not used again.
        unsafe { release(self.0, 1) };
    }
}
