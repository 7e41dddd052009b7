//! The public API of the reconnecting consumer.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use folio_sync::{Arc, Mutex};

use super::consumer_types::{ConsumerSettings, ReceiveError, Received};
use super::receiver_queue::ConsumerInner;
use super::wake_all;
use crate::broker::Broker;
use crate::error::AckError;
use crate::subscription::{ConsumerHandle, Subscription};
use crate::util::StdArc;
use crate::util::retry::{Backoff, schedule};

/// A consumer that prefetches a subscription's messages into a receiver queue.
///
/// After a seek or a topic unload, the consumer clears its queue and resubscribes, and unacknowledged
/// messages are redelivered. Dropping the consumer detaches it from the subscription.
pub struct Consumer(StdArc<ConsumerInner>);

impl Consumer {
    /// Creates a consumer of `subscription` on `topic`, creating both if necessary.
    ///
    /// The consumer subscribes in the background and retries after storage errors. A permanent failure is
    /// returned by [`receive`](Self::receive) and [`joined`](Self::joined).
    pub fn join(broker: &Broker, topic: &str, subscription: &str, settings: ConsumerSettings) -> Self {
        let inner = StdArc::new(ConsumerInner {
            broker: broker.clone(),
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            settings,
            queue: Mutex::default(),
            backoff: Mutex::new(Backoff::new(Duration::from_millis(10), Duration::from_secs(1))),
        });
        ConsumerInner::subscribe(&inner);
        Self(inner)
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
    pub fn joined(&self) -> Joined<'_> {
        Joined(&self.0)
    }

    /// Waits for the next message and returns it.
    ///
    /// This method is cancel safe: dropping the future loses no message.
    pub fn receive(&self) -> Receive<'_> {
        Receive(&self.0)
    }

    /// Returns the next message without waiting, or `None` if the receiver queue is empty.
    ///
    /// # Errors
    /// Returns a [`ReceiveError`] if the consumer is closed, has failed to subscribe, or has reached the end
    /// of a terminated topic.
    pub fn try_receive(&self) -> Result<Option<Received>, ReceiveError> {
        match self.0.poll_receive(None) {
            Poll::Ready(received) => received.map(Some),
            Poll::Pending => Ok(None),
        }
    }

    /// Acknowledges a message, so that it is not redelivered.
    ///
    /// By default, the acknowledgement is persisted within about a second. If the process crashes or another
    /// broker takes over the topic before then, the message is redelivered.
    ///
    /// # Errors
    /// Returns an [`AckError`] if the consumer is closed or reconnecting, the message was received before a
    /// seek, or the cursor rejects the request. The message may then be redelivered.
    pub fn acknowledge(&self, message: &Received) -> Result<(), AckError> {
        let handle = self.handle_for_ack(message)?;
        match message.part {
            None => handle.acknowledge([message.position]).map(drop),
            Some((index, batch_size)) => handle
                .acknowledge_batch_indexes(message.position, &ack_set_without(index..index + 1, batch_size))
                .map(drop),
        }
    }

    /// Cumulatively acknowledges all messages up to and including `message`.
    ///
    /// # Errors
    /// Returns [`AckError::Shared`] for a `Shared` or `Key_Shared` subscription, and otherwise the same
    /// errors as [`acknowledge`](Self::acknowledge).
    pub fn acknowledge_up_to(&self, message: &Received) -> Result<(), AckError> {
        let handle = self.handle_for_ack(message)?;
        match message.part {
            None => handle.acknowledge_up_to(message.position).map(drop),
            Some((index, batch_size)) => {
                handle.acknowledge_before(message.position)?;
                handle
                    .acknowledge_batch_indexes(message.position, &ack_set_without(0..index + 1, batch_size))
                    .map(drop)
            }
        }
    }

    /// Requests redelivery of a message that could not be processed.
    ///
    /// The message is redelivered after [`retry_after`](ConsumerSettings::retry_after), possibly to another
    /// consumer. [`Received::redeliveries`] counts these requests.
    ///
    /// Unacknowledged messages of the same batch entry are redelivered too. `Exclusive` and `Failover`
    /// subscriptions redeliver all unacknowledged messages, to preserve order.
    pub fn negative_acknowledge(&self, message: &Received) {
        // Use a weak reference, so that the timer does not keep the consumer alive.
        let (inner, position) = (StdArc::downgrade(&self.0), message.position);
        let redeliver = move || {
            if let Some(inner) = inner.upgrade() {
                inner.redeliver_nacked(position);
            }
        };
        if schedule(self.0.broker.timers(), self.0.settings.retry_after, redeliver).is_none() {
            // The timer was rejected, so redeliver immediately rather than never.
            self.0.redeliver_nacked(message.position);
        }
    }

    /// Clears the receiver queue and requests redelivery of all this consumer's unacknowledged messages.
    pub fn redeliver(&self) {
        self.0.redeliver_all();
    }

    /// Stops receiving, so that pending and later receives fail with [`ReceiveError::Closed`].
    ///
    /// Messages that were already received can still be acknowledged. Drop the consumer afterwards to release
    /// its remaining messages to other consumers.
    pub fn stop(&self) {
        let mut queue = self.0.queue.lock();
        queue.is_stopped = true;
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wake_all(wakers);
    }

    /// Returns the subscription, or `None` while the consumer is not attached to it.
    pub fn subscription(&self) -> Option<Subscription> {
        let handle = self.0.queue.lock().handle.clone();
        handle.map(|handle| handle.subscription().clone())
    }

    /// Returns the handle with which to acknowledge `message`.
    ///
    /// A message can be acknowledged after a reconnect, but not after a seek.
    fn handle_for_ack(&self, message: &Received) -> Result<Arc<ConsumerHandle>, AckError> {
        let queue = self.0.queue.lock();
        if queue.seek_count != message.seek_count {
            return Err(AckError::Moved);
        }
        queue.handle.clone().ok_or(AckError::Closed)
    }
}

/// Returns the ack set for a batch of `batch_size` messages, with every bit set except those in `acked`.
fn ack_set_without(acked: std::ops::Range<u32>, batch_size: u32) -> Vec<u64> {
    let word = |word: u32| {
        let bits = (word * 64..batch_size.min(word * 64 + 64)).filter(|bit| !acked.contains(bit));
        bits.fold(0, |word, bit| word | 1 << (bit % 64))
    };
    (0..batch_size.div_ceil(64)).map(word).collect()
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.is_dropped = true;
        // Break the reference cycle: the handle owns the listener, which owns `ConsumerInner`.
        let released = (queue.handle.take(), queue.take_all());
        drop(queue);
        drop(released);
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("queued", &self.0.queue.lock().messages.len())
            .finish_non_exhaustive()
    }
}

/// The future returned by [`Consumer::joined`].
#[derive(Debug)]
#[must_use = "futures do nothing unless you `.await` or poll them"]
pub struct Joined<'a>(&'a ConsumerInner);

impl Future for Joined<'_> {
    type Output = Result<Subscription, ReceiveError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_subscribed(Some(context.waker().clone()))
    }
}

/// The future returned by [`Consumer::receive`].
#[derive(Debug)]
#[must_use = "futures do nothing unless you `.await` or poll them"]
pub struct Receive<'a>(&'a ConsumerInner);

impl Future for Receive<'_> {
    type Output = Result<Received, ReceiveError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_receive(Some(context.waker().clone()))
    }
}
