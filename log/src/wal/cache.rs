//! The cache of the newest entries of all logs.
//!
//! A cached entry never changes: once an append does not continue its log's run, the log starts a run with a new
//! key. Truncated entries are left to eviction, because they share a buffer with the rest of their append, and
//! removing only some would free no memory.
//!
//! Many logs are read only after a restart. Caching them would evict the entries of others, and make each append copy
//! its entries to memory that the processor has not cached. A log is therefore cached only for a while after a read.

use std::ops::Range;

use bytes::Bytes;
use folio_range_cache::RangeCache;
use folio_sync::atomic::{AtomicI64, Ordering};

use super::operation::Operation;
use super::read::Collector;

/// The maximum number of entries in one read of the cache, which cannot stop at a number of bytes.
const MAX_READ_ENTRIES: u64 = 256;
/// The number of entries from which an append gains by creating a writer. Each log would retain a page with its own.
const MIN_WRITER_ENTRIES: u64 = 8;
/// The payload bytes of a log that are cached without a read in between.
const MAX_UNREAD_BYTES: usize = 4 << 20;

/// The consecutive appends of a log that are cached under one key.
#[derive(Clone, Default)]
pub(crate) struct CachedRun {
    key: i64,
    indexes: Range<u64>,
    /// The payload bytes that were cached since the last read of the log.
    unread_bytes: usize,
}

impl CachedRun {
    pub(crate) fn note_read(&mut self) {
        self.unread_bytes = 0;
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        self.indexes.contains(&index)
    }

    fn position(&self, index: u64) -> (i64, i64) {
        (self.key, (index - self.indexes.start).cast_signed())
    }
}

pub(crate) struct Cache {
    entries: RangeCache<Bytes>,
    next_key: AtomicI64,
}

impl Cache {
    pub(crate) fn new(bytes: u64) -> Self {
        Self { entries: RangeCache::with_budget(bytes), next_key: AtomicI64::new(0) }
    }

    /// Adds the entries of a stored append to its log's `run`.
    pub(crate) fn insert(&self, run: &mut CachedRun, append: &Operation) {
        let indexes = append.entry_indexes();
        if run.indexes.is_empty() || run.indexes.end != indexes.start {
            // Relaxed: keys need only be distinct.
            run.key = self.next_key.fetch_add(1, Ordering::Relaxed);
            run.indexes.start = indexes.start;
        }
        run.indexes.end = indexes.end;

        // Any one entry of an append that exceeds the budget would retain its whole buffer.
        let bytes = append.payloads.bytes.len();
        if run.unread_bytes >= MAX_UNREAD_BYTES || bytes as u64 > self.entries.budget() {
            return;
        }

        run.unread_bytes += bytes;
        let payloads = append.payloads.slices(0);

        // An entry that is not cached is read from the disk.
        if indexes.end - indexes.start >= MIN_WRITER_ENTRIES {
            let first = indexes.start - run.indexes.start;
            let _cached = self.entries.writer(run.key.cast_unsigned()).append(first, payloads);
        } else {
            for (index, payload) in indexes.zip(payloads) {
                let _cached = self.entries.put(run.position(index), payload);
            }
        }
    }

    /// Collects the entries in `range` until `collector` is full. Returns `false` if one of them is not cached.
    pub(crate) fn read(&self, run: &CachedRun, mut range: Range<u64>, collector: &mut Collector) -> bool {
        while !range.is_empty() && !collector.is_full() {
            let count = (range.end - range.start).min(MAX_READ_ENTRIES) as usize;
            let payloads = self.entries.contiguous(run.position(range.start), count);
            if payloads.is_empty() {
                return false;
            }

            collector.entries.reserve(payloads.len());
            for payload in payloads {
                collector.offer(range.start, payload);
                range.start += 1;
            }
        }
        true
    }
}
