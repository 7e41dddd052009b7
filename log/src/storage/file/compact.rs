//! Compaction: moving the live records of sparse segments to the active one.
//!
//! The writer thread compacts in short steps between batches. A step reads part of the sparsest sealed
//! segment, appends a `Moved` copy of each live record, syncs, and only then updates the index. The segment
//! is freed with its last record.
//!
//! A crash leaves each entry in its old segment, its new one, or both. Recovery uses the newest copy, so no
//! progress is stored. A read that fails because its segment was freed looks the entry up again.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::Instant;

use super::files::read_error;
use super::locations::SegmentUsage;
use super::record::{ALIGN, DecodeError, Record};
use super::segment::{DATA_OFFSET, Segment, candidate_offsets};
use super::segment_pool::Reserve;
use super::writer::LogWriter;
use super::{FileOptions, snapshot};
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile};

/// How long a sparse segment is left alone. Consumers that keep up empty it sooner, and nothing is copied.
const COMPACTION_DELAY: Duration = Duration::from_secs(1);
/// With more sparse segments than this, compaction starts without the delay.
const MAX_DELAYED_SEGMENTS: usize = 3;
/// The number of bytes that a step reads. It reads more after a large batch, to keep up with appends.
const MIN_STEP_BYTES: usize = 256 << 10;
const MAX_STEP_BYTES: usize = 16 << 20;
/// From this many segments on, a store reserves the space to compact a mostly live one.
const MIN_SEGMENTS_TO_SQUEEZE: usize = 8;

/// Decides which segment is compacted, and when.
pub(super) struct CompactionState {
    /// Set when a roll or a deletion may have changed which segments are sparse.
    pub(super) is_queue_stale: bool,
    /// Whether a ledger may have been deleted since `squeezed_generation` was set.
    pub(super) has_deletions: bool,
    /// The segments up to this one are compacted even for a small gain, because they have filled the disk.
    ///
    /// Only a deletion advances it, so a full store does not move the same entries again and again.
    squeezed_generation: u64,
    /// The number of segments that were indexed in memory when the queue was last refreshed.
    recent_segments: usize,
    /// The generations of the sparse segments, sparsest last, and when each is due.
    queue: Vec<(u64, Instant)>,
    /// The earliest time for another step after a failed write.
    retry_at: Instant,
    /// The earliest time for another step on a segment that could not be read, by generation.
    read_retry_at: HashMap<u64, Instant>,
    /// Segments with a live record that is damaged, or too large for the current segment size.
    immovable: HashSet<u64>,
}

impl Default for CompactionState {
    fn default() -> Self {
        Self {
            is_queue_stale: true,
            has_deletions: true,
            squeezed_generation: 0,
            recent_segments: 0,
            queue: Vec::new(),
            retry_at: Instant::ORIGIN,
            read_retry_at: HashMap::new(),
            immovable: HashSet::new(),
        }
    }
}

/// The live part of a segment that is being compacted.
struct CompactionSource {
    segment: Arc<Segment>,
    generation: u64,
    live_bytes: usize,
    /// The offsets between which all live records lie.
    range: Range<u32>,
}

impl<D: Directory> LogWriter<D> {
    /// Returns the number of bytes that appends can use in a segment of the given size.
    fn usable_bytes(&self, segment_bytes: u64) -> usize {
        let segment_bytes = u32::try_from(segment_bytes).unwrap_or(u32::MAX);
        let reserve =
            FileOptions { segment_bytes, ..self.shared.options }.control_reserve(self.table.ledgers.len());
        (segment_bytes as usize)
            .saturating_sub(DATA_OFFSET as usize + snapshot::encoded_len(&self.table) + reserve)
    }

    /// Returns the live size below which a segment is sparse.
    ///
    /// With default options this is just over half the file. It is relative to the capacity so that the
    /// segments that compaction fills are never sparse themselves.
    pub(super) fn sparse_threshold(&self, segment_bytes: u64) -> usize {
        self.usable_bytes(segment_bytes) / 20 * 11
    }

    /// Returns the live size below which a segment is sparse on a full disk.
    fn squeeze_threshold(&self, segment_bytes: u64) -> usize {
        self.usable_bytes(segment_bytes) / 8 * 7
    }

    pub(super) fn reserves_for_squeezing(&self) -> bool {
        // A store with an archive has whole segments in reserve.
        self.reserved_segments() == 0 && self.compaction.recent_segments >= MIN_SEGMENTS_TO_SQUEEZE
    }

    /// Returns the space that appends leave for compaction in the last segment that fits on the disk.
    pub(super) fn compaction_reserve(&self) -> usize {
        let size = self.active.size.into();
        if self.reserves_for_squeezing() { self.squeeze_threshold(size) } else { self.sparse_threshold(size) }
    }

    /// Runs a step if one is due, after a batch of `appended_bytes`. Returns the time until the next, if any.
    pub(super) fn compact_if_due(&mut self, now: Instant, appended_bytes: usize) -> Option<Duration> {
        if self.failure.is_some() {
            return None;
        }
        self.refresh_compaction_queue(now);
        let CompactionState { queue, retry_at, read_retry_at, .. } = &self.compaction;
        let is_urgent = self.segment_pool.is_exhausted || queue.len() > MAX_DELAYED_SEGMENTS;
        let due = |&(generation, delayed): &(u64, Instant)| {
            let earliest =
                read_retry_at.get(&generation).copied().unwrap_or(if is_urgent { now } else { delayed });
            (generation, earliest.max(now).max(*retry_at))
        };
        let (generation, due) = queue.iter().rev().map(due).min_by_key(|&(_, due)| due)?;
        if due > now {
            return Some(due.since(now));
        }
        let step = appended_bytes.saturating_mul(2).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES);
        match self.with_reserve(Reserve::AllButOne, |writer| writer.compact_step(generation, step)) {
            Ok(_) => {}
            Err(error @ StoreError::ReadFailed(_)) => {
                tracing::warn!(%error, "cannot compact a segment now");
                self.compaction.read_retry_at.insert(generation, now + 10 * COMPACTION_DELAY);
            }
            // Appends report a full or failed store.
            Err(_) => self.compaction.retry_at = now + COMPACTION_DELAY,
        }
        Some(Duration::ZERO)
    }

    /// Runs a step that is small enough to stop inside the smallest segment.
    ///
    /// Returns whether it moved entries.
    #[cfg(feature = "test-util")]
    pub(super) fn compact_now(&mut self) -> bool {
        self.refresh_compaction_queue(Instant::ORIGIN);
        while let Some(&(generation, _)) = self.compaction.queue.last().filter(|_| self.failure.is_none()) {
            let moved = self.compact_step(generation, 4096);
            self.remove_free_segments(1);
            if moved != Ok(false) {
                return moved.is_ok();
            }
        }
        false
    }

    /// Rolls to a small segment if a full disk has no other way to empty a sparse one.
    ///
    /// Nothing may be staged.
    ///
    /// This applies if the garbage is in the active segment, or if the active segment has no space reserved
    /// for compaction because an earlier release filled it.
    pub(super) fn roll_to_small_segment(&mut self) -> Result<(), StoreError> {
        let state = self.shared.state.lock();
        let sealed = state.index.segments.range(..self.active.generation);
        let sealed = sealed
            .filter(|&(&generation, usage)| self.is_sparse(generation, usage))
            .map(|(_, usage)| usage.live_bytes)
            .min();
        let active = state.index.segments.get(&self.active.generation).map_or(0, |usage| usage.live_bytes);
        drop(state);
        let options = &self.shared.options;
        let ledgers = self.table.ledgers.len();
        if self.active.size < options.segment_bytes
            || sealed.is_some_and(|live| self.fits(live, options.min_reserve(ledgers)))
        {
            return Err(StoreError::Full);
        }
        let start = DATA_OFFSET as usize + snapshot::encoded_len(&self.table);
        let is_mostly_garbage =
            start + 2 * active + options.segment_bytes as usize / 16 < self.active.write_offset as usize;
        let live =
            sealed.into_iter().chain(is_mostly_garbage.then_some(active)).min().ok_or(StoreError::Full)?;
        let bytes = u32::try_from((start + live + options.control_reserve(ledgers)).next_multiple_of(4096));
        let (segment, file) = self.allocate_segment_of(bytes.map_err(|_| StoreError::Full)?)?;
        self.roll_to(segment, file, false)
    }

    fn is_sparse(&self, generation: u64, usage: &SegmentUsage) -> bool {
        let threshold = if generation <= self.compaction.squeezed_generation {
            self.squeeze_threshold(usage.segment.size)
        } else {
            self.sparse_threshold(usage.segment.size)
        };

        usage.live_bytes < threshold
            && !self.compaction.immovable.contains(&generation)
            && generation > self.schedule.wanted_generation
            && !self.archiver.is_archiving(generation)
    }

    fn refresh_compaction_queue(&mut self, now: Instant) {
        if self.segment_pool.is_exhausted && std::mem::take(&mut self.compaction.has_deletions) {
            self.compaction.squeezed_generation = self.active.generation;
            self.compaction.is_queue_stale = true;
        }
        if !std::mem::take(&mut self.compaction.is_queue_stale) {
            return;
        }
        let known: HashMap<_, _> = self.compaction.queue.drain(..).collect();
        let state = self.shared.state.lock();
        self.compaction.recent_segments = state.index.segments.len();

        let mut sparse: Vec<_> = state.index.segments.range(..self.active.generation).collect();
        sparse.retain(|&(&generation, usage)| self.is_sparse(generation, usage));
        sparse.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.live_bytes));
        let due = |generation| known.get(generation).copied().unwrap_or(now + COMPACTION_DELAY);
        self.compaction
            .queue
            .extend(sparse.into_iter().map(|(generation, _)| (*generation, due(generation))));
    }

    /// Moves the live records in about `step` bytes of a segment.
    ///
    /// Returns `false`, and removes the segment from the queue, if there is nothing more to move.
    fn compact_step(&mut self, generation: u64, mut step: usize) -> Result<bool, StoreError> {
        while let Some(source) = self.compaction_source(generation) {
            // A segment that cannot be finished would use up the reserve and free nothing.
            if !self.fits(source.live_bytes, self.shared.options.min_reserve(self.table.ledgers.len())) {
                self.ensure_free_segment()?;
            }
            let mut bytes = vec![0; step.min(source.range.len())];
            let file = self.shared.files.get_or_open(&source.segment);
            let read = file.and_then(|file| file.read_at(source.range.start.into(), &mut bytes));
            read.map_err(|error| read_error(&source.segment.name, &error))?;
            if self.stage_live_records(&source, &bytes)? {
                return self.commit().map(|()| true);
            }
            if bytes.len() == source.range.len() {
                let file = &source.segment.name;
                tracing::warn!(file, "cannot compact a segment: a record is damaged or too large");
                self.compaction.immovable.insert(generation);
                break;
            }
            // The next live record ends after the bytes that were read.
            step = step.saturating_mul(2);
        }
        self.compaction.queue.retain(|&(queued, _)| queued != generation);
        Ok(false)
    }

    fn compaction_source(&self, generation: u64) -> Option<CompactionSource> {
        let state = self.shared.state.lock();
        let usage = state.index.segments.get(&generation)?;
        let ranges = state.index.segment_runs(generation).map(|(_, run)| run.start_offset()..run.end_offset);
        let range = ranges.reduce(|all, run| all.start.min(run.start)..all.end.max(run.end))?;
        Some(CompactionSource {
            segment: Arc::clone(&usage.segment),
            generation,
            live_bytes: usage.live_bytes,
            range,
        })
    }

    /// Stages copies of the live records in `bytes`, the start of the source's range.
    ///
    /// Returns whether it found any.
    fn stage_live_records(&mut self, source: &CompactionSource, bytes: &[u8]) -> Result<bool, StoreError> {
        // A larger record could seal a segment that is still sparse, which would then be moved again.
        let segment_bytes = self.shared.options.segment_bytes.into();
        let max_size = self.usable_bytes(segment_bytes) - self.sparse_threshold(segment_bytes);
        let offset = |at: usize| source.range.start + u32::try_from(at).expect("segment offsets fit in u32");
        // The entry after each staged record. Runs shrink from the front only, so a damaged record is never
        // skipped and lost.
        let mut successors = HashSet::new();
        let mut at = 0;
        loop {
            let (record, size) = match Record::decode(bytes.get(at..).unwrap_or_default(), source.generation)
            {
                Ok(found) => found,
                Err(DecodeError::Incomplete(_)) => return Ok(!successors.is_empty()),
                Err(_) => {
                    at =
                        candidate_offsets(bytes, source.generation, at + ALIGN).next().unwrap_or(bytes.len());
                    continue;
                }
            };
            let first =
                self.shared.state.lock().index.run_containing(&record, offset(at)).map(|run| run.first_entry);
            if let Some((first, extent)) = first.zip(record.extent(offset(at), offset(at + size)))
                && size <= max_size
                && (successors.remove(&(record.ledger, record.entry)) || first == record.entry)
            {
                successors.insert((record.ledger, extent.entries.end));
                self.stage_move(&record, extent)?;
            }
            at += size;
        }
    }
}
