//! The memory of an empty `Vec`, without the type of its elements.

use std::alloc::{self, Layout};
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// An allocation of the global allocator that holds no values.
pub(super) struct Spare {
    memory: NonNull<u8>,
    /// Never empty.
    layout: Layout,
}

// SAFETY: the memory is owned, and holds no values.
unsafe impl Send for Spare {}

impl Spare {
    /// Takes the memory of an empty buffer. Returns `None` if it has none.
    #[inline]
    pub(super) fn new<T>(buffer: Vec<T>) -> Option<Self> {
        debug_assert!(buffer.is_empty());
        let layout = Layout::array::<T>(buffer.capacity()).ok().filter(|layout| layout.size() > 0)?;
        let memory = NonNull::new(ManuallyDrop::new(buffer).as_mut_ptr())?.cast();
        Some(Self { memory, layout })
    }

    /// Returns an empty buffer, which has the memory if that suits `T`.
    #[inline]
    pub(super) fn into_vec<T>(self) -> Vec<T> {
        let capacity = self.layout.size().checked_div(size_of::<T>()).unwrap_or(0);
        if Layout::array::<T>(capacity) != Ok(self.layout) {
            return Vec::new();
        }

        // SAFETY: the global allocator has allocated the memory with the layout of `capacity` elements.
        unsafe { Vec::from_raw_parts(ManuallyDrop::new(self).memory.as_ptr().cast(), 0, capacity) }
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        // SAFETY: the global allocator has allocated the memory with this layout.
        unsafe { alloc::dealloc(self.memory.as_ptr(), self.layout) };
    }
}
