//! The settings that all dispatchers of a broker share.

use std::num::NonZeroUsize;

use folio_sync::Arc;
use folio_sync::atomic::{AtomicUsize, Ordering};

use crate::memory::Memory;

/// How subscriptions choose among their consumers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsumerSelection {
    /// Whether `Key_Shared` splits ranges, instead of using consistent hashing.
    pub(crate) splits_ranges: bool,
    /// Whether Failover uses consistent hashing for a partition, instead of its index.
    pub(crate) hashes_partitions: bool,
}

pub(crate) struct DispatchSettings {
    pub(super) selection: ConsumerSelection,
    /// Counts the queues of all dispatchers and clients, even if the broker has no budget.
    pub(crate) queue_memory: Arc<Memory>,
    /// Replaces the `read_batch` of every subscription, unless it is 0.
    read_batch: AtomicUsize,
}

// Relaxed throughout: the batch size publishes no other data.
impl DispatchSettings {
    pub(crate) fn new(selection: ConsumerSelection, queue_memory: Arc<Memory>) -> Self {
        Self { selection, queue_memory, read_batch: AtomicUsize::new(0) }
    }

    pub(crate) fn override_read_batch(&self, entries: Option<NonZeroUsize>) {
        self.read_batch.store(entries.map_or(0, NonZeroUsize::get), Ordering::Relaxed);
    }

    /// Returns the maximum number of entries per read, for a subscription whose options have `requested`.
    pub(super) fn read_batch(&self, requested: usize) -> usize {
        match self.read_batch.load(Ordering::Relaxed) {
            0 => requested.max(1),
            entries => entries,
        }
    }
}
