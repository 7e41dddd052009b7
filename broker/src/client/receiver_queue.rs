//! The receiver queue, flow control and resubscription of the client consumer.

use std::collections::VecDeque;
use std::fmt;
use std::task::{Poll, Waker};

use folio_ledger::{Done, Position};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};
use folio_wire::{Batch as WireBatch, Entry};

use super::consumer_types::{ConsumerSettings, ReceiveError, Received};
use super::{reconnect, wake_all};
use crate::broker::Broker;
use crate::consumer::{Batch, Consumer, Message, WriteStatus};
use crate::error::{CloseReason, SubscribeError, TopicError};
use crate::subscription::{ConsumerHandle, Subscription};
use crate::topic::Topic;
use crate::util::StdArc;
use crate::util::retry::{Backoff, schedule};

#[derive(Default)]
pub(super) struct ReceiverQueue {
    pub(super) messages: VecDeque<Received>,
    pub(super) wakers: Vec<Waker>,
    pub(super) handle: Option<Arc<ConsumerHandle>>,
    /// Permits that were consumed and have not been granted again yet.
    used_permits: u64,
    consumer_epoch: u64,
    /// Number of seeks seen. A message received before a seek cannot be acknowledged after it.
    pub(super) seek_count: u64,
    /// Incremented on every subscribe attempt and close, so that deliveries to an earlier connection are
    /// ignored.
    connection_id: u64,
    /// The error that receives return once the queue is empty.
    terminal_error: Option<ReceiveError>,
    /// Whether `Consumer::stop` was called. Receives fail, but acknowledgements still work.
    pub(super) is_stopped: bool,
    /// Whether the application has dropped the `Consumer`.
    pub(super) is_dropped: bool,
}

pub(super) struct ConsumerInner {
    pub(super) broker: Broker,
    pub(super) topic: String,
    pub(super) subscription: String,
    pub(super) settings: ConsumerSettings,
    pub(super) queue: Mutex<ReceiverQueue>,
    pub(super) backoff: Mutex<Backoff>,
}

/// The dispatcher callbacks for one connection of a client consumer.
struct DeliveryListener {
    inner: StdArc<ConsumerInner>,
    connection_id: u64,
    seek_count: u64,
}

impl ReceiverQueue {
    /// Empties the queue, and returns its messages and the number of permits to grant again.
    pub(super) fn take_all(&mut self) -> (VecDeque<Received>, u64) {
        let dropped = std::mem::take(&mut self.messages);
        let permits = dropped.len() as u64 + std::mem::take(&mut self.used_permits);
        (dropped, permits)
    }

    /// Takes and registers `waker`, unless an equivalent one is already registered.
    ///
    /// An unused waker stays with the caller, which drops it outside the lock.
    fn register_waker(&mut self, waker: &mut Option<Waker>) {
        let new_waker =
            waker.take_if(|waker| !self.wakers.iter().any(|registered| registered.will_wake(waker)));
        self.wakers.extend(new_waker);
    }
}

/// Grants `permits` in chunks that fit in a `u32`.
fn grant_permits(handle: &ConsumerHandle, mut permits: u64) {
    while permits > 0 {
        let chunk = u32::try_from(permits).unwrap_or(u32::MAX);
        handle.flow(chunk);
        permits -= u64::from(chunk);
    }
}

impl ConsumerInner {
    /// Returns the next message, or registers `waker` if the queue is empty.
    ///
    /// Grants new permits each time half the queue size has been consumed.
    pub(super) fn poll_receive(&self, mut waker: Option<Waker>) -> Poll<Result<Received, ReceiveError>> {
        let mut queue = self.queue.lock();
        if queue.is_stopped {
            return Poll::Ready(Err(ReceiveError::Closed(CloseReason::ByOwner)));
        }
        let Some(message) = queue.messages.pop_front() else {
            if let Some(error) = &queue.terminal_error {
                return Poll::Ready(Err(error.clone()));
            }
            queue.register_waker(&mut waker);
            drop(queue);
            return Poll::Pending;
        };
        queue.used_permits += 1;
        let should_refill = queue.used_permits >= self.settings.queue.div_ceil(2).into();
        let refill = should_refill.then(|| (std::mem::take(&mut queue.used_permits), queue.handle.clone()));
        drop(queue);
        drop(waker);
        if let Some((permits, Some(handle))) = refill {
            grant_permits(&handle, permits);
        }
        Poll::Ready(Ok(message))
    }

    /// Returns the subscription, or registers `waker` if the consumer is not attached yet.
    pub(super) fn poll_subscribed(
        &self,
        mut waker: Option<Waker>,
    ) -> Poll<Result<Subscription, ReceiveError>> {
        let mut queue = self.queue.lock();
        if queue.is_stopped {
            return Poll::Ready(Err(ReceiveError::Closed(CloseReason::ByOwner)));
        }
        if let Some(handle) = queue.handle.clone() {
            drop(queue);
            return Poll::Ready(Ok(handle.subscription().clone()));
        }
        if let Some(error) = &queue.terminal_error {
            return Poll::Ready(Err(error.clone()));
        }
        queue.register_waker(&mut waker);
        drop(queue);
        Poll::Pending
    }

    /// Requests redelivery of a negatively acknowledged entry.
    pub(super) fn redeliver_nacked(&self, position: Position) {
        let handle = self.queue.lock().handle.clone();
        match handle {
            Some(handle) if handle.is_shared() => handle.redeliver_only([position]),
            // Exclusive and Failover subscriptions redeliver everything, to preserve order.
            _ => self.redeliver_all(),
        }
    }

    pub(super) fn redeliver_all(&self) {
        let mut queue = self.queue.lock();
        // While disconnected, leave the epoch alone: the broker would not learn the new one, and
        // resubscribing redelivers everything anyway.
        let Some(handle) = queue.handle.clone() else { return };
        queue.consumer_epoch += 1;
        let epoch = queue.consumer_epoch;
        let (dropped, permits) = queue.take_all();
        drop(queue);
        contained(|| drop(dropped));
        handle.redeliver(epoch);
        grant_permits(&handle, permits);
    }

    pub(super) fn subscribe(this: &StdArc<Self>) {
        let inner = StdArc::clone(this);
        let on_topic = move |topic: Result<Topic, TopicError>| match topic {
            Ok(topic) => {
                let (name, options) = (inner.subscription.clone(), inner.settings.subscription);
                let done = Done::new(move |subscription: Result<Subscription, _>| {
                    Self::on_subscribe_result(&inner, subscription);
                });
                topic.subscribe(&name, options, done);
            }
            Err(error) if !reconnect::after_topic_error(&error) => {
                inner.close_with_error(ReceiveError::Topic(error));
            }
            Err(_) => Self::schedule_resubscribe(&inner),
        };
        this.broker.topic(&this.topic, Done::new(on_topic));
    }

    fn on_subscribe_result(this: &StdArc<Self>, subscription: Result<Subscription, SubscribeError>) {
        let mut options = this.settings.consumer.clone();
        let (connection_id, seek_count) = {
            let mut queue = this.queue.lock();
            options.epoch = queue.consumer_epoch;
            queue.connection_id += 1;
            (queue.connection_id, queue.seek_count)
        };
        let listener = DeliveryListener { inner: StdArc::clone(this), connection_id, seek_count };
        let result = subscription.and_then(|subscription| subscription.consumer(options, listener));
        let handle = match result {
            Ok(handle) => Arc::new(handle),
            Err(error) if reconnect::after_subscribe_error(&error) => {
                return Self::schedule_resubscribe(this);
            }
            Err(error) => return this.close_with_error(ReceiveError::Subscribe(error)),
        };
        this.backoff.lock().reset();
        let mut queue = this.queue.lock();
        // If this connection was already closed, its `closed` callback handles resubscription.
        if queue.is_dropped || queue.connection_id != connection_id {
            return;
        }
        let previous = queue.handle.replace(Arc::clone(&handle));
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        drop(previous);
        wake_all(wakers);
        handle.flow(this.settings.queue.max(1));
    }

    fn schedule_resubscribe(this: &StdArc<Self>) {
        let (delay, inner) = (this.backoff.lock().next(), StdArc::clone(this));
        if this.queue.lock().is_dropped {
            return;
        }
        if schedule(this.broker.timers(), delay, move || Self::subscribe(&inner)).is_none() {
            this.close_with_error(ReceiveError::Topic(TopicError::Unanswered));
        }
    }

    /// Records the error that receives return once the queue is empty, and wakes all waiting tasks.
    fn close_with_error(&self, error: ReceiveError) {
        let mut queue = self.queue.lock();
        queue.terminal_error.get_or_insert(error);
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wake_all(wakers);
    }

    /// Appends the unacknowledged messages of `entry` to `output`, splitting a batch if possible.
    fn unpack_entry(
        &self,
        entry: &Message,
        (redeliveries, seek_count): (u32, u64),
        output: &mut VecDeque<Received>,
    ) {
        let unsplit = Received {
            redeliveries,
            seek_count,
            payload: entry.payload.clone(),
            number: 0,
            publish_time_ms: 0,
            key: None,
            position: entry.position,
            part: None,
        };
        let Ok(Entry { metadata, payload, .. }) = Entry::parse_trusted(&entry.payload) else {
            return output.push_back(unsplit);
        };
        let slice = |bytes: &[u8]| entry.payload.slice_ref(bytes);
        let unsplit = Received {
            payload: slice(payload),
            number: metadata.sequence_id,
            publish_time_ms: metadata.publish_time_ms,
            key: metadata.partition_key.map(slice),
            ..unsplit
        };
        let batch_size = metadata.messages();
        // A compressed or encrypted batch is delivered as one message, for the application to decode.
        let is_readable = metadata.compression == 0 && !metadata.is_encrypted();
        let (true, Some(_)) = (is_readable, metadata.messages_in_batch) else {
            return output.push_back(unsplit);
        };
        let handle = self.queue.lock().handle.clone();
        let ack_set = handle.and_then(|handle| handle.ack_set(entry.position));
        let is_unacked = |index: u32| {
            let word = ack_set.as_ref().map(|ack_set| ack_set.get(index as usize / 64).copied().unwrap_or(0));
            word.is_none_or(|word| word >> (index % 64) & 1 == 1)
        };
        let initial_len = output.len();
        for (index, message) in (0..batch_size).zip(WireBatch::new(batch_size, payload)) {
            let Ok(message) = message else {
                // Deliver a truncated batch as one message. Otherwise its missing indexes could never be
                // acknowledged.
                output.truncate(initial_len);
                return output.push_back(unsplit);
            };
            if is_unacked(index) {
                output.push_back(Received {
                    payload: slice(message.payload),
                    number: message.sequence_id.unwrap_or(unsplit.number.saturating_add(index.into())),
                    key: message.partition_key.map(slice),
                    part: Some((index, batch_size)),
                    ..unsplit.clone()
                });
            }
        }
    }
}

impl Consumer for DeliveryListener {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        let mut messages = VecDeque::new();
        for (index, entry) in batch.messages.drain(..).enumerate() {
            let redeliveries = batch.redeliveries.get(index).copied().unwrap_or(0);
            self.inner.unpack_entry(&entry, (redeliveries, self.seek_count), &mut messages);
        }
        let mut queue = self.inner.queue.lock();
        if queue.connection_id != self.connection_id {
            return WriteStatus::On;
        }
        if batch.epoch < queue.consumer_epoch {
            // The batch predates a redelivery request and will be redelivered, so drop it and return its
            // permits.
            let handle = queue.handle.clone();
            drop(queue);
            if let Some(handle) = handle {
                handle.flow(batch.permits);
            }
            return WriteStatus::On;
        }
        // A batch entry that could not be split still used one permit for each message in it.
        queue.used_permits += u64::from(batch.permits).saturating_sub(messages.len() as u64);
        queue.messages.append(&mut messages);
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wake_all(wakers);
        WriteStatus::On
    }

    fn ended(&self) {
        self.inner.close_with_error(ReceiveError::Ended);
    }

    fn closed(&self, reason: CloseReason) {
        let mut queue = self.inner.queue.lock();
        queue.connection_id += 1;
        queue.seek_count += u64::from(reason == CloseReason::Moved);
        let (handle, dropped) = (queue.handle.take(), queue.take_all());
        let is_dropped = queue.is_dropped;
        drop(queue);
        drop(handle);
        contained(|| drop(dropped));
        match reason {
            _ if is_dropped => {}
            CloseReason::Unloaded | CloseReason::Moved => ConsumerInner::subscribe(&self.inner),
            reason => self.inner.close_with_error(ReceiveError::Closed(reason)),
        }
    }
}

impl fmt::Debug for ConsumerInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("topic", &self.topic).finish_non_exhaustive()
    }
}
