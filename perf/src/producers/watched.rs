//! State shared between the producer threads, their receipt callbacks and the run loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use folio_broker::{CloseReason, ProducerListener, PublishError, Published, Stored};
use folio_sync::time::Instant;

/// A producer's publish receipts, written by the receipt callback and read by the driver thread.
#[derive(Debug)]
pub(super) struct Acks {
    /// Number of completed entries. Entries complete in order.
    pub(super) told: AtomicU64,
    /// Ring buffer of completion times in nanoseconds, indexed by [`slot`].
    pub(super) at_nanos: Box<[AtomicU64]>,
}

/// The receipt callback of one producer.
pub(crate) struct Hears {
    pub(super) acks: Arc<CachePadded<Acks>>,
    /// Shifting a sequence ID right by this many bits gives the entry number.
    pub(super) shift: u32,
    pub(super) watched: Arc<Watched>,
}

impl Hears {
    /// Records that the entries with the ascending IDs `sequences` completed at `at`.
    #[inline]
    pub(crate) fn complete(&self, sequences: impl Iterator<Item = u64>, at: Instant) {
        let mut told = None;
        for sequence in sequences {
            let entry = sequence >> self.shift;
            self.acks.at_nanos[slot(entry, self.acks.at_nanos.len())].store(at.as_nanos(), Ordering::Relaxed);
            told = Some(entry + 1);
        }
        if let Some(told) = told {
            self.acks.told.store(told, Ordering::Release);
        }
    }
}

impl ProducerListener for Hears {
    fn published(&self, sequence: u64, told: Result<Published, PublishError>, at: Instant) {
        if told.is_err() {
            self.watched.failed.fetch_add(1, Ordering::Relaxed);
        }
        self.complete(std::iter::once(sequence), at);
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, at: Instant) {
        self.complete(stored.map(|(sequence, _)| sequence), at);
    }

    fn closed(&self, why: CloseReason) {
        if why != CloseReason::ByOwner {
            self.watched.closed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns the index of `entry` in a ring buffer. `slots` must be a power of two.
pub(super) fn slot(entry: u64, slots: usize) -> usize {
    usize::try_from(entry & (slots as u64 - 1)).unwrap_or(0)
}

/// Producer counters that the run loop reads, and the stop signal that it sets.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    /// Number of messages stored, per producer thread.
    pub(crate) stored: Box<[CachePadded<AtomicU64>]>,
    /// Number of failed publishes.
    pub(crate) failed: AtomicU64,
    /// Producers that the broker closed.
    pub(crate) closed: AtomicU64,
    orders: AtomicU8,
}

/// Signals producers to stop sending and wait for in-flight messages.
pub(super) const HALT: u8 = 1;
/// Signals producers to stop without waiting for in-flight messages.
pub(super) const LEAVE: u8 = 2;

impl Watched {
    pub(crate) fn new(threads: usize) -> Self {
        Self { stored: (0..threads).map(|_| CachePadded::default()).collect(), ..Self::default() }
    }

    /// Returns the total number of messages stored.
    pub(crate) fn stored(&self) -> u64 {
        self.stored.iter().map(|stored| stored.load(Ordering::Relaxed)).sum()
    }

    pub(super) fn orders(&self) -> u8 {
        self.orders.load(Ordering::Relaxed)
    }

    pub(crate) fn halt(&self) {
        self.orders.fetch_max(HALT, Ordering::Relaxed);
    }

    pub(crate) fn leave(&self) {
        self.orders.fetch_max(LEAVE, Ordering::Relaxed);
    }
}
