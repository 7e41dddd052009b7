//! Attaches the client consumer to its subscription, reattaches it, and reports failures that last.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use folio_ledger::{Done, Position, ReadError};
use folio_sync::time::Instant;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, RejectReason};

use super::message::{Received, Unpacker};
use super::queue::{ConsumerInner, ReceiverQueue};
use super::settings::{ReceiveError, StartAt};
use crate::client::reconnect;
use crate::consumer::{Batch, Consumer, WriteStatus};
use crate::error::{CloseReason, SubscribeError, TopicError};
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

/// The state of the consumer's connection to its subscription.
pub(super) struct Link {
    /// Incremented on every subscribe attempt and close, so that deliveries to an earlier connection are
    /// ignored.
    pub(super) connection_id: u64,
    /// Identifies the broker, topic and subscription. `None` until the consumer has first attached.
    pub(super) subscription_id: Option<u64>,
    /// When the current run of failed reads or subscribe attempts began.
    pub(super) failing_since: Option<Instant>,
    backoff: Backoff,
    /// A non-durable subscription, which ends unless it is held while the consumer reattaches.
    pub(super) non_durable: Option<Subscription>,
    /// The first unacknowledged entry, and its ack set, of a non-durable subscription that was unloaded.
    resume_from: Option<(Position, Option<Vec<u64>>)>,
    /// The position and batch part of the last message that a reader returned since any seek.
    last_read: Option<(Position, Option<(u32, u32)>)>,
    is_watching: bool,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            connection_id: 0,
            subscription_id: None,
            failing_since: None,
            backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
            non_durable: None,
            resume_from: None,
            last_read: None,
            is_watching: false,
        }
    }
}

impl Link {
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
    unpacker: Unpacker,
}

impl ConsumerInner {
    pub(super) fn subscribe(this: &StdArc<Self>) {
        let queue = this.queue.lock();
        let held = queue.link.non_durable.clone().zip(queue.link.subscription_id);
        drop(queue);
        if let Some((subscription, subscription_id)) = held {
            return Self::attach(this, Ok(subscription), subscription_id);
        }
        let inner = StdArc::clone(this);
        let on_topic = move |topic: Result<Topic, TopicError>| match topic {
            Ok(topic) => Self::find_start(inner, topic),
            Err(error) if reconnect::after_topic_error(&error) => {
                Self::retry(&inner, ReceiveError::Topic(error));
            }
            Err(error) => inner.close_with_error(ReceiveError::Topic(error)),
        };
        this.broker.topic(&this.topic, Done::new(on_topic));
    }

    /// Determines where the subscription starts if it is new, then opens it.
    fn find_start(this: StdArc<Self>, topic: Topic) {
        let queue = this.queue.lock();
        let start = match (&queue.link.resume_from, this.config.start) {
            (Some((position, _)), _) => StartAt::Position(*position),
            (None, Some(start)) if queue.link.subscription_id.is_none() => start,
            (None, _) => StartAt::Position(this.config.settings.subscription.start.position()),
        };
        drop(queue);
        let mut hasher = DefaultHasher::new();
        (this.broker.instance_id(), topic.ledger().id(), &this.subscription).hash(&mut hasher);
        let (subscription_id, searched) = (hasher.finish(), topic.clone());
        let on_start = Done::new(move |start: Result<Position, SubscribeError>| match start {
            Ok(start) => {
                let inner = StdArc::clone(&this);
                let done = Done::new(move |opened| Self::attach(&inner, opened, subscription_id));
                topic.subscribe_at(&this.subscription, this.config.settings.subscription, start, done);
            }
            Err(error) => Self::attach(&this, Err(error), subscription_id),
        });
        match start {
            StartAt::Position(position) => on_start.complete(Ok(position)),
            StartAt::Time(publish_time_ms) => searched.position_at_time(publish_time_ms, on_start),
        }
    }

    fn attach(this: &StdArc<Self>, subscription: Result<Subscription, SubscribeError>, subscription_id: u64) {
        let mut options = this.config.settings.consumer.clone();
        let mut queue = this.queue.lock();
        options.epoch = queue.consumer_epoch;
        queue.link.connection_id += 1;
        let (connection_id, seek_count) = (queue.link.connection_id, queue.seek_count);
        let mut replaced = None;
        if let (Ok(subscription), false) = (&subscription, queue.is_dropped) {
            queue.link.subscription_id = Some(subscription_id);
            if !this.config.settings.subscription.is_durable {
                replaced = queue.link.non_durable.replace(subscription.clone());
            }
        }
        drop((queue, replaced));
        let unpacker = Unpacker { subscription_id, seek_count };
        let listener = DeliveryListener { inner: StdArc::clone(this), connection_id, unpacker };
        match subscription.and_then(|subscription| subscription.consumer(options, listener)) {
            Ok(handle) => this.on_attached(&Arc::new(handle), connection_id),
            Err(error) if reconnect::after_subscribe_error(&error) => {
                if error != SubscribeError::Moving {
                    this.release_non_durable();
                }
                Self::retry(this, ReceiveError::Subscribe(error));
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
        let position = subscription.first_unacked();
        let ack_set = subscription.0.state.cursor.ack_set(position);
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
        let is_awaited = this.config.is_built && queue.link.subscription_id.is_none();
        let delay = queue.link.backoff.next();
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
            let submitted = inner.broker.dispatch_executor(&inner.topic).submit(Job::new(|| ()));
            if submitted.is_err_and(|rejected| rejected.reason == RejectReason::Closed) {
                return inner.close_with_error(ReceiveError::Topic(TopicError::Unanswered));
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
        }
    }
}

impl Consumer for DeliveryListener {
    fn deliver(&self, mut batch: Batch<'_>) -> WriteStatus {
        ConsumerInner::on_delivery(&self.inner, (self.connection_id, self.unpacker), &mut batch)
    }

    fn ended(&self) {
        self.inner.close_with_error(ReceiveError::Ended);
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
            queue.seek_count += 1;
            (queue.link.last_read, queue.link.resume_from) = (None, None);
            queue.terminal_error.take_if(|error| *error == ReceiveError::Ended);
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
