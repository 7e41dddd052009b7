//! What one producer name has published: its sequence IDs, and its unfinished message or last batch.

use std::collections::VecDeque;
use std::fmt;

use folio_sync::Mutex;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_wire::Entry;

use super::batch::{BatchSummary, sequence_ids};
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

    fn parse(text: &str) -> Option<Self> {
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

/// What a name's sequence ID does not say about its latest entries. No client both batches and chunks.
#[derive(Clone, Copy, Debug)]
pub(super) enum Detail {
    Chunks(ChunkPrefix),
    Batch(BatchSummary),
}

impl Detail {
    pub(super) fn parse(text: &str) -> Option<Self> {
        ChunkPrefix::parse(text).map(Self::Chunks).or_else(|| BatchSummary::parse(text).map(Self::Batch))
    }

    fn chunks(self) -> Option<ChunkPrefix> {
        match self {
            Self::Chunks(prefix) => Some(prefix),
            Self::Batch(_) => None,
        }
    }
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chunks(prefix) => prefix.fmt(f),
            Self::Batch(batch) => batch.fmt(f),
        }
    }
}

#[derive(Default)]
struct Details {
    stored: Option<Detail>,
    /// The value of `stored` after each entry in flight that has a detail.
    in_flight: VecDeque<Detail>,
    /// Whether the name's current producer has pushed the last batch.
    is_own_batch: bool,
}

impl Details {
    fn pushed(&self) -> Option<Detail> {
        self.in_flight.back().copied().or(self.stored)
    }
}

/// The deduplication state of one producer name.
pub(crate) struct Sequences {
    /// The last sequence ID that was pushed to the ledger plus 1, or 0 if there is none.
    pushed: AtomicU64,
    /// The same for the last one that was stored.
    stored: AtomicU64,
    /// Held briefly, and not for entries without a [`Detail`].
    details: Mutex<Details>,
}

// Relaxed throughout: only one producer at a time uses a name, nothing is in flight during a reset, and the
// next producer is admitted under a lock.
impl Sequences {
    pub(super) fn new(next: u64) -> Self {
        Self { pushed: AtomicU64::new(next), stored: AtomicU64::new(next), details: Mutex::default() }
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
        let mut details = self.details.lock();
        let pushed = details.pushed().and_then(Detail::chunks);
        let Some(pushed) = pushed.filter(|pushed| pushed.contains(chunk)) else {
            details.in_flight.push_back(Detail::Chunks(ChunkPrefix::after(pushed, chunk)));
            return DedupStatus::New;
        };
        let is_stored = |stored: ChunkPrefix| stored.checksum == pushed.checksum && stored.contains(chunk);
        let stored = details.stored.and_then(Detail::chunks);
        if stored.is_some_and(is_stored) { DedupStatus::Duplicate } else { DedupStatus::Unknown }
    }

    /// Like [`check_and_advance`](Self::check_and_advance), for a batch that states only its first sequence ID.
    ///
    /// Returns `None`, and records nothing, if the encoded `entry` is not such a batch.
    pub(in crate::publish) fn check_and_advance_batch(&self, entry: &[u8]) -> Option<DedupStatus> {
        let entry = Entry::parse_trusted(entry).ok()?;
        let batch = BatchSummary::of(&entry)?;

        let mut status = self.check_and_advance(batch.sequence.saturating_add(1));
        if status != DedupStatus::New {
            status = self.check_contents(batch, &entry);
        }

        if status == DedupStatus::New {
            let mut details = self.details.lock();
            details.in_flight.push_back(Detail::Batch(batch));
            details.is_own_batch = true;
        }
        Some(status)
    }

    /// Returns the status of a batch whose first message is not new. In doubt, the batch is new.
    #[cold]
    fn check_contents(&self, batch: BatchSummary, entry: &Entry<'_>) -> DedupStatus {
        let ids = sequence_ids(entry);
        let status = ids.iter().flatten().max().map_or(DedupStatus::New, |highest| self.check(*highest));
        if status != DedupStatus::New {
            return status;
        }

        let details = self.details.lock();
        match details.pushed() {
            Some(Detail::Batch(last)) if batch.is_covered_by(last, ids.as_deref(), !details.is_own_batch) => {
                if details.in_flight.is_empty() {
                    DedupStatus::Duplicate
                } else {
                    DedupStatus::Unknown
                }
            }
            _ => DedupStatus::New,
        }
    }

    /// Records that the name has a new producer, which may resend the entries of the previous one.
    pub(super) fn expect_resends(&self) {
        self.details.lock().is_own_batch = false;
    }

    /// Frees the space that the entries in flight have needed.
    pub(super) fn shrink(&self) {
        self.details.lock().in_flight.shrink_to_fit();
    }

    /// Records that the name has a new client, which has nothing to resend. No entry may be in flight.
    ///
    /// Its clock may be behind that of the previous client, so that its batches would otherwise seem to be resent.
    pub(in crate::publish) fn forget_publish_time(&self) {
        if let Some(Detail::Batch(last)) = &mut self.details.lock().stored {
            last.publish_time_ms = 0;
        }
    }

    /// Makes the sequence IDs from `first` on new again. The stored ID follows with the next entry.
    pub(in crate::publish) fn rewind(&self, first: u64) {
        self.pushed.store(self.next_pushed().min(first), Ordering::Relaxed);
    }

    /// Returns the last pushed sequence ID plus 1, or 0 if there is none.
    pub(in crate::publish) fn next_pushed(&self) -> u64 {
        self.pushed.load(Ordering::Relaxed)
    }

    /// Returns the highest sequence ID that was pushed to the ledger, if any.
    pub(crate) fn last(&self) -> Option<u64> {
        self.next_pushed().checked_sub(1)
    }

    /// Returns the last stored sequence ID plus 1, or 0 if there is none.
    #[inline]
    pub(super) fn next_stored(&self) -> u64 {
        self.stored.load(Ordering::Relaxed)
    }

    /// Returns the stored detail, unless it describes a chunked message that is complete.
    pub(super) fn stored_detail(&self, next_stored: u64) -> Option<Detail> {
        let stored = self.details.lock().stored;
        stored.filter(|detail| detail.chunks().is_none_or(|prefix| prefix.sequence >= next_stored))
    }

    /// Records a stored entry whose highest sequence ID is `next - 1`.
    ///
    /// The last entry counts even if it has a lower ID, because a forgotten name can start again from 0.
    #[inline]
    pub(in crate::publish) fn record_stored(&self, next: u64) {
        self.stored.store(next, Ordering::Relaxed);
    }

    /// Records that the oldest entry in flight that has a detail is stored.
    pub(in crate::publish) fn record_stored_detail(&self) {
        let mut details = self.details.lock();
        details.stored = details.in_flight.pop_front();
    }

    pub(super) fn restore_detail(&self, detail: Detail) {
        self.details.lock().stored = Some(detail);
    }

    pub(super) fn replay_chunk(&self, chunk: Chunk) {
        let mut details = self.details.lock();
        let previous = details.stored.and_then(Detail::chunks);
        details.stored = Some(Detail::Chunks(ChunkPrefix::after(previous, chunk)));
    }

    /// Forgets the entries that were pushed and not stored. None may be in flight.
    pub(super) fn reset_to_stored(&self) {
        self.pushed.store(self.next_stored(), Ordering::Relaxed);
        self.details.lock().in_flight.clear();
    }

    /// Forgets all entries. None that was checked may be in flight.
    pub(super) fn clear(&self) {
        self.record_stored(0);
        self.details.lock().stored = None;
        self.reset_to_stored();
    }
}
