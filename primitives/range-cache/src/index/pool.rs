//! A lock-free pool of reusable nodes, which never move and are freed only with the pool.

use std::ptr;

use folio_sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, Ordering};
use folio_sync::step;

use crate::size::{ALIKE_BITS, CHUNKS};

/// A node that can be stored in a [`Pool`].
pub(super) trait Pooled: Default + Sync {
    /// Returns the free-list link, which holds the number of the next free node.
    fn next(&self) -> &AtomicU32;
}

/// A pool of nodes, identified by numbers that start at 1.
///
/// When no node is free, the pool allocates another chunk of about a quarter of its current size. Existing
/// nodes never move, so references to them are valid as long as the pool.
pub(super) struct Pool<N> {
    /// The node arrays. Each pointer is set once, by the first thread that needs a node in that chunk.
    chunks: [AtomicPtr<N>; CHUNKS],
    /// The highest node number handed out so far.
    used: AtomicU32,
    /// The head of the free list. The lower half is a node number, or 0 if the list is empty. The upper half
    /// is an ABA tag that every pop increments, so that a stale CAS fails.
    free: AtomicU64,
}

/// Returns the lower 32 bits of `word`.
#[expect(clippy::cast_possible_truncation, reason = "truncation is intended")]
pub(super) const fn low(word: u64) -> u32 {
    word as u32
}

/// Returns the upper 32 bits of `word`.
pub(super) const fn high(word: u64) -> u32 {
    low(word >> 32)
}

/// Packs two 32-bit halves into one word.
pub(super) const fn halves(high: u32, low: u32) -> u64 {
    (high as u64) << 32 | low as u64
}

/// Returns the index of a node's chunk and its offset in that chunk.
#[inline]
const fn place(number: u32) -> (usize, usize) {
    // The first chunks hold one node each, and a cache of a few logs needs no others.
    if number <= 1 << ALIKE_BITS {
        return (number as usize - 1, 0);
    }

    let shifted = number - 1 + (1 << ALIKE_BITS);
    let len_bits = shifted.ilog2() - ALIKE_BITS;
    let chunk = (len_bits << ALIKE_BITS) + (shifted >> len_bits) - (1 << ALIKE_BITS);
    (chunk as usize, (shifted & ((1 << len_bits) - 1)) as usize)
}

/// Returns the number of nodes in `chunk`.
const fn chunk_len(chunk: usize) -> usize {
    1 << (chunk >> ALIKE_BITS)
}

impl<N: Pooled> Pool<N> {
    pub(super) fn new() -> Self {
        Self {
            chunks: std::array::from_fn(|_| AtomicPtr::new(ptr::null_mut())),
            used: AtomicU32::new(0),
            free: AtomicU64::new(0),
        }
    }

    /// Returns the node with the given number, which must have come from [`take`](Self::take).
    #[inline]
    pub(super) fn get(&self, number: u32) -> &N {
        #[cfg(all(test, not(any(loom, shuttle))))]
        super::cost::count_node_access();

        let (chunk, at) = place(number);
        // Acquire: pairs with the Release in `grow`, so the chunk's nodes are initialized.
        let chunk = self.chunks[chunk].load(Ordering::Acquire);
        #[cfg(loom)]
        assert!(!chunk.is_null(), "the caller has not acquired the allocation of node {number}");
        // SAFETY: `take` has allocated the chunk, and `at` is less than its length.
        let node = unsafe { chunk.add(at) };
        // SAFETY: nodes live as long as the pool and are never borrowed mutably.
        unsafe { &*node }
    }

    /// Takes a free node, growing the pool if necessary, and returns its number. The node is not reset.
    pub(super) fn take(&self) -> u32 {
        // Acquire: pairs with the Release in `put`, so the link and the previous user's writes are visible.
        let mut free = self.free.load(Ordering::Acquire);
        while low(free) != 0 {
            // Relaxed: if another thread has taken the node, the CAS below fails and this value is discarded.
            let next = self.get(low(free)).next().load(Ordering::Relaxed);
            // Acquire: as above.
            match step!(
                "index.take_node",
                self.free.compare_exchange_weak(
                    free,
                    halves(high(free).wrapping_add(1), next),
                    Ordering::Acquire,
                    Ordering::Acquire,
                )
            ) {
                Ok(_) => return low(free),
                Err(now) => free = now,
            }
        }
        // Relaxed: only allocates a unique number. `grow` publishes the node itself.
        let number = self.used.fetch_add(1, Ordering::Relaxed) + 1;
        self.grow(place(number).0);
        number
    }

    /// Returns a node to the free list.
    pub(super) fn put(&self, number: u32) {
        let node = self.get(number);
        // Relaxed: only the initial value for the CAS loop.
        let mut free = self.free.load(Ordering::Relaxed);
        loop {
            // Relaxed: published by the compare-and-set below.
            node.next().store(low(free), Ordering::Relaxed);
            // Release: publishes the link and this user's writes to the Acquire in `take`.
            match step!(
                "index.put_node",
                self.free.compare_exchange_weak(
                    free,
                    halves(high(free), number),
                    Ordering::Release,
                    Ordering::Relaxed,
                )
            ) {
                Ok(_) => return,
                Err(now) => free = now,
            }
        }
    }

    /// Allocates `chunk` unless it already exists.
    fn grow(&self, chunk: usize) {
        let place = &self.chunks[chunk];
        // Relaxed: only a null check. `get` reloads the pointer with Acquire before using it.
        if !place.load(Ordering::Relaxed).is_null() {
            return;
        }
        let nodes: Box<[N]> = (0..chunk_len(chunk)).map(|_| N::default()).collect();
        let fresh = Box::into_raw(nodes).cast::<N>();
        // Release: publishes the initialized nodes to the Acquire in `get`.
        let set = step!(
            "index.grow",
            place.compare_exchange(ptr::null_mut(), fresh, Ordering::Release, Ordering::Relaxed)
        );
        if set.is_err() {
            // SAFETY: the chunk was allocated above and never published.
            unsafe { free_chunk(fresh, chunk) };
        }
    }

    /// Returns the number of bytes allocated for nodes, including unused ones.
    pub(super) fn bytes(&self) -> usize {
        let allocated = |chunk: &usize| {
            // Relaxed: only a null check.
            !self.chunks[*chunk].load(Ordering::Relaxed).is_null()
        };
        (0..CHUNKS).filter(allocated).map(|chunk| chunk_len(chunk) * size_of::<N>()).sum()
    }
}

/// Frees the nodes of a chunk.
///
/// # Safety
/// `nodes` must have been allocated by `grow` for the index `chunk`, and must not be accessed again.
unsafe fn free_chunk<N>(nodes: *mut N, chunk: usize) {
    let nodes = ptr::slice_from_raw_parts_mut(nodes, chunk_len(chunk));
    // SAFETY: the caller guarantees ownership, and the length matches the allocation.
    drop(unsafe { Box::from_raw(nodes) });
}

impl<N> Drop for Pool<N> {
    fn drop(&mut self) {
        for (number, chunk) in self.chunks.iter().enumerate() {
            // Acquire: another thread may have initialized the nodes.
            let nodes = chunk.load(Ordering::Acquire);
            if !nodes.is_null() {
                // SAFETY: the pool is being dropped, so no references to its nodes remain.
                unsafe { free_chunk(nodes, number) };
            }
        }
    }
}

#[cfg(all(test, loom))]
impl<N: Pooled> Pool<N> {
    /// Returns the free list in pop order, and the highest node number handed out.
    pub(super) fn unused(&self) -> (Vec<u32>, u32) {
        // Relaxed: models call this only when no other thread is running.
        let used = self.used.load(Ordering::Relaxed);
        let mut unused = Vec::new();
        let mut number = low(self.free.load(Ordering::Relaxed));
        while number != 0 {
            assert!(!unused.contains(&number), "node {number} is on the free list twice");
            unused.push(number);
            number = self.get(number).next().load(Ordering::Relaxed);
        }
        (unused, used)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn chunks_fill_in_order_and_grow_by_about_a_quarter() {
        let (mut chunk, mut at, mut before) = (0, 0, 0);
        for number in 1..=100_000 {
            if at == chunk_len(chunk) {
                before += chunk_len(chunk);
                (chunk, at) = (chunk + 1, 0);
                assert!(chunk_len(chunk) * 4 <= before + 4, "chunk {chunk}");
            }
            assert_eq!(place(number), (chunk, at));
            at += 1;
        }
    }
}
