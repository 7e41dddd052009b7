//! Holds messages for transactions, and releases them when those end.
//!
//! A non-durable subscription has its holds only in memory, like its acknowledgements, so they end with it. Their
//! transactions stay open, because a client may close its consumer before it commits.

use std::collections::BTreeMap;

use folio_ledger::{Answer, CursorError, Done, PersistStatus, Position, Unanswered, detach};
use folio_sync::Arc;

use super::{ConsumerHandle, Inner, Subscription};
use crate::dispatch::{ACKED, Acknowledgement, ConsumerState, ENTRIES, HeldPrefix, HoldEvents, REDELIVER};
use crate::error::{AckError, TransactionError};
use crate::transaction::{Participants, TransactionState};
use crate::util::StdArc;

/// A consumer that may acknowledge in transactions. Unlike its handle, this does not close it when dropped.
pub(crate) struct Holder {
    subscription: Subscription,
    consumer: Arc<ConsumerState>,
}

/// How a change of a hold is stored.
pub(crate) enum Storing {
    /// It is not stored, because the subscription is not durable.
    Nowhere,
    /// It is among the additions that the topic's next write of its transactions stores.
    WithTopic,
    /// The cursor is being flushed, which also stores the additions up to the number `last_addition`.
    WithCursor { flushed: Answer<PersistStatus, CursorError>, last_addition: u64 },
}

impl ConsumerHandle {
    pub(crate) fn held_prefix(&self, id: u64) -> HeldPrefix {
        self.state().held_prefix(id)
    }

    pub(crate) fn holder(&self) -> Holder {
        Holder { subscription: self.subscription.clone(), consumer: Arc::clone(&self.consumer) }
    }
}

impl Holder {
    /// Adds `acks` to the hold of `id`, and starts storing that unless the topic must.
    pub(crate) fn hold(
        &self,
        id: u64,
        mut acks: Vec<Acknowledgement>,
        prefix: &HeldPrefix,
        participants: &Participants,
    ) -> Result<Storing, TransactionError> {
        // A non-durable subscription is not listed, because a durable one can have the same name.
        let inner = &self.subscription.0;
        let is_durable = self.subscription.is_durable();
        if is_durable {
            participants.add_holder(id, &inner.state.subscription);
        }

        if self.consumer.is_shared && acks.iter().any(|ack| ack.is_cumulative) {
            return Err(AckError::Shared.into());
        }
        // A seek waits for the guard, and then finds the hold.
        let _guard =
            self.consumer.ack_gate.begin().filter(|_| !self.consumer.is_closed()).ok_or(AckError::Closed)?;
        self.consumer.note_ack();

        if inner.state.renumbers_for(&self.consumer) {
            let restored: Result<_, _> = acks.into_iter().map(|ack| ack.restored(&inner.state)).collect();
            acks = restored.inspect_err(|_| inner.demand(REDELIVER))?;
        } else if inner.state.dense_bound(&self.consumer).is_some() {
            acks = acks.into_iter().map(|ack| ack.untagged(&inner.state)).collect::<Result<_, _>>()?;
        }

        let of_entries = acks.iter().map(|ack| ack.widened(&inner.state)).collect::<Result<Vec<_>, _>>()?;
        let was_redelivering = inner.state.is_redelivering_aborted();
        let events = inner.state.hold(id, &self.consumer, &of_entries, prefix).inspect_err(|error| {
            if matches!(error, TransactionError::AfterAbort { starts_redelivery: true, .. }) {
                inner.demand(REDELIVER);
            }
        })?;
        let must_wake =
            if self.consumer.is_shared { inner.state.push_hold_events(events) } else { was_redelivering };
        if must_wake {
            inner.demand(ACKED);
        }
        inner.return_doubtful(&self.consumer, acks.iter().map(|ack| ack.position));

        if !is_durable {
            return Ok(Storing::Nowhere);
        }
        // An earlier release that took the topic over would ignore the additions.
        if participants.records.are_writes_costly()
            && !participants.records.has_earlier_release()
            && let Some(text) = inner.state.addition(id, &of_entries)
            && participants.try_add(id, &inner.state.subscription, text, inner.state.property_bytes())
        {
            return Ok(Storing::WithTopic);
        }
        let last_addition = participants.last_addition();
        Ok(Storing::WithCursor { flushed: self.subscription.flush(), last_addition })
    }
}

impl Subscription {
    /// Returns the open transactions that hold messages, each with the end of those that it holds cumulatively.
    pub fn holders(&self) -> BTreeMap<u64, Option<Position>> {
        self.0.state.holders()
    }

    /// Returns the text of the hold of `id`, if it has an intact one.
    pub(crate) fn hold_text(&self, id: u64) -> Option<String> {
        self.0.state.hold_text(id)
    }

    /// Applies the `outcome` of `id` to its hold, and returns a future that stores that once it is polled.
    ///
    /// If the future `is_deferred`, the hold's property is removed at once, so that it takes no room meanwhile. Each
    /// write of the cursor then has either the hold or its acknowledgements, unless the cursor has become too large.
    pub(crate) fn release(
        &self,
        id: u64,
        outcome: TransactionState,
        is_deferred: bool,
    ) -> Result<impl Future<Output = Result<(), TransactionError>> + Send + use<>, CursorError> {
        let state = &self.0.state;
        let text = if is_deferred { state.hold_text(id) } else { None };

        let released = self.0.release(id, outcome);
        // A damaged hold must not keep the transaction's other subscriptions waiting.
        if !state.is_hold_damaged(id) {
            released.clone()?;
        }

        let removed = text.filter(|_| !state.has_unstored_progress());
        if removed.is_some() {
            state.unstore_hold(id)?;
        }

        let subscription = self.clone();
        Ok(async move {
            released?;
            let state = &subscription.0.state;

            // Until the acknowledgements are stored, the hold lets the next owner make them again.
            if outcome == TransactionState::Committed
                && subscription.flush().await? != PersistStatus::Persisted
            {
                if let Some(text) = removed {
                    state.store_hold_text(id, text)?;
                    subscription.flush().await?;
                }
                return Err(TransactionError::PartlyStored);
            }
            // If this is lost, the hold is released again, which changes nothing.
            Ok(state.unstore_hold(id)?)
        })
    }

    /// Applies the `outcome` of `id` to its hold in this non-durable subscription, if it has one.
    pub(crate) fn release_non_durable(&self, id: u64, outcome: TransactionState) -> Result<(), CursorError> {
        // Releasing an absent hold would make each later delivery lock the holds.
        if !self.holders().contains_key(&id) {
            return Ok(());
        }

        self.0.release(id, outcome)?;
        self.0.state.unstore_hold(id)
    }
}

impl Inner {
    fn release(&self, id: u64, outcome: TransactionState) -> Result<(), CursorError> {
        let state = &self.state;
        let events = if outcome == TransactionState::Committed {
            state.commit_hold(id)?
        } else {
            state.abort_hold(id)
        };
        self.report(events);
        Ok(())
    }

    /// Passes `events` to the dispatcher, and wakes it.
    pub(super) fn report(&self, events: HoldEvents) {
        let mut demand = ACKED | ENTRIES;
        if !events.returned.is_empty() {
            demand |= REDELIVER;
        }

        // Only a shared dispatcher takes the events. It starts afresh once it has had no consumers.
        if self.state.membership.lock().consumers.first().is_some_and(|consumer| consumer.is_shared) {
            self.state.push_hold_events(events);
        }
        self.demand(demand);
    }

    /// Ends the transactions that hold messages, so that none acknowledges any after a seek, and completes `done`.
    pub(super) fn settle_holds(self: StdArc<Self>, done: Done<(), CursorError>) {
        if !self.state.has_had_holds() {
            return done.complete(Ok(()));
        }
        let Some(participants) = self.state.delivery_limits.participants() else {
            return done.complete(self.state.clear_holds());
        };

        let settle = async move {
            for id in self.state.holders().into_keys() {
                // The transaction's topics, including this one, find that out by polling.
                let outcome = match participants.records.decide(id, TransactionState::Aborted).await {
                    Ok(record) => record.info.state,
                    Err(TransactionError::NotFound(_)) => TransactionState::Aborted,
                    Err(TransactionError::Store(error)) => {
                        return Err(folio_ledger::LedgerError::Storage(error).into());
                    }
                    Err(_) => return Err(CursorError::unanswered()),
                };
                // The seek replaces all acknowledgements, so it does not need those of a damaged hold.
                if !self.state.is_hold_damaged(id) {
                    self.release(id, outcome)?;
                }
            }
            self.state.clear_holds()
        };
        detach(async move { done.complete(settle.await) });
    }
}
