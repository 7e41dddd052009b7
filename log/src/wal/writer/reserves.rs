//! The free files that keep a full disk usable.
//!
//! A commit that needs more of the disk first ensures these reserves, and otherwise fails. Their sizes follow from the
//! segments alone, so no history and no restart can lower them.
//!
//! - Two files hold little more than a snapshot, and only commits without entries may use them. Such a segment is free
//!   again once the next one starts, so truncations and votes can alternate between the two for ever.
//! - One file can take the live entries of any regular segment. Only a [merge](super::merge) may use it, and a merge
//!   either frees more than it has taken, or gives the file back.
//!
//! Any sparse segment can thus be compacted on a full disk, and the next one after that. The exception is a commit that
//! starts a segment, and has more than any other segment. It is not refused for lack of space for a second copy, so its
//! segment may lack the reserve until the disk has more space, or some of its entries are removed.
//!
//! The reserve does not grow beyond a regular segment, because an oversized write would otherwise take twice its size.
//! On a full disk, its segment is compacted once the remaining entries fit into the reserve.

use super::Writer;
use super::space::{Demand, Purpose};
use crate::storage::StoreError;
use crate::wal::format::segment::CONTENT_OFFSET;

/// The least space for records in a file for a snapshot.
const RESERVED_RECORD_BYTES: u64 = 8 << 10;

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

impl Writer {
    /// Returns the size of a file for a snapshot, and for a commit that replaces every value.
    pub(super) fn state_reserve(&self, snapshot_growth: u64) -> u64 {
        self.snapshot_record_bytes(snapshot_growth) / 2 * 3 + RESERVED_RECORD_BYTES
    }

    /// Returns the reserves for the present segments, and for a snapshot that has grown by `snapshot_growth`.
    pub(super) fn reserves(&self, snapshot_growth: u64) -> Reserves {
        self.reserves_with(snapshot_growth, 0)
    }

    /// Returns the reserves for a store in which a segment may also have `live_bytes`.
    pub(super) fn reserves_with(&self, snapshot_growth: u64, live_bytes: u64) -> Reserves {
        let state = self.state_reserve(snapshot_growth);
        let [first, second] = [Slot::FirstState, Slot::SecondState].map(|slot| Reserve { slot, size: state });

        let fullest = live_bytes.max(self.max_sealed_live_bytes).max(self.active.used.segment.live_bytes());
        let fullest = fullest.min(self.max_regular_segment_bytes());
        let merge = Reserve { slot: Slot::Merge, size: CONTENT_OFFSET + fullest };
        if self.is_active_a_reserve(state) { [first, merge, second] } else { [first, second, merge] }
    }

    /// Returns `true` if the active segment can serve as the second file for a snapshot of this `size`.
    fn is_active_a_reserve(&self, size: u64) -> bool {
        self.active.used.segment.live_bytes() == 0 && self.active.size() >= size
    }

    /// Fails unless the store could still be truncated and compacted on a full disk after a commit of `demand`.
    pub(super) fn ensure_reserves(&self, demand: Demand) -> Result<(), StoreError> {
        if demand.purpose != Purpose::Append {
            return if demand.snapshot_growth == 0 {
                Ok(())
            } else {
                self.ensure_state_reserves(demand.snapshot_growth)
            };
        }

        let fits = self.active.can_take(demand.bytes);
        let live_bytes = if fits { self.active.used.segment.live_bytes() + demand.bytes } else { 0 };
        let reserves = self.reserves_with(demand.snapshot_growth, live_bytes);
        self.free.ensure(&reserves, reserves)
    }

    /// Ensures the reserves that truncations and votes need.
    fn ensure_state_reserves(&self, snapshot_growth: u64) -> Result<(), StoreError> {
        let reserves = self.reserves(snapshot_growth);
        let count = if self.is_active_a_reserve(reserves[0].size) { 1 } else { 2 };
        self.free.ensure(&reserves[..count], reserves)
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
