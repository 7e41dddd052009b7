//! Consumers that read a topic's compacted snapshot.

use folio_ledger::{CursorError, Position};
use folio_sync::arc_dyn;

use super::{ConsumerHandle, Subscription};
use crate::consumer::Consumer;
use crate::error::{CompactionError, Error, SubscribeError};
use crate::options::ConsumerOptions;

impl Subscription {
    /// Attaches a [consumer](Self::consumer) that receives the last value of each key from the
    /// [compacted](crate::Topic::compact) part of the topic, and then all later entries.
    ///
    /// Entries keep their positions and their order, and may be older than the log. The consumer must honour
    /// [`Batch::ack_sets`](crate::Batch::ack_sets). It receives tombstones from the snapshot too, unless it starts
    /// at the beginning of the topic. Its acknowledgements also cover the entries that compaction has removed.
    ///
    /// # Errors
    /// Fails with [`SubscribeError::NotCompactable`] if the subscription is Shared or `Key_Shared` or the topic has
    /// raw payloads, and otherwise like [`consumer`](Self::consumer).
    pub fn compacted_consumer(
        &self,
        options: ConsumerOptions,
        consumer: impl Consumer,
    ) -> Result<ConsumerHandle, SubscribeError> {
        self.attach(options, arc_dyn!(consumer => dyn Consumer), true, None)
    }

    /// Returns the cursor's backlog, or 1 if that is 0 and a compacted consumer has yet to acknowledge something.
    pub(crate) async fn compacted_backlog(&self) -> Result<u64, CompactionError> {
        let state = &self.0.state;
        let last = state.last_compacted().await?;
        let (first_unacked, _) = state.first_unacked_compacted();

        let is_in_snapshot = last.and_then(|(_, last)| last).is_some_and(|(last, _)| first_unacked <= last);
        Ok(state.cursor.backlog().max((is_in_snapshot || state.has_pending_compacted()).into()))
    }
}

impl ConsumerHandle {
    /// Returns the position and the batch index of the last message that this consumer can receive, if any.
    ///
    /// `last_in_log` must be that of the log's last entry. It is returned unless the consumer is
    /// [compacted](Subscription::compacted_consumer) and the snapshot covers it. The consumer then receives the
    /// returned message or a later one, even if the topic is compacted again.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be opened.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub fn last_message(
        &self,
        last_in_log: Option<(Position, Option<u32>)>,
    ) -> impl Future<Output = Result<Option<(Position, Option<u32>)>, Error>> + Send + use<> {
        let state = self.consumer.is_compacted.then(|| folio_sync::Arc::clone(&self.subscription.0.state));
        let client = self.renumbered_for();
        async move {
            let Some(state) = state else { return Ok(last_in_log) };
            Ok(match state.last_compacted().await.map_err(Error::of_topic(&state.topic))? {
                Some((summary, last))
                    if last_in_log.is_none_or(|(position, _)| position < summary.horizon) =>
                {
                    state.renumber_last(last, client).await.map_err(Error::of_topic(&state.topic))?
                }
                _ => last_in_log,
            })
        }
    }

    /// Returns the position of the first entry that this consumer would receive after a redelivery.
    ///
    /// For a compacted consumer, it can be before [`Subscription::first_unacked`] and the start of the log.
    pub fn first_unacked(&self) -> Position {
        if self.consumer.is_compacted {
            self.state().first_unacked_compacted().0
        } else {
            self.cursor().first_unacked()
        }
    }

    pub(crate) fn is_exempt_from_ttl(&self) -> bool {
        self.state().is_exempt_from_ttl(&self.consumer)
    }

    /// Returns `true` if this compacted consumer has a pending entry at `position`, or directly before it.
    ///
    /// Nothing else shows that a position which the log has lost belongs to this topic.
    pub(super) fn adjoins_compacted(&self, position: Position) -> bool {
        let previous = Position { entry: position.entry.saturating_sub(1), ..position };
        self.consumer.is_compacted
            && (self.state().is_pending_compacted(previous) || self.state().is_pending_compacted(position))
    }

    /// Returns `true` if the log has an entry at `position`, or the snapshot has delivered one that is pending.
    #[doc(hidden)]
    pub fn has_entry(&self, position: Position) -> bool {
        self.cursor().contains(position)
            || self.consumer.is_compacted && self.state().is_pending_compacted(position)
    }

    /// Acknowledges entries of which the log may have lost some, and returns how many it had not acknowledged.
    pub(super) fn delete_compacted(&self, positions: &[Position]) -> Result<u64, CursorError> {
        let is_lost = |position: &Position| self.state().is_pending_compacted(*position);
        let count = match self.cursor().delete(positions) {
            // A repair has removed the end of its ledger.
            Err(CursorError::NoSuchEntry(position)) if is_lost(&position) => 0,
            result => result?,
        };
        self.state().ack_compacted(positions);
        Ok(count)
    }

    pub(super) fn delete_compacted_indexes(
        &self,
        position: Position,
        ack_set: &[u64],
    ) -> Result<bool, CursorError> {
        let is_acked_in_log = match self.cursor().delete_batch_indexes(position, ack_set) {
            Err(CursorError::NoSuchEntry(_)) if self.state().is_pending_compacted(position) => false,
            result => result?,
        };
        let is_acked = self.state().ack_compacted_indexes(position, ack_set) || is_acked_in_log;
        if is_acked {
            self.delete_compacted(&[position])?;
        }
        Ok(is_acked)
    }
}
