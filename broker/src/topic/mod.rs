//! The lifecycle of a topic: opening, maintenance, termination, closing and deletion.

mod context;
mod replication;
mod statistics;
mod subscriptions;

use std::fmt;

use folio_ledger::{CursorError, CursorOptions, Done, LedgerError, ManagedLedger, Position};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex, OnceLock};

use self::replication::{InboundStreams, Remotes};
use self::subscriptions::SubscriptionRegistry;
use crate::backlog::DEDUP_CURSOR;
use crate::dispatch::UnackedLimiter;
use crate::error::{CloseReason, ProducerError, TopicError};
use crate::options::TopicOptions;
use crate::publish::{
    Dedup, PendingPublish, Producer, ProducerListener, ProducerOptions, ProducerRequest, ProducerTable,
    PublishLimiters, PublishSink, Publisher, RateLimiter,
};
use crate::replicate::Clusters;
use crate::util::StdArc;

pub use self::context::Dispatchers;
pub(crate) use self::context::{SharedOptions, TopicContext};
pub(crate) use self::replication::StreamRequest;
pub use self::statistics::TopicStatistics;
pub use self::subscriptions::SubscriptionInfo;

/// The state that the clones of a [`Topic`] share.
pub(crate) struct TopicState {
    name: String,
    ledger: Arc<ManagedLedger<PendingPublish>>,
    clock: Arc<dyn Clock>,
    options: Arc<TopicOptions>,
    publisher: Arc<Publisher>,
    /// The open subscriptions. The lock is held only briefly.
    subscriptions: Mutex<SubscriptionRegistry>,
    /// Runs the dispatchers.
    executor: Arc<dyn Executor>,
    timers: Arc<dyn Timers>,
    /// The broker-wide limit on unacknowledged messages, if one is configured.
    unacked_limiter: Option<Arc<UnackedLimiter>>,
    /// Entries after this position are not delivered.
    max_read_position: Arc<Mutex<Position>>,
    /// When maintenance last started a deduplication snapshot, or else when the topic was opened.
    last_snapshot_at: Mutex<Instant>,
    clusters: Arc<Clusters>,
    /// The remotes that the topic is copied to. Created on first use.
    remotes: OnceLock<StdArc<Remotes>>,
    /// The streams that are replicated to the topic. Created on first use.
    inbound: OnceLock<Box<InboundStreams>>,
}

/// A named log of messages that producers publish to and subscriptions consume.
///
/// Get one from [`Broker::topic`](crate::Broker::topic). Cloning is cheap, and clones refer to the same
/// topic.
#[derive(Clone)]
pub struct Topic(pub(crate) Arc<TopicState>);

impl Topic {
    /// Opens the topic's ledger, recovers its deduplication state, and completes `done` with the topic.
    pub(crate) fn open(
        context: &TopicContext,
        name: &str,
        SharedOptions { topic: options, ledger }: SharedOptions,
        done: Done<Self, TopicError>,
    ) {
        let (topic_context, producers) = (context.clone(), ProducerTable::default());
        let sink = PublishSink(producers.clone());
        let on_opened = Done::new(move |opened: Result<ManagedLedger<_>, _>| match opened {
            Ok(ledger) => Self::recover_dedup(topic_context, Arc::new(ledger), producers, options, done),
            Err(error) => done.complete(Err(TopicError::Open(error))),
        });
        context.factory.open_with(name, ledger, sink, on_opened);
    }

    fn recover_dedup(
        context: TopicContext,
        ledger: Arc<ManagedLedger<PendingPublish>>,
        producers: ProducerTable,
        options: Arc<TopicOptions>,
        done: Done<Self, TopicError>,
    ) {
        let Some(deduplication) = options.deduplication else {
            return done.complete(Ok(Self::new(&context, ledger, producers, options, None)));
        };
        let cursor_ledger = Arc::clone(&ledger);
        let on_cursor = Done::new(move |cursor| match cursor {
            Ok(cursor) => Dedup::recover(deduplication, cursor, move |recovered| match recovered {
                Ok(dedup) => done.complete(Ok(Self::new(&context, ledger, producers, options, Some(dedup)))),
                Err(error) => Self::fail_open(&ledger, TopicError::Deduplication(error), done),
            }),
            Err(error) => Self::fail_open(&ledger, TopicError::Cursor(error), done),
        });
        // A new cursor skips the entries published before deduplication was enabled, because they may have an
        // unbounded number of producer names.
        let repair = deduplication.repair;
        let cursor_options = CursorOptions { first: Position::LATEST, repair, ..CursorOptions::default() };
        cursor_ledger.open_cursor(DEDUP_CURSOR, cursor_options, || (), on_cursor);
    }

    /// Closes the ledger before failing `done`, so that the caller can open the topic again.
    fn fail_open(ledger: &ManagedLedger<PendingPublish>, error: TopicError, done: Done<Self, TopicError>) {
        ledger.close(Done::new(|_| done.complete(Err(error))));
    }

    fn new(
        context: &TopicContext,
        ledger: Arc<ManagedLedger<PendingPublish>>,
        producers: ProducerTable,
        options: Arc<TopicOptions>,
        dedup: Option<Dedup>,
    ) -> Self {
        let topic_limiter = RateLimiter::new(options.publish_rate, &context.clock, &context.timers);
        let limiters = PublishLimiters {
            buffer: context.buffer_limiter.clone(),
            rates: [topic_limiter, context.rate_limiter.clone()],
        };
        let publisher = Publisher::new(
            Arc::clone(&ledger),
            Arc::clone(&context.clock),
            Arc::clone(&options),
            limiters,
            producers,
            dedup,
        );
        let topic = Self(Arc::new(TopicState {
            name: ledger.name().to_owned(),
            clock: Arc::clone(&context.clock),
            publisher: Arc::new(publisher),
            subscriptions: Mutex::default(),
            executor: context.dispatchers.executor_for(ledger.name()),
            timers: Arc::clone(&context.timers),
            unacked_limiter: context.unacked_limiter.as_ref().map(Arc::clone),
            max_read_position: Arc::new(Mutex::new(Position::LATEST)),
            last_snapshot_at: Mutex::new(context.clock.now()),
            clusters: Arc::clone(&context.clusters),
            remotes: OnceLock::new(),
            inbound: OnceLock::new(),
            options,
            ledger,
        }));
        TopicState::delete_stale_dedup_cursor(&topic.0);
        TopicState::recover_stored_sources(&topic.0);
        topic.0.start_stored_remotes();
        topic
    }

    /// Returns the topic's name, which is also the name of its managed ledger.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the options that the topic was opened with.
    pub fn options(&self) -> &TopicOptions {
        &self.0.options
    }

    /// Creates a producer that reports to `listener`, and completes `done` with it or with an error.
    ///
    /// `done` completes immediately, except that it may have to wait:
    ///
    /// - for [exclusive access](crate::AccessMode);
    /// - for the in-flight messages of an earlier producer with the same name;
    /// - while the topic recovers from a failed append;
    /// - while the backlog quota [holds producers](crate::BacklogQuotaPolicy::HoldProducers).
    pub fn producer(
        &self,
        options: ProducerOptions,
        listener: impl ProducerListener,
        done: Done<Producer, ProducerError>,
    ) {
        Publisher::add_producer(&self.0.publisher, ProducerRequest::new(options, listener, done));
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
        if self.0.remotes.get().is_some() || self.0.has_sources() {
            return self.0.unread_by_subscriptions();
        }
        self.0.ledger.unread()
    }

    /// Permanently closes the topic to new messages, and completes `done` with the last entry's position.
    ///
    /// Messages that were already accepted are delivered, and consumers are then notified of the end of the
    /// topic.
    ///
    /// On failure, the topic is not terminated, although its producers were closed with
    /// [`CloseReason::Terminated`]. Its consumers are closed too, and the next request for the topic reopens
    /// it.
    pub fn terminate(&self, done: Done<Position, TopicError>) {
        self.0.publisher.close(CloseReason::Terminated);
        let topic = Arc::clone(&self.0);
        self.0.ledger.flush(move || {
            let state = Arc::clone(&topic);
            let on_terminated = Done::new(move |result: Result<_, _>| {
                if result.is_err() {
                    let reason = topic.ledger_close_reason().unwrap_or(CloseReason::Unloaded);
                    topic.publisher.registry.lock().replace_close_reason(reason);
                    topic.close_readers(reason);
                }
                topic.with_logging("terminated", done).complete(result);
            });
            state.ledger.terminate(on_terminated);
        });
    }

    /// Returns `false` if this instance is closed or fenced, so that the broker must reopen the topic.
    pub(crate) fn is_usable(&self) -> bool {
        matches!(self.closed(), None | Some(CloseReason::Terminated))
            && self.0.ledger_close_reason().is_none()
    }

    /// Closes the topic after its in-flight publishes, and completes `done` when it can be reopened.
    pub(crate) fn close(&self, done: Done<(), TopicError>) {
        let reason = self.0.ledger_close_reason().unwrap_or(CloseReason::Unloaded);
        self.0.publisher.close(reason);
        self.0.close_readers(reason);
        let topic = Arc::clone(&self.0);
        self.0.ledger.flush(move || {
            // A publish that raced with the close may be queued after the first flush. Flush again, so that
            // the deduplication state covers every entry confirmed so far before the snapshot is taken.
            let (state, snapshot_end) = (Arc::clone(&topic), topic.ledger.last_confirmed().next());
            topic.ledger.flush(move || {
                state.publisher.snapshot(snapshot_end);
                state.ledger.close(state.with_logging("closed", done));
            });
        });
    }

    /// Closes all producers and consumers, and deletes the topic's ledger and cursors.
    pub(crate) fn delete(&self, done: Done<(), TopicError>) {
        self.0.publisher.close(CloseReason::Deleted);
        self.0.close_readers(CloseReason::Deleted);
        self.0.ledger.delete(self.0.with_logging("deleted", done));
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
            held_producers: counters.held_producers.get(),
            unreadable_entries: dedup.as_ref().map_or(0, |dedup| dedup.unreadable),
            failed_snapshots: dedup.as_ref().map_or(0, |dedup| dedup.failures.get()),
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
        let topic = self.name.clone();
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

    /// Closes the subscriptions and stops replicating to the remotes.
    fn close_readers(&self, reason: CloseReason) {
        self.close_subscriptions(reason);
        if let Some(remotes) = self.remotes.get() {
            remotes.close(reason);
        }
    }

    /// Returns `true` if the topic has any producers or consumers.
    pub(crate) fn is_in_use(&self) -> bool {
        self.publisher.registry.lock().live() > 0 || self.has_consumers()
    }

    /// Returns `true` if the topic needs periodic calls to [`run_maintenance`](Self::run_maintenance).
    pub(crate) fn needs_maintenance(&self) -> bool {
        let options = &self.options;
        let limits_backlog = options.message_ttl.is_some() || options.backlog_quota.is_some();
        self.publisher.dedup.is_some()
            || self.has_sources()
            || limits_backlog
            || self.has_stale_dedup_cursor()
    }

    /// Expires messages, enforces the backlog quota, and prunes and snapshots the deduplication state.
    pub(crate) fn run_maintenance(this: &Arc<Self>) {
        let now = this.clock.now();
        Self::delete_stale_dedup_cursor(this);
        Self::expire_and_evict(this);
        if let Some(quota) = this.options.backlog_quota {
            Publisher::enforce_quota(&this.publisher, quota);
        }
        Self::maintain_sources(this);
        let Some(dedup) = &this.publisher.dedup else { return };
        dedup.remove_inactive(now);
        let mut last_snapshot_at = this.last_snapshot_at.lock();
        if now.since(*last_snapshot_at) < dedup.interval() {
            return;
        }
        *last_snapshot_at = now;
        drop(last_snapshot_at);
        // Flush first, so that the deduplication state covers every entry confirmed so far.
        let (topic, snapshot_end) = (Arc::clone(this), this.ledger.last_confirmed().next());
        this.ledger.flush(move || {
            if let Some(dedup) = &topic.publisher.dedup {
                dedup.snapshot(snapshot_end);
            }
        });
    }

    /// Returns `true` if deduplication is disabled but its cursor still exists, which prevents trimming.
    fn has_stale_dedup_cursor(&self) -> bool {
        self.publisher.dedup.is_none()
            && self.ledger.cursors().iter().any(|cursor| cursor.name == DEDUP_CURSOR)
    }

    /// Deletes the deduplication cursor if deduplication is disabled.
    fn delete_stale_dedup_cursor(this: &Arc<Self>) {
        if !this.has_stale_dedup_cursor() {
            return;
        }
        let topic = Arc::clone(this);
        let done = Done::new(move |result: Result<(), CursorError>| {
            topic.publisher.counters.failed_cleanups.add(result.is_err().into());
        });
        this.ledger.delete_cursor(DEDUP_CURSOR, done);
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic").field("ledger", &self.0.ledger).finish_non_exhaustive()
    }
}
