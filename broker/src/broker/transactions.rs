//! Begins and ends transactions, and has their topics resolve them.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use folio_ledger::{Answer, LedgerOpenError, Promise, ask, detach};
use folio_sync::Arc;

use super::Broker;
use crate::error::{Error, TopicError, TransactionError};
use crate::topic::{Confirmation, TopicState};
use crate::transaction::{Record, Records, TransactionInfo, TransactionState};
use crate::util::retry::{cancel, schedule};
use crate::util::task::spawn;

/// How long the end of a transaction waits for its topics. Those that miss it find it out by polling.
const RESOLVE_TIME: Duration = Duration::from_secs(3);

type Resolved = Pin<Box<dyn Future<Output = bool> + Send>>;
pub(super) type Resolver = Box<dyn Fn(u64, Vec<String>) -> Resolved + Send + Sync>;

/// Begins and ends transactions by their IDs, for a protocol server.
///
/// To embed a broker, use [`Broker::transaction`] instead. The state of a transaction is in the metadata store, so
/// every broker that shares the store can end it, also after a restart.
///
/// Publish in a transaction with [`Topic::join_transaction`](crate::Topic::join_transaction), and acknowledge with
/// [`Topic::acknowledge_in`](crate::Topic::acknowledge_in).
///
/// # Cancel safety
/// Once a future has been polled, its operation continues even if it is dropped.
#[derive(Clone)]
pub struct TransactionCoordinator(Broker);

impl TransactionCoordinator {
    /// Begins a transaction that is aborted after `timeout`, and returns its ID. `owner` is stored with it.
    ///
    /// # Errors
    /// Fails if that would exceed one of the broker's [limits](crate::TransactionOptions), or if the store fails.
    pub async fn begin(&self, timeout: Duration, owner: &str) -> Result<u64, Error> {
        self.0.begin_transaction(timeout, owner.to_owned(), false).await
    }

    /// Commits the transaction `id`. Succeeds too if it has been committed in the last two minutes.
    ///
    /// The caller must have waited for the results of its messages and acknowledgements. This waits up to 3 seconds
    /// for the topics to deliver them.
    ///
    /// # Errors
    /// Fails with [`TransactionEnded`](crate::ErrorKind::TransactionEnded) if it has been aborted or has timed out,
    /// and with [`TransactionNotFound`](crate::ErrorKind::TransactionNotFound) if it is unknown. After a
    /// [retryable](Error::is_retryable) error, the outcome is unknown, and another call reports it.
    pub async fn commit(&self, id: u64) -> Result<(), Error> {
        self.end(id, TransactionState::Committed).await
    }

    /// Aborts the transaction `id`. Succeeds too if it has been aborted in the last two minutes.
    ///
    /// # Errors
    /// Fails with [`TransactionEnded`](crate::ErrorKind::TransactionEnded) if it has been committed, and otherwise
    /// like [`commit`](Self::commit).
    pub async fn abort(&self, id: u64) -> Result<(), Error> {
        self.end(id, TransactionState::Aborted).await
    }

    async fn end(&self, id: u64, outcome: TransactionState) -> Result<(), Error> {
        let broker = self.0.clone();
        spawn(async move { broker.end_transaction(id, outcome).await }).await.map_err(Error::new)
    }

    /// Returns the transaction `id`, which is aborted first if it has timed out.
    ///
    /// # Errors
    /// Fails with [`TransactionNotFound`](crate::ErrorKind::TransactionNotFound) if it is unknown, or if the store
    /// fails.
    pub async fn get(&self, id: u64) -> Result<TransactionInfo, Error> {
        self.0.records().get(id).await.map(|record| record.info).map_err(Error::new)
    }

    /// Returns the open transactions of all brokers that share the stores. Reads each recent transaction's record.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn list_open(&self) -> Result<Vec<TransactionInfo>, Error> {
        let mut open = Vec::new();
        for id in self.0.records().unfinished().await.map_err(Error::new)? {
            match self.0.records().get(id).await {
                Ok(record) if record.info.state == TransactionState::Open => open.push(record.info),
                Ok(_) | Err(TransactionError::NotFound(_)) => {}
                Err(error) => return Err(Error::new(error)),
            }
        }
        Ok(open)
    }

    /// Returns the number of transactions that this broker has begun, and that it has not seen end.
    pub fn count_open(&self) -> usize {
        self.0.records().count_open()
    }

    /// Sets the function that reaches the topics of other brokers. Only the first call has an effect.
    ///
    /// It receives an ended transaction, and those of its topics that are not open on this broker. It must have the
    /// owner of each one that exists [resolve](crate::Topic::resolve_transaction) it, and return `true` if all have.
    /// Without a resolver, the record of a commit that spans brokers is never deleted.
    pub fn set_resolver<F>(&self, resolve: impl Fn(u64, Vec<String>) -> F + Send + Sync + 'static)
    where
        F: Future<Output = bool> + Send + 'static,
    {
        self.0.0.resolver.get_or_init(|| Box::new(move |id, topics| Box::pin(resolve(id, topics))));
    }
}

impl fmt::Debug for TransactionCoordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionCoordinator").finish_non_exhaustive()
    }
}

impl Broker {
    /// Returns the lower-level API for transactions.
    pub fn coordinator(&self) -> TransactionCoordinator {
        TransactionCoordinator(self.clone())
    }

    pub(super) fn records(&self) -> &Arc<Records> {
        &self.0.context.records
    }

    pub(crate) async fn begin_transaction(
        &self,
        timeout: Duration,
        owner: String,
        is_transient: bool,
    ) -> Result<u64, Error> {
        if self.0.registry.lock().is_draining {
            return Err(TopicError::Shut.into());
        }
        let records = Arc::clone(self.records());
        let id = spawn(async move { records.begin(timeout, owner, is_transient).await }).await;
        self.schedule_maintenance();
        id.map_err(Error::new)
    }

    async fn end_transaction(&self, id: u64, wanted: TransactionState) -> Result<(), TransactionError> {
        let record = self.records().decide(id, wanted).await?;
        let result = if record.info.state == wanted { Ok(()) } else { Err(record.ended()) };
        self.schedule_maintenance();
        let (promise, applied) = Promise::<(), TransactionError>::new();
        let (promise, broker) = (Arc::new(promise), self.clone());
        let on_timeout = Arc::clone(&promise);
        let timer = schedule(self.timers(), RESOLVE_TIME, move || on_timeout.offer(Ok(())));
        detach(async move {
            let confirmations = broker.resolve(&record).await;
            timer.inspect(|timer| cancel(broker.timers(), *timer));
            promise.offer(Ok(()));
            broker.finish(&record, confirmations).await;
        });
        let _applied = applied.await;
        result
    }

    /// Makes the outcome take effect on all topics. Returns their confirmations, or `None` if one has failed.
    async fn resolve(&self, record: &Record) -> Option<Vec<Confirmation>> {
        let (id, outcome) = (record.info.id, record.info.state);
        let is_local =
            |name: &String| self.0.resolver.get().is_none() || self.0.registry.lock().is_open(name);
        let (local, remote): (Vec<_>, Vec<_>) = record.info.topics.iter().cloned().partition(is_local);
        let resolve = |name: String| -> Answer<_, TransactionError> {
            let broker = self.clone();
            spawn(async move {
                match ask(|done| broker.get_topic(&name, false, done)).await {
                    Err(TopicError::Open(LedgerOpenError::NotFound)) => Ok(None),
                    topic => TopicState::resolve(&topic?.0, id, outcome).await.map(Some),
                }
            })
        };
        let local: Vec<_> = local.into_iter().map(resolve).collect();
        let mut is_complete = match self.0.resolver.get().filter(|_| !remote.is_empty()) {
            Some(resolver) => resolver(id, remote).await,
            None => true,
        };
        let mut confirmations = Vec::new();
        for applied in local {
            let applied = applied.await;
            is_complete &= applied.is_ok();
            confirmations.extend(applied.ok().flatten());
        }
        is_complete.then_some(confirmations)
    }

    /// Lets `record` be deleted, unless a topic may still need it. A later sweep then resolves it again.
    async fn finish(&self, record: &Record, confirmations: Option<Vec<Confirmation>>) {
        if record.info.state == TransactionState::Committed {
            let Some(confirmations) = confirmations else { return };
            for confirmation in confirmations {
                if confirmation.await.is_err() {
                    return;
                }
            }
        }
        self.records().finish(record);
    }

    /// Finishes the transactions that other processes have left behind, and deletes old records, if that is due.
    pub(super) fn sweep_transactions(&self) {
        if !self.records().start_sweep(self.clock().now()) {
            return;
        }
        let broker = self.clone();
        detach(async move {
            let swept = broker.finish_abandoned().await;
            let result = swept.and(broker.records().forget_finished().await);
            if let (Err(error), false) = (result, broker.0.registry.lock().is_draining) {
                tracing::warn!(%error, "failed to delete the records of ended transactions");
            }
            broker.records().end_sweep();
        });
    }

    async fn finish_abandoned(&self) -> Result<(), TransactionError> {
        let mut result = Ok(());
        for id in self.records().unfinished().await? {
            match self.records().abandoned(id).await {
                Ok(Some(record)) if record.info.state == TransactionState::Committed => {
                    self.finish(&record, self.resolve(&record).await).await;
                }
                Ok(Some(record)) => self.records().finish(&record),
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}
