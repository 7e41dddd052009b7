//! Transactions of the embedded producers and consumers.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use folio_ledger::{Promise, detach};
use folio_sync::{Arc, Mutex};

use crate::broker::Broker;
use crate::error::{Error, TransactionError};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of times that a transaction tries to join a topic, which may be unloaded meanwhile.
const JOIN_ATTEMPTS: u32 = 3;

/// Makes a consumer receive its unacknowledged messages again, in order.
pub(super) type Rewind = Box<dyn Fn() + Send + Sync>;

/// Messages and acknowledgements, on any topics, that take effect together or not at all.
///
/// Begin one with [`Broker::transaction`]. Add to it with [`MessageBuilder::transaction`](super::MessageBuilder::transaction)
/// and [`Consumer::acknowledge_in`](super::Consumer::acknowledge_in), and then [`commit`](Self::commit) it. Dropping
/// it aborts it, as does its timeout or a crash.
///
/// While it is open, consumers of its topics receive nothing that was published after its first message.
///
/// ```
/// # use folio_broker::{Broker, Error, wait};
/// # wait(async {
/// # let broker = Broker::in_memory()?;
/// let orders = broker.consumer("orders", "billing").await?;
/// let invoices = broker.producer("invoices").await?;
/// # broker.producer("orders").await?.message("order 1").send().await?;
///
/// let order = orders.receive().await?;
/// let transaction = broker.transaction().await?;
/// orders.acknowledge_in(&transaction, &order)?;
/// invoices.message(order.payload).transaction(&transaction).enqueue().await?;
/// transaction.commit().await?;
/// # assert_eq!(orders.backlog().await?, 0);
/// # Ok::<(), Error>(()) }).unwrap();
/// ```
#[must_use = "a transaction is aborted unless it is committed"]
pub struct Transaction {
    pub(super) shared: Arc<Shared>,
    is_ended: bool,
}

/// The state that a [`Transaction`] shares with its sends and acknowledgements.
pub(super) struct Shared {
    pub(super) broker: Broker,
    pub(super) id: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of sends and acknowledgements in flight.
    pending: usize,
    /// The error with which the commit must fail.
    first_error: Option<Error>,
    /// Completed when nothing is in flight.
    waiter: Option<Promise<(), TransactionError>>,
    /// The topics that the transaction may publish to.
    joined: BTreeSet<String>,
    /// The consumers that an abort rewinds.
    ordered: Vec<OrderedConsumer>,
}

/// An Exclusive or Failover consumer that has acknowledged a message in the transaction.
struct OrderedConsumer {
    /// The address of the consumer's state, which identifies it.
    address: usize,
    rewind: Rewind,
}

/// A send or an acknowledgement that a commit waits for.
pub(super) struct Operation(Arc<Shared>);

impl Drop for Operation {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.pending -= 1;
        let waiter = if state.pending == 0 { state.waiter.take() } else { None };
        drop(state);

        if let Some(waiter) = waiter {
            waiter.complete(Ok(()));
        }
    }
}

impl Operation {
    /// Completes the operation. After an error, the transaction can only be aborted.
    pub(super) fn finish(self, error: Option<Error>) {
        if let Some(error) = error {
            self.0.fail(error);
        }
    }
}

impl Shared {
    /// Starts an operation. The commit waits until the operation is finished or dropped.
    pub(super) fn start(this: &Arc<Self>) -> Operation {
        this.state.lock().pending += 1;
        Operation(Arc::clone(this))
    }

    /// Makes the commit fail with `error`, unless an earlier operation has failed. Returns `error`.
    pub(super) fn fail(&self, error: Error) -> Error {
        self.state.lock().first_error.get_or_insert_with(|| error.clone());
        error
    }

    /// Lets the transaction publish to `topic`.
    pub(super) async fn join(&self, topic: &str) -> Result<(), Error> {
        let mut attempts = 1;
        while !self.state.lock().joined.contains(topic) {
            let joined = async { self.broker.existing_topic(topic).await?.join_transaction(self.id).await };
            match joined.await {
                Ok(()) => {
                    self.state.lock().joined.insert(topic.to_owned());
                }
                Err(error) if error.is_retryable() && attempts < JOIN_ATTEMPTS => attempts += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes an abort rewind the consumer at `address`. Calls `rewind` only if the consumer is new.
    pub(super) fn add_ordered(&self, address: usize, rewind: impl FnOnce() -> Rewind) {
        let ordered = &mut self.state.lock().ordered;
        if ordered.iter().all(|consumer| consumer.address != address) {
            ordered.push(OrderedConsumer { address, rewind: rewind() });
        }
    }

    /// Aborts the transaction and rewinds its ordered consumers. With `is_dropped`, no caller waits for it.
    async fn abort(this: Arc<Self>, is_dropped: bool) -> Result<(), Error> {
        let ordered = std::mem::take(&mut this.state.lock().ordered);
        let rewind = || {
            for consumer in &ordered {
                (consumer.rewind)();
            }
        };

        // After a drop, the application keeps receiving during the abort, so its consumers rewind at once too.
        if is_dropped {
            rewind();
        }

        let aborted = this.broker.coordinator().abort(this.id).await;
        rewind();
        aborted
    }
}

impl Broker {
    /// Begins a [`Transaction`] that is aborted unless it is committed within 60 seconds.
    ///
    /// # Errors
    /// Fails if the broker is closed or has [too many](crate::TransactionOptions) open transactions, or if the store
    /// fails.
    ///
    /// # Cancel safety
    /// This method is cancel safe: a transaction that it may have begun is empty, and times out.
    pub async fn transaction(&self) -> Result<Transaction, Error> {
        self.transaction_with_timeout(DEFAULT_TIMEOUT).await
    }

    /// Begins a [`Transaction`] that is aborted unless it is committed within `timeout`.
    ///
    /// # Errors
    /// Fails like [`transaction`](Self::transaction), and if `timeout` is 0 or exceeds the broker's limit.
    ///
    /// # Cancel safety
    /// See [`transaction`](Self::transaction).
    pub async fn transaction_with_timeout(&self, timeout: Duration) -> Result<Transaction, Error> {
        let id = self.begin_transaction(timeout, String::new(), true).await?;
        let shared = Arc::new(Shared { broker: self.clone(), id, state: Mutex::default() });
        Ok(Transaction { shared, is_ended: false })
    }
}

impl Transaction {
    /// Returns the ID, by which the [coordinator](Broker::coordinator) knows the transaction.
    pub fn id(&self) -> u64 {
        self.shared.id
    }

    /// Waits for the transaction's sends and acknowledgements, and makes them all take effect.
    ///
    /// # Errors
    /// If a send or an acknowledgement has failed, aborts the transaction and returns that error. Fails with
    /// [`TransactionEnded`](crate::ErrorKind::TransactionEnded) if the transaction has timed out, or if a seek or a
    /// deletion has aborted it. If the store fails, the transaction may have been committed, but is still atomic.
    ///
    /// # Cancel safety
    /// If the future is dropped, the transaction is either committed or aborted.
    pub async fn commit(mut self) -> Result<(), Error> {
        let (promise, idle) = Promise::new();
        match &mut *self.shared.state.lock() {
            State { pending: 0, .. } => promise.complete(Ok(())),
            state => state.waiter = Some(promise),
        }
        idle.await.map_err(Error::new)?;

        let failure = self.shared.state.lock().first_error.take();
        let result = match failure {
            Some(error) => Err(error),
            None => self.shared.broker.coordinator().commit(self.id()).await,
        };

        if result.is_ok() {
            self.is_ended = true;
        } else {
            let _times_out_otherwise = self.abort().await;
        }
        result
    }

    /// Discards the transaction's messages, and redelivers the messages that it has acknowledged.
    ///
    /// An Exclusive or Failover consumer continues with its first unacknowledged message.
    ///
    /// # Errors
    /// Fails if the store fails. The transaction is then aborted by its timeout.
    ///
    /// # Cancel safety
    /// The transaction is aborted even if the future is dropped.
    pub async fn abort(mut self) -> Result<(), Error> {
        self.is_ended = true;

        // In its own task, so that the abort continues if this future is dropped.
        let shared = Arc::clone(&self.shared);
        let (promise, aborted) = Promise::<_, TransactionError>::new();
        detach(async move { promise.complete(Ok(Shared::abort(shared, false).await)) });
        aborted.await.map_err(Error::new)?
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if !self.is_ended {
            let shared = Arc::clone(&self.shared);
            detach(async move { drop(Shared::abort(shared, true).await) });
        }
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("id", &self.id()).finish_non_exhaustive()
    }
}
