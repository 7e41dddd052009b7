//! The linked blocks that store a lane's items. The lane's word provides all synchronization.

use std::mem::{ManuallyDrop, MaybeUninit, offset_of};
use std::ptr::NonNull;

use folio_sync::cell::UnsafeCell;

/// A boxed slice, whose last slot holds the link to the next block.
type Block<T> = NonNull<[Slot<T>]>;

pub(super) type Slot<T> = UnsafeCell<MaybeUninit<Content<T>>>;

#[repr(C)]
pub(super) union Content<T> {
    item_and_weight: ManuallyDrop<(T, u64)>,
    /// Set before the first item of the next block is published.
    link: Option<Block<T>>,
}

/// In place of an item's weight, tells the reader that the rest of the block is unused. Weights have 62 bits.
const SKIP: u64 = u64::MAX;

/// Allocates a block in place, because its slots may be too large for the stack.
fn allocate<T>(items: usize) -> Block<T> {
    let mut slots = Box::<[Slot<T>]>::new_uninit_slice(items + 1);

    // Writing the slots now fetches their cache lines together. Otherwise each publication would wait for a line that
    // the consumer's core still has from an earlier block.
    // SAFETY: the allocation has room for these slots. Outside a model, a slot is valid with any bytes.
    unsafe { slots.as_mut_ptr().write_bytes(0, items + 1) };
    #[cfg(loom)]
    slots.fill_with(|| MaybeUninit::new(UnsafeCell::new(MaybeUninit::uninit())));

    // SAFETY: every slot has been written.
    let slots = unsafe { slots.assume_init() };
    // SAFETY: the block is not shared yet.
    slots[items].with_mut(|link| unsafe { link.cast::<Option<Block<T>>>().write(None) });
    NonNull::from(Box::leak(slots))
}

/// Returns the place of the weight in a slot.
fn weight_of<T>(content: *const MaybeUninit<Content<T>>) -> *const u64 {
    content.cast::<u64>().wrapping_byte_add(offset_of!((T, u64), 1))
}

/// Frees a block whose items have been moved out, and returns the next block.
///
/// # Safety
/// `block` must be live, and the writer's last access to it must happen before this call.
unsafe fn free<T>(block: Block<T>) -> Option<Block<T>> {
    // SAFETY: guaranteed by the caller.
    let slots = unsafe { Box::from_raw(block.as_ptr()) };
    // SAFETY: the last slot holds a link, and the box gives exclusive access.
    slots.last()?.with_mut(|link| unsafe { link.cast::<Option<Block<T>>>().read() })
}

/// The writer's or the reader's position. The reader owns its block and all later ones.
pub(super) struct Cursor<T> {
    block: Block<T>,
    /// The next slot in `block`.
    slot: *const Slot<T>,
    /// The last slot in `block`.
    link: *const Slot<T>,
}

// SAFETY: a cursor only moves items, which are `Send`, in and out of the list.
unsafe impl<T: Send> Send for Cursor<T> {}

// SAFETY: a shared reference to a cursor gives no access to the list.
unsafe impl<T> Sync for Cursor<T> {}

impl<T> Cursor<T> {
    /// Creates a list without room for items, and returns two cursors at its start.
    pub(super) fn pair() -> [Self; 2] {
        [allocate(0); 2].map(Self::start_of)
    }

    fn start_of(block: Block<T>) -> Self {
        let slot = block.cast::<Slot<T>>().as_ptr().cast_const();
        Self { block, slot, link: slot.wrapping_add(block.len() - 1) }
    }

    #[inline]
    pub(super) fn is_at_end_of_block(&self) -> bool {
        self.slot == self.link
    }

    /// Returns the number of items for which the cursor's block has room.
    pub(super) fn block_items(&self) -> usize {
        self.block.len() - 1
    }

    /// Appends a block for `items` items, and moves to its start.
    ///
    /// # Safety
    /// This must be the writer, and the slot at the cursor must not be published.
    pub(super) unsafe fn start_block(&mut self, items: usize) {
        if !self.is_at_end_of_block() {
            // SAFETY: the writer's block is live, and the slot is in it.
            let slot = unsafe { &*self.slot };
            // SAFETY: the reader does not access the slot until an item of the next block has been published.
            slot.with_mut(|content| unsafe { weight_of(content).cast_mut().write(SKIP) });
        }

        let fresh = allocate(items);
        // SAFETY: the reader frees a block only after an item of the next block has been published.
        let link = unsafe { &*self.link };
        // SAFETY: the reader does not read the link before then either.
        link.with_mut(|link| unsafe { link.cast::<Option<Block<T>>>().write(Some(fresh)) });
        *self = Self::start_of(fresh);
    }

    /// Writes the slot at the cursor.
    ///
    /// # Safety
    /// This must be the writer, before the end of its block.
    #[inline]
    pub(super) unsafe fn write(&mut self, item: T, weight: u64) {
        // SAFETY: the writer's block is live, and the slot is in it.
        let slot = unsafe { &*self.slot };
        // SAFETY: the reader does not access the slot until it is published.
        slot.with_mut(|slot| unsafe { slot.cast::<(T, u64)>().write((item, weight)) });
    }

    /// Moves the item out of the slot at the cursor.
    ///
    /// # Safety
    /// The slot must hold an item, which no other thread takes.
    #[inline]
    pub(super) unsafe fn read(&mut self) -> (T, u64) {
        // SAFETY: a block that holds an item is live.
        let slot = unsafe { &*self.slot };
        // SAFETY: the caller guarantees that the slot is initialized and that the item is moved only once.
        slot.with(|slot| unsafe { slot.cast::<(T, u64)>().read() })
    }

    /// Moves past a slot that has been written or read.
    #[inline]
    pub(super) fn advance(&mut self) {
        self.slot = self.slot.wrapping_add(1);
    }

    /// Moves to the next item, and returns its weight.
    ///
    /// # Safety
    /// This must be the reader, and the item's publication must happen before this call.
    #[inline]
    pub(super) unsafe fn seek_item(&mut self) -> u64 {
        loop {
            if !self.is_at_end_of_block() {
                // SAFETY: the reader's block is live, and the slot is in it.
                let slot = unsafe { &*self.slot };
                // SAFETY: the writer wrote a weight or `SKIP` here before it published the item.
                let weight = slot.with(|content| unsafe { weight_of(content).read() });
                if weight != SKIP {
                    return weight;
                }
            }

            // SAFETY: the item is in a later block.
            unsafe { self.leave_block() };
        }
    }

    /// Takes the next item.
    ///
    /// # Safety
    /// As for [`seek_item`](Self::seek_item).
    #[inline]
    pub(super) unsafe fn pop(&mut self) -> (T, u64) {
        // SAFETY: guaranteed by the caller.
        unsafe { self.seek_item() };

        // SAFETY: the item is published, and the reader passes each slot once.
        let taken = unsafe { self.read() };
        self.advance();
        taken
    }

    /// # Safety
    /// This must be the reader, past the items of its block, and an item of a later block must be published.
    #[cold]
    unsafe fn leave_block(&mut self) {
        // SAFETY: the writer left this block before it published that item.
        let next = unsafe { free(self.block) };
        *self = Self::start_of(next.expect("the writer has linked the block of its item"));
    }

    /// Frees the remaining blocks, without dropping any item.
    ///
    /// # Safety
    /// This must be the reader, and neither cursor may be used again.
    pub(super) unsafe fn free_blocks(&mut self) {
        let mut next = Some(self.block);
        while let Some(block) = next {
            // SAFETY: the reader owns the blocks, and the writer has gone.
            next = unsafe { free(block) };
        }
    }
}
