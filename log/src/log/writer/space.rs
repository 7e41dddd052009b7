//! The sizes of segments, and the free files that keep a full disk usable.
//!
//! A segment has about an eighth of the live data, so the files shrink with the logs as they grow with them.
//!
//! Three free files are reserved. Two hold little more than a snapshot, and only commits without entries may use
//! them. Such a segment is free again once the next one starts, so truncations and votes can alternate between the
//! two for ever. Compaction may also use the third, which can take the live entries of any sealed segment.

use super::{FreeFile, Writer};
use crate::log::format::record::HEADERS_BYTES;
use crate::log::format::segment::{MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES, SNAPSHOT_OFFSET};
use crate::log::format::snapshot::{ITEM_BYTES, UsedSegment};
use crate::log::format::watermark;
use crate::storage::StoreError;

/// The smallest segment is the configured size divided by this number.
const GROWTH_RANGE: u64 = 256;
/// A segment is the live bytes divided by this number.
const LIVE_SHARE: u64 = 8;
/// Starting a segment takes several syncs, so it should hold this many commits, up to [`MAX_BURST_BYTES`].
const COMMITS_PER_SEGMENT: u64 = 48;
const MAX_BURST_BYTES: u64 = 8 << 20;
/// However large commits are, a segment holds this many, so that little of it stays unused.
const MIN_COMMITS_PER_SEGMENT: u64 = 3;
/// A segment is at least this many times its snapshot, so that the work of snapshots follows the changes.
const SNAPSHOT_SHARE: u64 = 4;
/// The least space for records in a reserved file.
const RESERVED_RECORD_BYTES: u64 = 8 << 10;
/// Files of at least this size are allocated ahead, because some file systems must write all their bytes.
const MIN_PREPARED_BYTES: u64 = 4 << 20;

/// What a commit stores, which decides the reserved files that it may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Only truncations, deletions and values.
    State,
    Move,
    Append,
}

/// The space that a commit needs.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub(super) purpose: Purpose,
    /// The size of its record and its rows.
    pub(super) bytes: u64,
    /// How much its new logs and values add to a snapshot.
    pub(super) snapshot_growth: u64,
}

impl Demand {
    pub(super) const NOTHING: Self = Self { purpose: Purpose::State, bytes: 0, snapshot_growth: 0 };
}

/// The least sizes of the files that must stay free, in ascending order. A size of 0 reserves nothing.
pub(super) type Reserves = [u64; 3];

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
        let summary_bytes = self.logs_snapshot_bytes + growth + ITEM_BYTES * (self.sealed.len() as u64 + 2);
        SNAPSHOT_OFFSET + HEADERS_BYTES + 2 * summary_bytes + watermark::PAYLOAD_BYTES
    }

    /// Returns the size that the next segment should have, if it starts with `demand`.
    pub(super) fn desired_segment_bytes(&self, demand: Demand) -> u64 {
        // A move is no sign of a burst. A file that was sized for one would be found too large, and emptied again.
        let demanded_bytes = if demand.purpose == Purpose::Move { 0 } else { demand.bytes };
        let commit_bytes = self.schedule.largest_commit.max(demanded_bytes);
        let snapshot_bytes = self.snapshot_record_bytes(0);

        let bytes = (self.live_bytes() / LIVE_SHARE)
            .max((COMMITS_PER_SEGMENT * commit_bytes).min(MAX_BURST_BYTES))
            .max(MIN_COMMITS_PER_SEGMENT * commit_bytes + snapshot_bytes)
            .clamp((self.max_segment_bytes / GROWTH_RANGE).max(MIN_SEGMENT_BYTES), self.max_segment_bytes);
        bytes.max(SNAPSHOT_SHARE * snapshot_bytes).min(MAX_SEGMENT_BYTES)
    }

    /// Returns the size of a file for a snapshot, and for a commit that replaces every value.
    pub(super) fn state_reserve(&self, snapshot_growth: u64) -> u64 {
        self.snapshot_record_bytes(snapshot_growth) / 2 * 3 + RESERVED_RECORD_BYTES
    }

    /// Returns the files that a commit with `purpose` must leave free.
    pub(super) fn reserves(&self, purpose: Purpose, snapshot_growth: u64) -> Reserves {
        let state = self.state_reserve(snapshot_growth);
        let mut reserves = match purpose {
            Purpose::State => [0; 3],
            Purpose::Move => [0, state, state],
            Purpose::Append => [state, state, self.compaction_reserve],
        };
        reserves.sort_unstable();
        reserves
    }

    /// Fails unless the store could still be truncated on a full disk after a commit of `demand`.
    pub(super) fn ensure_reserves(&mut self, demand: Demand) -> Result<(), StoreError> {
        let Demand { purpose, snapshot_growth, .. } = demand;
        let present = self.reserves(Purpose::Move, 0);
        if purpose != Purpose::State {
            return self.free.ensure(self.reserves(purpose, snapshot_growth), present);
        }
        if snapshot_growth == 0 {
            return Ok(());
        }

        // On a full disk, the active segment may be one of the two reserved files.
        let state = self.state_reserve(snapshot_growth);
        let is_reserve = self.active.entry_count == 0 && self.active.size() >= state;
        self.free.ensure([0, if is_reserve { 0 } else { state }, state], present)
    }

    fn desired_compaction_reserve(&self) -> u64 {
        match self.segments().map(|used| used.segment.live_bytes()).max() {
            None | Some(0) => 0,
            Some(live_bytes) => live_bytes + self.state_reserve(0),
        }
    }

    /// Reserves as much for compaction as the store that was just opened had.
    pub(super) fn adopt_compaction_reserve(&mut self) {
        let available = self.free.largest_spare(self.reserves(Purpose::Move, 0));
        self.compaction_reserve = self.desired_compaction_reserve().min(available);
    }

    pub(super) fn lower_compaction_reserve(&mut self) {
        self.compaction_reserve = self.compaction_reserve.min(self.desired_compaction_reserve());
    }

    /// Raises the reserve for compaction to what the segments need, if the disk has space for that.
    fn raise_compaction_reserve(&mut self) -> Result<(), StoreError> {
        let before = self.compaction_reserve;
        self.compaction_reserve = self.desired_compaction_reserve();

        match self.free.ensure_without_removals(self.reserves(Purpose::Append, 0)) {
            Err(error) if error.is_retryable() => {
                self.compaction_reserve = self.compaction_reserve.min(before);
            }
            ensured => ensured?,
        }
        Ok(())
    }

    /// Returns a file for a snapshot that ends at `snapshot_end`, and for `demand`.
    pub(super) fn next_file(&mut self, snapshot_end: u64, demand: Demand) -> Result<FreeFile, StoreError> {
        if demand.purpose == Purpose::Append {
            self.raise_compaction_reserve()?;
        }
        let needed = snapshot_end + demand.bytes;
        let desired = self.desired_segment_bytes(demand).max(needed);
        let all_reserves = self.reserves(Purpose::Append, demand.snapshot_growth);

        if let Some(file) = self.free.take(needed.max(desired / 2)..=2 * desired, all_reserves) {
            return Ok(file);
        }
        match self.free.allocate_up_to(needed, desired, all_reserves) {
            Err(StoreError::Full) => {
                let own_reserves = self.reserves(demand.purpose, demand.snapshot_growth);
                self.free.take(needed..=u64::MAX, own_reserves).ok_or(StoreError::Full)
            }
            allocated => allocated,
        }
    }

    /// Starts allocating the next segment if a commit of `demand` has passed the middle of a large one.
    pub(super) fn prepare_next_file(&mut self, demand: Demand) {
        let remaining = self.active.remaining_bytes();
        let size = self.active.size();
        if size >= MIN_PREPARED_BYTES && (remaining..remaining + demand.bytes).contains(&(size / 2)) {
            self.free.prepare(self.desired_segment_bytes(demand), self.reserves(Purpose::Append, 0));
        }
    }
}
