//! What one producer name has published: its sequence IDs, and the chunks of its unfinished message.

use std::collections::VecDeque;
use std::fmt;

use folio_sync::Mutex;
use folio_sync::atomic::{AtomicU64, Ordering};

use crate::publish::chunk::Chunk;

/// The result of checking an entry for duplication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupStatus {
    New,
    Duplicate,
    Unknown,
}

/// The first chunks of a message, written as `sequence:count:checksum`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkPrefix {
    sequence: u64,
    count: u32,
    /// The checksum of chunk 0. A restarted application gives a different message the same sequence ID, and
    /// consumers must not join chunks of the two.
    checksum: u32,
}

impl ChunkPrefix {
    /// Returns the prefix that ends with `chunk`, which follows `previous`.
    fn after(previous: Option<Self>, chunk: Chunk) -> Self {
        let continued = previous.filter(|previous| previous.sequence == chunk.sequence && chunk.id > 0);
        let checksum = continued.map_or(chunk.checksum, |previous| previous.checksum);
        Self { sequence: chunk.sequence, count: chunk.id + 1, checksum }
    }

    fn contains(self, chunk: Chunk) -> bool {
        self.sequence == chunk.sequence
            && chunk.id < self.count
            && (chunk.id > 0 || chunk.checksum == self.checksum)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (sequence, rest) = text.split_once(':')?;
        let (count, checksum) = rest.split_once(':')?;
        Some(Self {
            sequence: sequence.parse().ok()?,
            count: count.parse().ok()?,
            checksum: checksum.parse().ok()?,
        })
    }
}

impl fmt::Display for ChunkPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.sequence, self.count, self.checksum)
    }
}

#[derive(Default)]
struct Chunks {
    stored: Option<ChunkPrefix>,
    /// The value of `stored` after each chunk in flight.
    in_flight: VecDeque<ChunkPrefix>,
}

/// The deduplication state of one producer name.
pub(crate) struct Sequences {
    /// The last sequence ID that was pushed to the ledger plus 1, or 0 if there is none.
    pushed: AtomicU64,
    /// The same for the last one that was stored.
    stored: AtomicU64,
    /// Held briefly, and only for chunks other than the last of their message.
    chunks: Mutex<Chunks>,
}

// Relaxed throughout: only one producer at a time uses a name, nothing is in flight during a reset, and the
// next producer is admitted under a lock.
impl Sequences {
    pub(super) fn new(next: u64) -> Self {
        Self { pushed: AtomicU64::new(next), stored: AtomicU64::new(next), chunks: Mutex::default() }
    }

    /// Returns the status of an entry, and records the entry as pushed if it is new.
    ///
    /// `next` is its highest sequence ID plus 1. That ID decides, because a batch is stored or discarded as a whole,
    /// and one that starts with duplicates can end with new messages.
    #[inline]
    pub(crate) fn check_and_advance(&self, next: u64) -> DedupStatus {
        let status = self.check(next - 1);
        if status == DedupStatus::New {
            self.pushed.store(next, Ordering::Relaxed);
        }
        status
    }

    #[inline]
    fn check(&self, sequence: u64) -> DedupStatus {
        if sequence >= self.pushed.load(Ordering::Relaxed) {
            DedupStatus::New
        } else if sequence < self.next_stored() {
            DedupStatus::Duplicate
        } else {
            DedupStatus::Unknown
        }
    }

    /// Like [`check_and_advance`](Self::check_and_advance), for a chunk that is not the last of its message.
    pub(in crate::publish) fn check_and_advance_chunk(&self, chunk: Chunk) -> DedupStatus {
        let status = self.check(chunk.sequence);
        if status != DedupStatus::New {
            return status;
        }
        let mut chunks = self.chunks.lock();
        let pushed = chunks.in_flight.back().copied().or(chunks.stored);
        let Some(pushed) = pushed.filter(|pushed| pushed.contains(chunk)) else {
            chunks.in_flight.push_back(ChunkPrefix::after(pushed, chunk));
            return DedupStatus::New;
        };
        let is_stored = |stored: ChunkPrefix| stored.checksum == pushed.checksum && stored.contains(chunk);
        if chunks.stored.is_some_and(is_stored) { DedupStatus::Duplicate } else { DedupStatus::Unknown }
    }

    /// Returns the highest sequence ID that was pushed to the ledger, if any.
    pub(crate) fn last(&self) -> Option<u64> {
        self.pushed.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Returns the last stored sequence ID plus 1, or 0 if there is none.
    #[inline]
    pub(super) fn next_stored(&self) -> u64 {
        self.stored.load(Ordering::Relaxed)
    }

    /// Returns the stored chunks of a message whose last chunk is not stored.
    pub(super) fn unfinished(&self, next_stored: u64) -> Option<ChunkPrefix> {
        self.chunks.lock().stored.filter(|prefix| prefix.sequence >= next_stored)
    }

    /// Records a stored entry whose highest sequence ID is `next - 1`.
    ///
    /// The last entry counts even if it has a lower ID, because a forgotten name can start again from 0.
    #[inline]
    pub(in crate::publish) fn record_stored(&self, next: u64) {
        self.stored.store(next, Ordering::Relaxed);
    }

    /// Records that the oldest chunk in flight is stored.
    #[cold]
    pub(in crate::publish) fn record_stored_chunk(&self) {
        let mut chunks = self.chunks.lock();
        chunks.stored = chunks.in_flight.pop_front();
    }

    pub(super) fn restore_chunks(&self, prefix: ChunkPrefix) {
        self.chunks.lock().stored = Some(prefix);
    }

    pub(super) fn replay_chunk(&self, chunk: Chunk) {
        let mut chunks = self.chunks.lock();
        chunks.stored = Some(ChunkPrefix::after(chunks.stored, chunk));
    }

    /// Forgets the entries that were pushed and not stored. None may be in flight.
    pub(super) fn reset_to_stored(&self) {
        self.pushed.store(self.next_stored(), Ordering::Relaxed);
        self.chunks.lock().in_flight.clear();
    }

    /// Forgets all entries. None that was checked may be in flight.
    pub(super) fn clear(&self) {
        self.record_stored(0);
        self.chunks.lock().stored = None;
        self.reset_to_stored();
    }
}
