//! The receiver queue of the client consumer, and its flow control.

use std::collections::VecDeque;
use std::fmt;
use std::task::{Context, Poll};

use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

use super::connection::Link;
use super::dead_letter::DeadLetters;
use super::message::{Origin, Received, decompressed};
use super::redelivery::RedeliverySchedule;
use super::settings::{ConsumerConfig, ReceiveError};
use crate::broker::Broker;
use crate::client::wait_list::{WaitList, Waiter};
use crate::consumer::{Batch, WriteStatus};
use crate::dispatch::stored_position;
use crate::error::CloseReason;
use crate::memory::{Charge, Memory, Purpose};
use crate::options::PayloadFormat;
use crate::subscription::{ConsumerHandle, Subscription};
use crate::util::StdArc;

/// A shrinking queue lowers its charge by at least this much at a time, so that most receives change no shared counter.
const RELEASE_STEP_BYTES: u64 = 32 << 10;

type Popped = (Received, Option<Arc<ConsumerHandle>>);

/// The mutable state of a client consumer.
#[expect(clippy::struct_excessive_bools, reason = "the conditions are independent")]
pub(super) struct ReceiverQueue {
    pub(super) messages: VecDeque<Received>,
    /// The size of `messages` and of the dead letters that are not stored yet.
    pub(super) bytes: usize,
    /// Counts the queue against the limit that all consumers of the broker share.
    charge: Charge,
    /// Whether deliveries are paused, because of the limit on `bytes` or the shared limit.
    is_paused: bool,
    /// Whether a receive has found the queue empty, and no message has arrived since.
    is_awaited: bool,
    pub(super) waiters: WaitList,
    pub(super) handle: Option<Arc<ConsumerHandle>>,
    /// Permits that were consumed and have not been granted again yet.
    used_permits: u64,
    pub(super) consumer_epoch: u64,
    /// The error that one receive returns once the queue is empty.
    pub(super) transient_error: Option<ReceiveError>,
    /// The error that all receives return once the queue is empty.
    pub(super) terminal_error: Option<ReceiveError>,
    /// Whether `Consumer::stop` was called. Receives fail, but acknowledgements still work.
    pub(super) is_stopped: bool,
    /// Whether the application has dropped the `Consumer`.
    pub(super) is_dropped: bool,
    pub(super) link: Link,
    pub(super) redeliveries: RedeliverySchedule,
    pub(super) dead_letters: DeadLetters,
}

pub(super) struct ConsumerInner {
    pub(super) broker: Broker,
    pub(super) topic: String,
    pub(super) subscription: String,
    pub(super) config: ConsumerConfig,
    pub(super) queue: Mutex<ReceiverQueue>,
}

/// Lets the dispatcher deliver more. Must be applied after the queue's lock is released.
#[must_use]
pub(super) struct Refill {
    handle: Option<Arc<ConsumerHandle>>,
    permits: u64,
    resumes: bool,
}

impl Refill {
    pub(super) fn apply(mut self) {
        let Some(handle) = self.handle else { return };
        if self.resumes {
            handle.written();
        }
        while self.permits > 0 {
            let chunk = u32::try_from(self.permits).unwrap_or(u32::MAX);
            handle.flow(chunk);
            self.permits -= u64::from(chunk);
        }
    }
}

impl ReceiverQueue {
    pub(super) fn new(memory: &Arc<Memory>) -> Self {
        Self {
            messages: VecDeque::new(),
            bytes: 0,
            charge: Charge::new(memory, Purpose::Prefetched, 0),
            is_paused: false,
            is_awaited: false,
            waiters: WaitList::default(),
            handle: None,
            used_permits: 0,
            consumer_epoch: 0,
            transient_error: None,
            terminal_error: None,
            is_stopped: false,
            is_dropped: false,
            link: Link::default(),
            redeliveries: RedeliverySchedule::default(),
            dead_letters: DeadLetters::default(),
        }
    }

    /// Charges the queue's current memory to the shared limit.
    #[inline]
    fn update_charge(&mut self) {
        if self.messages.is_empty() {
            // The next delivery brings its own buffer.
            self.messages = VecDeque::new();
        }

        let bytes = (self.bytes + self.messages.capacity() * size_of::<Received>()) as u64;
        let charged = self.charge.bytes();
        if bytes == 0 || bytes > charged || charged - bytes >= RELEASE_STEP_BYTES {
            self.charge.set(bytes);
        }
    }

    /// Ends a pause if the limits allow that. Returns `true` if the caller must notify the dispatcher.
    #[inline]
    fn try_resume(&mut self, config: &ConsumerConfig) -> bool {
        let resumes = self.is_paused
            && self.bytes <= config.max_queue_bytes / 2
            && (self.is_awaited || self.charge.memory().allows_prefetch());
        self.is_paused &= !resumes;
        resumes
    }

    /// Records that a receive has found the queue empty, which entitles the consumer to a read.
    fn await_message(&mut self, config: &ConsumerConfig) -> Option<Refill> {
        self.is_awaited = true;
        self.try_resume(config).then(|| Refill { handle: self.handle.clone(), permits: 0, resumes: true })
    }

    /// Empties the queue, and returns its messages and what the dispatcher gets back for them.
    pub(super) fn take_all(&mut self) -> (VecDeque<Received>, Refill) {
        let dropped = std::mem::take(&mut self.messages);
        let dead_letters = self.dead_letters.clear();
        let permits = dropped.len() as u64 + dead_letters + std::mem::take(&mut self.used_permits);
        (self.bytes, self.link.has_reached_end) = (0, false);
        self.update_charge();
        self.redeliveries.clear();
        (
            dropped,
            Refill { handle: self.handle.clone(), permits, resumes: std::mem::take(&mut self.is_paused) },
        )
    }

    /// Accounts for a message that has left the queue. Refills when half of either limit is free again.
    #[inline]
    pub(super) fn release(&mut self, bytes: usize, config: &ConsumerConfig) -> Option<Refill> {
        self.bytes -= bytes;
        self.used_permits += 1;
        self.update_charge();

        let resumes = self.try_resume(config);
        (resumes || self.used_permits >= config.settings.queue.div_ceil(2).into()).then(|| Refill {
            handle: self.handle.clone(),
            permits: std::mem::take(&mut self.used_permits),
            resumes,
        })
    }

    /// Returns `true` if the topic has ended, and no message is due to be redelivered.
    fn has_ended(&self) -> bool {
        self.link.has_reached_end && !self.redeliveries.is_pending()
    }

    /// Returns the error that a receive reports instead of waiting, if any.
    fn take_error(&mut self, config: &ConsumerConfig) -> Option<ReceiveError> {
        let ended = if config.end.is_some() { ReceiveError::ReachedEnd } else { ReceiveError::Ended };
        let ended = self.has_ended().then_some(ended);
        self.terminal_error.clone().or(ended).or_else(|| self.transient_error.take())
    }

    /// Removes messages from the redelivery schedule. Returns the waiters to wake if that ends the stream.
    #[inline]
    pub(super) fn unschedule(&mut self, remove: impl FnOnce(&mut RedeliverySchedule)) -> WaitList {
        remove(&mut self.redeliveries);
        if self.has_ended() { self.waiters.take() } else { WaitList::default() }
    }
}

impl ConsumerInner {
    /// Returns the next message, or `None` if the queue is empty.
    #[inline]
    pub(super) fn try_receive(this: &StdArc<Self>) -> Result<Option<Received>, ReceiveError> {
        loop {
            match Self::pop(this)? {
                Some((message, Some(handle))) if this.discard_if_expired(&message, &handle) => {}
                popped => return Ok(popped.map(|(message, _)| message)),
            }
        }
    }

    /// Acknowledges `message` and returns `true` if it exceeded the TTL while it was queued.
    #[cold]
    fn discard_if_expired(&self, message: &Received, handle: &ConsumerHandle) -> bool {
        let state = &handle.subscription().0.state;
        let Some(expiry) = state.delivery_limits.expiry(self.broker.clock()) else { return false };
        let is_recent = message.publish_time_ms >= expiry.cutoff_ms;
        if is_recent || message.is_malformed() || handle.is_exempt_from_ttl() {
            return false;
        }

        // Maintenance may have expired and counted the entry already.
        let entry = stored_position(message.position);
        let is_counted = state.cursor.is_deleted(entry);
        let start_ms = state.ttl_start().of(message.publish_time_ms, message.source.due_ms);
        if !is_counted && start_ms >= expiry.cutoff_ms {
            return false;
        }

        // If this fails, the entry expires when it is next read.
        let _acknowledged = self.acknowledge(message);
        state.count_expired((!is_counted && state.cursor.is_deleted(entry)).into());
        true
    }

    /// Takes the next message. Also returns the handle if the message is subject to a TTL.
    #[inline]
    fn pop(this: &StdArc<Self>) -> Result<Option<Popped>, ReceiveError> {
        let deadline = this.config.ack_timeout.map(|timeout| this.broker.clock().now() + timeout);
        let mut queue = this.queue.lock();
        if queue.is_stopped {
            return Err(ReceiveError::Closed(CloseReason::ByOwner));
        }
        let Some(message) = queue.messages.pop_front() else {
            let error = queue.take_error(&this.config);
            let must_watch = error.is_none() && !this.broker.owns_threads() && queue.link.start_watch();
            let refill = queue.await_message(&this.config);
            drop(queue);

            if let Some(refill) = refill {
                refill.apply();
            }
            if must_watch {
                Self::watch_executor(this);
            }
            return error.map_or(Ok(None), Err);
        };
        let refill = queue.release(message.bytes(), &this.config);
        let timer = deadline.and_then(|deadline| queue.redeliveries.insert(&message, deadline));
        if deadline.is_none() && this.config.dead_letter.is_some() {
            queue.redeliveries.insert_without_deadline(&message);
        }
        let has_ttl = |handle: &&Arc<ConsumerHandle>| {
            this.config.settings.subscription.is_durable
                && handle.subscription().0.state.delivery_limits.has_ttl()
        };
        let expiring = queue.handle.as_ref().filter(has_ttl).cloned();
        let reader_handle = this.config.is_reader.then(|| queue.record_read(&message)).flatten();
        drop(queue);
        if let Some(refill) = refill {
            refill.apply();
        }
        if let (Some(deadline), Some(timeout)) = (timer, this.config.ack_timeout) {
            Self::set_redelivery_timer(this, deadline, timeout);
        }
        if let Some(handle) = reader_handle {
            // If this fails, the reader is reconnecting, and resumes after the message anyway.
            let _acknowledged = super::acknowledge_through(&handle, message.position, message.part);
        }
        Ok(Some((message, expiring)))
    }

    /// Returns the next message, or registers `waiter` if the queue is empty.
    #[inline]
    pub(super) fn poll_receive(
        this: &StdArc<Self>,
        waiter: &mut Waiter,
        context: &Context<'_>,
    ) -> Poll<Result<Received, ReceiveError>> {
        loop {
            if let Some(message) = Self::try_receive(this)? {
                return Poll::Ready(Ok(message));
            }
            // If another task has taken a new message meanwhile, this one must ask again, or it may get no read.
            if this.register_unless(waiter, context, |queue| !queue.messages.is_empty() || !queue.is_awaited)
            {
                return Poll::Pending;
            }
        }
    }

    /// Returns the subscription, or registers `waiter` if the consumer is not attached yet.
    pub(super) fn poll_subscribed(
        this: &StdArc<Self>,
        waiter: &mut Waiter,
        context: &Context<'_>,
    ) -> Poll<Result<Subscription, ReceiveError>> {
        loop {
            let mut queue = this.queue.lock();
            if queue.is_stopped {
                return Poll::Ready(Err(ReceiveError::Closed(CloseReason::ByOwner)));
            }
            if let Some(handle) = queue.handle.clone() {
                drop(queue);
                return Poll::Ready(Ok(handle.subscription().clone()));
            }
            if let Some(error) = queue.take_error(&this.config) {
                return Poll::Ready(Err(error));
            }
            let must_watch = !this.broker.owns_threads() && queue.link.start_watch();
            drop(queue);
            if must_watch {
                Self::watch_executor(this);
            }
            if this.register_unless(waiter, context, |queue| queue.handle.is_some()) {
                return Poll::Pending;
            }
        }
    }

    /// Registers `waiter` and returns `true`, unless the queue has an error or `is_ready`.
    fn register_unless(
        &self,
        waiter: &mut Waiter,
        context: &Context<'_>,
        is_ready: impl FnOnce(&ReceiverQueue) -> bool,
    ) -> bool {
        // Cloning or dropping a waker runs arbitrary code, so do neither under the lock.
        let waker = context.waker().clone();
        let mut queue = self.queue.lock();
        if is_ready(&queue)
            || queue.is_stopped
            || queue.has_ended()
            || queue.terminal_error.is_some()
            || queue.transient_error.is_some()
        {
            return false;
        }
        let previous = waiter.register(&mut queue.waiters, waker);
        drop((queue, previous));
        true
    }

    /// Changes the queue, then wakes all waiting tasks.
    pub(super) fn update_and_wake(&self, update: impl FnOnce(&mut ReceiverQueue)) {
        let mut queue = self.queue.lock();
        update(&mut queue);
        let waiters = queue.waiters.take();
        drop(queue);
        waiters.wake();
    }

    /// Queues the messages of a delivery on the connection `connection_id`.
    pub(super) fn on_delivery(
        this: &StdArc<Self>,
        (connection_id, origin, format): (u64, Origin, PayloadFormat),
        batch: &mut Batch<'_>,
    ) -> WriteStatus {
        let mut messages = VecDeque::with_capacity(batch.messages.len());
        let ack_set = |position| {
            let handle = this.queue.lock().handle.clone();
            handle?.ack_set(position)
        };
        for (index, entry) in batch.messages.drain(..).enumerate() {
            let redeliveries = batch.redeliveries.get(index).copied().unwrap_or(0);
            let entry = if this.config.is_compacted { decompressed(entry) } else { entry };
            let ack_set = |position| match batch.ack_sets.get(index) {
                Some(ack_set) => Some(ack_set.clone()).filter(|ack_set| !ack_set.is_empty()),
                None => ack_set(position),
            };
            origin.unpack(entry, format, redeliveries, ack_set, &mut messages);
        }
        let bytes: usize = messages.iter().map(Received::bytes).sum();
        let mut queue = this.queue.lock();
        if queue.link.connection_id != connection_id {
            return WriteStatus::On;
        }
        if batch.epoch < queue.consumer_epoch {
            // The batch predates a redelivery request and will be redelivered, so drop it and return its
            // permits.
            let refill =
                Refill { handle: queue.handle.clone(), permits: batch.permits.into(), resumes: false };
            drop(queue);
            refill.apply();
            return WriteStatus::On;
        }
        // A batch entry that could not be split still used one permit for each message in it.
        queue.used_permits += u64::from(batch.permits).saturating_sub(messages.len() as u64);
        queue.bytes += bytes;
        (queue.transient_error, queue.link.failing_since) = (None, None);
        let policy = this.config.dead_letter.as_ref().filter(|_| !batch.redeliveries.is_empty());
        let must_forward = policy.is_some_and(|policy| queue.dead_letters.divert(&mut messages, policy));
        if queue.messages.is_empty() {
            std::mem::swap(&mut queue.messages, &mut messages);
        } else {
            queue.messages.append(&mut messages);
        }
        queue.is_awaited &= queue.messages.is_empty();
        queue.update_charge();

        let pauses = !queue.is_paused && queue.bytes >= this.config.max_queue_bytes.max(1);
        queue.is_paused |= pauses;
        let waiters = queue.waiters.take();
        drop(queue);
        waiters.wake();
        if must_forward {
            Self::forward_dead_letters(this);
        }
        if pauses { WriteStatus::Later } else { WriteStatus::On }
    }

    /// Pauses the deliveries on the connection `connection_id` and returns `true`, unless a message is awaited.
    pub(super) fn pause_unless_awaited(&self, connection_id: u64) -> bool {
        let mut queue = self.queue.lock();
        let pauses = !queue.is_awaited && !queue.is_paused && queue.link.connection_id == connection_id;
        queue.is_paused |= pauses;
        pauses
    }

    /// Clears the queue and requests redelivery of all unacknowledged messages.
    pub(super) fn redeliver_all(&self) {
        let mut queue = self.queue.lock();
        // While disconnected, leave the epoch alone: the broker would not learn the new one, and
        // resubscribing redelivers everything anyway.
        let Some(handle) = queue.handle.clone() else { return };
        queue.consumer_epoch += 1;
        let epoch = queue.consumer_epoch;
        let (dropped, refill) = queue.take_all();
        drop(queue);
        contained(|| drop(dropped));
        handle.redeliver(epoch);
        refill.apply();
    }
}

impl fmt::Debug for ConsumerInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("topic", &self.topic).finish_non_exhaustive()
    }
}
