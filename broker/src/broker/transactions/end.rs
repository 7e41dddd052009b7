//! Ends transactions: decides the outcome, applies it to the topics, and finishes the record.

use std::time::Duration;

use folio_ledger::{Answer, LedgerOpenError, Promise, ask, detach};
use folio_sync::Arc;

use crate::broker::Broker;
use crate::error::{TopicError, TransactionError};
use crate::topic::{Confirmation, TopicState, Urgency};
use crate::transaction::{KEY_PREFIX, Part, Record, TransactionState};
use crate::util::retry::{cancel, schedule};
use crate::util::task::spawn;

/// How long the end of a transaction waits for its topics. An unreachable topic finds the outcome by polling.
const RESOLVE_TIME: Duration = Duration::from_secs(3);

/// The topics of an ended transaction.
struct Topics {
    local: Vec<String>,
    /// Whether all topics of other brokers have confirmed the outcome, if there are any.
    remote: Option<Answer<bool, TransactionError>>,
}

impl Broker {
    /// Ends the transaction `id`, and applies its actual outcome. Fails if the outcome is not `wanted`.
    pub(super) async fn end_transaction(
        &self,
        id: u64,
        wanted: TransactionState,
    ) -> Result<(), TransactionError> {
        let record = self.records().decide(id, wanted).await?;
        let result = if record.info.state == wanted { Ok(()) } else { Err(record.ended()) };
        self.schedule_maintenance();

        // Other brokers start first, so that they do not wait for the journal.
        let topics = self.start_resolving(&record);
        if record.info.state == TransactionState::Committed && self.records().has_journal() {
            self.journal_commit(&record).await?;
        }

        // The decision is stored, so neither a slow topic nor a failed topic changes the result.
        let (promise, applied) = Promise::<(), TransactionError>::new();
        let promise = Arc::new(promise);
        let on_timeout = Arc::clone(&promise);
        let timer = schedule(self.timers(), RESOLVE_TIME, move || on_timeout.offer(Ok(())));

        let broker = self.clone();
        detach(async move {
            let confirmations = broker.resolve(&record, topics).await;
            if let Some(timer) = timer {
                cancel(broker.timers(), timer);
            }
            promise.offer(Ok(()));

            // Only the deletion of the record depends on the confirmations, so the caller does not wait.
            broker.finish(&record, confirmations).await;
        });

        let _applied = applied.await;
        result
    }

    /// Makes the other brokers apply the outcome of `record` to their topics.
    fn start_resolving(&self, record: &Record) -> Topics {
        // Without a resolver, this broker opens every topic itself.
        let is_local =
            |name: &String| self.0.resolver.get().is_none() || self.0.registry.lock().is_open(name);
        let (local, remote): (Vec<_>, Vec<_>) = record.info.topics.iter().cloned().partition(is_local);

        let resolver = self.0.resolver.get().filter(|_| !remote.is_empty());
        let calls = resolver.map(|resolver| resolver(record.info.id, remote));
        Topics { local, remote: calls.map(|calls| spawn(async move { Ok(calls.await) })) }
    }

    /// Appends a commit to the journal, with its holds in the topics that this broker has open.
    ///
    /// The other topics append it themselves, but the client's answer does not wait long for them.
    async fn journal_commit(&self, record: &Record) -> Result<(), TransactionError> {
        let id = record.info.id;
        let mut parts = Vec::new();
        let mut included = Vec::new();

        for name in &record.info.topics {
            let is_open = self.0.registry.lock().is_open(name);
            if is_open
                && let Ok(topic) = ask(|done| self.get_topic(name, false, done)).await
                && let Ok(held) = TopicState::held_by(&topic.0, id).await
            {
                parts.extend(held);
                included.push(topic);
            } else {
                parts.push(Part::Delegated(name.clone()));
            }
        }

        self.records().journal_commit(id, parts).await?;
        for topic in included {
            topic.0.on_journaled(id);
        }
        Ok(())
    }

    /// Applies the outcome of `record` to its local `topics`, and waits for the others.
    ///
    /// Returns the confirmations of the local topics, or `None` if any topic has failed.
    async fn resolve(&self, record: &Record, topics: Topics) -> Option<Vec<Confirmation>> {
        let local: Vec<_> = topics.local.into_iter().map(|name| self.resolve_locally(name, record)).collect();
        let mut is_complete = match topics.remote {
            Some(resolved) => resolved.await.unwrap_or(false),
            None => true,
        };

        let mut confirmations = Vec::new();
        for applied in local {
            match applied.await {
                Ok(Some(confirmation)) => confirmations.push(confirmation),
                Ok(None) => {}
                Err(_) => is_complete = false,
            }
        }
        is_complete.then_some(confirmations)
    }

    /// Starts applying the outcome of `record` to the topic `name`. Yields `None` if the topic is deleted.
    fn resolve_locally(
        &self,
        name: String,
        record: &Record,
    ) -> Answer<Option<Confirmation>, TransactionError> {
        let broker = self.clone();
        let id = record.info.id;
        let outcome = record.info.state;

        spawn(async move {
            match ask(|done| broker.get_topic(&name, false, done)).await {
                Ok(topic) => TopicState::resolve(&topic.0, id, outcome, Urgency::Deferrable).await.map(Some),
                Err(TopicError::Open(LedgerOpenError::NotFound)) => Ok(None),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Marks `record` for deletion. If a topic may still need it, leaves it for a later sweep to resolve.
    async fn finish(&self, record: &Record, confirmations: Option<Vec<Confirmation>>) {
        // A missing record means aborted, so only a commit needs the confirmations.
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

    /// Starts a sweep if one is due. It finishes abandoned transactions, and deletes old records.
    pub(in crate::broker) fn sweep_transactions(&self) {
        if !self.records().start_sweep(self.clock().now()) {
            return;
        }

        let broker = self.clone();
        detach(async move {
            let finished = broker.finish_abandoned().await;
            let deleted = broker.records().delete_finished().await;

            let is_draining = broker.0.registry.lock().is_draining;
            if !is_draining && let Err(error) = finished.and(deleted) {
                tracing::warn!(%error, "failed to delete the records of ended transactions");
            }
            broker.records().end_sweep();
        });
    }

    /// Finishes the records of transactions that ended long ago. Continues after a failure, and returns it.
    async fn finish_abandoned(&self) -> Result<(), TransactionError> {
        // Otherwise each broker would list the records of all.
        if !self.is_assigned(KEY_PREFIX) {
            return Ok(());
        }

        let mut result = Ok(());
        for id in self.records().unfinished().await? {
            match self.records().abandoned(id).await {
                Ok(Some(record)) if record.info.state == TransactionState::Committed => {
                    let confirmations = self.resolve(&record, self.start_resolving(&record)).await;
                    self.finish(&record, confirmations).await;
                }
                Ok(Some(record)) => self.records().finish(&record),
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}
