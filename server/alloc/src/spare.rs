//! The large blocks that a frugal allocator retains, so that the next message needs no new pages.

use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A freed block, and its size class.
struct Block {
    address: NonNull<u8>,
    class: usize,
}

// SAFETY: nothing else refers to a freed block, and mimalloc lets any thread use and free it.
unsafe impl Send for Block {}

struct Queue {
    /// From the oldest to the newest.
    blocks: VecDeque<Block>,
    bytes: usize,
    /// The size that the blocks may have now.
    limit: usize,
}

impl Queue {
    fn remove(&mut self, index: usize) -> Option<NonNull<u8>> {
        let block = self.blocks.remove(index)?;
        self.bytes -= block.class;
        Some(block.address)
    }
}

/// The most recently freed blocks, up to a total size.
pub(crate) struct SpareBlocks {
    queue: Mutex<Queue>,
    max_bytes: usize,
}

impl SpareBlocks {
    /// Makes room for `max_bytes` in blocks of at least `min_class`, so that nothing allocates under the lock.
    pub(crate) fn new(max_bytes: usize, min_class: usize) -> Self {
        let blocks = VecDeque::with_capacity(max_bytes / min_class);
        Self { queue: Mutex::new(Queue { blocks, bytes: 0, limit: max_bytes }), max_bytes }
    }

    /// Returns `size` rounded up by less than an eighth, so that messages of similar sizes use the same blocks.
    ///
    /// Returns `None` if such a block is too large to be retained.
    pub(crate) fn class_of(&self, size: usize) -> Option<usize> {
        let class = size.next_multiple_of(1 << size.ilog2().saturating_sub(3));
        (class <= self.max_bytes).then_some(class)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the newest block of `class`, which is the most likely to be in the processor's cache.
    pub(crate) fn take(&self, class: usize) -> Option<NonNull<u8>> {
        let mut queue = self.lock();
        let index = queue.blocks.iter().rposition(|block| block.class == class)?;
        queue.remove(index)
    }

    /// Retains a block if that is allowed. Passes the blocks that are given up to `free`.
    pub(crate) fn put(&self, address: NonNull<u8>, class: usize, mut free: impl FnMut(NonNull<u8>)) {
        let Some(mut queue) = self.make_room(class, &mut free) else { return free(address) };
        queue.bytes += class;
        queue.blocks.push_back(Block { address, class });
    }

    /// Sets whether any blocks are retained. Passes the blocks that are given up to `free`.
    pub(crate) fn allow(&self, is_allowed: bool, free: impl FnMut(NonNull<u8>)) {
        self.lock().limit = if is_allowed { self.max_bytes } else { 0 };
        drop(self.make_room(0, free));
    }

    /// Frees the oldest blocks until `bytes` more fit. Returns `None` if they do not fit in an empty queue.
    fn make_room(&self, bytes: usize, mut free: impl FnMut(NonNull<u8>)) -> Option<MutexGuard<'_, Queue>> {
        loop {
            let mut queue = self.lock();
            if queue.bytes + bytes <= queue.limit {
                return Some(queue);
            }

            // Freeing makes a system call, for which other threads should not wait.
            let oldest = queue.remove(0)?;
            drop(queue);
            free(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZero;

    use super::*;

    fn block(number: usize) -> NonNull<u8> {
        NonNull::without_provenance(NonZero::<usize>::MIN.saturating_add(number))
    }

    #[test]
    fn the_oldest_blocks_make_room_and_the_newest_are_reused() {
        let spare = SpareBlocks::new(100, 10);
        let mut freed = Vec::new();
        for (number, class) in [10, 20, 20, 20, 60].into_iter().enumerate() {
            spare.put(block(number), class, |oldest| freed.push(oldest));
        }

        assert_eq!(freed, [block(0), block(1)]);
        let taken = [10, 20, 20, 20, 60].map(|class| spare.take(class));
        assert_eq!(taken, [None, Some(block(3)), Some(block(2)), None, Some(block(4))]);
        assert_eq!(spare.lock().bytes, 0);
    }

    #[test]
    fn no_block_is_retained_while_that_is_not_allowed() {
        let spare = SpareBlocks::new(100, 10);
        let mut freed = Vec::new();
        spare.put(block(0), 10, |block| freed.push(block));
        spare.allow(false, |block| freed.push(block));
        assert_eq!(freed, [block(0)]);

        spare.put(block(1), 10, |block| freed.push(block));
        spare.allow(true, |block| freed.push(block));
        spare.put(block(2), 10, |block| freed.push(block));
        assert_eq!(freed, [block(0), block(1)]);
        assert_eq!([spare.take(10), spare.take(10)], [Some(block(2)), None]);
    }

    #[test]
    fn a_class_covers_similar_sizes_up_to_the_limit() {
        let spare = SpareBlocks::new(2_048, 10);
        let classes = [1_024, 1_025, 1_152, 2_048, 2_049].map(|size| spare.class_of(size));
        assert_eq!(classes, [Some(1_024), Some(1_152), Some(1_152), Some(2_048), None]);
    }
}
