//! The reconnecting consumer.

mod builder;
mod connection;
mod dead_letter;
mod message;
mod queue;
mod redelivery;
mod settings;
mod stream;
mod table_view;
mod transaction;

use std::fmt;
use std::time::Duration;

use folio_ledger::{Answer, PersistStatus, Position};
use folio_sync::{Arc, Mutex};

use self::message::ack_set_without;
use self::queue::{ConsumerInner, ReceiverQueue};
use self::redelivery::RedeliverySchedule;
use self::settings::ConsumerConfig;
use super::wait_list::Waiter;
use crate::broker::Broker;
use crate::error::{AckError, Cause, CompactionError, Error, ErrorKind, SubscribeError};
use crate::subscription::{ConsumerHandle, Subscription};
use crate::util::StdArc;
use crate::util::retry::cancel;
use crate::util::time::to_unix_millis;

pub use self::builder::ConsumerBuilder;
pub use self::message::Received;
pub use self::settings::{ConsumerSettings, ReceiveError};
pub use self::stream::{Joined, Messages, Receive};
pub use self::table_view::TableView;

/// A consumer that prefetches a subscription's messages into a receiver queue.
///
/// Create one with [`Broker::consumer`] or [`Broker::reader`], and receive with [`next`](Self::next). To
/// share one between tasks, put it in an `Arc` and use [`receive`](Self::receive).
///
/// After a seek or a topic unload, the consumer clears its queue and resubscribes, and unacknowledged
/// messages are redelivered. Dropping the consumer detaches it from the subscription.
///
/// A [delayed](super::MessageBuilder::deliver_at) message is not received before it is due. An Exclusive or Failover
/// consumer keeps the order, so the later messages wait too, and [`Subscription::stalls`] reports that. Such a wait
/// does not count towards the [TTL](crate::TopicOptions::message_ttl). A reader never waits.
pub struct Consumer {
    inner: StdArc<ConsumerInner>,
    stream_waiter: Waiter,
    /// The seek generation in which the stream yielded its last item, if it has.
    ended_in: Option<u64>,
}

impl Consumer {
    /// Creates a consumer of `subscription` on `topic`, creating both if necessary.
    ///
    /// The consumer subscribes in the background and retries after storage errors. A permanent failure is
    /// returned by [`receive`](Self::receive) and [`joined`](Self::joined).
    pub fn join(broker: &Broker, topic: &str, subscription: &str, settings: ConsumerSettings) -> Self {
        Self::with_config(broker, topic, subscription, ConsumerConfig::new(settings))
    }

    fn with_config(broker: &Broker, topic: &str, subscription: &str, config: ConsumerConfig) -> Self {
        let inner = StdArc::new(ConsumerInner {
            broker: broker.clone(),
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            config,
            queue: Mutex::new(ReceiverQueue::new(broker.queue_memory())),
        });
        ConsumerInner::subscribe(&inner);
        Self { inner, stream_waiter: Waiter::default(), ended_in: None }
    }

    /// Returns the name of the topic.
    pub fn topic(&self) -> &str {
        &self.inner.topic
    }

    /// Waits until the consumer has subscribed, and returns the subscription.
    ///
    /// Every message sent afterwards reaches the subscription, regardless of its initial position.
    ///
    /// The future fails if the consumer cannot subscribe, for example with
    /// [`Busy`](crate::SubscribeError::Busy) if an `Exclusive` subscription already has a consumer.
    ///
    /// ```
    /// # use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, wait};
    /// # use folio_broker::{Broker, SubscriptionType, InitialPosition};
    /// # fn example(broker: &Broker, producer: &Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = ConsumerSettings::new(SubscriptionType::Exclusive).starting(InitialPosition::Latest);
    /// let consumer = Consumer::join(broker, "orders", "audit", settings);
    /// wait(consumer.joined())?;
    /// wait(producer.send("the consumer receives this")?)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// This method is cancel safe: the consumer subscribes whether or not the future is polled.
    pub fn joined(&self) -> Joined<'_> {
        Joined(&self.inner, Waiter::default())
    }

    async fn attached(&self) -> Result<Subscription, Error> {
        self.joined().await.map_err(self.error())
    }

    /// Returns a function that adds the topic and the subscription to an error.
    fn error<C: Cause>(&self) -> impl FnOnce(C) -> Error {
        Error::of_subscription(&self.inner.topic, &self.inner.subscription)
    }

    /// Waits for the next message and returns it. The future fails like [`try_receive`](Self::try_receive).
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no message.
    pub fn receive(&self) -> Receive<'_> {
        Receive(&self.inner, Waiter::default())
    }

    /// Returns the next message without waiting, or `None` if the receiver queue is empty.
    ///
    /// The queue can be empty although the subscription has a backlog. The call then has the next messages read.
    ///
    /// # Errors
    /// Returns a [`ReceiveError`] if the consumer is closed, has failed to subscribe or to read, or has
    /// reached the end of a terminated topic.
    pub fn try_receive(&self) -> Result<Option<Received>, ReceiveError> {
        ConsumerInner::try_receive(&self.inner)
    }

    /// Acknowledges a message, so that it is not redelivered.
    ///
    /// By default, the acknowledgement is persisted within about a second. If the process crashes or another
    /// broker takes over the topic before then, the message is redelivered.
    ///
    /// # Errors
    /// Returns an [`AckError`] and acknowledges nothing if the consumer is closed or reconnecting, the
    /// message was received before a seek or from another subscription, or the cursor rejects the request.
    pub fn acknowledge(&self, message: &Received) -> Result<(), AckError> {
        self.inner.acknowledge(message)
    }

    /// Cumulatively acknowledges all messages up to and including `message`.
    ///
    /// # Errors
    /// Returns [`AckError::Shared`] for a `Shared` or `Key_Shared` subscription, and otherwise the same
    /// errors as [`acknowledge`](Self::acknowledge).
    pub fn acknowledge_up_to(&self, message: &Received) -> Result<(), AckError> {
        let handle = self.inner.handle_for_ack(message, |_| ())?;
        acknowledge_through(&handle, message.position, message.part)?;
        let waiters = self.inner.queue.lock().unschedule(|redeliveries| redeliveries.remove_through(message));
        waiters.wake();
        Ok(())
    }

    /// Requests redelivery of a message that could not be processed.
    ///
    /// The message is redelivered after the [negative ack delay](ConsumerBuilder::negative_ack_delay),
    /// possibly to another consumer, unless it is acknowledged first. [`Received::redeliveries`] counts these
    /// requests. A message from another subscription is ignored, with a logged warning.
    ///
    /// Unacknowledged messages of the same batch entry are redelivered too. `Exclusive` and `Failover`
    /// subscriptions redeliver all unacknowledged messages, to preserve order.
    pub fn negative_acknowledge(&self, message: &Received) {
        self.negative_acknowledge_after(message, self.inner.config.settings.retry_after);
    }

    /// [Requests redelivery](Self::negative_acknowledge) of a message after `delay`, for example to back off.
    pub fn negative_acknowledge_after(&self, message: &Received, delay: Duration) {
        ConsumerInner::negative_acknowledge(&self.inner, message, delay);
    }

    /// Clears the receiver queue and requests redelivery of all this consumer's unacknowledged messages.
    ///
    /// A consumer with a dead-letter topic keeps its queue, so that only the messages that it has returned
    /// count as redelivered.
    pub fn redeliver(&self) {
        self.inner.redeliver_received();
    }

    /// Stops receiving, so that pending and later receives fail with [`ReceiveError::Closed`].
    ///
    /// Messages that were already received can still be acknowledged. Drop the consumer afterwards to release
    /// its remaining messages to other consumers.
    pub fn stop(&self) {
        self.inner.update_and_wake(|queue| queue.is_stopped = true);
    }

    /// Returns the subscription, or `None` while the consumer is not attached to it.
    pub fn subscription(&self) -> Option<Subscription> {
        let handle = self.inner.queue.lock().handle.clone();
        handle.map(|handle| handle.subscription().clone())
    }

    /// Returns the number of entries that the subscription has not acknowledged, or a reader has not
    /// received.
    ///
    /// A [compacted](ConsumerBuilder::compacted) consumer counts the entries of the log, and at least 1 until it
    /// has acknowledged the whole snapshot.
    ///
    /// # Errors
    /// Waits while the consumer reconnects, and fails if that does.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn backlog(&self) -> Result<u64, Error> {
        loop {
            let subscription = self.attached().await?;
            if !self.inner.config.is_compacted {
                return Ok(subscription.0.state.cursor.backlog());
            }
            match subscription.compacted_backlog().await {
                // The topic is being unloaded, which has already detached the consumer.
                Err(CompactionError::Stopped) if self.subscription().is_none() => {}
                result => return result.map_err(self.error()),
            }
        }
    }

    /// Moves the subscription, for all its consumers, to the oldest retained entry at or after `position`.
    ///
    /// Earlier messages count as acknowledged, and later ones are delivered again.
    ///
    /// # Errors
    /// Fails if the consumer is closed, another seek is in progress, or the position cannot be stored.
    ///
    /// # Cancel safety
    /// If the future is dropped, the subscription may still be moved.
    pub async fn seek(&self, position: Position) -> Result<(), Error> {
        self.seek_with(|subscription| subscription.seek(position)).await
    }

    /// [Seeks](Self::seek) to the oldest retained message that was published at or after `time`.
    ///
    /// # Errors
    /// Fails like [`seek`](Self::seek), and if the topic has [raw](crate::PayloadFormat::Raw) payloads.
    ///
    /// # Cancel safety
    /// If the future is dropped, the subscription may still be moved.
    #[expect(clippy::disallowed_types, reason = "the caller supplies the time; no clock is read")]
    pub async fn seek_to_time(&self, time: std::time::SystemTime) -> Result<(), Error> {
        self.seek_with(|subscription| subscription.seek_to_time(to_unix_millis(time))).await
    }

    async fn seek_with(
        &self,
        seek: impl Fn(&Subscription) -> Answer<(), SubscribeError>,
    ) -> Result<(), Error> {
        loop {
            let subscription = self.attached().await?;
            seek(&subscription).await.map_err(self.error())?;

            // If a non-durable subscription has closed meanwhile, its successor may start at the old position.
            if self.inner.config.settings.subscription.is_durable || !subscription.is_closed() {
                return Ok(());
            }
        }
    }

    /// Detaches the consumer, as dropping it does, and waits until its acknowledgements are persisted.
    ///
    /// # Errors
    /// Fails if the acknowledgements cannot be stored, or if some exceed
    /// [`max_cursor_bytes`](crate::LedgerOptions::max_cursor_bytes). Their messages may then be redelivered.
    ///
    /// # Cancel safety
    /// If the future is dropped, the consumer is still detached, and its acknowledgements are persisted
    /// later.
    pub async fn close(self) -> Result<(), Error> {
        // A topic that has closed the consumer persists the acknowledgements itself.
        let (Some(subscription), inner) = (self.subscription(), StdArc::clone(&self.inner)) else {
            return Ok(());
        };
        drop(self);
        let flushed = subscription.flush().await.map_err(SubscribeError::Cursor);
        match flushed.map_err(Error::of_subscription(&inner.topic, &inner.subscription))? {
            PersistStatus::Partly { left_out } => {
                Err(Error::of_subscription(&inner.topic, &inner.subscription)(AcksLeftOut(left_out)))
            }
            // A reader has nothing to persist.
            PersistStatus::Persisted | PersistStatus::InMemory => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the acknowledgements of {0} entries exceed the cursor's size limit, and are not persisted; acknowledge the \
     oldest messages"
)]
struct AcksLeftOut(u64);

impl Cause for AcksLeftOut {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::LimitExceeded, false)
    }
}

impl ConsumerInner {
    fn acknowledge(&self, message: &Received) -> Result<(), AckError> {
        let handle = self.handle_for_ack(message, |redeliveries| redeliveries.remove(message))?;
        match message.part {
            None => handle.acknowledge([message.position]).map(drop),
            Some((index, batch_size)) => handle
                .acknowledge_batch_indexes(message.position, &ack_set_without(index..index + 1, batch_size))
                .map(drop),
        }
    }

    /// Returns the handle with which to acknowledge `message`, after passing the schedule to `unschedule`.
    ///
    /// A message can be acknowledged after a reconnect, but not after a seek.
    #[inline]
    fn handle_for_ack(
        &self,
        message: &Received,
        unschedule: impl FnOnce(&mut RedeliverySchedule),
    ) -> Result<Arc<ConsumerHandle>, AckError> {
        let mut queue = self.queue.lock();
        if queue.link.is_foreign(message) {
            return Err(AckError::OtherSubscription);
        }
        if message.source.origin.generation < queue.link.seek_generation {
            return Err(AckError::Moved);
        }
        let handle = queue.handle.clone();
        let waiters = queue.unschedule(unschedule);
        drop(queue);
        waiters.wake();
        handle.ok_or(AckError::Closed)
    }
}

/// Cumulatively acknowledges all messages up to and including the one at `position` and `part`.
fn acknowledge_through(
    handle: &ConsumerHandle,
    position: Position,
    part: Option<(u32, u32)>,
) -> Result<(), AckError> {
    let Some((index, batch_size)) = part else { return handle.acknowledge_up_to(position).map(drop) };
    handle.acknowledge_before(position)?;
    handle.acknowledge_batch_indexes(position, &ack_set_without(0..index + 1, batch_size)).map(drop)
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let mut queue = self.inner.queue.lock();
        queue.is_dropped = true;
        // Break the reference cycles: the handle and the subscription own the listener, which owns the queue.
        let (handle, released) = (queue.handle.take(), (queue.take_all(), queue.link.non_durable.take()));
        let timers = queue.redeliveries.take_timers();
        drop(queue);
        timers.for_each(|timer| cancel(self.inner.broker.timers(), timer));
        // Another thread may still hold a reference to the handle.
        if let Some(handle) = handle {
            handle.close();
        }
        drop(released);
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("queued", &self.inner.queue.lock().messages.len())
            .finish_non_exhaustive()
    }
}
