//! Remembers how the pending batches of a snapshot were [renumbered](crate::dispatch::batches::renumber).

use folio_ledger::Position;

use super::state::Tracking;
use crate::dispatch::batches::renumber::Numbering;
use crate::dispatch::batches::{ClientId, Selection, batch_size};
use crate::dispatch::holds::Indexes;
use crate::dispatch::{ConsumerState, DispatchState};
use crate::error::CompactionError;
use crate::snapshot::{MessageId, SnapshotReader, Snapshots};
use crate::util::mask;

/// The number of clients whose last seek is remembered.
const MAX_SOUGHT: usize = 16;

impl Tracking {
    /// Returns `true` if `client` needs the original indexes of the batch at `position`.
    fn keeps_indexes(&self, position: Position, client: ClientId) -> bool {
        self.sought.contains(&(position, client))
            || self
                .progress
                .as_ref()
                .is_some_and(|progress| progress.uses_ack_sets || progress.partly_acked.contains(&position))
    }
}

impl DispatchState {
    /// Returns `true` if `consumer` receives renumbered batches.
    ///
    /// A reader does not: it needs no acknowledgements, and resumes at the batch index that it has last seen.
    #[inline]
    pub(crate) fn renumbers_for(&self, consumer: &ConsumerState) -> bool {
        consumer.is_compacted && consumer.awaits_omitted() && !self.tracking().is_transient
    }

    /// Returns `true` if a dense copy of the batch at `position` may have been delivered.
    pub(in crate::dispatch) fn may_have_been_dense(&self, position: Position) -> bool {
        let tracking = self.tracking();
        let batch = tracking.progress.as_ref().and_then(|progress| progress.batches.get(&position));
        Some(position) < tracking.dense.delivered_before
            && batch.is_none_or(|batch| batch.numbering != Numbering::Stored)
    }

    /// Chooses and records the numbering of a copy that has the `given` messages of the entry at `position`.
    pub(in crate::dispatch) fn choose_numbering(
        &self,
        position: Position,
        client: ClientId,
        given: &Selection,
    ) -> Numbering {
        let mut tracking = self.tracking();
        let is_first_copy = Some(position) >= tracking.copied_before;
        tracking.copied_before = tracking.copied_before.max(Some(position.next()));
        let keeps_indexes = tracking.keeps_indexes(position, client);

        let batch = tracking.progress.as_mut().and_then(|progress| progress.batches.get_mut(&position));
        let Some(batch) = batch.filter(|batch| batch.numbering != Numbering::Original) else {
            return Numbering::Original;
        };
        let size = batch.size.unwrap_or(1);
        let given = given.to_mask(size);

        // A dense copy is acknowledged as a whole, which must not cover a message that a transaction holds.
        let omits_held = !mask::is_subset(&batch.unacked.to_mask(size), &given);
        if keeps_indexes || omits_held || self.cursor.ack_set(position).is_some() {
            batch.numbering = Numbering::Tagged;
        } else if !matches!(&batch.numbering, Numbering::Dense { given: earlier, .. } if *earlier == given) {
            batch.numbering = Numbering::Dense { given, is_unambiguous: is_first_copy };
        }
        batch.numbering.clone()
    }

    /// Replaces the chosen numbering of the batch at `position`, which could not be rewritten.
    pub(in crate::dispatch) fn set_numbering(&self, position: Position, numbering: Numbering) {
        self.update_progress(|progress| {
            if let Some(batch) = progress.batches.get_mut(&position) {
                batch.numbering = numbering;
            }
        });
    }

    /// Converts the `ack_set` of a renumbered batch to the original indexes, and returns it with the batch size.
    ///
    /// Returns `None` if the numbering that it uses is unknown. The size is `None` for an entry from the log.
    pub(crate) fn restore_indexes(
        &self,
        position: Position,
        ack_set: &[u64],
    ) -> Option<(Vec<u64>, Option<u32>)> {
        let is_in_log =
            self.delivery_limits.snapshots().is_none_or(|snapshots| position >= snapshots.horizon());
        self.update_progress(|progress| {
            progress.has_unstored_acks |= !std::mem::replace(&mut progress.uses_ack_sets, true);

            let is_pending = progress.is_pending(position);
            let Some((batch, size)) =
                progress.batches.get(&position).and_then(|batch| Some((batch, batch.size?)))
            else {
                return (is_pending || is_in_log).then(|| (ack_set.to_vec(), None));
            };
            Some((batch.numbering.restore(ack_set, size)?, Some(size)))
        })
    }

    /// Returns the original indexes of the last copy of the batch at `position`, if that copy is dense.
    pub(in crate::dispatch) fn dense_indexes(&self, position: Position) -> Option<Indexes> {
        let tracking = self.tracking();
        let batch = tracking.progress.as_ref()?.batches.get(&position)?;
        let Numbering::Dense { given, .. } = &batch.numbering else { return None };
        Some(Indexes { batch_size: batch.size?, mask: given.clone() })
    }

    /// Returns the size that a pending batch from the snapshot has without renumbering.
    pub(crate) fn original_size(&self, position: Position) -> Option<u32> {
        self.compacted.get()?.lock().progress.as_ref()?.batches.get(&position)?.size
    }

    /// Returns the size of the last copy of a pending batch from the snapshot.
    pub(crate) fn copy_size(&self, position: Position, consumer: &ConsumerState) -> Option<u32> {
        let is_renumbered = self.renumbers_for(consumer);
        let tracking = self.compacted.get()?.lock();
        let batch = tracking.progress.as_ref()?.batches.get(&position)?;
        let size = batch.size?;
        Some(if is_renumbered { batch.numbering.copy_size(size) } else { size })
    }

    /// Replaces the batch whose original indexes `client` needs.
    pub(crate) fn set_sought(&self, client: ClientId, position: Option<Position>) {
        let mut tracking = self.tracking();
        tracking.sought.retain(|(_, other)| *other != client);
        if let Some(position) = position {
            tracking.sought.insert(0, (position, client));
            tracking.sought.truncate(MAX_SOUGHT);
        }
        self.store_progress(&mut tracking);
    }

    /// Returns the ID that the snapshot's `last` message has if its batch is renumbered for `client`.
    pub(crate) async fn renumber_last(
        &self,
        last: Option<MessageId>,
        client: Option<ClientId>,
    ) -> Result<Option<MessageId>, CompactionError> {
        let Some(((position, index), client)) = last.zip(client) else { return Ok(last) };
        if index.is_none() || self.tracking().keeps_indexes(position, client) {
            return Ok(last);
        }
        let Some(snapshots) = self.delivery_limits.snapshots() else { return Ok(last) };
        let (Some(snapshot), replacements) = Snapshots::current(&snapshots).await? else { return Ok(last) };

        let mut reader = SnapshotReader::at(&snapshot, position).await?;
        reader.fill(1).await?;
        let record = reader.records.front().filter(|record| record.position == position);
        let skips_tombstones = self.can_skip_tombstones(&snapshot.summary, replacements);
        let visible = record.and_then(|record| record.visible(skips_tombstones)).unwrap_or_default();
        Ok(Some((position, mask::count(&visible).checked_sub(1).or(index))))
    }

    /// Reads the size of the batch at `position` from the snapshot. Returns `None` if it is not there.
    pub(crate) async fn size_in_snapshot(&self, position: Position) -> Result<Option<u32>, CompactionError> {
        let Some(snapshots) = self.delivery_limits.snapshots() else { return Ok(None) };
        let (Some(snapshot), _) = Snapshots::current(&snapshots).await? else { return Ok(None) };

        let mut reader = SnapshotReader::at(&snapshot, position).await?;
        reader.fill(1).await?;
        let record = reader.records.front().filter(|record| record.position == position);
        Ok(record.map(|record| batch_size(&record.entry)))
    }
}
