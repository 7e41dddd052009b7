//! A consumer that comes back.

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
use crate::util::retry::{Backoff, schedule};

/// Receives the messages of a subscription through a queue.
///
/// It asks for as many messages as its queue has room for. When its subscription was moved to another position, or the topic was unloaded, it joins again; what was in the queue is dropped then,
/// and delivered again. When it is dropped, it leaves the subscription.
pub struct Consumer(Arc<ConsumerInner>);

impl Consumer {
    /// Joins a subscription of this topic, and creates both if necessary.
    ///
    /// It joins in the background, and tries again while storage fails. If it cannot join at all, [`receive`](Self::receive) and [`joined`](Self::joined) say why.
    pub fn join(broker: &Broker, topic: &str, subscription: &str, settings: ConsumerSettings) -> Self {
        let inner = Arc::new(ConsumerInner {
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

    /// Waits until it has joined its subscription. All messages that are sent from then on are delivered, wherever the subscription begins.
    ///
    /// The answer is an error if it cannot join, such as [`Busy`](crate::SubscribeError::Busy) if an Exclusive subscription has a consumer.
    ///
    /// ```
    /// # use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, wait};
    /// # use folio_broker::{Broker, SubscriptionType, InitialPosition};
    /// # fn follows(broker: &Broker, producer: &Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = ConsumerSettings::new(SubscriptionType::Exclusive).starting(InitialPosition::Latest);
    /// let consumer = Consumer::join(broker, "orders", "audit", settings);
    /// wait(consumer.joined())?;
    /// wait(producer.send("it gets this")?)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn joined(&self) -> Joined<'_> {
        Joined(&self.0)
    }

    /// Waits for the next message. Dropping the future loses no message.
    pub fn receive(&self) -> Receive<'_> {
        Receive(&self.0)
    }

    /// Takes the next message if there is one.
    ///
    /// # Errors
    /// [`ReceiveError`] when no more messages come.
    pub fn try_receive(&self) -> Result<Option<Received>, ReceiveError> {
        match self.0.poll_receive(None) {
            Poll::Ready(received) => received.map(Some),
            Poll::Pending => Ok(None),
        }
    }

    /// Acknowledges a message, so that it is not delivered again.
    ///
    /// The acknowledgement is written within about a second. If the process crashes or another consumer takes over before that, the message is delivered again.
    ///
    /// # Errors
    /// [`AckError`] when the message will be delivered again.
    pub fn acknowledge(&self, message: &Received) -> Result<(), AckError> {
        let handle = self.handle_for_ack(message)?;
        match message.part {
            None => handle.acknowledge([message.position]).map(drop),
            Some((part, of)) => handle
                .acknowledge_batch_indexes(message.position, &ack_set_without(part..part + 1, of))
                .map(drop),
        }
    }

    /// Acknowledges all messages up to this one.
    ///
    /// # Errors
    /// [`AckError`] when they will be delivered again.
    pub fn acknowledge_up_to(&self, message: &Received) -> Result<(), AckError> {
        let handle = self.handle_for_ack(message)?;
        match message.part {
            None => handle.acknowledge_up_to(message.position).map(drop),
            Some((part, of)) => {
                handle.acknowledge_before(message.position)?;
                handle
                    .acknowledge_batch_indexes(message.position, &ack_set_without(0..part + 1, of))
                    .map(drop)
            }
        }
    }

    /// Gives back a message that could not be processed.
    ///
    /// It is delivered again after [`retry_after`](ConsumerSettings::retry_after), one minute by default, perhaps to another consumer. [`Received::redeliveries`] counts how often that was so.
    ///
    /// Unacknowledged messages that were stored together with it come again, too. With Exclusive and Failover, all unacknowledged messages come again, so that they stay in order.
    pub fn negative_acknowledge(&self, message: &Received) {
        // The timer keeps nobody in the subscription.
        let (inner, position) = (Arc::downgrade(&self.0), message.position);
        let give_back = move || {
            if let Some(inner) = inner.upgrade() {
                inner.redeliver_nacked(position);
            }
        };
        if schedule(self.0.broker.timers(), self.0.settings.retry_after, give_back).is_none() {
            // Sooner is better than never.
            self.0.redeliver_nacked(message.position);
        }
    }

    /// Has all unacknowledged messages delivered again. What is in the queue is dropped.
    pub fn redeliver(&self) {
        self.0.redeliver_all();
    }

    /// Ends reception: whoever waits for a message is told that it is [closed](crate::CloseReason::ByOwner).
    ///
    /// Messages that were received can still be acknowledged. Drop the consumer after that; then the others go to other consumers.
    pub fn stop(&self) {
        let mut queue = self.0.queue.lock();
        queue.is_stopped = true;
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wake_all(wakers);
    }

    /// Its subscription, while it has joined one.
    pub fn subscription(&self) -> Option<Subscription> {
        let handle = self.0.queue.lock().handle.clone();
        handle.map(|handle| handle.subscription().clone())
    }

    /// By what a message is acknowledged: also as it has joined again since, but not if the subscription has gone elsewhere.
    fn handle_for_ack(&self, message: &Received) -> Result<Arc<ConsumerHandle>, AckError> {
        let queue = self.0.queue.lock();
        if queue.seek_count != message.seek_count {
            return Err(AckError::Moved);
        }
        queue.handle.clone().ok_or(AckError::Closed)
    }
}

/// A bit for each of so many messages, but for these.
fn ack_set_without(gone: std::ops::Range<u32>, of: u32) -> Vec<u64> {
    let word = |word: u32| {
        let bits = (word * 64..of.min(word * 64 + 64)).filter(|bit| !gone.contains(bit));
        bits.fold(0, |word, bit| word | 1 << (bit % 64))
    };
    (0..of.div_ceil(64)).map(word).collect()
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.is_dropped = true;
        // What it has keeps this.
        let left = (queue.handle.take(), queue.take_all());
        drop(queue);
        drop(left);
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("queued", &self.0.queue.lock().messages.len())
            .finish_non_exhaustive()
    }
}

/// Gives a consumer's subscription when it has joined.
#[derive(Debug)]
#[must_use = "nobody waits before it is awaited"]
pub struct Joined<'a>(&'a ConsumerInner);

impl Future for Joined<'_> {
    type Output = Result<Subscription, ReceiveError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_subscribed(Some(context.waker().clone()))
    }
}

/// Gives the next message of a consumer.
#[derive(Debug)]
#[must_use = "nothing is received before it is awaited"]
pub struct Receive<'a>(&'a ConsumerInner);

impl Future for Receive<'_> {
    type Output = Result<Received, ReceiveError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_receive(Some(context.waker().clone()))
    }
}
