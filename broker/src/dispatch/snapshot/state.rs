//! Updates a subscription's [`Progress`], and keeps its cursor and the stored progress consistent with it.

use folio_ledger::{Position, Properties};
use folio_sync::{Mutex, MutexGuard};

use super::dense::DenseCopies;
use super::progress::Progress;
use super::stored::PROPERTY;
use crate::dispatch::batches::{ClientId, Selection};
use crate::dispatch::{ConsumerState, DispatchState};
use crate::error::CompactionError;
use crate::snapshot::{MessageId, Snapshots, Summary};

/// The state of a subscription that has had a compacted consumer, or was positioned on a compacted topic.
///
/// The cursor is advanced under this lock, so that a seek can wait for that.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Tracking {
    /// `None` while the cursor alone describes the subscription.
    pub(super) progress: Option<Progress>,
    /// Whether a compacted consumer has attached since another consumer last acknowledged anything.
    pub(super) is_used: bool,
    /// Whether a consumer that is not compacted has attached since this state was created.
    pub(super) has_had_log_consumer: bool,
    /// Whether the subscription is known not to be durable.
    pub(super) is_transient: bool,
    /// Whether the cursor has the properties.
    pub(super) is_stored: bool,
    /// The first unacknowledged position and `is_used`, as they were last stored.
    pub(super) synced: Option<(Position, bool)>,
    /// The first acknowledgement that did not fit into the properties.
    pub(super) unstored_from: Option<Position>,
    /// No client whose batches are renumbered has a copy of this or a later entry. A seek does not lower it.
    pub(super) copied_before: Option<Position>,
    pub(super) dense: DenseCopies,
    /// The batches that clients have sought by a message ID. The latest is first.
    pub(super) sought: Vec<(Position, ClientId)>,
}

impl DispatchState {
    pub(super) fn tracking(&self) -> MutexGuard<'_, Tracking> {
        self.compacted.get_or_init(Box::<Mutex<_>>::default).lock()
    }

    fn is_tracked(&self) -> bool {
        self.compacted.get().is_some_and(|tracking| tracking.lock().progress.is_some())
    }

    /// Assumes that a stored subscription has delivered something, because a crash can lose all traces of that.
    pub(super) fn resumed(&self, mut progress: Progress) -> Progress {
        progress.has_delivered = !self.cursor.is_new();
        progress
    }

    /// Calls `change` with the progress, and then updates the cursor.
    pub(super) fn update_progress<R>(&self, change: impl FnOnce(&mut Progress) -> R) -> R {
        let mut tracking = self.tracking();
        let at_cursor = || self.resumed(Progress::at_cursor(self.cursor.first_unacked()));
        let result = change(tracking.progress.get_or_insert_with(at_cursor));
        self.sync(&mut tracking);
        result
    }

    /// Stores the progress if it has changed, and advances the cursor.
    fn sync(&self, tracking: &mut Tracking) {
        let Some(progress) = &mut tracking.progress else { return };
        let first_unacked = progress.first_unacked();
        let state = (first_unacked, tracking.is_used);
        let has_moved = tracking.synced.replace(state) != Some(state);
        let has_new_acks = std::mem::take(&mut progress.has_unstored_acks);
        if !has_moved && !has_new_acks {
            return;
        }

        // No other consumer follows a reader, so its cursor need not retain what the snapshot omits.
        let target = if tracking.is_transient { Some(first_unacked) } else { progress.cursor_target() };
        if !tracking.is_transient {
            self.store_progress(tracking);
        }
        if let Some(target) = target {
            // If this fails, the cursor is closed or being reset, and entries are at worst redelivered.
            let _acknowledged = self.cursor.mark_delete(target);
        }
    }

    /// Records that a compacted consumer attaches. It `is_alone` if the subscription has no others.
    pub(crate) fn attach_compacted(&self, is_alone: bool, is_durable: bool) {
        let replacements = self.delivery_limits.snapshots().map_or(0, |snapshots| snapshots.replacements());
        let mut tracking = self.tracking();
        // An application may still have batches that it has received without `readCompacted`.
        let may_have_read_log = !self.cursor.is_new() || self.counters.delivered.get() > 0;
        if may_have_read_log && (!tracking.is_used || tracking.has_had_log_consumer) {
            tracking.copied_before = Some(Position::LATEST);
        }

        tracking.is_used = true;
        tracking.is_transient = !is_durable;
        drop(tracking);

        self.update_progress(|progress| {
            if !progress.has_delivered && (is_alone || progress.attached_at.is_none()) {
                progress.attached_at = Some(replacements);
            }
        });
    }

    /// Records that a consumer which is not compacted attaches.
    pub(crate) fn attach_to_log(&self) {
        if let Some(tracking) = self.compacted.get() {
            tracking.lock().has_had_log_consumer = true;
        }
    }

    /// Records that a consumer which is not compacted acknowledges entries, so that only the cursor counts.
    #[inline]
    pub(crate) fn forget_progress(&self) {
        if self.compacted.get().is_some() {
            self.replace_progress(None);
        }
    }

    fn replace_progress(&self, progress: Option<Progress>) {
        let mut tracking = self.tracking();
        tracking.is_used &= progress.is_some();
        if progress.is_none() && tracking.is_stored {
            tracking.is_stored = self.cursor.set_properties_under(PROPERTY, &Properties::new()).is_err();
        }

        tracking.progress = progress;
        tracking.synced = None;
        tracking.unstored_from = None;
        self.sync(&mut tracking);
    }

    /// Waits for a concurrent update of the progress. None follows once the consumers are closed.
    pub(crate) fn await_progress(&self) {
        drop(self.compacted.get().map(|tracking| tracking.lock()));
    }

    /// Restarts at `position`, to which the cursor has been reset. Returns `true` if its properties may have changed.
    pub(crate) fn restart_progress(&self, position: Position) -> bool {
        let is_tracked = self.delivery_limits.snapshots().is_some() || self.is_tracked();
        if is_tracked {
            self.replace_progress(Some(Progress::requested(position, self.cursor.first_unacked())));
        }
        is_tracked
    }

    /// Calls `skip`, with which an operator advances the cursor, and advances the progress likewise.
    ///
    /// Values of the snapshot that are before the cursor are only skipped if `skips_all`.
    pub(crate) fn skip_with<R>(&self, skips_all: bool, skip: impl FnOnce() -> R) -> R {
        let before = self.cursor.first_unacked();
        let result = skip();
        self.date_advance();

        if self.is_tracked() {
            let horizon = self.delivery_limits.snapshots().and_then(|snapshots| snapshots.peek().0);
            let protected = horizon.map_or(Position::EARLIEST, |summary| summary.horizon).min(before);
            self.update_progress(|progress| {
                if skips_all || progress.first_unacked() >= protected {
                    progress.record_read(Position::EARLIEST..self.cursor.first_unacked(), []);
                }
            });
        }
        result
    }

    /// Returns the position from which no policy may drop the backlog, because compacted consumers need it.
    ///
    /// They read the entries before it from the snapshot. The topic retains the later ones in any case.
    pub(crate) fn protected_from(&self) -> Position {
        if !self.is_read_compacted() {
            return Position::LATEST;
        }

        match self.delivery_limits.snapshots().filter(|snapshots| snapshots.is_enabled()) {
            Some(snapshots) => snapshots.peek().0.map_or(Position::EARLIEST, |summary| summary.horizon),
            None => Position::LATEST,
        }
    }

    /// Returns `true` if the message TTL does not apply to the deliveries to `consumer`.
    pub(crate) fn is_exempt_from_ttl(&self, consumer: &ConsumerState) -> bool {
        consumer.is_compacted
            && self.delivery_limits.snapshots().is_some_and(|snapshots| snapshots.is_enabled())
    }

    pub(crate) fn ack_compacted(&self, positions: &[Position]) {
        self.update_progress(|progress| positions.iter().for_each(|position| progress.ack(*position)));
    }

    pub(crate) fn ack_compacted_before(&self, position: Position) {
        self.update_progress(|progress| progress.ack_before(position));
    }

    /// Returns `true` if the entry has no unacknowledged message left.
    pub(crate) fn ack_compacted_indexes(&self, position: Position, ack_set: &[u64]) -> bool {
        let remaining = Selection::Only(ack_set.to_vec());
        self.is_tracked() && self.update_progress(|progress| progress.ack_indexes(position, &remaining))
    }

    /// Returns the messages of an entry that a compacted consumer has yet to acknowledge.
    pub(in crate::dispatch) fn unacked_compacted(&self, position: Position) -> Selection {
        match &self.tracking().progress {
            Some(progress) => self.unacked_in(progress, position),
            None => self.unacked(position, false),
        }
    }

    /// Combines `progress` with the cursor, which also has the acknowledgements of earlier consumers of the log.
    ///
    /// The cursor's first unacknowledged entry does not count, because retention policies advance it past the values.
    pub(super) fn unacked_in(&self, progress: &Progress, position: Position) -> Selection {
        let mut unacked = progress.unacked(position);
        unacked.intersect(&self.cursor.ack_set(position).into());
        if self.cursor.is_deleted_out_of_order(position) { Selection::NONE } else { unacked }
    }

    /// Returns `true` if a compacted consumer has attached since another consumer last acknowledged anything.
    pub(in crate::dispatch) fn is_read_compacted(&self) -> bool {
        self.compacted.get().is_some_and(|tracking| tracking.lock().is_used)
    }

    /// Returns `true` if the entry has been delivered to a compacted consumer, and is not acknowledged.
    pub(crate) fn is_pending_compacted(&self, position: Position) -> bool {
        self.tracking().progress.as_ref().is_some_and(|progress| progress.is_pending(position))
    }

    pub(crate) fn has_pending_compacted(&self) -> bool {
        self.compacted
            .get()
            .is_some_and(|tracking| tracking.lock().progress.as_ref().is_some_and(Progress::has_pending))
    }

    /// Returns the first position that a compacted consumer has not acknowledged, and its ack set if it has one.
    pub(crate) fn first_unacked_compacted(&self) -> (Position, Option<Vec<u64>>) {
        let tracking = self.tracking();
        let Some(progress) = &tracking.progress else { return (self.cursor.first_unacked(), None) };
        let first = progress.first_unacked();
        (first, progress.batches.get(&first).and_then(|batch| batch.unacked.clone().into_indexes()))
    }

    /// Returns the summary of the current snapshot, and the last message that a compacted consumer gets from it.
    pub(crate) async fn last_compacted(
        &self,
    ) -> Result<Option<(Summary, Option<MessageId>)>, CompactionError> {
        let Some(snapshots) = self.delivery_limits.snapshots() else { return Ok(None) };
        let (Some(snapshot), replacements) = Snapshots::current(&snapshots).await? else { return Ok(None) };
        let skips_tombstones = self.can_skip_tombstones(&snapshot.summary, replacements);
        Ok(Some((snapshot.summary, snapshot.summary.last(skips_tombstones))))
    }

    /// Returns `true` if compacted consumers receive no tombstones from the snapshot with `summary`.
    pub(crate) fn can_skip_tombstones(&self, summary: &Summary, replacements: u64) -> bool {
        self.tracking()
            .progress
            .as_ref()
            .is_some_and(|progress| progress.can_skip_tombstones(summary, replacements))
    }
}
