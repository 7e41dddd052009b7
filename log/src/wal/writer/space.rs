//! The sizes of segments, and the choice of their files.
//!
//! A segment has about an eighth of the live data, so the files shrink with the logs as they grow with them. A write
//! that exceeds the largest regular segment gets one of just its size.

use super::reserves::Reserves;
use super::{FreeFile, Writer};
use crate::storage::StoreError;
use crate::wal::format::record::HEADERS_BYTES;
use crate::wal::format::segment::{CONTENT_OFFSET, MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES};
use crate::wal::format::snapshot::{SEGMENT_ITEM_BYTES, UsedSegment};
use crate::wal::format::watermark;

/// The smallest segment is the configured size divided by this number.
const GROWTH_RANGE: u64 = 256;
/// A segment is the live bytes divided by this number.
const LIVE_SHARE: u64 = 8;
/// Starting a segment takes several syncs, so it should hold the records of this many, up to [`MAX_BURST_BYTES`].
const SYNCS_PER_SEGMENT: u64 = 48;
const MAX_BURST_BYTES: u64 = 8 << 20;
/// Sealing a segment syncs it, which should not happen more often than changes without a sync are synced anyway.
const MIN_SYNCS_PER_SEGMENT: u64 = 2;
/// However large commits are, a segment holds this many, so that little of it stays unused.
const MIN_COMMITS_PER_SEGMENT: u64 = 3;
/// A segment is at least this many times its snapshot, so that the work of snapshots follows the changes.
const SNAPSHOT_SHARE: u64 = 4;
/// Files of at least this size are allocated ahead, because some file systems must write all their bytes.
const MIN_PREPARED_BYTES: u64 = 4 << 20;

/// Why a segment is needed, which decides the files that it may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Append,
    /// Only truncations, deletions and values, which may use a reserved file.
    State,
    /// A snapshot that frees space on a full disk, and so must take as little as possible.
    Reclaim,
}

/// The space that a commit needs.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub(super) purpose: Purpose,
    /// The size of its record and its rows.
    pub(super) bytes: u64,
    /// How much its new logs, spans and values add to a snapshot and to its allowance.
    pub(super) snapshot_growth: u64,
    /// Whether it also truncates each log that adds to a snapshot.
    pub(super) grows_only_with_removals: bool,
}

impl Demand {
    pub(super) const NOTHING: Self =
        Self { purpose: Purpose::State, bytes: 0, snapshot_growth: 0, grows_only_with_removals: true };
    pub(super) const RECLAIM: Self = Self { purpose: Purpose::Reclaim, ..Self::NOTHING };
}

impl Writer {
    /// Returns all segments, from the oldest to the active one.
    pub(super) fn segments(&self) -> impl Iterator<Item = &UsedSegment> {
        self.sealed.iter().chain([&self.active.used])
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.segments().map(|used| used.segment.live_bytes()).sum()
    }

    /// Returns about where the snapshot of a new segment would end, after it has grown by `growth`.
    pub(super) fn snapshot_record_bytes(&self, growth: u64) -> u64 {
        let summary_bytes =
            self.logs_snapshot_bytes + growth + SEGMENT_ITEM_BYTES * (self.sealed.len() as u64 + 2);
        CONTENT_OFFSET + HEADERS_BYTES + 2 * summary_bytes + watermark::PAYLOAD_BYTES
    }

    /// Returns the size that only the segment of a single, larger write exceeds.
    pub(super) fn max_regular_segment_bytes(&self) -> u64 {
        self.max_segment_bytes.max(SNAPSHOT_SHARE * self.snapshot_record_bytes(0))
    }

    /// Returns the size that the next segment should have, if it starts with `demand`.
    pub(super) fn desired_segment_bytes(&self, demand: Demand) -> u64 {
        let load = self.schedule.recent_load();
        let commit_bytes = load.commit_bytes.max(demand.bytes);
        let sync_bytes = load.sync_bytes.max(commit_bytes);
        let snapshot_bytes = self.snapshot_record_bytes(0);

        let bytes = (self.live_bytes() / LIVE_SHARE)
            .max((SYNCS_PER_SEGMENT * sync_bytes).min(MAX_BURST_BYTES))
            .max(MIN_SYNCS_PER_SEGMENT * sync_bytes)
            .max(MIN_COMMITS_PER_SEGMENT * commit_bytes + snapshot_bytes)
            .clamp((self.max_segment_bytes / GROWTH_RANGE).max(MIN_SEGMENT_BYTES), self.max_segment_bytes);
        bytes.max(SNAPSHOT_SHARE * snapshot_bytes).min(MAX_SEGMENT_BYTES)
    }

    /// Returns a file for a snapshot that ends at `snapshot_end`, and for `demand`.
    pub(super) fn next_file(&self, snapshot_end: u64, demand: Demand) -> Result<FreeFile, StoreError> {
        let needed = snapshot_end + demand.bytes;
        let reserves = self.reserves(demand.snapshot_growth);

        // The reserves come first, so that a segment never takes their space.
        let take_unreserved = |reserves: Reserves| {
            self.free.ensure(&reserves, reserves)?;
            self.free.take_or_allocate(needed, self.desired_segment_bytes(demand).max(needed), reserves)
        };
        match demand.purpose {
            Purpose::Append => {
                match take_unreserved(self.reserves_with(demand.snapshot_growth, demand.bytes)) {
                    Err(StoreError::Full) => take_unreserved(reserves),
                    taken => taken,
                }
            }
            Purpose::State => match take_unreserved(reserves) {
                Err(error) if error.is_retryable() => self.free.take_reserved(needed, reserves),
                taken => taken,
            },
            Purpose::Reclaim => self.free.take_reserved(needed, reserves),
        }
    }

    /// Starts allocating the next segment if a commit of `demand` has passed the middle of a large one.
    pub(super) fn prepare_next_file(&mut self, demand: Demand) {
        let remaining = self.active.remaining_bytes();
        let size = self.active.size();
        if size >= MIN_PREPARED_BYTES && (remaining..remaining + demand.bytes).contains(&(size / 2)) {
            self.free.prepare(self.desired_segment_bytes(demand), self.reserves(0));
        }
    }
}
