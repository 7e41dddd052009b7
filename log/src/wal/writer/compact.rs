//! Compaction: deciding which sparse segments to [merge](super::merge), and when.
//!
//! Logs share segments, so one that is rarely truncated would otherwise retain the removed entries of all others.
//!
//! # Invariants
//! A segment's *excess* is its size minus twice that of a packed copy. Each merge lowers the total size, and a packed
//! segment has no excess, so compaction ends.
//!
//! - **An idle store has an excess of at most four new segments.** Above that, segments with an excess are merged. The
//!   only ones left out are those that a read or a backup retains, and those with an unreadable entry.
//! - **A commit fails on a full disk only once no segment is an eighth larger than its packed copy**, with the same
//!   exceptions. The [reserves](super::reserves) ensure that each of them can be merged, unless it is oversized.

use std::collections::BTreeMap;

use folio_sync::Arc;

use super::Writer;
use super::merge::{Merge, MergeError, STEP_BYTES};
use super::roll::Losses;
use super::space::Demand;
use crate::storage::StoreError;
use crate::wal::format::segment::{Segment, packed_size};
use crate::wal::format::snapshot::UsedSegment;
use crate::wal::registry::SharedLog;

/// The excess, in new segments, up to which nothing is merged. The segment that a merge seals and the one that it
/// starts can each have two, and the oldest segment of a log that is truncated in order becomes free by itself.
const MAX_EXCESS_SEGMENTS: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Routine,
    FullDisk,
}

impl Urgency {
    /// Returns `true` if the space that compacting `segment` frees is worth the writes.
    fn is_sparse(self, segment: &Segment) -> bool {
        let packed = packed_size(segment.live_bytes());
        match self {
            Self::Routine => packed <= segment.size / 2,
            Self::FullDisk => packed <= segment.size / 8 * 7,
        }
    }
}

/// An entry that could not be read.
struct Obstacle {
    log: Arc<SharedLog>,
    index: u64,
}

#[derive(Default)]
pub(super) struct Compaction {
    merge: Option<Merge>,
    /// What keeps segments from being merged, by their salts.
    obstacles: BTreeMap<u64, Obstacle>,
    /// Set for a while after the disk has refused the writes of a merge, so that commits fail without repeating it.
    pub(super) is_stuck: bool,
}

impl Writer {
    /// Returns the sealed segments that a merge could free.
    fn mergeable_segments(&self) -> impl Iterator<Item = &Segment> {
        let has_obstacle = |segment: &Segment| {
            self.compaction.obstacles.get(&segment.salt).is_some_and(|Obstacle { log, index }| {
                let spans = &log.state.lock().contents.spans;
                let span = spans.starting_at(*index).next();
                span.is_some_and(|span| span.indexes.contains(index) && span.segment.salt == segment.salt)
            })
        };
        let sealed = self.sealed.iter().map(|used| &*used.segment);
        sealed.filter(move |segment| segment.live_bytes() > 0 && !has_obstacle(segment))
    }

    /// Returns `true` if the segments have too much excess for a store that is about to store `demand`.
    pub(super) fn is_compaction_due(&self, demand: Demand) -> bool {
        let mut size = 0;
        let mut max_size = MAX_EXCESS_SEGMENTS * self.desired_segment_bytes(demand);
        for segment in self.mergeable_segments().chain([&*self.active.used.segment]) {
            size += segment.size;
            max_size += 2 * packed_size(segment.live_bytes());
        }
        size > max_size
    }

    pub(super) fn has_merge(&self) -> bool {
        self.compaction.merge.is_some()
    }

    /// Copies about `max_bytes` of entries, if compaction is due. Returns `true` if more may be.
    pub(super) fn compact(&mut self, max_bytes: u64) -> Result<bool, StoreError> {
        for _ in 0..max_bytes.div_ceil(STEP_BYTES) {
            if !self.ensure_routine_merge()? {
                return Ok(false);
            }
            self.advance_merge(Demand::NOTHING)?;
        }
        Ok(true)
    }

    /// Completes the merge that is in progress or due, if there is one. A close would otherwise discard its work.
    pub(super) fn finish_routine_merge(&mut self) -> Result<(), StoreError> {
        self.ensure_routine_merge()?;
        self.finish_merge(Demand::NOTHING)
    }

    /// Starts a merge if one is due. Returns `true` if one is in progress.
    fn ensure_routine_merge(&mut self) -> Result<bool, StoreError> {
        if self.has_merge() {
            return Ok(true);
        }

        // A burst can leave an active segment that is far larger than the store needs.
        let active = &self.active.used.segment;
        let max_size = 2 * (packed_size(active.live_bytes()) + self.desired_segment_bytes(Demand::NOTHING));
        if active.size > max_size && self.is_compaction_due(Demand::NOTHING) {
            self.roll(Demand::NOTHING, Losses::Retain)?;
        }
        Ok(self.is_compaction_due(Demand::NOTHING) && self.start_merge(Urgency::Routine)?)
    }

    /// Frees space and repeats a `commit` that has found the disk full, until it succeeds or nothing can be freed.
    pub(super) fn retry_on_full_disk(
        &mut self,
        commit: impl Fn(&mut Self) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.active.is_retired {
            self.roll(Demand::RECLAIM, Losses::Retain)?;
        }
        self.ensure_head_is_current()?;
        self.release_unused_segments()?;

        // On a copy-on-write file system, each attempt can start a segment that it then fails to write.
        let mut may_replace_active = true;
        loop {
            match commit(self) {
                Err(StoreError::Full) => {}
                result => return result,
            }
            if self.merge_for_full_disk()? {
                continue;
            }

            let active = &self.active.used.segment;
            let is_worthwhile =
                Urgency::FullDisk.is_sparse(active) && active.size > 2 * self.state_reserve(0);
            if !(is_worthwhile && std::mem::take(&mut may_replace_active)) {
                return Err(StoreError::Full);
            }
            self.roll(Demand::RECLAIM, Losses::Retain)?;
        }
    }

    /// Runs one merge to its end. Returns `false` if none is possible.
    fn merge_for_full_disk(&mut self) -> Result<bool, StoreError> {
        if self.compaction.is_stuck {
            return Ok(false);
        }
        if !self.has_merge() {
            match self.start_merge(Urgency::FullDisk) {
                Ok(true) => {}
                Ok(false) | Err(StoreError::Full) => return Ok(false),
                Err(error) => return Err(error),
            }
        }

        self.finish_merge(Demand::RECLAIM).inspect_err(|_| {
            self.compaction.is_stuck = true;
            self.schedule.retry_later();
        })?;
        Ok(true)
    }

    /// Makes all segments candidates again, after something that kept entries from moving may have passed.
    pub(super) fn reconsider_segments(&mut self) {
        for (name, log) in std::mem::take(&mut self.unmeasurable) {
            // The log may have been deleted since, and a new one may have its name.
            self.truncated.entry(name).or_insert(log);
        }
        self.compaction.obstacles.clear();
        self.compaction.is_stuck = false;
    }

    /// Returns the segments for the next merge. Any prefix of them frees space too.
    fn select_sources(&self, urgency: Urgency) -> Vec<&Segment> {
        let mut segments: Vec<_> = self.mergeable_segments().collect();
        segments.sort_by_key(|segment| segment.live_bytes());
        let (sparse, dense): (Vec<_>, Vec<_>) =
            segments.into_iter().partition(|segment| urgency.is_sparse(segment));

        // A routine merge must take more than the segment that the last one has sealed, or it could repeat for ever. On
        // a full disk, the target must not need a larger reserve.
        let desired = self.desired_segment_bytes(Demand::NOTHING);
        let (min_bytes, capacity) = match urgency {
            Urgency::Routine => (desired / 2, desired),
            Urgency::FullDisk => (1, desired.min(self.max_sealed_live_bytes)),
        };

        let mut sources = Vec::new();
        let mut bytes = 0;
        for segment in sparse {
            if bytes >= min_bytes && bytes + segment.live_bytes() > capacity {
                break;
            }
            sources.push(segment);
            bytes += segment.live_bytes();
        }

        // A slow log leaves a small segment after each merge. Taking those of a similar size along bounds their number,
        // and copies each entry only a few times.
        for segment in dense {
            if segment.live_bytes() > 2 * bytes || bytes + segment.live_bytes() > capacity {
                break;
            }
            sources.push(segment);
            bytes += segment.live_bytes();
        }
        sources
    }

    /// Returns `false` if no segment is worth merging.
    fn start_merge(&mut self, urgency: Urgency) -> Result<bool, StoreError> {
        // The reserve suffices for one segment, and perhaps for no more.
        let mut sources = self.select_sources(urgency);
        while !sources.is_empty() {
            let size = packed_size(sources.iter().map(|segment| segment.live_bytes()).sum());
            match self.free.allocate_for_merge(size, self.reserves(0)) {
                Err(StoreError::Full) if sources.len() > 1 => sources.truncate(sources.len() / 2),
                allocated => {
                    let salts = sources.iter().map(|segment| segment.salt).collect();
                    self.compaction.merge =
                        Some(Merge::new(&self.registry, salts, allocated?, self.store_id));
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn finish_merge(&mut self, demand: Demand) -> Result<(), StoreError> {
        while self.has_merge() {
            self.advance_merge(demand)?;
        }
        Ok(())
    }

    /// Makes one step of the merge in progress. After the last, starts a segment for `demand`, which installs it.
    fn advance_merge(&mut self, demand: Demand) -> Result<(), StoreError> {
        let merge = self.compaction.merge.as_mut().expect("a merge is in progress");
        let stepped = if merge.is_finished() { Ok(()) } else { merge.step(&self.files) };

        if let Err(error) = stepped {
            self.free.add(merge.free);
            self.compaction.merge = None;
            self.restore_reserves()?;
            return self.note_failed_merge(error);
        }
        if merge.is_finished() {
            self.roll(demand, Losses::Retain)?;
            self.restore_reserves()?;
        }
        Ok(())
    }

    /// Makes later merges leave an unreadable segment out. Returns any other error.
    fn note_failed_merge(&mut self, error: MergeError) -> Result<(), StoreError> {
        match error {
            MergeError::Source { salt, log, index, error } => {
                tracing::warn!(%error, "cannot move entries to free their file");
                if error.is_retryable() {
                    self.schedule.retry_later();
                }

                let obstacles = &mut self.compaction.obstacles;
                obstacles.retain(|salt, _| self.sealed.iter().any(|used| used.segment.salt == *salt));
                obstacles.insert(salt, Obstacle { log, index });
                Ok(())
            }
            MergeError::Other(error) => Err(error),
        }
    }

    /// Points the logs to the target of a finished merge. The active segment must be retired, so that nothing is freed.
    pub(super) fn install_finished_merge(&mut self) {
        let Some(merge) = self.compaction.merge.take_if(|merge| merge.is_finished()) else { return };

        // The target is as old as its newest source, which matters to a limited verification.
        let is_source = |used: &UsedSegment| merge.sources.binary_search(&used.segment.salt).is_ok();
        let position = self.sealed.iter().rposition(is_source).expect("a merge retains its sources");
        self.sealed.insert(position, UsedSegment { segment: Arc::clone(&merge.target), is_suspect: false });
        merge.install();
    }
}
