//! Blocks of queue slots, linked on demand and never reused.

use std::alloc::{self, Layout};
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::ptr::{self, NonNull};

use folio_sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

use super::word::Ticket;

/// The largest weight that a slot can store.
pub(crate) const MAX_WEIGHT: u64 = (1 << 62) - 1;
/// The most memory for the slots of a block that has several. An idle queue retains one block.
const MAX_BLOCK_BYTES: usize = 16 << 10;

/// Storage for one item.
pub(super) struct Slot<T> {
    /// 0 until the item is published, and then its weight plus 1.
    state: AtomicU64,
    /// Written once by the producer before it publishes the slot. Moved out once by the consumer.
    item: UnsafeCell<MaybeUninit<T>>,
}

impl<T> Slot<T> {
    /// Writes and publishes the item. The consumer may then free the block at once.
    ///
    /// # Safety
    /// The caller must have claimed `slot`, and not yet published it.
    #[inline]
    pub(super) unsafe fn publish(slot: NonNull<Self>, item: T, weight: u64) {
        // SAFETY: the block is not freed before the slot is published.
        let Self { state, item: cell } = unsafe { slot.as_ref() };
        // SAFETY: the caller owns the ticket, so it is the only writer, and nothing reads an unpublished item.
        cell.with_mut(|cell| unsafe { cell.write(MaybeUninit::new(item)) });

        // Release: publishes the item, and ends the producer's use of blocks and of the waiter. Pairs with `weight`.
        step!("queue.publish", state.store(weight + 1, Ordering::Release));
    }

    /// Returns the item's weight, or `None` if it is not published.
    #[inline]
    pub(super) fn weight(&self) -> Option<u64> {
        // Acquire: pairs with `publish`.
        self.state.load(Ordering::Acquire).checked_sub(1)
    }

    /// Moves the item out.
    ///
    /// # Safety
    /// The caller must have seen its [weight](Self::weight), and each item may be taken only once.
    #[inline]
    pub(super) unsafe fn take(&self) -> T {
        // SAFETY: the write is complete, and the item has not been taken.
        self.item.with(|cell| unsafe { cell.cast::<T>().read() })
    }
}

/// The start of a block's allocation.
#[repr(C)]
pub(super) struct Header<T> {
    /// The ticket of the first slot.
    start: Ticket,
    /// The previous block, or null in the first one. It dangles once that block is freed.
    before: *mut Self,
    /// The next block. Set once, by the first producer that needs it.
    next: AtomicPtr<Self>,
    /// 0 until the block is [retired](Block::retire), and then the distance of that ticket from `start`.
    retired: AtomicU64,
    /// Read on each access and written on free, so that loom detects a race between them.
    alive: UnsafeCell<()>,
    slots: [Slot<T>; 0],
}

/// The slots of up to `N` consecutive tickets.
///
/// Their number depends on the size of `T`, which an array type cannot express, so they follow the header.
pub(super) struct Block<'q, T, const N: usize>(NonNull<Header<T>>, PhantomData<&'q Header<T>>);

impl<T, const N: usize> Clone for Block<'_, T, N> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, const N: usize> Copy for Block<'_, T, N> {}

impl<'q, T, const N: usize> Block<'q, T, N> {
    /// The number of slots, which is a power of two.
    #[expect(clippy::cast_possible_truncation, reason = "it is at most 65,536")]
    pub(super) const SLOTS: u32 = {
        assert!(N.is_power_of_two() && N <= 1 << 16, "`BLOCK` must be a power of two no greater than 65536");

        let mut slots = N;
        while slots > 1 && size_of::<Slot<T>>() > MAX_BLOCK_BYTES / slots {
            slots /= 2;
        }
        slots as u32
    };

    fn layout() -> Layout {
        let size = size_of::<Header<T>>() + Self::SLOTS as usize * size_of::<Slot<T>>();
        Layout::from_size_align(size, align_of::<Header<T>>()).expect("a block has few slots, or only one")
    }

    /// Returns the block at `header`, or `None` if that is null.
    ///
    /// # Safety
    /// The block must come from this queue, and must not be freed while the result, or a copy of it, is used.
    #[inline]
    pub(super) unsafe fn at(header: *mut Header<T>) -> Option<Self> {
        NonNull::new(header).map(|header| Self(header, PhantomData))
    }

    #[inline]
    pub(super) fn as_ptr(self) -> *mut Header<T> {
        self.0.as_ptr()
    }

    /// Returns the block in `link`. If there is none, stores a new one there, which follows `before`.
    ///
    /// # Safety
    /// The caller must have claimed an unpublished ticket in the result or in a later block.
    pub(super) unsafe fn get_or_link(link: &AtomicPtr<Header<T>>, before: Option<Self>) -> Self {
        // Acquire: makes the block's fields visible. Pairs with the Release below.
        let mut linked = link.load(Ordering::Acquire);
        if linked.is_null() {
            let fresh = Self::allocate(before);
            let tried = step!(
                "queue.link",
                // Release: publishes the new block. Acquire on failure: makes the other producer's block visible.
                link.compare_exchange(linked, fresh.as_ptr(), Ordering::Release, Ordering::Acquire)
            );
            let Err(other) = tried else { return fresh };

            // SAFETY: `fresh` was not published.
            unsafe { fresh.free() };
            linked = other;
        }

        // SAFETY: the caller's claim keeps the block allocated.
        unsafe { Self::at(linked) }.expect("a block is linked")
    }

    /// Allocates a block of empty slots in place, because it may be too large for the stack.
    fn allocate(before: Option<Self>) -> Self {
        // SAFETY: the layout is not empty, because it has a header.
        let memory = unsafe { alloc::alloc(Self::layout()) };
        let Some(header) = NonNull::new(memory.cast()) else { alloc::handle_alloc_error(Self::layout()) };

        let fields = Header {
            start: before.map_or(Ticket::FIRST, |before| before.start().plus(Self::SLOTS)),
            before: before.map_or(ptr::null_mut(), Self::as_ptr),
            next: AtomicPtr::new(ptr::null_mut()),
            retired: AtomicU64::new(0),
            alive: UnsafeCell::new(()),
            slots: [],
        };
        // SAFETY: the allocation starts with the header, and is not shared yet.
        unsafe { header.write(fields) };

        let block = Self(header, PhantomData);
        for index in 0..Self::SLOTS {
            let slot = Slot { state: AtomicU64::new(0), item: UnsafeCell::new(MaybeUninit::uninit()) };
            // SAFETY: as above.
            unsafe { block.slot_at(index).write(slot) };
        }
        block
    }

    /// Frees the block without dropping any item.
    ///
    /// # Safety
    /// No thread may use the block afterwards.
    pub(super) unsafe fn free(self) {
        self.header().alive.with_mut(|_| ());

        // Only the atomics of a model have destructors.
        let slots = ptr::slice_from_raw_parts_mut(self.slot_at(0).as_ptr(), Self::SLOTS as usize);
        // SAFETY: all slots are initialized, and none is used afterwards.
        unsafe { slots.drop_in_place() };
        // SAFETY: the same holds for the header.
        unsafe { self.0.drop_in_place() };
        // SAFETY: the block was allocated with this layout.
        unsafe { alloc::dealloc(self.as_ptr().cast(), Self::layout()) };
    }

    #[inline]
    fn header(self) -> &'q Header<T> {
        // SAFETY: the block is allocated, as the caller of `at` has guaranteed.
        let header = unsafe { self.0.as_ref() };
        header.alive.with(|_| ());
        header
    }

    #[inline]
    pub(super) fn start(self) -> Ticket {
        self.header().start
    }

    #[inline]
    pub(super) fn holds(self, ticket: Ticket) -> bool {
        ticket.since(self.start()) < Self::SLOTS
    }

    /// Returns the slot for `ticket`, which must belong to this block.
    #[inline]
    pub(super) fn slot(self, ticket: Ticket) -> NonNull<Slot<T>> {
        // The address does not depend on `start`, so it need not wait for that load.
        self.slot_at(ticket.since(Ticket::FIRST))
    }

    /// Returns up to `count` of this block's slots after that for `ticket`, which must belong to it.
    #[inline]
    pub(super) fn slots_after(self, ticket: Ticket, count: usize) -> &'q [Slot<T>] {
        let next = ticket.since(Ticket::FIRST) % Self::SLOTS + 1;
        // SAFETY: all slots are initialized, and the block is allocated, as the caller of `at` has guaranteed.
        let slots = unsafe { NonNull::slice_from_raw_parts(self.slot_at(0), Self::SLOTS as usize).as_ref() };
        let after = &slots[next as usize..];
        &after[..count.min(after.len())]
    }

    #[inline]
    fn slot_at(self, index: u32) -> NonNull<Slot<T>> {
        let offset =
            std::mem::offset_of!(Header<T>, slots) + (index % Self::SLOTS) as usize * size_of::<Slot<T>>();
        // SAFETY: the slot is within the allocation.
        unsafe { self.0.byte_add(offset) }.cast()
    }

    /// Returns the previous block, which may have been freed.
    pub(super) fn before(self) -> *mut Header<T> {
        self.header().before
    }

    pub(super) fn link(self) -> &'q AtomicPtr<Header<T>> {
        &self.header().next
    }

    /// Records that the producers of `ticket` and of later ones cannot reach this block.
    pub(super) fn retire(self, ticket: Ticket) {
        // Relaxed: this thread's own item has an earlier ticket and is published after this store. A consumer that
        // has taken all items before `ticket` has therefore synchronized with it.
        self.header().retired.store(ticket.since(self.start()).into(), Ordering::Relaxed);
    }

    /// Returns `true` if no producer can reach this block, given that all items before `head` have been taken.
    pub(super) fn is_unreachable(self, head: Ticket) -> bool {
        // Relaxed: see `retire`.
        let retired = self.header().retired.load(Ordering::Relaxed);
        (1..=head.since(self.start()).into()).contains(&retired)
    }
}
