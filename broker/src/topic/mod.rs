//! The lifecycle of a topic: opening, maintenance, termination, closing and deletion.

mod age_quota;
mod compaction;
mod context;
mod features;
mod last_message;
mod maintenance;
mod policies;
mod replication;
mod statistics;
mod subscriptions;
mod transactions;

use std::fmt;

use folio_ledger::unstable::{FactoryCallbacks, LedgerCallbacks};
use folio_ledger::{Answer, Done, LedgerError, ManagedLedger, Position, ask, detach};
use folio_sync::{Arc, Executor, Mutex, OnceLock};

use self::features::Features;
use self::subscriptions::SubscriptionRegistry;
use self::transactions::Transactions;
use crate::dispatch::ParsedEntries;
use crate::error::{CloseReason, ProducerError, TopicError};
use crate::memory::{Memory, Purpose, TOPIC_BYTES};
use crate::options::{TopicOptions, TopicPolicies};
use crate::publish::{
    Dedup, PendingPublish, Producer, ProducerListener, ProducerOptions, ProducerRequest, ProducerTable,
    PublishLimiters, PublishSink, Publisher,
};
use crate::snapshot::Manifest;
use crate::util::StdArc;
use crate::util::retry::{cancel, schedule};

pub use self::context::Dispatchers;
pub(crate) use self::context::{SharedOptions, TopicContext};
pub(crate) use self::policies::PolicyChange;
pub(crate) use self::replication::StreamRequest;
pub use self::statistics::TopicStatistics;
pub use self::subscriptions::SubscriptionInfo;
pub(crate) use self::transactions::{Confirmation, Urgency};
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::transactions::{
    LastWrite, predate_journals, store_abandoned, store_aborted, store_time,
};

/// The state that the clones of a [`Topic`] share.
pub(crate) struct TopicState {
    ledger: ManagedLedger<PendingPublish>,
    context: Arc<TopicContext>,
    pub(crate) publisher: Arc<Publisher>,
    /// The open subscriptions. The lock is held only briefly.
    subscriptions: Mutex<SubscriptionRegistry>,
    /// Created with the first subscription.
    parsed_entries: OnceLock<ParsedEntries>,
    /// Runs the dispatchers.
    executor: Arc<dyn Executor>,
    features: Features,
}

/// A named log of messages that producers publish to and subscriptions consume.
///
/// Get one from [`Broker::topic`](crate::Broker::topic). Cloning is cheap, and clones refer to the same
/// topic.
#[derive(Clone)]
pub struct Topic(pub(crate) StdArc<TopicState>);

impl Topic {
    /// Opens the topic's ledger, applies its policies, recovers its deduplication state, and completes
    /// `done`.
    pub(crate) fn open(
        context: &Arc<TopicContext>,
        name: &str,
        (options, create): (SharedOptions, bool),
        done: Done<Self, TopicError>,
    ) {
        let (topic_context, producers) = (Arc::clone(context), ProducerTable::default());
        let (sink, ledger_options) = (PublishSink(producers.clone()), options.ledger(create));
        let on_opened = Done::new(move |opened: Result<ManagedLedger<_>, _>| match opened {
            Ok(mut ledger) => {
                // A connection publishes the messages of one read as slices that fill their buffer.
                ledger.share_payloads();
                detach(Self::recover(topic_context, ledger, producers, options, done));
            }
            Err(error) => done.complete(Err(TopicError::Open(error))),
        });
        context.factory.open_dated_then(name, ledger_options, sink, on_opened);
    }

    async fn recover(
        context: Arc<TopicContext>,
        ledger: ManagedLedger<PendingPublish>,
        producers: ProducerTable,
        defaults: SharedOptions,
        done: Done<Self, TopicError>,
    ) {
        let policies = policies::stored(&ledger);
        let mut options = Arc::clone(&defaults.topic);
        if policies != TopicPolicies::new() {
            options = Arc::new(defaults.with_policies(&policies));
        }
        let (time, bytes) = (options.ledger.retention_time, options.ledger.retention_bytes);
        let threshold = compaction::threshold(&policies.or(defaults.policies), options.contents);
        let uses_compaction = threshold > 0 || Manifest::stored(&ledger.properties()).is_some();
        let last_entry = ledger.last_confirmed();
        if !uses_compaction {
            ledger.set_retention(time, bytes);
        }
        let recovered = async {
            replication::unchecked::mark(&ledger, last_entry).await.map_err(TopicError::Ledger)?;
            let transactions = Transactions::load(&ledger, &context.records)?;
            let Some(deduplication) = options.deduplication else { return Ok((None, transactions)) };
            let dedup = Dedup::recover(deduplication, &ledger, context.memory.clone(), context.clock.now());
            Ok((Some(dedup.await?), transactions))
        };
        match recovered.await {
            Ok(recovered) => {
                let topic = Self::new(context, ledger, producers, options, recovered);
                topic.0.publisher.set_delivery_policies(&policies.or(defaults.policies));
                TopicState::set_age_quota(&topic.0, &policies.or(defaults.policies));
                topic.0.recover_backlog_age().await;
                Publisher::recover_unfinished(Arc::clone(&topic.0.publisher)).await;
                TopicState::resume_transactions(&topic.0).await;
                if uses_compaction && topic.0.resume_compaction(threshold).await {
                    topic.0.ledger.set_retention(time, bytes);
                }
                // Last, because eviction must spare what transactions and compaction need.
                TopicState::schedule_age_checks(&topic.0);
                done.complete(Ok(topic));
            }
            // Close the ledger first, so that the caller can open the topic again.
            Err(error) => ledger.close_then(Done::new(|_| done.complete(Err(error)))),
        }
    }

    fn new(
        context: Arc<TopicContext>,
        ledger: ManagedLedger<PendingPublish>,
        producers: ProducerTable,
        options: Arc<TopicOptions>,
        (dedup, transactions): (Option<Dedup>, Option<Transactions>),
    ) -> Self {
        let limiters = PublishLimiters {
            buffers: Arc::clone(&context.publish_buffers),
            topic_rate: OnceLock::new(),
            broker_rate: Arc::clone(&context.rate_limiter),
        };
        let publisher =
            Publisher::new(ledger.clone(), Arc::clone(&context.clock), options, limiters, producers, dedup);
        // Dropping the state releases this. A topic is never refused, because it must be open to be deleted.
        if let Some(memory) = &context.memory {
            Memory::add(memory, Purpose::Topics, TOPIC_BYTES);
        }
        let topic = Self(StdArc::new(TopicState {
            publisher: Arc::new(publisher),
            subscriptions: Mutex::default(),
            parsed_entries: OnceLock::new(),
            executor: context.dispatchers.executor_for(ledger.name()),
            features: Features::new(),
            context,
            ledger,
        }));
        topic.0.charge_ledgers();
        if let Some(transactions) = transactions {
            // Before anything reads the log.
            topic.0.install_transactions(|| transactions);
        }
        TopicState::apply_limits(&topic.0, &topic.0.publisher.options);
        topic.0.delete_stale_dedup_cursors();
        TopicState::recover_stored_sources(&topic.0);
        topic.0.start_stored_remotes();
        topic
    }

    /// Returns the topic's name, which is also the name of its managed ledger.
    pub fn name(&self) -> &str {
        self.0.ledger.name()
    }

    /// Returns the options that the topic was opened with, including the [policies](Self::policies) it had
    /// then. Only [`deduplication`](TopicOptions::deduplication) follows later changes.
    pub fn options(&self) -> &TopicOptions {
        self.0.publisher.current_options()
    }

    /// Creates a producer that reports to `listener`.
    ///
    /// The future completes immediately, except that it may have to wait:
    ///
    /// - for [exclusive access](crate::AccessMode);
    /// - for the in-flight messages of an earlier producer with the same name;
    /// - while the topic recovers from a failed append;
    /// - while the backlog quota [holds producers](crate::BacklogQuotaPolicy::HoldProducers).
    pub fn producer(
        &self,
        options: ProducerOptions,
        listener: impl ProducerListener,
    ) -> Answer<Producer, ProducerError> {
        ask(|done| self.producer_then(options, listener, done))
    }

    pub(crate) fn producer_then(
        &self,
        options: ProducerOptions,
        listener: impl ProducerListener,
        done: Done<Producer, ProducerError>,
    ) {
        if let Err(budget) = self.0.context.check_memory(0) {
            return done.complete(Err(ProducerError::MemoryBudget { budget }));
        }
        Publisher::add_producer(&self.0.publisher, ProducerRequest::new(options, listener, done));
    }

    /// Returns `true` if the topic has producers or consumers, which prevent its deletion.
    pub fn is_in_use(&self) -> bool {
        self.0.is_in_use()
    }

    /// Returns the reason why the topic is closed to producers, or `None` if it is open.
    pub fn closed(&self) -> Option<CloseReason> {
        self.0.publisher.registry.lock().close_reason()
    }

    /// Returns the number of entries that the slowest subscription has not read yet.
    ///
    /// A fast producer can use this to pause until the subscriptions catch up. The call visits every cursor
    /// under a briefly held lock. The backlog of [remotes](Self::remotes) does not count.
    #[inline]
    pub fn unread(&self) -> u64 {
        let has_own_cursors = self.0.features.remotes().is_some()
            || self.0.features.compactor().is_some()
            || self.0.features.transactions().is_some();
        if has_own_cursors || self.0.has_sources() || self.0.publisher.dedup.get().is_some() {
            return self.0.unread_by_subscriptions();
        }
        self.0.ledger.unread()
    }

    /// Permanently closes the topic to new messages, and returns the last entry's position.
    ///
    /// Messages that were already accepted are delivered, and consumers are then notified of the end of the
    /// topic.
    ///
    /// On failure, the topic is not terminated, although its producers were closed with
    /// [`CloseReason::Terminated`]. Its consumers are closed too, and the next request for the topic reopens
    /// it.
    pub fn terminate(&self) -> Answer<Position, TopicError> {
        ask(|done| {
            self.0.publisher.close(CloseReason::Terminated);
            let topic = StdArc::clone(&self.0);
            self.0.ledger.flush_then(move || {
                let state = StdArc::clone(&topic);
                let on_terminated = Done::new(move |result: Result<_, _>| {
                    if result.is_err() {
                        let reason = topic.ledger_close_reason().unwrap_or(CloseReason::Unloaded);
                        topic.publisher.registry.lock().replace_close_reason(reason);
                        topic.close_readers(reason);
                    }
                    topic.with_logging("terminated", done).complete(result);
                });
                state.ledger.terminate_then(on_terminated);
            });
        })
    }

    /// Deletes the closed ledgers that no subscription or remote needs, regardless of retention.
    ///
    /// See [`ManagedLedger::truncate`]. A ledger that only deduplication or transactions retain is deleted
    /// shortly after the future completes.
    pub fn truncate(&self) -> Answer<(), TopicError> {
        ask(|done| {
            // Flush first, so that the snapshot covers every entry confirmed so far.
            let topic = StdArc::clone(&self.0);
            let snapshot_end = self.0.ledger.last_confirmed().next();
            self.0.ledger.flush_then(move || {
                topic.publisher.snapshot(snapshot_end);
                TopicState::maintain_transactions(&topic);
                topic.ledger.truncate_then(topic.with_logging("truncated", done));
            });
        })
    }

    /// Returns `false` if this instance is closed or fenced, so that the broker must reopen the topic.
    pub(crate) fn is_usable(&self) -> bool {
        matches!(self.closed(), None | Some(CloseReason::Terminated))
            && self.0.ledger_close_reason().is_none()
    }

    /// Closes the topic after its in-flight publishes, and completes `done` when it can be reopened.
    ///
    /// If the store has a byte window, and so holds appends during an outage, publishes that it has not
    /// completed after twice the ledger's `metadata_timeout` fail. Other stores are waited for.
    pub(crate) fn close(&self, done: Done<(), TopicError>) {
        let reason = self.0.ledger_close_reason().unwrap_or(CloseReason::Unloaded);
        self.0.publisher.close(reason);
        self.0.close_readers(reason);
        // The first call closes the ledger.
        let ledger = self.0.ledger.clone();
        let done = Mutex::new(Some(self.0.with_logging("closed", done)));
        let close_ledger = StdArc::new(move || {
            let done = done.lock().take();
            if let Some(done) = done {
                ledger.close_then(done);
            }
        });
        // A flush waits for as long as the store holds an append, but the ledger's close has a timeout.
        let (on_timeout, timeout) = (StdArc::clone(&close_ledger), self.options().ledger.metadata_timeout);
        let has_byte_window =
            self.0.context.factory.parts().log.capabilities().max_in_flight_bytes != usize::MAX;
        let timer = has_byte_window
            .then(|| schedule(&*self.0.context.timers, timeout, move || on_timeout()))
            .flatten();
        let topic = StdArc::clone(&self.0);
        self.0.ledger.flush_then(move || {
            // A publish that raced with the close may be queued after the first flush. Flush again, so that
            // the deduplication state covers every entry confirmed so far before the snapshot is taken.
            let (state, snapshot_end) = (StdArc::clone(&topic), topic.ledger.last_confirmed().next());
            topic.ledger.flush_then(move || {
                if let Some(timer) = timer {
                    cancel(&*state.context.timers, timer);
                }
                state.publisher.snapshot(snapshot_end);
                close_ledger();
            });
        });
    }

    /// Closes all producers and consumers, aborts the topic's transactions, and deletes what it has stored.
    pub(crate) fn delete(&self, done: Done<(), TopicError>) {
        self.0.publisher.close(CloseReason::Deleted);
        self.0.close_readers(CloseReason::Deleted);
        let (topic, done) = (StdArc::clone(&self.0), self.0.with_logging("deleted", done));
        self.0.abort_transactions(None, move || TopicState::delete_stored(&topic, done));
    }

    /// Returns the topic's managed ledger, for inspection or for reading with your own cursors.
    pub fn ledger(&self) -> &ManagedLedger<PendingPublish> {
        &self.0.ledger
    }

    /// Returns a snapshot of the topic's statistics.
    pub fn statistics(&self) -> TopicStatistics {
        let Publisher { counters, registry, dedup, .. } = &*self.0.publisher;
        let ledger_stats = self.0.ledger.statistics();
        let producers =
            registry.lock().producers().map(|producer| (producer.name.clone(), producer.pending())).collect();
        TopicStatistics {
            messages: ledger_stats.appended_entries.wrapping_add(counters.extra_batch_messages.get()),
            bytes: ledger_stats.appended_bytes,
            duplicates: counters.duplicates.get(),
            undecided: counters.undecided.get(),
            refused: counters.refused.get(),
            not_stored: counters.not_stored.get(),
            fences: counters.fences.get(),
            held_producers: counters.producer_pauses.get(),
            unreadable_entries: dedup.get().map_or(0, |dedup| dedup.unreadable),
            failed_snapshots: dedup.get().map_or(0, |dedup| dedup.failures()),
            failed_cleanups: counters.failed_cleanups.get(),
            producers,
        }
    }
}

impl TopicState {
    /// Adapts `done` to a ledger operation and logs its result. `outcome` describes the topic on success.
    fn with_logging<T: 'static>(
        &self,
        outcome: &'static str,
        done: Done<T, TopicError>,
    ) -> Done<T, LedgerError> {
        let topic = self.ledger.name().to_owned();
        Done::new(move |result: Result<T, LedgerError>| {
            match &result {
                Ok(_) => tracing::info!(topic, "topic {outcome}"),
                Err(error) => tracing::warn!(topic, %error, "topic could not be {outcome}"),
            }
            done.complete(result.map_err(TopicError::Ledger));
        })
    }

    /// Returns the close reason if the ledger is closed, fenced or deleted.
    ///
    /// A read or a metadata write can discover this before the publisher does.
    fn ledger_close_reason(&self) -> Option<CloseReason> {
        CloseReason::for_closed_ledger(self.ledger.state())
    }

    /// Closes the subscriptions, and stops replication and compaction.
    fn close_readers(&self, reason: CloseReason) {
        self.close_subscriptions(reason);
        if let Some(remotes) = self.features.remotes() {
            remotes.close(reason);
        }
        if let Some(compactor) = self.features.compactor() {
            compactor.stop();
        }
    }

    /// Returns `true` if the topic has any producers or consumers.
    pub(crate) fn is_in_use(&self) -> bool {
        self.publisher.has_producers() || self.has_consumers()
    }
}

impl Drop for TopicState {
    fn drop(&mut self) {
        if let Some(memory) = &self.context.memory {
            memory.subtract(Purpose::Topics, TOPIC_BYTES);
        }
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic").field("ledger", &self.0.ledger).finish_non_exhaustive()
    }
}
