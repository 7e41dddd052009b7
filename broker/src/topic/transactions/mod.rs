//! Lets transactions publish to a topic and acknowledge its messages. See [`crate::transaction`] for the protocol.

#[cfg(not(any(loom, shuttle)))]
mod offline;
mod poll;
mod resolve;
mod rows;
mod shards;
mod store;
mod visible;

use std::collections::BTreeMap;

use folio_ledger::{ManagedLedger, PersistStatus, Position};
use folio_sync::Arc;
use folio_sync::atomic::AtomicBool;

#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::offline::{LastWrite, predate_journals, store_abandoned, store_aborted, store_time};
pub(crate) use self::resolve::{Confirmation, Urgency};
use self::store::{Cursors, Store};
use super::{Topic, TopicState};
use crate::dispatch::{Acknowledgement, HeldPrefix};
use crate::error::{AckError, Error, TopicError, TransactionError};
use crate::options::PayloadFormat;
use crate::publish::PendingPublish;
use crate::subscription::{ConsumerHandle, Storing};
use crate::transaction::{
    Abandoned, Enlisted, Participants, Records, Role, TransactionGuard, TransactionState, TransactionStatus,
};
use crate::util::StdArc;
use crate::util::task::spawn;

/// The transactional state of a topic.
pub(super) struct Transactions {
    participants: Arc<Participants>,
    store: Arc<Store>,
    /// Whether the timer for the next poll is set.
    is_poll_scheduled: AtomicBool,
}

impl Transactions {
    fn new(ledger: &ManagedLedger<PendingPublish>, participants: Participants, cursors: Cursors) -> Self {
        let participants = Arc::new(participants);
        let store = Arc::new(Store::new(ledger.clone(), Arc::clone(&participants), cursors));
        Self { participants, store, is_poll_scheduled: AtomicBool::new(false) }
    }

    /// Returns the stored state, or `None` if the topic has never used transactions.
    pub(super) fn load(
        ledger: &ManagedLedger<PendingPublish>,
        records: &Arc<Records>,
    ) -> Result<Option<Self>, TopicError> {
        let stored: Vec<_> = ledger.cursors().into_iter().filter(Cursors::is_relevant).collect();
        if stored.is_empty() {
            return Ok(None);
        }

        let participants = Participants::new(Arc::clone(records));
        let cursors = Cursors::load(stored, &participants)?;
        Ok(Some(Self::new(ledger, participants, cursors)))
    }

    /// Returns `true` if no transaction takes part, and maintenance has nothing to do.
    pub(super) fn is_idle(&self) -> bool {
        self.participants.is_empty() && self.store.is_at_rest()
    }

    /// Lets the log be trimmed up to its end, and forgets the aborted transactions that have been trimmed.
    pub(super) fn maintain(&self) {
        if !self.store.is_at_rest() {
            // After a failure, the next call tries again.
            drop(Store::maintain(&self.store));
        }
    }
}

impl Topic {
    /// Lets the open transaction `id` publish to the topic, and withholds all later entries until it ends.
    ///
    /// Then publish its messages with [`Producer::enter_transaction`](crate::Producer::enter_transaction). A
    /// repeated call changes nothing.
    ///
    /// # Errors
    /// Fails if the transaction is not open, it has too many topics, the topic has 1,000 such transactions or
    /// [raw](PayloadFormat::Raw) payloads, or the store fails or is far over its budget for writes.
    ///
    /// # Cancel safety
    /// The operation starts at once, and continues if the future is dropped.
    pub fn join_transaction(&self, id: u64) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let topic = StdArc::clone(&self.0);
        let name = self.name().to_owned();

        let joined = spawn(async move {
            topic.context.records.admit().await?;
            TopicState::enlist(&topic, id, Role::Writer).await.map(drop)
        });
        async move { joined.await.map_err(Error::of_topic(&name)) }
    }

    /// Makes the open transaction `id` *hold* messages of `consumer`, and completes once that is stored.
    ///
    /// A commit acknowledges the messages. Until then, they are not redelivered, and no other transaction can
    /// hold them. An abort redelivers the messages, unless they are held cumulatively.
    ///
    /// The holds of a non-durable subscription are not stored. They end with it, and the transaction stays open.
    ///
    /// A cumulative acknowledgement must go beyond the messages that `id` holds cumulatively when this is called.
    ///
    /// # Errors
    /// Fails with [`TransactionConflict`](crate::ErrorKind::TransactionConflict), and holds nothing, if a message is
    /// acknowledged or held, also by `id` itself. Also fails if the transaction is not open, the consumer is
    /// closed, the subscription's holds would exceed 24 KiB, or the store fails or is far over its budget for writes.
    ///
    /// # Cancel safety
    /// The operation starts at once, and continues if the future is dropped.
    pub fn acknowledge_in(
        &self,
        id: u64,
        consumer: &ConsumerHandle,
        acks: Vec<Acknowledgement>,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.acknowledge_after(id, consumer, acks, consumer.held_prefix(id))
    }

    /// Like [`acknowledge_in`](Self::acknowledge_in), for a request that arrived when `id` held `prefix`.
    pub(crate) fn acknowledge_after(
        &self,
        id: u64,
        consumer: &ConsumerHandle,
        acks: Vec<Acknowledgement>,
        prefix: HeldPrefix,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let topic = StdArc::clone(&self.0);
        let holder = consumer.holder();
        let state = Arc::clone(&consumer.subscription().0.state);
        let limits = Arc::clone(&state.delivery_limits);
        let subscription = state.subscription.clone();

        let held = spawn(async move {
            // The consumer belongs to another topic, or to an earlier instance of this topic.
            if !Arc::ptr_eq(&limits, &topic.publisher.delivery_limits) {
                return Err(TransactionError::Ack(AckError::Closed));
            }
            topic.context.records.admit().await?;

            // The guard delays the outcome until the hold exists, so that the outcome releases the hold.
            let guard = TopicState::enlist(&topic, id, Role::Holder).await?;
            let Transactions { participants, store, .. } = topic.transactions();
            let storing = holder.hold(id, acks, &prefix, participants)?;
            drop(guard);

            match storing {
                Storing::Nowhere => {}
                Storing::WithTopic => Store::write(store, None).await?,
                Storing::WithCursor { flushed, last_addition } => {
                    if flushed.await? == PersistStatus::Persisted {
                        participants.on_flushed(id, &subscription, last_addition);
                    }
                }
            }
            Ok(())
        });

        async move { held.await.map_err(Error::of_subscription(&state.topic, &state.subscription)) }
    }

    /// Returns the state of the transactions that publish to the topic.
    pub fn transactions(&self) -> TransactionStatus {
        self.0.features.transactions().map_or_default(|state| state.participants.status())
    }

    pub(crate) fn watch_writer(&self, id: u64) {
        if let Some(state) = self.0.features.transactions() {
            state.participants.watch(id);
        }
    }

    pub(crate) fn unwatch_writer(&self, id: u64) {
        if let Some(state) = self.0.features.transactions()
            && state.participants.unwatch(id)
        {
            // After a failure, the next write serves as well.
            drop(Store::write(&state.store, None));
        }
    }

    pub(crate) fn abandoned_writers(&self) -> BTreeMap<u64, Abandoned> {
        self.0.features.transactions().map_or_default(|state| state.participants.abandoned())
    }

    pub(crate) fn restored_writers(&self) -> Vec<(u64, Position)> {
        self.0.features.transactions().map_or_default(|state| state.participants.restored_writers())
    }
}

impl TopicState {
    /// Returns the topic's transactional state. If there is none, calls `create` and makes readers check it.
    pub(super) fn install_transactions(&self, create: impl FnOnce() -> Transactions) -> &Transactions {
        self.features.slots().transactions.get_or_init(|| {
            let transactions = create();
            self.publisher.delivery_limits.set_participants(Arc::clone(&transactions.participants));
            transactions
        })
    }

    /// Returns the topic's transactional state, and creates it on first use.
    fn transactions(&self) -> &Transactions {
        self.install_transactions(|| {
            let participants = Participants::new(Arc::clone(&self.context.records));
            Transactions::new(&self.ledger, participants, Cursors::NONE)
        })
    }

    /// Makes the transaction `id` join the topic in `role`, and keeps it from being resolved.
    async fn enlist(this: &StdArc<Self>, id: u64, role: Role) -> Result<TransactionGuard, TransactionError> {
        if this.publisher.options.contents == PayloadFormat::Raw {
            return Err(TransactionError::Unsupported("on a topic with raw payloads"));
        }

        // The transaction becomes a participant before its record is read, so its end cannot be missed.
        let Transactions { participants, store, .. } = this.transactions();
        let Enlisted { guard, is_ready } = Participants::enlist(participants, id, role)?;
        if is_ready && store.is_written() {
            return Ok(guard);
        }

        let record = participants.records.get(id).await?;
        if record.info.state != TransactionState::Open {
            return Err(record.ended());
        }
        participants.on_open(&record, this.ledger.name());
        Self::schedule_poll(this);

        let is_writer = matches!(role, Role::Writer);
        if is_writer {
            participants.add_writer(id, || this.ledger.last_confirmed())?;
        }

        // The two writes are independent, because nothing is appended or held before both have succeeded.
        let must_write = is_writer || !store.is_written();
        let written = if must_write { Some(Store::write(store, None)) } else { None };
        Records::join(&participants.records, id, this.ledger.name()).await?;
        if let Some(written) = written {
            written.await?;
        }

        participants.on_joined(id, role);
        Ok(guard)
    }
}
