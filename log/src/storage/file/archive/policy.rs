//! Choosing the archived segments that are worth rewriting.

use std::collections::BTreeMap;

use super::{Archive, ArchivedSegment};
use crate::storage::file::MemoryLimits;
use crate::storage::file::index::EntryRun;

/// The number of segments that are merged at once.
const MERGE_WIDTH: usize = 8;
/// Shorter runs take less time to read than to find.
const SHORT_RUN_BYTES: u64 = 16 << 10;
/// The number of tables at which their merge is no longer postponed.
const MAX_TABLES: usize = 24;

type Candidate<'a> = (u64, &'a ArchivedSegment);

/// Returns `true` if a newly sorted segment mostly has short runs that continue earlier ones.
pub(super) fn is_fragmented(runs: &[(i64, EntryRun)]) -> bool {
    let bytes: u64 = runs.iter().map(|(_, run)| u64::from(run.record_bytes)).sum();
    let continuations = runs.iter().filter(|(_, run)| run.first_entry > 0).count();
    2 * continuations > runs.len() && continuations as u64 * SHORT_RUN_BYTES > bytes
}

pub(crate) struct RewritePolicy {
    pub(crate) memory: MemoryLimits,
    pub(crate) segment_bytes: u64,
    /// Whether a rewrite must fit in one segment, and is done only to free space.
    pub(crate) is_short_of_space: bool,
    /// Whether there is time and space for merges, which only speed up reads.
    pub(crate) may_merge: bool,
    /// The maximum total size of the tables that one job merges.
    pub(crate) max_merge_bytes: u64,
    /// The generations of the segments that could not be read.
    pub(crate) unreadable: Vec<u64>,
}

impl RewritePolicy {
    /// Returns the IDs of the segments to rewrite together next, if any.
    pub(crate) fn choose(&self, archive: &Archive) -> Vec<u64> {
        let mut readable: Vec<_> = archive.segments.iter().map(|(&id, segment)| (id, segment)).collect();
        readable.retain(|(_, segment)| !self.unreadable.contains(&segment.generation));

        let mut chosen = self.sparse(&readable);
        if chosen.is_empty() && self.may_merge {
            chosen = self.mergeable(&readable);
        }
        chosen.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns how many bytes of existing tables a job may merge with its changes.
    pub(super) fn max_table_merge_bytes(&self, archive: &Archive) -> u64 {
        if self.is_short_of_space {
            self.segment_bytes / 8
        } else if self.may_merge || archive.tables.len() >= MAX_TABLES {
            self.max_merge_bytes.max(self.segment_bytes)
        } else {
            self.segment_bytes
        }
    }

    /// Returns the number of deleted keys at which a job stops purging, so that they fit in a borrowed segment.
    pub(super) fn max_purged_keys(&self) -> u64 {
        (self.segment_bytes / 256).min(2 * self.memory.job_runs() as u64)
    }

    /// Returns the sparsest segments, if their space is needed.
    fn sparse<'a>(&self, segments: &[Candidate<'a>]) -> Vec<Candidate<'a>> {
        // Retention empties most sparse segments soon, so garbage is tolerated up to the size of the live data.
        let live: u64 = segments.iter().map(|(_, segment)| segment.live_bytes).sum();
        let garbage: u64 = segments.iter().map(|(_, segment)| segment.garbage_bytes).sum();
        if garbage <= live && !self.is_short_of_space {
            return Vec::new();
        }

        let mut sparse = segments.to_vec();
        sparse.retain(|(_, segment)| self.is_sparse(segment));
        sparse.sort_by_key(|(_, segment)| 1024 * segment.live_bytes / segment.garbage_bytes);

        let max_bytes = if self.is_short_of_space { self.segment_bytes / 4 } else { self.segment_bytes };
        self.within_limits(sparse, max_bytes)
    }

    fn is_sparse(&self, &ArchivedSegment { live_bytes, garbage_bytes, .. }: &ArchivedSegment) -> bool {
        // On a full disk, a small gain is worth a copy, if that and the tables fit in the segment that a job borrows.
        let live_per_garbage = match self.is_short_of_space {
            true if live_bytes <= self.segment_bytes / 8 * 7 => 15,
            true => 3,
            false => 1,
        };
        live_bytes < live_per_garbage * garbage_bytes
    }

    /// Returns similar segments whose merge yields longer runs or fewer files.
    ///
    /// Merged segments are not fragmented, and small ones move up a class, so each entry is merged only a few times.
    fn mergeable<'a>(&self, segments: &[Candidate<'a>]) -> Vec<Candidate<'a>> {
        let width = MERGE_WIDTH as u64;
        let mut classes = BTreeMap::<u32, Vec<Candidate<'a>>>::new();
        for &(id, segment) in segments {
            let fit_by_size = self.segment_bytes / segment.live_bytes.max(1);
            let fit_by_runs = self.memory.segment_runs() as u64 / segment.runs.max(1);
            let smallness = fit_by_size.min(fit_by_runs).max(1).ilog(width);
            if smallness == 0 && !segment.is_fragmented {
                continue;
            }

            let class = classes.entry(smallness).or_default();
            class.push((id, segment));
            if class.len() == MERGE_WIDTH {
                return self.within_limits(std::mem::take(class), u64::MAX);
            }
        }
        Vec::new()
    }

    /// Returns the first segment, and as many of the following as fit in one job.
    fn within_limits<'a>(&self, mut segments: Vec<Candidate<'a>>, max_bytes: u64) -> Vec<Candidate<'a>> {
        let mut bytes = 0;
        let mut runs = 0;
        let fitting = segments.iter().take_while(|(_, segment)| {
            bytes += segment.live_bytes;
            runs += segment.runs;
            bytes <= max_bytes && runs <= self.memory.job_runs() as u64
        });

        segments.truncate(fitting.count().max(1));
        segments
    }
}
