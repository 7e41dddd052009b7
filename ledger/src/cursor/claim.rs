//! Decides which of several overlapping reads returns an entry.
//!
//! A read notes the cursor's [`ReadVersion`], fetches its entries without a lock, and then claims them under the
//! reader lock. If another read has claimed entries meanwhile, it discards its own and starts again.

use folio_log::storage::Position;
use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::unwind::contained;

use super::{CursorCore, ReaderState};

/// Changes whenever the read position is moved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadVersion {
    pub(super) seek_generation: u32,
    pub(super) claims: u32,
}

impl ReaderState {
    #[inline]
    pub(super) fn version(&self) -> ReadVersion {
        ReadVersion { seek_generation: self.seek_generation, claims: self.claims }
    }

    /// Makes the other reads that are in flight start again.
    #[inline]
    pub(super) fn count_claim(&mut self) {
        self.claims = self.claims.wrapping_add(1);
    }
}

impl CursorCore {
    /// Moves the read position to the offset `next`, which is at `position`.
    #[inline]
    pub(super) fn set_read_position(&self, reader: &mut ReaderState, next: i64, position: Position) {
        // Relaxed: reads load the offset under the reader lock, and `has_waiter` publishes a move backwards.
        self.read_offset.store(next, Ordering::Relaxed);
        reader.active.advance_to((position.ledger, position.entry));
    }

    /// Returns the entries of a read to the cursor. The read started at the offset `first`, and its first
    /// unacknowledged entry is at `position`.
    ///
    /// `claimed` is the version after the read's claim. Returns `false`, and does nothing, if another read has
    /// claimed later entries, which would then be read twice.
    #[cold]
    pub(super) fn undo_claim(core: &Arc<Self>, claimed: ReadVersion, first: i64, position: Position) -> bool {
        let mut reader = core.reader.lock();
        if reader.seek_generation != claimed.seek_generation {
            // The seek has replaced the read position.
            return true;
        }
        if reader.claims != claimed.claims {
            return false;
        }

        reader.count_claim();
        core.set_read_position(&mut reader, first, position);
        drop(reader);

        // The worker has just rejected a job, so the readers are notified on this thread.
        if core.tail.has_waiter() && core.tail.take_waiter() {
            contained(|| Self::notify_reader(core));
        }
        true
    }
}
