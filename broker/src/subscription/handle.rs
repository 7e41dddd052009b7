//! The handle through which a consumer grants permits, acknowledges and requests redelivery.

use std::fmt;

use folio_ledger::{Answer, CursorError, ManagedCursor, Position, ask};
use folio_sync::atomic::Ordering;
use folio_sync::{Arc, Job, step};

use super::{ConsumerStatistics, Subscription};
use crate::dispatch::{
    ACKED, AckGuard, ConsumerState, DIAGNOSE, DispatchState, FLOW, PartId, REDELIVER, is_part,
};
use crate::error::{AckError, SubscribeError};

/// A handle to a consumer that is attached to a subscription.
///
/// Dropping the handle closes the consumer. A delivery in progress may still complete, but no new one starts.
pub struct ConsumerHandle {
    pub(super) subscription: Subscription,
    pub(super) consumer: Arc<ConsumerState>,
}

impl ConsumerHandle {
    /// Grants `permits` more message permits. Does nothing if `permits` is 0 or the consumer is closed.
    pub fn flow(&self, permits: u32) {
        if permits > 0 {
            // If an earlier grant is still pending, the consumer is already in the ready list.
            if self.consumer.grant(permits.into()) && self.consumer.is_shared {
                self.state().push_ready(&self.consumer);
            }
            self.subscription.0.demand(FLOW);
        }
    }

    /// Reports that a delivered batch has been written out.
    ///
    /// Call this once for each delivery that returned [`WriteStatus::Later`](crate::WriteStatus::Later).
    pub fn written(&self) {
        self.consumer.complete_write();
        if self.consumer.is_shared {
            self.state().push_ready(&self.consumer);
        }
        self.subscription.0.demand(FLOW);
    }

    /// Acknowledges the entries at `positions`, and returns how many were newly acknowledged.
    ///
    /// Entries can be acknowledged from any thread and in any order. In a `Shared` or `Key_Shared`
    /// subscription, that includes entries delivered to another consumer.
    ///
    /// # Errors
    /// Returns an [`AckError`] and acknowledges nothing if the consumer is closed or the cursor rejects the
    /// request.
    pub fn acknowledge(&self, positions: impl AsRef<[Position]>) -> Result<u64, AckError> {
        let _guard = self.begin_ack()?;
        let positions = positions.as_ref();
        let tracked = self.state().tracked_copies(&self.consumer, positions);
        if tracked.is_empty() { self.delete(positions) } else { self.acknowledge_copies(positions, tracked) }
    }

    /// Acknowledges exactly the entries at `positions`. The caller has begun the acknowledgement.
    #[inline]
    pub(super) fn delete(&self, positions: &[Position]) -> Result<u64, AckError> {
        if positions.iter().copied().any(is_part) {
            return self.delete_with_parts(positions);
        }

        let count = if self.consumer.is_compacted {
            self.delete_compacted(positions)
        } else {
            self.cursor().delete(positions)
        };
        let count = count.map_err(AckError::Cursor)?;
        self.report_acks(positions, None);
        Ok(count)
    }

    /// Cumulatively acknowledges all entries up to and including `position`.
    ///
    /// Returns the number of newly acknowledged entries.
    ///
    /// # Errors
    /// Returns the same errors as [`acknowledge_before`](Self::acknowledge_before).
    pub fn acknowledge_up_to(&self, position: Position) -> Result<u64, AckError> {
        self.acknowledge_before(position.next())
    }

    /// Cumulatively acknowledges all entries before `position`.
    ///
    /// Returns the number of newly acknowledged entries. To acknowledge up to a message inside a batch,
    /// follow this with [`acknowledge_batch_indexes`](Self::acknowledge_batch_indexes) for the same position.
    ///
    /// # Errors
    /// Returns an [`AckError`] and acknowledges nothing if the subscription is `Shared` or `Key_Shared`, the
    /// consumer is closed, or the cursor rejects the request. It rejects a `position` that is neither that of an
    /// entry of this topic nor directly after one, unless all earlier entries are acknowledged already.
    pub fn acknowledge_before(&self, position: Position) -> Result<u64, AckError> {
        let _guard = self.begin_ack()?;
        if self.consumer.is_shared {
            return Err(AckError::Shared);
        }
        let count = match self.cursor().mark_delete_own(position) {
            Err(CursorError::NoSuchEntry(_)) if self.adjoins_compacted(position) => {
                self.cursor().mark_delete(position)
            }
            // The entry may have been trimmed.
            Err(CursorError::NoSuchEntry(_)) if position <= self.first_unacked() => return Ok(0),
            result => result,
        };
        let count = count.map_err(AckError::Cursor)?;
        if self.consumer.is_compacted {
            self.state().ack_compacted_before(position);
        }
        self.report_acks(&[], None);
        Ok(count)
    }

    /// Acknowledges individual messages of the batch entry at `position`.
    ///
    /// Bit `i % 64` of `ack_set[i / 64]` stands for batch index `i`. A cleared bit acknowledges that message,
    /// and a set bit does not. Returns `true` if the whole entry is acknowledged afterwards.
    ///
    /// # Errors
    /// Returns an [`AckError`] and acknowledges nothing if the consumer is closed or the cursor rejects the
    /// request.
    pub fn acknowledge_batch_indexes(&self, position: Position, ack_set: &[u64]) -> Result<bool, AckError> {
        let _guard = self.begin_ack()?;
        if self.consumer.batch_acks().is_some() {
            self.acknowledge_in_copy(position, ack_set)
        } else {
            self.delete_indexes(position, ack_set)
        }
    }

    /// Acknowledges exactly the indexes that `ack_set` clears. The caller has begun the acknowledgement.
    pub(super) fn delete_indexes(&self, position: Position, ack_set: &[u64]) -> Result<bool, AckError> {
        if let Some(id) = PartId::of(position) {
            return self.delete_in_part(id, ack_set);
        }

        let is_fully_acked = if self.consumer.is_compacted {
            self.delete_compacted_indexes(position, ack_set)
        } else {
            self.cursor().delete_batch_indexes(position, ack_set)
        };
        let is_fully_acked = is_fully_acked.map_err(AckError::Cursor)?;
        if is_fully_acked {
            self.report_acks(&[position], None);
        } else if self.consumer.is_shared
            && let Some(remaining) = self.state().ack_set(position)
        {
            self.report_acks(&[], Some((position, remaining.iter().map(|word| word.count_ones()).sum())));
        }
        Ok(is_fully_acked)
    }

    /// Reports acknowledgements to a shared dispatcher. Wakes any other only if it may be waiting for them.
    ///
    /// `partial` is a batch entry and its number of unacknowledged messages. Call this only after updating
    /// the cursor, because the report may unblock other consumers.
    pub(super) fn report_acks(&self, acked: &[Position], partial: Option<(Position, u32)>) {
        let must_wake = if self.consumer.is_shared {
            self.state().push_acks(&self.consumer, acked, partial)
        } else {
            self.state().is_finished() || self.state().is_redelivering_aborted()
        };
        if must_wake {
            self.subscription.0.demand(ACKED);
        }
    }

    /// Returns the ack set of the batch entry at `position`, in which set bits are unacknowledged messages.
    ///
    /// Messages that a transaction holds count as acknowledged. Returns `None` if the entry has none of either. See
    /// [`acknowledge_batch_indexes`](Self::acknowledge_batch_indexes) for the layout.
    pub fn ack_set(&self, position: Position) -> Option<Vec<u64>> {
        self.state().ack_set(position)
    }

    /// Requests redelivery of all messages that this consumer has not acknowledged.
    ///
    /// In a `Shared` or `Key_Shared` subscription, they may go to other consumers. Their [redelivery
    /// counts](crate::Batch::redeliveries) are then higher only until this consumer is closed, because some may have
    /// been merely prefetched. Permits are unchanged.
    ///
    /// `epoch` becomes the consumer's [epoch](crate::Batch::epoch). Increase it to distinguish later batches
    /// from those already in flight. The call does nothing if `epoch` is less than the current epoch.
    pub fn redeliver(&self, epoch: u64) {
        // Relaxed: the epoch publishes no other data, and the demand is recorded after this update.
        if self.consumer.epoch.fetch_max(epoch, Ordering::Relaxed) <= epoch {
            self.request_redelivery(None);
        }
    }

    /// Requests redelivery of the entries at `positions`, possibly to other consumers.
    ///
    /// This applies only to unacknowledged entries that were delivered to this consumer, and increments their
    /// [redelivery count](crate::Batch::redeliveries). `Exclusive` and `Failover` subscriptions redeliver all
    /// unacknowledged entries instead, to preserve order.
    pub fn redeliver_only(&self, positions: impl Into<Vec<Position>>) {
        self.request_redelivery(Some(positions.into()));
    }

    fn request_redelivery(&self, positions: Option<Vec<Position>>) {
        if self.consumer.is_shared {
            self.state().push_redelivery(&self.consumer, positions);
        } else if self.consumer.is_active() {
            self.state().note_restart();
        } else {
            return;
        }
        self.subscription.0.demand(REDELIVER);
    }

    /// Closes the consumer if the subscription has no others, so that the subscription can be
    /// [deleted](crate::Topic::unsubscribe).
    ///
    /// Returns `false` and stays attached if there are other consumers.
    pub fn close_if_alone(&self) -> bool {
        let is_alone = self.state().membership.lock().is_alone(&self.consumer);
        if is_alone {
            self.close();
        }
        is_alone
    }

    /// Returns `true` for `Shared` and `Key_Shared` consumers, which support redelivery of individual
    /// entries.
    pub(crate) fn is_shared(&self) -> bool {
        self.consumer.is_shared
    }

    /// Returns `true` if the end of the topic was last reported for the deliveries of `epoch`.
    pub(crate) fn has_ended_in(&self, epoch: u64) -> bool {
        self.consumer.has_ended_in(epoch)
    }

    /// Closes the consumer, as dropping the handle does. Its unacknowledged messages will be redelivered.
    pub fn close(&self) {
        self.subscription.0.remove_consumer(&self.consumer, None);
    }

    /// Returns the consumer's subscription.
    pub fn subscription(&self) -> &Subscription {
        &self.subscription
    }

    /// Returns a snapshot of this consumer's statistics.
    pub fn statistics(&self) -> ConsumerStatistics {
        ConsumerStatistics::of(&self.consumer, &*self.state().clock)
    }

    /// Makes the dispatcher apply the subscription's buffered acknowledgements to its statistics.
    ///
    /// An idle `Shared` or `Key_Shared` dispatcher is not woken by acknowledgements, so it keeps counting
    /// their messages as unacknowledged. This completes after the dispatcher has run, or at once if nothing is
    /// buffered. It fails if the dispatcher's executor has shut down.
    ///
    /// This also updates the keys that [`Subscription::stalls`] reports.
    pub fn refresh_statistics(&self) -> Answer<(), SubscribeError> {
        let state = self.state();
        let now = state.clock.now();

        // Dates the consumers' last acknowledgements.
        state.membership.lock().consumers.iter().for_each(|consumer| _ = consumer.idle_time(now));
        state.date_advance();

        ask(|done| {
            if !state.has_buffered_acks() && !state.has_waiting_keys() {
                return done.complete(Ok(()));
            }
            self.subscription.0.demand(ACKED | DIAGNOSE);
            let _submitted = state.executor.submit(Job::new(|| done.complete(Ok(()))));
        })
    }

    /// Returns a guard that delays any seek until the acknowledgement is done. Fails if the consumer is
    /// closed.
    fn begin_ack(&self) -> Result<AckGuard<'_>, AckError> {
        let guard = self.consumer.ack_gate.begin().ok_or(AckError::Closed)?;
        let is_closed = step!("dispatch.acknowledge", self.consumer.is_closed());
        if is_closed {
            return Err(AckError::Closed);
        }
        self.consumer.note_ack();
        if !self.consumer.is_compacted {
            self.state().forget_progress();
        }
        Ok(guard)
    }

    pub(super) fn state(&self) -> &DispatchState {
        &self.subscription.0.state
    }

    pub(super) fn cursor(&self) -> &ManagedCursor {
        &self.state().cursor
    }
}

impl Drop for ConsumerHandle {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for ConsumerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerHandle").field("name", &self.consumer.options.name).finish_non_exhaustive()
    }
}
