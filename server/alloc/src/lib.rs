//! The allocator of the `folio` command, and how much freed memory it may retain. This crate has no stable API.
//!
//! mimalloc reuses freed memory for speed: it waits a second before it returns any to the system, and each thread
//! owns pages of 4 MiB for each size from about 84 to 512 KiB. Under mixed loads, that doubles the memory of a server
//! with a small budget. Such a server makes the allocator *frugal*, at the cost of page faults.
//!
//! The other crates of the server forbid unsafe code, which an allocator needs.
#![allow(clippy::disallowed_types, reason = "an allocator cannot run under loom")]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicBool, Ordering};

use libmimalloc_sys::{mi_option_set, mi_option_t, mi_option_use_numa_nodes};
use mimalloc::MiMalloc;

/// The option for the milliseconds after which freed memory is returned. The bindings name only its neighbour.
const PURGE_DELAY: mi_option_t = mi_option_use_numa_nodes - 1;

/// The largest size that mimalloc puts in the pages of 512 KiB.
const MAX_MEDIUM_BYTES: usize = 80 << 10;
/// The smallest size that gets a page of its own, which any thread can return.
const MIN_HUGE_BYTES: usize = (512 << 10) + 1;

static IS_FRUGAL: AtomicBool = AtomicBool::new(false);

/// Makes the allocator return freed memory at once.
///
/// Does nothing if `MIMALLOC_PURGE_DELAY` chooses a delay. mimalloc's options are not synchronized, so it also does
/// nothing unless the process is known to have only one thread, which needs Linux.
pub fn become_frugal() {
    let has_one_thread = std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1);
    if !has_one_thread || std::env::var_os("MIMALLOC_PURGE_DELAY").is_some() {
        return;
    }

    // SAFETY: no other thread exists that could read the option.
    unsafe { mi_option_set(PURGE_DELAY, 0) };
    // Relaxed: the threads that start later see the flag.
    IS_FRUGAL.store(true, Ordering::Relaxed);
}

/// Returns the size to ask mimalloc for. The added bytes become resident only if `realloc` copies them.
#[inline]
fn padded(size: usize) -> usize {
    // Relaxed: either size is correct.
    if size > MAX_MEDIUM_BYTES && IS_FRUGAL.load(Ordering::Relaxed) { size.max(MIN_HUGE_BYTES) } else { size }
}

#[inline]
fn padded_layout(layout: Layout) -> Layout {
    // SAFETY: the alignment is that of a valid layout. So is the size, or else it is far below `isize::MAX`.
    unsafe { Layout::from_size_align_unchecked(padded(layout.size()), layout.align()) }
}

/// mimalloc, which avoids the pages of 4 MiB while it is frugal.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: each block is at least as large as requested, and mimalloc finds the size of a block from its address.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees that the size is not 0.
        unsafe { MiMalloc.alloc(padded_layout(layout)) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if padded(layout.size()) == layout.size() {
            // SAFETY: as in `alloc`.
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }

        // mimalloc would also zero the padding, which would make it resident.
        // SAFETY: as in `alloc`.
        let block = unsafe { self.alloc(layout) };
        if !block.is_null() {
            // SAFETY: the block has at least this size.
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `block` is from this allocator.
        unsafe { MiMalloc.realloc(block, layout, padded(new_size)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `realloc`.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[cfg(test)]
mod tests {
    use libmimalloc_sys::{mi_option_get, mi_usable_size};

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
    fn the_option_is_the_purge_delay() {
        // SAFETY: no test changes an option.
        assert_eq!(unsafe { mi_option_get(PURGE_DELAY) }, 1_000);
    }

    #[test]
    fn a_frugal_allocator_skips_the_sizes_that_share_large_pages() {
        let largest_shared = MIN_HUGE_BYTES - 1;
        assert_eq!(block_size(MAX_MEDIUM_BYTES + 1), 96 << 10);
        assert_eq!(block_size(largest_shared), largest_shared);

        IS_FRUGAL.store(true, Ordering::Relaxed);
        assert_eq!(block_size(MAX_MEDIUM_BYTES), MAX_MEDIUM_BYTES);
        assert!(block_size(MAX_MEDIUM_BYTES + 1) > largest_shared);

        let mut growing = vec![7; 1_000];
        growing.resize(200_000, 8);
        growing.resize(2_000_000, 9);
        growing.truncate(100_000);
        growing.shrink_to_fit();
        assert!(growing[..1_000] == [7_u8; 1_000] && growing[1_000..].iter().all(|byte| *byte == 8));

        // This is likely to reuse a block that has other bytes.
        drop(growing);
        let zeroed = std::hint::black_box(vec![0_u8; 100_000]);
        // SAFETY: as in `block_size`.
        assert!(unsafe { mi_usable_size(zeroed.as_ptr().cast()) } > largest_shared);
        assert!(zeroed.iter().all(|byte| *byte == 0));
    }
}
