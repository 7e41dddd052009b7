//! The free files that keep a full disk usable.
//!
//! An append first ensures these reserves, and otherwise fails. Their sizes follow from the segments alone, so no
//! history and no restart can lower them.
//!
//! - Two files hold little more than a snapshot, and only commits without entries may use them. Such a segment is free
//!   again once the next one starts, so truncations and votes can alternate between the two for ever. Their size
//!   includes an *allowance* by which names and values can grow on a full disk. Half of it is only for values that are
//!   stored together with a removal, such as the ID of a Raft log's last purged entry.
//! - One file can take the live entries of any regular segment. Only a [merge](super::merge) may use it, and a merge
//!   either frees more than it has taken, or gives the file back.
//!
//! Any sparse segment can thus be compacted on a full disk, and the next one after that. The exception is a commit that
//! starts a segment, and has more than any other segment. It is not refused for lack of space for a second copy, so its
//! segment may lack the reserve until the disk has more space, or some of its entries are removed.
//!
//! The reserve does not grow beyond a regular segment, because an oversized write would otherwise take twice its size.
//! On a full disk, its segment is compacted once the remaining entries fit into the reserve.

use folio_sync::Arc;

use super::Writer;
use super::space::{Demand, Purpose};
use crate::storage::StoreError;
use crate::wal::format::segment::CONTENT_OFFSET;

/// The least space for records in a file for a snapshot. It holds a truncation of the log with the longest name.
const RESERVED_RECORD_BYTES: u64 = 2 << 10;
/// The part of the allowance that all logs share.
const SHARED_ALLOWANCE_BYTES: u64 = 2 << 10;
/// What each stored log adds to the allowance.
pub(super) const LOG_ALLOWANCE_BYTES: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    FirstState,
    SecondState,
    Merge,
}

/// The least size of the file in a slot.
#[derive(Clone, Copy)]
pub(super) struct Reserve {
    pub(super) slot: Slot,
    pub(super) size: u64,
}

/// All reserves, in the order in which they get scarce space.
pub(super) type Reserves = [Reserve; 3];

fn state_reserves(size: u64) -> [Reserve; 2] {
    [Slot::FirstState, Slot::SecondState].map(|slot| Reserve { slot, size })
}

impl Writer {
    /// Returns the size of a file for a snapshot, and for a commit that replaces every value.
    fn min_state_reserve(&self, snapshot_growth: u64) -> u64 {
        self.snapshot_record_bytes(snapshot_growth) / 2 * 3 + RESERVED_RECORD_BYTES
    }

    /// Returns the size of such a file with the whole allowance.
    pub(super) fn state_reserve(&self, snapshot_growth: u64) -> u64 {
        self.min_state_reserve(snapshot_growth + self.allowance())
    }

    fn allowance(&self) -> u64 {
        SHARED_ALLOWANCE_BYTES + LOG_ALLOWANCE_BYTES * self.stored_logs
    }

    /// Returns the reserves for the present segments, and for a snapshot that has grown by `snapshot_growth`.
    pub(super) fn reserves(&self, snapshot_growth: u64) -> Reserves {
        self.reserves_with(snapshot_growth, 0)
    }

    /// Returns the reserves for a store in which a segment may also have `live_bytes`.
    pub(super) fn reserves_with(&self, snapshot_growth: u64, live_bytes: u64) -> Reserves {
        let [first, second] = state_reserves(self.state_reserve(snapshot_growth));

        let fullest = live_bytes.max(self.max_sealed_live_bytes).max(self.active.used.segment.live_bytes());
        let fullest = fullest.min(self.max_regular_segment_bytes());
        let merge = Reserve { slot: Slot::Merge, size: CONTENT_OFFSET + fullest };
        if self.is_active_a_reserve(self.min_state_reserve(snapshot_growth)) {
            [first, merge, second]
        } else {
            [first, second, merge]
        }
    }

    /// Returns `true` if the active segment can serve as the second file for a snapshot of this `size`.
    fn is_active_a_reserve(&self, size: u64) -> bool {
        // A backup or a read can retain it after the next one has started.
        let segment = &self.active.used.segment;
        segment.live_bytes() == 0 && segment.size >= size && Arc::strong_count(segment) == 1
    }

    /// Returns `true` if truncations and votes depend on reusing the file of the active segment.
    pub(super) fn is_active_needed_as_reserve(&self) -> bool {
        let required = state_reserves(self.min_state_reserve(0));
        self.active.used.segment.live_bytes() == 0 && !self.free.has(&required, self.reserves(0))
    }

    /// Fails unless the store could still be truncated and compacted on a full disk after a commit of `demand`.
    pub(super) fn ensure_reserves(&self, demand: Demand) -> Result<(), StoreError> {
        if demand.purpose != Purpose::Append {
            return self.ensure_reserves_without_entries(demand);
        }

        let fits = self.active.can_take(demand.bytes);
        let live_bytes = if fits { self.active.used.segment.live_bytes() + demand.bytes } else { 0 };
        let reserves = self.reserves_with(demand.snapshot_growth, live_bytes);
        self.free.ensure(&reserves, reserves)
    }

    /// Ensures the reserves that truncations and votes need. On a full disk, `demand` can take from the allowance.
    fn ensure_reserves_without_entries(&self, demand: Demand) -> Result<(), StoreError> {
        let growth = demand.snapshot_growth;
        if growth == 0 {
            return Ok(());
        }

        let ensure_with = |allowance| {
            let size = self.min_state_reserve(growth + allowance);
            let count = if self.is_active_a_reserve(size) { 1 } else { 2 };
            self.free.ensure(&state_reserves(size)[..count], self.reserves(growth))
        };
        match ensure_with(self.allowance()) {
            Err(StoreError::Full) if demand.grows_only_with_removals => ensure_with(0),
            Err(StoreError::Full) => ensure_with(self.allowance() / 2),
            ensured => ensured,
        }
    }

    /// Ensures the reserves as far as the disk has space, before something else takes that.
    pub(super) fn restore_reserves(&self) -> Result<(), StoreError> {
        let reserves = self.reserves(0);
        match self.free.ensure(&reserves, reserves) {
            Err(error) if error.is_retryable() => Ok(()),
            ensured => ensured,
        }
    }

    /// Recomputes the bound on the live bytes of the sealed segments.
    pub(super) fn note_sealed_segments(&mut self) {
        self.max_sealed_live_bytes =
            self.sealed.iter().map(|used| used.segment.live_bytes()).max().unwrap_or(0);
    }
}
