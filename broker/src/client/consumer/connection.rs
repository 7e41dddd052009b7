//! Attaches the client consumer to its subscription, reattaches it, and reports failures that last.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use folio_ledger::{Done, Position, ReadError};
use folio_sync::time::Instant;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, RejectReason, arc_dyn};

use super::message::{Origin, Received};
use super::queue::{ConsumerInner, ReceiverQueue};
use super::settings::{ReceiveError, StartAt};
use crate::client::reconnect;
use crate::consumer::{Batch, Consumer, WriteStatus};
use crate::dispatch::EmbeddedClient;
use crate::error::{CloseReason, SubscribeError, TopicError};
use crate::options::PayloadFormat;
use crate::subscription::{ConsumerHandle, Subscription};
use crate::topic::Topic;
use crate::util::StdArc;
use crate::util::retry::{Backoff, schedule};

/// How long reads must keep failing with retryable errors before receives report them.
const READ_FAILURE_GRACE: Duration = Duration::from_secs(10);
/// How long subscribing must keep failing before receives report it.
const SUBSCRIBE_FAILURE_GRACE: Duration = Duration::from_secs(30);
/// How often a waiting consumer checks that an executor which the application owns is still running.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The number of low bits of a [generation](Origin::generation) that count seeks. The rest is the epoch.
const SEEK_BITS: u32 = 24;

#[derive(Clone, Copy)]
struct Target {
    subscription_id: u64,
    /// The ID and the epoch of the topic's managed ledger.
    ledger_id: u64,
    epoch: u64,
}

/// The state of the consumer's connection to its subscription.
pub(super) struct Link {
    /// Incremented on every subscribe attempt and close, so that deliveries to an earlier connection are
    /// ignored.
    pub(super) connection_id: u64,
    /// The subscription and the topic instance that the consumer last found. `None` until it first has.
    target: Option<Target>,
    /// The [generation](Origin::generation) after the last known seek. Older messages cannot be acknowledged.
    pub(super) seek_generation: u64,
    /// When the current run of failed reads or subscribe attempts began.
    pub(super) failing_since: Option<Instant>,
    backoff: Backoff,
    /// A non-durable subscription, which ends unless it is held while the consumer reattaches.
    pub(super) non_durable: Option<Subscription>,
    /// The first unacknowledged entry, and its ack set, of a non-durable subscription that was unloaded.
    resume_from: Option<(Position, Option<Vec<u64>>)>,
    /// The position and batch part of the last message that a reader returned since any seek.
    last_read: Option<(Position, Option<(u32, u32)>)>,
    /// Whether a terminated topic's last message has been delivered since the queue was last cleared.
    pub(super) has_reached_end: bool,
    is_watching: bool,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            connection_id: 0,
            target: None,
            seek_generation: 0,
            failing_since: None,
            backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
            non_durable: None,
            resume_from: None,
            last_read: None,
            has_reached_end: false,
            is_watching: false,
        }
    }
}

impl Link {
    /// Returns `true` if `message` is known to come from another subscription.
    #[inline]
    pub(super) fn is_foreign(&self, message: &Received) -> bool {
        self.target.is_some_and(|target| target.subscription_id != message.source.origin.subscription_id)
    }

    /// Returns `true` if the caller must call [`ConsumerInner::watch_executor`].
    pub(super) fn start_watch(&mut self) -> bool {
        !std::mem::replace(&mut self.is_watching, true)
    }
}

impl ReceiverQueue {
    /// Records that a reader returns `message`. Returns the handle with which to acknowledge it.
    pub(super) fn record_read(&mut self, message: &Received) -> Option<Arc<ConsumerHandle>> {
        self.link.last_read = Some((message.position, message.part));
        self.handle.clone()
    }
}

/// The dispatcher callbacks for one connection of a client consumer.
struct DeliveryListener {
    inner: StdArc<ConsumerInner>,
    connection_id: u64,
    origin: Origin,
    format: PayloadFormat,
}

impl ConsumerInner {
    pub(super) fn subscribe(this: &StdArc<Self>) {
        let queue = this.queue.lock();
        let (held, known) = (queue.link.non_durable.clone(), queue.link.target);
        drop(queue);
        if let Some((subscription, target)) = held.zip(known) {
            return Self::attach(this, Ok(subscription), target);
        }
        let inner = StdArc::clone(this);
        let on_topic = move |topic: Result<Topic, TopicError>| match topic {
            _ if reconnect::was_deleted(known.map(|target| target.ledger_id), &topic) => {
                inner.close_with_error(ReceiveError::Closed(CloseReason::Deleted));
            }
            Ok(topic) => Self::open_subscription(&inner, &topic, known.is_some()),
            Err(error) if reconnect::after_topic_error(&error) => {
                Self::retry(&inner, ReceiveError::Topic(error));
            }
            Err(error) => inner.close_with_error(ReceiveError::Topic(error)),
        };
        this.broker.get_topic(
            &this.topic,
            known.is_none() && this.broker.creates_topics(),
            Done::new(on_topic),
        );
    }

    /// Opens the subscription. A durable one that `has_existed` is not created again.
    fn open_subscription(this: &StdArc<Self>, topic: &Topic, has_existed: bool) {
        let (ledger_id, epoch, mut hasher) =
            (topic.ledger().id(), topic.ledger().epoch(), DefaultHasher::new());
        (this.broker.store_id(), &this.topic, ledger_id, &this.subscription).hash(&mut hasher);
        let (name, options) = (this.subscription.clone(), this.config.settings.subscription);
        let (inner, needs_id) = (StdArc::clone(this), options.is_durable && this.broker.store_id().is_none());
        let done = Done::new(move |opened: Result<Subscription, _>| {
            opened.as_ref().ok().filter(|_| needs_id).map(Subscription::stored_id).hash(&mut hasher);
            Self::attach(&inner, opened, Target { subscription_id: hasher.finish(), ledger_id, epoch });
        });
        if has_existed && options.is_durable {
            return topic.resubscribe(&name, options, done);
        }
        let resume_from = this.queue.lock().link.resume_from.as_ref().map(|(position, _)| *position);
        let start = resume_from.map(StartAt::Position).or(this.config.start);
        match start.unwrap_or(StartAt::Position(options.start.position())) {
            StartAt::Position(start) => topic.subscribe_at_then(&name, options, start, done),
            StartAt::Time(publish_time_ms) => {
                let searched = topic.clone();
                let on_found = Done::new(move |start| match start {
                    Ok(start) => searched.subscribe_at_then(&name, options, start, done),
                    Err(error) => done.complete(Err(error)),
                });
                topic.position_at_time_then(publish_time_ms, on_found);
            }
        }
    }

    fn attach(this: &StdArc<Self>, subscription: Result<Subscription, SubscribeError>, target: Target) {
        let mut options = this.config.settings.consumer.clone();
        let seeks = subscription.as_ref().map_or(0, |subscription| subscription.0.seeks.get());
        let generation = (target.epoch << SEEK_BITS).saturating_add(seeks);
        let mut queue = this.queue.lock();
        options.epoch = queue.consumer_epoch;
        queue.link.connection_id += 1;
        let is_awaited = this.config.is_built && queue.link.target.is_none();
        let (connection_id, mut replaced) = (queue.link.connection_id, None);
        if let (Ok(subscription), false) = (&subscription, queue.is_dropped) {
            queue.link.target = Some(target);
            if seeks > 0 {
                queue.link.seek_generation = queue.link.seek_generation.max(generation);
            }
            if !this.config.settings.subscription.is_durable {
                replaced = queue.link.non_durable.replace(subscription.clone());
            }
        }
        // The seek that closed the last connection may not be counted yet.
        let generation = generation.max(queue.link.seek_generation);
        drop((queue, replaced));
        let origin = Origin { subscription_id: target.subscription_id, generation };
        let join = |subscription: Subscription| {
            let (inner, format) = (StdArc::clone(this), subscription.0.state.format);
            let listener = DeliveryListener { inner, connection_id, origin, format };
            let inner = StdArc::downgrade(this);
            let pause =
                move || inner.upgrade().is_some_and(|inner| inner.pause_unless_awaited(connection_id));
            let client = EmbeddedClient {
                is_reader: this.config.is_reader,
                end: this.config.end.clone(),
                pause_unless_awaited: Box::new(pause),
            };
            let listener = arc_dyn!(listener => dyn Consumer);
            let subscription = subscription.requesting_filter(this.config.filter.clone());
            subscription.attach(options, listener, this.config.is_compacted, Some(client))
        };
        match subscription.and_then(join) {
            Ok(handle) => this.on_attached(&Arc::new(handle), connection_id),
            Err(error) if reconnect::after_subscribe_error(&error, is_awaited) => {
                if error != SubscribeError::Moving {
                    this.release_non_durable();
                }
                Self::retry(this, ReceiveError::Subscribe(error));
            }
            Err(SubscribeError::Closed(CloseReason::Deleted)) => {
                this.close_with_error(ReceiveError::Closed(CloseReason::Deleted));
            }
            Err(error) => this.close_with_error(ReceiveError::Subscribe(error)),
        }
    }

    fn on_attached(&self, handle: &Arc<ConsumerHandle>, connection_id: u64) {
        let mut queue = self.queue.lock();
        queue.link.backoff.reset();
        // If this connection was already closed, its `closed` callback handles resubscription.
        if queue.is_dropped || queue.link.connection_id != connection_id {
            return;
        }
        (queue.transient_error, queue.link.failing_since) = (None, None);
        let (resume_from, last_read) = (queue.link.resume_from.take(), queue.link.last_read);
        let previous = queue.handle.replace(Arc::clone(handle));
        let waiters = queue.waiters.take();
        drop((queue, previous));
        // These fail only if the entries are gone or the topic has closed again.
        if let Some((position, Some(ack_set))) = resume_from {
            let _acknowledged = handle.acknowledge_batch_indexes(position, &ack_set);
        }
        if let Some((position, part)) = last_read {
            let _acknowledged = super::acknowledge_through(handle, position, part);
        }
        waiters.wake();
        handle.flow(self.config.settings.queue.max(1));
    }

    /// Drops a non-durable subscription whose topic has closed, and remembers where to resume.
    fn release_non_durable(&self) {
        let Some(subscription) = self.queue.lock().link.non_durable.take() else { return };
        let (state, position) = (&subscription.0.state, subscription.first_unacked());
        let (position, ack_set) = if self.config.is_compacted {
            state.first_unacked_compacted()
        } else {
            (position, state.cursor.ack_set(position))
        };
        self.queue.lock().link.resume_from = Some((position, ack_set));
    }

    /// Subscribes again after a backoff, and reports `error` if the failures have lasted.
    fn retry(this: &StdArc<Self>, error: ReceiveError) {
        let now = this.broker.clock().now();
        let mut queue = this.queue.lock();
        if queue.is_dropped || queue.terminal_error.is_some() {
            return;
        }
        let has_lasted = now.since(*queue.link.failing_since.get_or_insert(now)) >= SUBSCRIBE_FAILURE_GRACE;
        let is_awaited = this.config.is_built && queue.link.target.is_none();
        let delay = queue.link.backoff.next_delay();
        drop(queue);
        let is_reported =
            if error.is_retryable() { has_lasted && this.config.is_built } else { has_lasted || is_awaited };
        if is_reported {
            this.update_and_wake(|queue| queue.transient_error = Some(error));
        }
        let inner = StdArc::clone(this);
        if schedule(this.broker.timers(), delay, move || Self::subscribe(&inner)).is_none() {
            let is_shut_down = this.broker.senders().is_closed();
            let error = if is_shut_down { TopicError::Shut } else { TopicError::Unanswered };
            this.close_with_error(ReceiveError::Topic(error));
        }
    }

    /// Records the error that receives return once the queue is empty.
    fn close_with_error(&self, error: ReceiveError) {
        self.update_and_wake(|queue| {
            queue.terminal_error.get_or_insert(error);
        });
    }

    /// Sets a timer that closes the consumer if the topic's executor has been closed.
    ///
    /// Nothing else would notice that while the topic is idle.
    pub(super) fn watch_executor(this: &StdArc<Self>) {
        let inner = StdArc::downgrade(this);
        let check = move || {
            let Some(inner) = inner.upgrade() else { return };
            if inner.close_if_executor_is_closed() {
                return;
            }
            let mut queue = inner.queue.lock();
            queue.link.is_watching = queue.waiters.has_waiters();
            if queue.link.is_watching {
                drop(queue);
                Self::watch_executor(&inner);
            }
        };
        if schedule(this.broker.timers(), WATCH_INTERVAL, check).is_none() {
            this.queue.lock().link.is_watching = false;
            // The timers may have stopped together with the executor.
            this.close_if_executor_is_closed();
        }
    }

    /// Closes the consumer and returns `true` if the topic's executor has been closed.
    fn close_if_executor_is_closed(&self) -> bool {
        let submitted = self.broker.dispatch_executor(&self.topic).submit(Job::new(|| ()));
        let is_closed = submitted.is_err_and(|rejected| rejected.reason == RejectReason::Closed);
        if is_closed {
            self.close_with_error(ReceiveError::Topic(TopicError::Unanswered));
        }
        is_closed
    }
}

impl Consumer for DeliveryListener {
    fn deliver(&self, mut batch: Batch<'_>) -> WriteStatus {
        ConsumerInner::on_delivery(&self.inner, (self.connection_id, self.origin, self.format), &mut batch)
    }

    fn ended(&self) {
        self.inner.update_and_wake(|queue| {
            // The end of an earlier epoch is reported again once its messages have been redelivered.
            let is_current =
                queue.handle.as_ref().is_none_or(|handle| handle.has_ended_in(queue.consumer_epoch));
            queue.link.has_reached_end |= is_current && queue.link.connection_id == self.connection_id;
        });
    }

    fn read_failed(&self, error: &ReadError) {
        match error {
            // `closed` follows.
            ReadError::Closed | ReadError::Fenced => {}
            ReadError::Rejected(RejectReason::Closed) => {
                self.inner.close_with_error(ReceiveError::Topic(TopicError::Unanswered));
            }
            error => {
                let now = self.inner.broker.clock().now();
                let since = *self.inner.queue.lock().link.failing_since.get_or_insert(now);
                if !error.is_retryable() || now.since(since) >= READ_FAILURE_GRACE {
                    let error = ReceiveError::Read(error.clone());
                    self.inner.update_and_wake(|queue| queue.transient_error = Some(error));
                }
            }
        }
    }

    fn closed(&self, reason: CloseReason) {
        let mut queue = self.inner.queue.lock();
        queue.link.connection_id += 1;
        queue.link.failing_since = None;
        if reason == CloseReason::Moved {
            queue.link.seek_generation = queue.link.seek_generation.max(self.origin.generation + 1);
            (queue.link.last_read, queue.link.resume_from) = (None, None);
        }
        let (handle, (dropped, _)) = (queue.handle.take(), queue.take_all());
        let is_dropped = queue.is_dropped;
        drop((queue, handle));
        contained(|| drop(dropped));
        if reason != CloseReason::Moved {
            self.inner.release_non_durable();
        }
        match reason {
            _ if is_dropped => {}
            CloseReason::Unloaded | CloseReason::Moved => ConsumerInner::subscribe(&self.inner),
            reason => self.inner.close_with_error(ReceiveError::Closed(reason)),
        }
    }
}
