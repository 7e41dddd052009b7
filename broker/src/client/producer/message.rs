//! Builds and sends one message.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;

use super::encode::{Draft, Extras};
use super::key::Key;
use super::settings::SendError;
use super::{Admission, Producer, Sent};
use crate::client::transaction::{Shared, Transaction};
use crate::client::wait_list::Waiter;
use crate::error::{Cause, Error, ErrorKind, TopicError};
use crate::publish::Published;
use crate::util::StdArc;
use crate::util::task::spawn;
use crate::util::time::{to_unix_millis, unix_millis_after};

impl Producer {
    /// Returns a builder for a message with `payload`. Finish it with [`send`](MessageBuilder::send).
    pub fn message(&self, payload: impl Into<Bytes>) -> MessageBuilder<'_> {
        self.draft(Draft::strict(payload.into()))
    }

    #[inline]
    pub(in crate::client) fn draft(&self, draft: Draft) -> MessageBuilder<'_> {
        MessageBuilder { producer: self, draft, transaction: None }
    }
}

/// A message that is being prepared, returned by [`Producer::message`].
///
/// A topic with [raw](crate::PayloadFormat::Raw) payloads rejects a message that has any metadata.
#[derive(Debug)]
#[must_use = "nothing is sent until `send` or `enqueue` is awaited"]
pub struct MessageBuilder<'a> {
    producer: &'a Producer,
    draft: Draft,
    transaction: Option<&'a Transaction>,
}

#[expect(clippy::disallowed_types, reason = "the caller supplies the times; no clock is read")]
impl<'a> MessageBuilder<'a> {
    /// Sends the message in `transaction`. Consumers receive it only if that is committed.
    ///
    /// The commit waits for the message, and fails if the message does. [`Producer::flush`] does not report that.
    /// The message fails if deduplication drops it, and is not resent after a failure of the storage.
    pub fn transaction(mut self, transaction: &'a Transaction) -> Self {
        self.extras().transaction = Some(transaction.id());
        Self { transaction: Some(transaction), ..self }
    }

    /// Sets the key. A `Key_Shared` subscription delivers the messages of one key to one consumer, in order.
    ///
    /// The key is copied, and need not be text.
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.draft.key = Key::copied(key.as_ref());
        self
    }

    /// Sets a property, replacing an earlier one with the same name.
    pub fn property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let (name, properties) = (name.into(), &mut self.extras().properties);
        properties.retain(|(other, _)| *other != name);
        properties.push((name, value.into()));
        self
    }

    /// Sets the sequence ID, as [`Producer::send_numbered`] does. By default, the producer's next one is
    /// used.
    pub fn sequence_id(mut self, sequence_id: u64) -> Self {
        self.draft.sequence_id = Some(sequence_id);
        self
    }

    /// Delays delivery until `time`. See [`Outgoing::deliver_at_ms`](super::Outgoing::deliver_at_ms) for the
    /// consumers that wait.
    pub fn deliver_at(mut self, time: std::time::SystemTime) -> Self {
        self.extras().deliver_at_ms = Some(unix_millis_after(time, Duration::ZERO));
        self
    }

    /// [Delays delivery](Self::deliver_at) until `delay` from now.
    pub fn deliver_after(mut self, delay: Duration) -> Self {
        let now = self.producer.0.broker.clock().wall();
        self.extras().deliver_at_ms = Some(unix_millis_after(now, delay));
        self
    }

    /// Sets the application-defined time of the event that the message describes.
    pub fn event_time(mut self, time: std::time::SystemTime) -> Self {
        self.extras().event_time_ms = Some(to_unix_millis(time));
        self
    }

    /// Restricts [replication](crate::Topic::add_remote) of the message to `clusters`.
    pub fn replicate_to(mut self, clusters: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.extras().replicate_to = clusters.into_iter().map(Into::into).collect();
        self
    }

    fn extras(&mut self) -> &mut Extras {
        self.draft.extras.get_or_insert_default()
    }

    /// Waits for capacity, sends the message, and waits until it is stored.
    ///
    /// To have several messages in flight from one task, use [`enqueue`](Self::enqueue).
    ///
    /// # Errors
    /// Fails if the topic rejects the message, for example because it is too large, or if the producer has
    /// stopped or the broker is closed.
    ///
    /// # Cancel safety
    /// If the future is dropped while it waits for capacity, the message is not sent. After that it is sent
    /// anyway. If it then fails, so do later [flushes](Producer::flush), or else the commit of its transaction.
    pub async fn send(mut self) -> Result<Published, Error> {
        self.queue().await?.await.map_err(Error::of_topic(&self.producer.0.topic))
    }

    /// Waits for capacity and queues the message, but does not wait until it is stored.
    ///
    /// Messages are stored in the order in which they are queued. Await the receipt for the result, or drop
    /// it and [`flush`](Producer::flush) later.
    ///
    /// ```
    /// # use folio_broker::{Broker, Error, wait};
    /// # wait(async {
    /// # let broker = Broker::in_memory()?;
    /// let producer = broker.producer("readings").await?;
    /// for reading in 0..1_000 {
    ///     producer.message(reading.to_string()).enqueue().await?;
    /// }
    /// producer.flush().await?;
    /// # Ok::<(), Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Fails if the producer has stopped or the broker is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the message is not sent.
    pub async fn enqueue(mut self) -> Result<Receipt, Error> {
        Ok(Receipt { sent: self.queue().await?, topic: StdArc::clone(&self.producer.0.topic) })
    }

    /// Takes the draft and queues it. Borrowing the builder keeps the futures of its callers small.
    async fn queue(&mut self) -> Result<Sent, Error> {
        let Self { producer, draft, transaction } = self;
        let Some(Transaction { shared, .. }) = transaction else { return producer.queue(draft).await };

        let queued = Box::pin(async {
            // The producer creates the topic when it first connects.
            producer.last_sequence().await.map_err(Error::of_topic(producer.topic()))?;
            shared.join(producer.topic()).await?;
            producer.queue(draft).await
        });
        let sent = queued.await.map_err(|error| shared.fail(error))?;

        let operation = Shared::start(shared);
        let topic = StdArc::clone(&producer.0.topic);
        Ok(spawn(async move {
            let result = sent.await;
            operation.finish(result.clone().err().map(Error::of_topic(&topic)));
            result
        }))
    }
}

impl Producer {
    /// Waits for capacity, and then takes `draft` and queues it.
    async fn queue(&self, draft: &mut Draft) -> Result<Sent, Error> {
        let mut waiter = Waiter::default();
        loop {
            match self.admit(draft, true) {
                Admission::Queued(sent) => return Ok(sent),
                Admission::Rejected(SendError::Topic(TopicError::Shut)) => {
                    return Err(Error::of_topic(&self.0.topic)(TopicError::Shut));
                }
                Admission::Rejected(error) => return Err(Error::of_topic(&self.0.topic)(Stopped(error))),
                Admission::Full => poll_fn(|context| self.poll_room(&mut waiter, context)).await,
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the producer has stopped, so create a new one; the cause was: {}", self.reason())]
struct Stopped(SendError);

impl Stopped {
    /// Returns why the producer has stopped, without what that means for the messages that were in flight.
    fn reason(&self) -> &dyn fmt::Display {
        match &self.0 {
            SendError::Closed(reason) => reason,
            SendError::Interrupted(cause) => cause,
            other => other,
        }
    }
}

impl Cause for Stopped {
    fn public_cause(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }

    fn classify(&self) -> (ErrorKind, bool) {
        let is_terminated = self.0.classify().0 == ErrorKind::Terminated;
        (if is_terminated { ErrorKind::Terminated } else { ErrorKind::Closed }, false)
    }
}

/// A future for the result of a queued message, returned by [`MessageBuilder::enqueue`].
///
/// # Cancel safety
/// Dropping the future does not cancel the send. If it fails, so do later [flushes](Producer::flush), or else the
/// commit of its transaction.
#[derive(Debug)]
pub struct Receipt {
    sent: Sent,
    topic: StdArc<str>,
}

impl Future for Receipt {
    type Output = Result<Published, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.sent).poll(context));
        Poll::Ready(result.map_err(Error::of_topic(&self.topic)))
    }
}
