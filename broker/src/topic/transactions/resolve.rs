//! Applies the outcomes of transactions to a topic, and polls for those that it is not told of.

use std::time::Duration;

use folio_ledger::{Answer, CursorError, Promise, ask, detach};
use folio_sync::atomic::Ordering;

use super::Transactions;
use super::store::Store;
use crate::error::{Error, SubscribeError, TransactionError};
use crate::topic::{Topic, TopicState};
use crate::transaction::TransactionState;
use crate::util::StdArc;
use crate::util::retry::schedule;
use crate::util::task::spawn;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
        let (topic, name) = (StdArc::clone(&self.0), self.name().to_owned());
        let resolved = spawn(async move { TopicState::check(&topic, id).await });
        async move { resolved.await.map_err(Error::of_topic(&name)) }
    }
}

impl TopicState {
    /// Makes `outcome` take effect. It can be applied repeatedly, and concurrently.
    pub(crate) async fn resolve(
        this: &StdArc<Self>,
        id: u64,
        outcome: TransactionState,
    ) -> Result<Confirmation, TransactionError> {
        let Transactions { participants, store, .. } = this.transactions();
        let Some(drained) = participants.close(id) else { return Ok(Store::write(store, None)) };
        drained.await?;
        if outcome == TransactionState::Aborted {
            let has_entries = participants.has_unlisted_entries(id);
            if has_entries {
                let (promise, appended) = Promise::<(), TransactionError>::new();
                this.ledger.flush(|| promise.complete(Ok(())));
                appended.await?;
            }
            // A former owner fails here. For it, a missing record may be a commit that the next owner has applied.
            Store::write(store, has_entries.then_some(id)).await?;
        }
        this.publisher.reserve_withheld();
        if participants.remove_writer(id, outcome) {
            // The released entries now count towards the backlog quota.
            if let Some(enforcer) = this.publisher.quota.get() {
                enforcer.invalidate();
            }
            this.wake_readers();
        }
        let mut releases = Vec::new();
        for name in participants.subscriptions_of(id) {
            match ask(|done| Self::subscription(this, &name, (None, done))).await {
                Ok(subscription) => releases.push(subscription.release(id, outcome)?),
                Err(SubscribeError::Cursor(CursorError::NotFound | CursorError::Deleted)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let (written, participants) = (Store::write(store, None), participants.clone());
        Ok(spawn(async move {
            for release in releases {
                release.await?;
            }
            written.await?;
            participants.remove(id);
            Ok(())
        }))
    }

    /// Reads the record of `id`, and resolves the transaction unless it is open.
    async fn check(this: &StdArc<Self>, id: u64) -> Result<(), TransactionError> {
        let participants = &this.transactions().participants;
        let outcome = match participants.records.get(id).await {
            Ok(record) if record.info.state == TransactionState::Open => {
                participants.on_open(&record, this.ledger.name());
                return Err(TransactionError::Open(id));
            }
            Ok(record) => record.info.state,
            Err(TransactionError::NotFound(_)) => TransactionState::Aborted,
            Err(error) => return Err(error),
        };
        Self::resolve(this, id, outcome).await?.await
    }

    /// Starts checking the participants that are due, and returns a future for the end of each check.
    fn poll(this: &StdArc<Self>) -> Vec<Answer<(), TransactionError>> {
        let check = |id| {
            let topic = StdArc::clone(this);
            spawn(async move {
                match Self::check(&topic, id).await {
                    Ok(()) | Err(TransactionError::Open(_)) => {}
                    Err(_) if topic.is_closing() => {}
                    Err(error) => {
                        tracing::warn!(topic = topic.ledger.name(), id, %error, "cannot resolve a transaction");
                    }
                }
                topic.transactions().participants.end_poll(id);
                Ok(())
            })
        };
        this.transactions().participants.start_poll().into_iter().map(check).collect()
    }

    /// Sets the timer for the next poll, unless it is set.
    pub(super) fn schedule_poll(this: &StdArc<Self>) {
        let transactions = this.transactions();
        if !transactions.claim_poll() {
            return;
        }
        let topic = StdArc::downgrade(this);
        let timer = schedule(&*this.context.timers, POLL_INTERVAL, move || {
            let Some(topic) = topic.upgrade() else { return };
            // AcqRel: see `claim_poll`.
            topic.transactions().is_polling.swap(false, Ordering::AcqRel);
            let is_open = !topic.is_closing() && topic.ledger_close_reason().is_none();
            if is_open && !topic.transactions().participants.is_empty() {
                Self::schedule_poll(&topic);
                drop(Self::poll(&topic));
            }
        });
        if timer.is_none() {
            // Release: maintenance, or the next transaction, tries again.
            transactions.is_polling.store(false, Ordering::Release);
        }
    }

    /// Resolves the stored transactions that have ended, while the topic is opened.
    pub(in crate::topic) async fn resume_transactions(this: &StdArc<Self>) {
        if this.features.transactions().is_some() {
            for checked in Self::poll(this) {
                let _logged = checked.await;
            }
            Self::maintain_transactions(this);
        }
    }

    pub(in crate::topic) fn maintain_transactions(this: &StdArc<Self>) {
        let Some(transactions) = this.features.transactions() else { return };
        transactions.maintain();
        if !transactions.participants.is_empty() {
            Self::schedule_poll(this);
        }
    }

    /// Aborts the open transactions that use the topic, or only its `subscription`, and then calls `done`.
    ///
    /// Their other topics find that out by polling. A transaction whose record cannot be changed stays open.
    pub(in crate::topic) fn abort_transactions(
        &self,
        subscription: Option<&str>,
        done: impl FnOnce() + Send + 'static,
    ) {
        let Some(participants) = self.features.transactions().map(|used| used.participants.clone()) else {
            return done();
        };
        let ids =
            subscription.map_or_else(|| participants.ids(), |name| participants.remove_subscription(name));
        detach(async move {
            for id in ids {
                let _may_be_unavailable = participants.records.decide(id, TransactionState::Aborted).await;
            }
            done();
        });
    }
}
