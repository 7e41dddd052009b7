//! The allocator of the `folio` command, and how much freed memory it may retain. This crate has no stable API.
//!
//! mimalloc reuses freed memory for speed: it waits a second before it returns any to the system. Under mixed loads,
//! that is much of a small budget. A server with such a budget makes the allocator *frugal*: it then returns memory
//! at once, except for a bounded number of large blocks.
//!
//! The other crates of the server forbid unsafe code, which an allocator needs.
#![allow(clippy::disallowed_types, reason = "an allocator cannot run under loom")]

mod spare;

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::NonNull;
use std::sync::OnceLock;

use libmimalloc_sys::{mi_free, mi_option_purge_delay, mi_option_set, mi_usable_size};
use mimalloc::MiMalloc;

use self::spare::SpareBlocks;

/// The largest size whose blocks share a page in mimalloc. A larger block has its own, which any thread can return.
const MAX_MEDIUM_BYTES: usize = 80 << 10;
/// The alignment of the spare blocks.
const SPARE_ALIGN: usize = 16;

/// Set if the allocator is frugal.
static SPARE: OnceLock<SpareBlocks> = OnceLock::new();

/// Makes the allocator return freed memory at once, except for `spare_bytes` in large blocks.
///
/// Does nothing if `MIMALLOC_PURGE_DELAY` chooses a delay. mimalloc's options are not synchronized, so it also does
/// nothing unless the process is known to have only one thread, which needs Linux.
pub fn become_frugal(spare_bytes: usize) {
    let has_one_thread = std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1);
    if !has_one_thread || std::env::var_os("MIMALLOC_PURGE_DELAY").is_some() {
        return;
    }

    // SAFETY: no other thread exists that could read the option.
    unsafe { mi_option_set(mi_option_purge_delay, 0) };
    SPARE.get_or_init(|| SpareBlocks::new(spare_bytes, MAX_MEDIUM_BYTES));
}

/// Sets whether a frugal allocator retains large blocks. If not, it also returns those that it has.
pub fn allow_spare_blocks(is_allowed: bool) {
    if let Some(spare) = SPARE.get() {
        // SAFETY: mimalloc has allocated each spare block, and nothing else refers to it.
        spare.allow(is_allowed, |block| unsafe { mi_free(block.as_ptr().cast()) });
    }
}

/// A size of which a frugal allocator retains blocks.
#[derive(Clone, Copy)]
struct SpareClass {
    spare: &'static SpareBlocks,
    bytes: usize,
}

impl SpareClass {
    #[inline]
    fn of(size: usize, align: usize) -> Option<Self> {
        if size <= MAX_MEDIUM_BYTES || align > SPARE_ALIGN {
            return None;
        }
        let spare = SPARE.get()?;
        Some(Self { spare, bytes: spare.class_of(size)? })
    }

    #[inline(never)]
    fn alloc(self) -> *mut u8 {
        if let Some(block) = self.spare.take(self.bytes) {
            return block.as_ptr();
        }

        match Layout::from_size_align(self.bytes, SPARE_ALIGN) {
            // SAFETY: the size is not 0.
            Ok(layout) => unsafe { MiMalloc.alloc(layout) },
            Err(_) => std::ptr::null_mut(),
        }
    }

    /// Returns `true` if `block` can serve this class. One from before the allocator became frugal may be too small.
    ///
    /// # Safety
    /// `block` must be allocated by mimalloc.
    unsafe fn fits(self, block: *mut u8) -> bool {
        // SAFETY: the caller guarantees that.
        let usable = unsafe { mi_usable_size(block.cast()) };
        usable >= self.bytes && block.addr().is_multiple_of(SPARE_ALIGN)
    }

    /// # Safety
    /// `block` must be allocated by mimalloc, and must not be used again.
    #[inline(never)]
    unsafe fn dealloc(self, block: NonNull<u8>) {
        // SAFETY: this gets only `block` or a block of an earlier call, and nothing else refers to them.
        let free = |block: NonNull<u8>| unsafe { mi_free(block.as_ptr().cast()) };

        // SAFETY: the caller guarantees that mimalloc has allocated the block.
        if unsafe { self.fits(block.as_ptr()) } {
            self.spare.put(block, self.bytes, free);
        } else {
            free(block);
        }
    }
}

/// mimalloc, with spare blocks while it is frugal.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: every block is from mimalloc, which finds its size from its address. A spare block has at least the size of
// its class and the alignment of any layout in that class, and leaves the spare blocks before it is used again.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match SpareClass::of(layout.size(), layout.align()) {
            Some(class) => class.alloc(),
            // SAFETY: the caller guarantees that the size is not 0.
            None => unsafe { MiMalloc.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(class) = SpareClass::of(layout.size(), layout.align()) else {
            // SAFETY: as in `alloc`.
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        };

        let block = class.alloc();
        if !block.is_null() {
            // SAFETY: the block has at least this size.
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let Some(class) = SpareClass::of(new_size, layout.align()) else {
            // SAFETY: the caller guarantees that `block` is from this allocator.
            return unsafe { MiMalloc.realloc(block, layout, new_size) };
        };

        // A block that shrank in place would have more resident memory than its class accounts for.
        // SAFETY: as above.
        if layout.size() <= class.bytes && unsafe { class.fits(block) } {
            return block;
        }

        let moved = class.alloc();
        if !moved.is_null() {
            // SAFETY: the blocks are distinct, and each has at least this size.
            unsafe { block.copy_to_nonoverlapping(moved, layout.size().min(new_size)) };
            // SAFETY: the caller has given up `block`.
            unsafe { self.dealloc(block, layout) };
        }
        moved
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match (SpareClass::of(layout.size(), layout.align()), NonNull::new(block)) {
            // SAFETY: the caller guarantees that `block` is from this allocator, and gives it up.
            (Some(class), Some(block)) => unsafe { class.dealloc(block) },
            // SAFETY: as above.
            _ => unsafe { MiMalloc.dealloc(block, layout) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    /// Returns the size of the block that mimalloc uses for `size` bytes.
    fn block_size(size: usize) -> usize {
        let block = Vec::<u8>::with_capacity(size);
        // SAFETY: the global allocator has allocated the block.
        unsafe { mi_usable_size(block.as_ptr().cast()) }
    }

    // The bindings promise none of these details of mimalloc.

    #[test]
    fn a_frugal_allocator_reuses_large_blocks() {
        let early = std::hint::black_box(Vec::<u8>::with_capacity((4 << 20) + 1));

        let spare = SPARE.get_or_init(|| SpareBlocks::new(8 << 20, MAX_MEDIUM_BYTES));
        assert_eq!(block_size(MAX_MEDIUM_BYTES), MAX_MEDIUM_BYTES);

        let mut growing = vec![7; 1_000];
        growing.resize(200_000, 8);
        growing.resize(2_000_000, 9);
        growing.truncate(100_000);
        growing.shrink_to_fit();
        assert!(growing[..1_000] == [7_u8; 1_000] && growing[1_000..].iter().all(|byte| *byte == 8));

        // This block is smaller than its class.
        drop(early);
        assert_eq!(spare.take(9 << 19), None);

        let freed = growing.as_ptr();
        drop(growing);
        let other_class = std::hint::black_box(vec![1_u8; 300_000]);
        let zeroed = std::hint::black_box(vec![0_u8; 101_000]);
        assert!(zeroed.as_ptr() == freed && other_class.as_ptr() != freed);
        assert!(zeroed.iter().all(|byte| *byte == 0));
    }
}
