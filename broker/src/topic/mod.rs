//! Topics.

mod context;
mod statistics;
mod subscriptions;

use std::fmt;

use folio_ledger::{CursorError, CursorOptions, Done, LedgerError, ManagedLedger, Position};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex};

use self::subscriptions::SubscriptionRegistry;
use crate::backlog::DEDUP_CURSOR;
use crate::dispatch::UnackedLimiter;
use crate::error::{CloseReason, ProducerError, TopicError};
use crate::options::TopicOptions;
use crate::publish::{
    Dedup, PendingPublish, Producer, ProducerListener, ProducerOptions, ProducerRequest, ProducerTable,
    PublishLimiters, PublishSink, Publisher, RateLimiter,
};

pub use self::context::Dispatchers;
pub(crate) use self::context::{SharedOptions, TopicContext};
pub use self::statistics::TopicStatistics;
pub use self::subscriptions::SubscriptionInfo;

/// The state that the clones of a [`Topic`] share.
pub(crate) struct TopicState {
    name: String,
    ledger: Arc<ManagedLedger<PendingPublish>>,
    clock: Arc<dyn Clock>,
    options: Arc<TopicOptions>,
    publisher: Arc<Publisher>,
    /// Locked for a look.
    subscriptions: Mutex<SubscriptionRegistry>,
    /// Runs the dispatchers.
    executor: Arc<dyn Executor>,
    timers: Arc<dyn Timers>,
    /// What is not acknowledged, of all topics, if there is a limit.
    unacked_limiter: Option<Arc<UnackedLimiter>>,
    /// Nothing behind this is delivered.
    max_read_position: Arc<Mutex<Position>>,
    /// When it was last looked after.
    last_snapshot_at: Mutex<Instant>,
}

/// A topic: producers publish to it, and subscriptions share its messages out.
///
/// It is opened by a [`Broker`](crate::Broker), and cheap to clone.
#[derive(Clone)]
pub struct Topic(pub(crate) Arc<TopicState>);

impl Topic {
    /// Opens a topic: its ledger, and what was known of its producers.
    pub(crate) fn open(
        around: &TopicContext,
        name: &str,
        SharedOptions { topic: options, ledger }: SharedOptions,
        done: Done<Self, TopicError>,
    ) {
        let (next, seats) = (around.clone(), ProducerTable::default());
        let told = PublishSink(seats.clone());
        let opened = Done::new(move |opened: Result<ManagedLedger<_>, _>| match opened {
            Ok(ledger) => Self::recover_dedup(next, Arc::new(ledger), seats, options, done),
            Err(error) => done.complete(Err(TopicError::Open(error))),
        });
        around.factory.open_with(name, ledger, told, opened);
    }

    fn recover_dedup(
        around: TopicContext,
        ledger: Arc<ManagedLedger<PendingPublish>>,
        seats: ProducerTable,
        options: Arc<TopicOptions>,
        done: Done<Self, TopicError>,
    ) {
        let Some(deduplication) = options.deduplication else {
            return done.complete(Ok(Self::new(&around, ledger, seats, options, None)));
        };
        let of = Arc::clone(&ledger);
        let cursor = Done::new(move |cursor| match cursor {
            Ok(cursor) => Dedup::recover(deduplication, cursor, move |known| match known {
                Ok(dedup) => done.complete(Ok(Self::new(&around, ledger, seats, options, Some(dedup)))),
                Err(error) => Self::fail_open(&ledger, TopicError::Deduplication(error), done),
            }),
            Err(error) => Self::fail_open(&ledger, TopicError::Cursor(error), done),
        });
        // What was published before anybody wanted to know duplicates is none's: there may have been any number of names.
        let repair = deduplication.repair;
        let from_now = CursorOptions { first: Position::LATEST, repair, ..CursorOptions::default() };
        of.open_cursor(DEDUP_CURSOR, from_now, || (), cursor);
    }

    /// The ledger is closed before it is told, so that the topic can be opened again.
    fn fail_open(ledger: &ManagedLedger<PendingPublish>, error: TopicError, done: Done<Self, TopicError>) {
        ledger.close(Done::new(|_| done.complete(Err(error))));
    }

    fn new(
        around: &TopicContext,
        ledger: Arc<ManagedLedger<PendingPublish>>,
        seats: ProducerTable,
        options: Arc<TopicOptions>,
        dedup: Option<Dedup>,
    ) -> Self {
        let own = RateLimiter::new(options.publish_rate, &around.clock, &around.timers);
        let limiters = PublishLimiters {
            buffer: around.buffer_limiter.clone(),
            rates: [own, around.rate_limiter.clone()],
        };
        let publisher = Publisher::new(
            Arc::clone(&ledger),
            Arc::clone(&around.clock),
            Arc::clone(&options),
            limiters,
            seats,
            dedup,
        );
        let topic = Self(Arc::new(TopicState {
            name: ledger.name().to_owned(),
            clock: Arc::clone(&around.clock),
            publisher: Arc::new(publisher),
            subscriptions: Mutex::default(),
            executor: around.dispatchers.executor_for(ledger.name()),
            timers: Arc::clone(&around.timers),
            unacked_limiter: around.unacked_limiter.as_ref().map(Arc::clone),
            max_read_position: Arc::new(Mutex::new(Position::LATEST)),
            last_snapshot_at: Mutex::new(around.clock.now()),
            options,
            ledger,
        }));
        topic.0.delete_stale_dedup_cursor();
        topic
    }

    /// Its name: that of its ledger.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// What it was opened with.
    pub fn options(&self) -> &TopicOptions {
        &self.0.options
    }

    /// Lets somebody publish; `done` has the producer, or hears why there is none.
    ///
    /// That is so at once, unless he is to [have the topic for himself](crate::AccessMode), messages of a producer of the same name are on their way, or a message was not stored and the topic
    /// is not done with that.
    pub fn producer(
        &self,
        options: ProducerOptions,
        receipts: impl ProducerListener,
        done: Done<Producer, ProducerError>,
    ) {
        self.0.publisher.add_producer(ProducerRequest::new(options, receipts, done));
    }

    /// Why nothing can be published any more, if so.
    pub fn closed(&self) -> Option<CloseReason> {
        self.0.publisher.registry.lock().close_reason()
    }

    /// How many published messages the slowest subscription has not read yet: by this, whoever publishes much can hold back until it has caught up.
    ///
    /// It looks at each subscription, under a short lock.
    #[inline]
    pub fn unread(&self) -> u64 {
        self.0.ledger.unread()
    }

    /// Takes no more messages, for good. Those that were taken are delivered; then consumers are told of the end. `done` hears the position of the last one.
    ///
    /// If it hears an error the topic has no end, though its producers were told so: consumers are closed, and whoever asks for the topic again has it opened.
    pub fn terminate(&self, done: Done<Position, TopicError>) {
        self.0.publisher.close(CloseReason::Terminated);
        let topic = Arc::clone(&self.0);
        self.0.ledger.flush(move || {
            let of = Arc::clone(&topic);
            let ended = Done::new(move |end: Result<_, _>| {
                if end.is_err() {
                    let why = topic.ledger_close_reason().unwrap_or(CloseReason::Unloaded);
                    topic.publisher.registry.lock().replace_close_reason(why);
                    topic.close_subscriptions(why);
                }
                topic.with_logging("terminated", done).complete(end);
            });
            of.ledger.terminate(ended);
        });
    }

    /// Whether it can be used: if not, whoever wants it has it opened again.
    pub(crate) fn is_usable(&self) -> bool {
        matches!(self.closed(), None | Some(CloseReason::Terminated))
            && self.0.ledger_close_reason().is_none()
    }

    /// Closes it after what was published before; `done` hears when it can be opened again.
    pub(crate) fn close(&self, done: Done<(), TopicError>) {
        let why = self.0.ledger_close_reason().unwrap_or(CloseReason::Unloaded);
        self.0.publisher.close(why);
        self.0.close_subscriptions(why);
        let topic = Arc::clone(&self.0);
        self.0.ledger.flush(move || {
            // Who was publishing as this ended may have come behind the flush: what is confirmed now is noted when all before has been told.
            let (closes, before) = (Arc::clone(&topic), topic.ledger.last_confirmed().next());
            topic.ledger.flush(move || {
                if let Some(dedup) = &closes.publisher.dedup {
                    dedup.snapshot(before);
                }
                closes.ledger.close(closes.with_logging("closed", done));
            });
        });
    }

    /// Deletes it with all that it has.
    pub(crate) fn delete(&self, done: Done<(), TopicError>) {
        self.0.publisher.close(CloseReason::Deleted);
        self.0.close_subscriptions(CloseReason::Deleted);
        self.0.ledger.delete(self.0.with_logging("deleted", done));
    }

    /// Its ledger: to look at, and to read by cursors of one's own.
    pub fn ledger(&self) -> &ManagedLedger<PendingPublish> {
        &self.0.ledger
    }

    /// What it has done and has.
    pub fn statistics(&self) -> TopicStatistics {
        let Publisher { counters: counts, registry: roster, dedup, .. } = &*self.0.publisher;
        let stored = self.0.ledger.statistics();
        let producers = roster.lock().producers().map(|one| (one.name.clone(), one.pending())).collect();
        TopicStatistics {
            messages: stored.appended_entries.wrapping_add(counts.extra_batch_messages.get()),
            bytes: stored.appended_bytes,
            duplicates: counts.duplicates.get(),
            undecided: counts.undecided.get(),
            refused: counts.refused.get(),
            not_stored: counts.not_stored.get(),
            fences: counts.fences.get(),
            held_producers: counts.held_producers.get(),
            unreadable_entries: dedup.as_ref().map_or(0, |dedup| dedup.unreadable),
            failed_snapshots: dedup.as_ref().map_or(0, |dedup| dedup.failures.get()),
            failed_cleanups: counts.failed_cleanups.get(),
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

    /// Why its ledger does nothing any more, if so. Whoever reads, or writes what is kept beside messages, may be the first to find that out.
    fn ledger_close_reason(&self) -> Option<CloseReason> {
        CloseReason::for_closed_ledger(self.ledger.state())
    }

    /// Whether somebody publishes to it, or reads from it.
    pub(crate) fn is_in_use(&self) -> bool {
        self.publisher.registry.lock().live() > 0 || self.has_consumers()
    }

    /// Whether something is to be done for it now and then.
    pub(crate) fn needs_maintenance(&self) -> bool {
        let options = &self.options;
        let lets_go = options.message_ttl.is_some() || options.backlog_quota.is_some();
        self.publisher.dedup.is_some() || lets_go || self.has_stale_dedup_cursor()
    }

    /// Does what is to be done now and then.
    pub(crate) fn run_maintenance(this: &Arc<Self>) {
        let now = this.clock.now();
        this.delete_stale_dedup_cursor();
        Self::expire_and_evict(this);
        if let Some(quota) = this.options.backlog_quota {
            this.publisher.enforce_quota(quota);
        }
        let Some(dedup) = &this.publisher.dedup else { return };
        dedup.remove_inactive(now);
        let mut kept_at = this.last_snapshot_at.lock();
        if now.since(*kept_at) < dedup.interval() {
            return;
        }
        *kept_at = now;
        drop(kept_at);
        // What is confirmed now is noted when all before has been told.
        let (topic, before) = (Arc::clone(this), this.ledger.last_confirmed().next());
        this.ledger.flush(move || {
            if let Some(dedup) = &topic.publisher.dedup {
                dedup.snapshot(before);
            }
        });
    }

    /// Whether there is something to know duplicates by though nobody wants to know them any more: it would keep all messages.
    fn has_stale_dedup_cursor(&self) -> bool {
        self.publisher.dedup.is_none()
            && self.ledger.cursors().iter().any(|cursor| cursor.name == DEDUP_CURSOR)
    }

    /// Lets go of that.
    fn delete_stale_dedup_cursor(self: &Arc<Self>) {
        if !self.has_stale_dedup_cursor() {
            return;
        }
        let topic = Arc::clone(self);
        let done = Done::new(move |gone: Result<(), CursorError>| {
            topic.publisher.counters.failed_cleanups.add(gone.is_err().into());
        });
        self.ledger.delete_cursor(DEDUP_CURSOR, done);
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic").field("ledger", &self.0.ledger).finish_non_exhaustive()
    }
}
