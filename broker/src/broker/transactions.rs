//! The API that begins and ends transactions by their IDs.

mod end;
#[cfg(not(any(loom, shuttle)))]
mod recover;

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use folio_sync::Arc;

use super::Broker;
use crate::error::{Error, TopicError, TransactionError};
use crate::transaction::{Records, TransactionInfo, TransactionState};
use crate::util::task::spawn;

type Resolved = Pin<Box<dyn Future<Output = bool> + Send>>;
/// See [`TransactionCoordinator::set_resolver`].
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
    /// Fails if that would exceed one of the broker's [limits](crate::TransactionOptions), or if the store fails or is
    /// far over its [budget for writes](folio_ledger::storage::MetadataStore::write_debt).
    pub async fn begin(&self, timeout: Duration, owner: &str) -> Result<u64, Error> {
        self.0.begin_transaction(timeout, owner.to_owned(), false).await
    }

    /// Commits the transaction `id`. Succeeds too if it has been committed in the last two minutes.
    ///
    /// The caller must have waited for the results of the transaction's messages and acknowledgements. This
    /// method waits up to 3 seconds for the topics to apply the commit.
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
                // A sweep may have deleted the record since it was listed.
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
    /// `resolve` receives the ID of an ended transaction, and the transaction's topics that are not open on
    /// this broker. It must make the owner of each existing topic [resolve](crate::Topic::resolve_transaction)
    /// the transaction, and return `true` if all owners have succeeded.
    ///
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

    /// Begins a transaction and returns its ID. With `is_transient`, only this process can commit it.
    pub(crate) async fn begin_transaction(
        &self,
        timeout: Duration,
        owner: String,
        is_transient: bool,
    ) -> Result<u64, Error> {
        if self.0.registry.lock().is_draining {
            return Err(TopicError::Shut.into());
        }

        // In its own task, because `Records::begin` must not be cancelled.
        let records = Arc::clone(self.records());
        let id = spawn(async move { records.begin(timeout, owner, is_transient).await }).await;

        self.schedule_maintenance();
        id.map_err(Error::new)
    }
}
