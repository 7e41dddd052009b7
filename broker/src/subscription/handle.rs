//! A consumer that has joined.

use std::fmt;

use folio_ledger::{ManagedCursor, Position};
use folio_sync::atomic::Ordering;
use folio_sync::{Arc, step};

use super::Subscription;
use crate::dispatch::{ACKED, AckGuard, ConsumerState, DispatchState, FLOW, REDELIVER};
use crate::error::AckError;

/// A consumer that has joined a subscription; dropped, it leaves. Nothing is delivered to it then but what is at this moment.
pub struct ConsumerHandle {
    pub(super) subscription: Subscription,
    pub(super) consumer: Arc<ConsumerState>,
}

impl ConsumerHandle {
    /// Takes so many messages more; none changes nothing, and so does a consumer that is closed.
    pub fn flow(&self, permits: u32) {
        if permits > 0 {
            // If there were some before, the dispatcher is to look at this one already.
            if self.consumer.grant(permits.into()) && self.consumer.is_shared {
                self.state().push_ready(&self.consumer);
            }
            self.subscription.0.demand(FLOW);
        }
    }

    /// What was delivered and [not handed on](crate::WriteStatus::Later) is written; called once for each such time.
    pub fn written(&self) {
        self.consumer.complete_write();
        if self.consumer.is_shared {
            self.state().push_ready(&self.consumer);
        }
        self.subscription.0.demand(FLOW);
    }

    /// Messages are done with; how many entries were not before. For any thread, in any order, also those that another consumer has which shares them.
    ///
    /// # Errors
    /// [`AckError`]: none of them is, then.
    pub fn acknowledge(&self, positions: impl AsRef<[Position]>) -> Result<u64, AckError> {
        let _acking = self.begin_ack()?;
        let positions = positions.as_ref();
        let count = self.cursor().delete(positions).map_err(AckError::Cursor)?;
        self.report_acks(positions, None);
        Ok(count)
    }

    /// All messages up to this one are done with; how many entries were not before.
    ///
    /// # Errors
    /// [`AckError`]: none of them is, then.
    pub fn acknowledge_up_to(&self, position: Position) -> Result<u64, AckError> {
        self.acknowledge_before(position.next())
    }

    /// All messages before this one are done with; how many entries were not before.
    ///
    /// With [`acknowledge_part`](Self::acknowledge_part) of that one it does for the messages of a batch what [`acknowledge_up_to`](Self::acknowledge_up_to) does for entries.
    ///
    /// # Errors
    /// [`AckError`]: none of them is, then.
    pub fn acknowledge_before(&self, position: Position) -> Result<u64, AckError> {
        let _acking = self.begin_ack()?;
        if self.consumer.is_shared {
            return Err(AckError::Shared);
        }
        self.cursor().mark_delete(position).map_err(AckError::Cursor)
    }

    /// Of several messages that are stored as one some are done with: `left` has a bit for each that is not, from the lowest of the first word on. Whether none is left.
    ///
    /// # Errors
    /// [`AckError`]: none of them is, then.
    pub fn acknowledge_batch_indexes(&self, position: Position, left: &[u64]) -> Result<bool, AckError> {
        let _acking = self.begin_ack()?;
        let is_done = self.cursor().delete_batch_indexes(position, left).map_err(AckError::Cursor)?;
        if is_done {
            self.report_acks(&[position], None);
        } else if self.consumer.is_shared
            && let Some(left) = self.ack_set(position)
        {
            self.report_acks(&[], Some((position, left.iter().map(|word| word.count_ones()).sum())));
        }
        Ok(is_done)
    }

    /// Once it is done with, and not before: others may wait for that.
    fn report_acks(&self, done: &[Position], less: Option<(Position, u32)>) {
        if self.consumer.is_shared && self.state().push_acks(&self.consumer, done, less) {
            self.subscription.0.demand(ACKED);
        }
    }

    /// The messages of an entry that are not acknowledged, as [`acknowledge_part`](Self::acknowledge_part) takes them; none if it was never acknowledged in part, or is as a whole.
    pub fn ack_set(&self, position: Position) -> Option<Vec<u64>> {
        self.cursor().ack_set(position)
    }

    /// Has all messages come again that it has not acknowledged: to itself if it gets them all, else perhaps to others. Permits stay as they are.
    ///
    /// Messages that are on their way have an older [epoch](crate::Batch::epoch) than what comes from now on, if this is a greater one than before; with a smaller one nothing is done.
    pub fn redeliver(&self, epoch: u64) {
        // Relaxed: a number; the demand comes after it.
        if self.consumer.epoch.fetch_max(epoch, Ordering::Relaxed) <= epoch {
            self.request_redelivery(None);
        }
    }

    /// Has these messages come again, of those that it has and has not acknowledged, perhaps to others; each then says [how often](crate::Batch::redeliveries) that was so. Where one consumer gets all messages in order, all come again.
    pub fn redeliver_only(&self, positions: impl Into<Vec<Position>>) {
        self.request_redelivery(Some(positions.into()));
    }

    fn request_redelivery(&self, positions: Option<Vec<Position>>) {
        if self.consumer.is_shared {
            self.state().push_redelivery(&self.consumer, positions);
        } else if !self.consumer.is_active() {
            return;
        }
        self.subscription.0.demand(REDELIVER);
    }

    /// Leaves if nobody else consumes; false if others do, and it stays. After that its subscription can be [deleted](crate::Topic::unsubscribe).
    pub fn close_if_alone(&self) -> bool {
        let is_alone = self.state().membership.lock().is_alone(&self.consumer);
        if is_alone {
            self.close();
        }
        is_alone
    }

    /// Whether others get messages, too, so that a single one can come again.
    pub(crate) fn is_shared(&self) -> bool {
        self.consumer.is_shared
    }

    /// Leaves, as it does when it is dropped.
    pub fn close(&self) {
        self.subscription.0.remove_consumer(&self.consumer, None);
    }

    /// Its subscription.
    pub fn subscription(&self) -> &Subscription {
        &self.subscription
    }

    /// Begins to acknowledge: a subscription that goes to another place waits for it.
    fn begin_ack(&self) -> Result<AckGuard<'_>, AckError> {
        let acking = self.consumer.ack_gate.begin().ok_or(AckError::Closed)?;
        let is_gone = step!("dispatch.acknowledge", self.consumer.is_closed());
        if is_gone { Err(AckError::Closed) } else { Ok(acking) }
    }

    fn state(&self) -> &DispatchState {
        &self.subscription.0.state
    }

    fn cursor(&self) -> &ManagedCursor {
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
