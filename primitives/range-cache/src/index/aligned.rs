//! A box that aligns its value within an ordinary allocation.
//!
//! For an alignment above 16 bytes, glibc splits a larger block and later merges the pieces again. That takes
//! several times as long as a plain allocation, and a freed page cannot serve the next request.

use std::alloc::{self, Layout};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

/// An owned value on the heap. The word before the value holds its offset in the allocation.
pub(crate) struct AlignedBox<T>(NonNull<T>);

// SAFETY: the box is the only owner of its value, so sending the box sends only the value.
unsafe impl<T: Send> Send for AlignedBox<T> {}

impl<T> AlignedBox<T> {
    /// A model needs fresh addresses to be deterministic, and `FreshAddresses` gives them only to aligned blocks.
    const BLOCK_ALIGN: usize = if cfg!(loom) { align_of::<T>() } else { align_of::<usize>() };

    pub(super) const LAYOUT: Layout =
        match Layout::from_size_align(size_of::<T>() + align_of::<T>(), Self::BLOCK_ALIGN) {
            Ok(layout) if align_of::<T>() >= size_of::<usize>() => layout,
            _ => panic!("the value must fit in memory, and be aligned to at least a word"),
        };

    /// Allocates uninitialized memory for a value, which the caller writes and passes to `from_raw`.
    pub(super) fn allocate() -> NonNull<T> {
        // SAFETY: the layout's size includes an alignment, so it is not zero.
        let Some(start) = NonNull::new(unsafe { alloc::alloc(Self::LAYOUT) }) else {
            alloc::handle_alloc_error(Self::LAYOUT)
        };

        let offset = align_of::<T>() - start.addr().get() % align_of::<T>();
        // SAFETY: the offset is at most the alignment, which the layout adds to the size.
        let value = unsafe { start.add(offset) }.cast();
        // SAFETY: the offset is a positive multiple of a word, so the header is aligned and in bounds.
        unsafe { Self::header(value).write(offset) };
        value
    }

    fn header(value: NonNull<T>) -> *mut usize {
        value.cast::<usize>().as_ptr().wrapping_sub(1)
    }

    /// Takes ownership of `value`.
    ///
    /// # Safety
    /// `value` must have come from `allocate`, must be initialized, and must have no other owner.
    pub(super) unsafe fn from_raw(value: NonNull<T>) -> Self {
        Self(value)
    }

    pub(super) fn into_raw(self) -> NonNull<T> {
        ManuallyDrop::new(self).0
    }
}

impl<T> Deref for AlignedBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: the box owns an initialized value.
        unsafe { self.0.as_ref() }
    }
}

impl<T> DerefMut for AlignedBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the box owns an initialized value.
        unsafe { self.0.as_mut() }
    }
}

impl<T> Drop for AlignedBox<T> {
    fn drop(&mut self) {
        // SAFETY: the box owns an initialized value, which is not used again.
        unsafe { self.0.drop_in_place() };
        // SAFETY: `allocate` wrote the header.
        let offset = unsafe { Self::header(self.0).read() };
        // SAFETY: the allocation starts `offset` bytes before the value, and was made with this layout.
        unsafe { alloc::dealloc(self.0.cast::<u8>().as_ptr().wrapping_sub(offset), Self::LAYOUT) };
    }
}
