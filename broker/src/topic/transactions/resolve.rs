//! Applies the outcomes of transactions to a topic.

use std::time::Duration;

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{Answer, CursorError, Promise, ask, detach};
use folio_sync::Arc;

use super::Transactions;
use super::store::Store;
use crate::error::{Error, SubscribeError, TransactionError};
use crate::subscription::Subscription;
use crate::topic::{Topic, TopicState};
use crate::transaction::{Part, TransactionState};
use crate::util::StdArc;
use crate::util::retry::sleep;
use crate::util::task::spawn;

/// The period at whose end the deferred confirmations of a topic share their writes.
const CONFIRMATION_PERIOD_MS: u64 = 1_000;

/// Whether anyone waits for a [`Confirmation`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    Awaited,
    /// The confirmation may wait for others, if that saves costly writes.
    Deferrable,
}

/// Completes when the topic has stored an outcome, so that no later owner needs the transaction's record.
pub(crate) type Confirmation = Answer<(), TransactionError>;

impl Topic {
    /// Applies the outcome of the transaction `id`, and completes once the topic no longer needs its record.
    ///
    /// A [resolver](crate::TransactionCoordinator::set_resolver) calls this on the broker that owns the topic.
    ///
    /// # Errors
    /// Fails if the transaction is open, the topic is closed or has another owner, or the store fails.
    ///
    /// # Cancel safety
    /// The operation starts at once, and continues if the future is dropped.
    pub fn resolve_transaction(&self, id: u64) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let topic = StdArc::clone(&self.0);
        let name = self.name().to_owned();

        let resolved = spawn(async move { TopicState::resolve_from_record(&topic, id).await });
        async move { resolved.await.map_err(Error::of_topic(&name)) }
    }
}

impl TopicState {
    /// Applies `outcome` to the messages and holds of the transaction `id`.
    ///
    /// Calls for the same transaction may be repeated, and may overlap.
    pub(crate) async fn resolve(
        this: &StdArc<Self>,
        id: u64,
        outcome: TransactionState,
        urgency: Urgency,
    ) -> Result<Confirmation, TransactionError> {
        let Transactions { participants, store, .. } = this.transactions();

        // Even for an unknown transaction, only a fenced write shows that no later owner needs the record.
        let Some(drained) = participants.close(id) else { return Ok(Store::write(store, None)) };
        drained.await?;

        // A commit that anyone has seen must survive the loss of its record.
        if outcome == TransactionState::Committed && participants.must_journal(id) {
            let mut parts = Self::held_by(this, id).await?;
            parts.push(Part::Complete(this.ledger.name().to_owned()));
            participants.records.journal_commit(id, parts).await?;
            participants.on_journaled(id);
        }

        // Readers must know of an abort before the transaction's entries become readable.
        if outcome == TransactionState::Aborted {
            let has_entries = participants.has_unlisted_entries(id);
            if has_entries {
                // The abort is stored with the last ledger that can have entries, so appends must end first.
                let (promise, appended) = Promise::<(), TransactionError>::new();
                this.ledger.flush_then(|| promise.complete(Ok(())));
                appended.await?;
            }

            participants.abandon(id).await?;

            // A former owner fails here. For it, a missing record may be a commit that the next owner has applied.
            Store::write(store, has_entries.then_some(id)).await?;
        }

        // Before the entries are released, so that the backlog quota does not evict them at once.
        this.publisher.reserve_withheld();
        let quota_age = this.publisher.age_limit().map(|limit| limit.quota.age());
        if participants.remove_writer(id, outcome, quota_age) {
            // The released entries now count towards the backlog quota.
            if let Some(enforcer) = this.publisher.quota.get() {
                enforcer.invalidate();
            }
            this.wake_readers();
        }

        // The lock is released first, because dropping the last handle closes a subscription.
        let non_durable = this.subscriptions.lock().non_durable();
        for subscription in non_durable {
            subscription.release_non_durable(id, outcome)?;
        }

        let subscriptions = Self::subscriptions_of(this, id).await?;
        let is_deferred = urgency == Urgency::Deferrable
            && participants.records.are_writes_costly()
            && subscriptions.iter().all(|(name, _)| participants.has_flushed_whole(id, name));

        let mut releases = Vec::new();
        for (_, subscription) in subscriptions {
            releases.push(subscription.release(id, outcome, is_deferred)?);
        }

        let period_ended = is_deferred.then(|| {
            let left_ms = CONFIRMATION_PERIOD_MS - participants.records.now_ms() % CONFIRMATION_PERIOD_MS;
            sleep(&*this.context.timers, Duration::from_millis(left_ms))
        });

        let store = Arc::clone(store);
        let participants = Arc::clone(participants);
        Ok(spawn(async move {
            if let Some(period_ended) = period_ended {
                period_ended.await?;
            }

            let releases: Vec<_> = releases.into_iter().map(spawn).collect();
            let written = Store::write(&store, None);
            for release in releases {
                release.await?;
            }
            written.await?;

            // After a failure above, the participant remains, so that a poll resolves it again.
            participants.remove(id);
            Ok(())
        }))
    }

    /// Opens the subscriptions in which the transaction `id` may hold messages, and returns each with its name.
    async fn subscriptions_of(
        this: &StdArc<Self>,
        id: u64,
    ) -> Result<Vec<(String, Subscription)>, TransactionError> {
        let mut subscriptions = Vec::new();
        for name in this.transactions().participants.subscriptions_of(id) {
            match ask(|done| Self::subscription(this, &name, (None, done))).await {
                Ok(subscription) => subscriptions.push((name, subscription)),
                Err(SubscribeError::Cursor(CursorError::NotFound | CursorError::Deleted)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(subscriptions)
    }

    /// Returns the messages that the transaction `id` holds in the topic.
    pub(crate) async fn held_by(this: &StdArc<Self>, id: u64) -> Result<Vec<Part>, TransactionError> {
        let mut holds = Vec::new();
        for (name, subscription) in Self::subscriptions_of(this, id).await? {
            if let Some(hold) = subscription.hold_text(id) {
                holds.push(Part::Held { topic: this.ledger.name().to_owned(), subscription: name, hold });
            }
        }
        Ok(holds)
    }

    /// Notes that a journal has the commit of `id`, with what it [holds](Self::held_by) in the topic.
    pub(crate) fn on_journaled(&self, id: u64) {
        self.transactions().participants.on_journaled(id);
    }

    /// Reads the record of `id`, applies its outcome and waits for the confirmation. Fails if it is open.
    pub(super) async fn resolve_from_record(this: &StdArc<Self>, id: u64) -> Result<(), TransactionError> {
        let participants = &this.transactions().participants;
        let outcome = match participants.records.get(id).await {
            Ok(record) if record.info.state == TransactionState::Open => {
                participants.on_open(&record, this.ledger.name());
                return Err(TransactionError::Open(id));
            }
            Ok(record) => record.info.state,
            // The record of a commit is not deleted until this topic has confirmed it.
            Err(TransactionError::NotFound(_)) => TransactionState::Aborted,
            Err(error) => return Err(error),
        };

        let confirmation = Self::resolve(this, id, outcome, Urgency::Awaited).await?;
        confirmation.await
    }

    /// Aborts the open transactions that use the topic, or only its `subscription`, and then calls `done`.
    ///
    /// Their other topics find the outcome by polling. A transaction stays open if its record cannot be changed.
    pub(in crate::topic) fn abort_transactions(
        &self,
        subscription: Option<&str>,
        done: impl FnOnce() + Send + 'static,
    ) {
        let Some(transactions) = self.features.transactions() else { return done() };
        let participants = Arc::clone(&transactions.participants);
        let ids = match subscription {
            Some(name) => participants.remove_subscription(name),
            None => participants.ids(),
        };

        detach(async move {
            for id in ids {
                let _may_be_unavailable = participants.records.decide(id, TransactionState::Aborted).await;
            }
            done();
        });
    }
}
