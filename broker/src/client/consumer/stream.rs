//! The futures and the stream through which a consumer is awaited.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use folio_ledger::{Promise, Unanswered};
use folio_sync::timers::{TimerId, Timers};
use futures_core::{FusedStream, Stream};

use super::Consumer;
use super::message::Received;
use super::queue::ConsumerInner;
use super::settings::ReceiveError;
use crate::client::wait_list::Waiter;
use crate::error::{CloseReason, Error, TopicError};
use crate::subscription::Subscription;
use crate::util::StdArc;
use crate::util::retry::{cancel, schedule};

/// The future returned by [`Consumer::joined`].
#[derive(Debug)]
#[must_use = "futures do nothing unless you `.await` or poll them"]
pub struct Joined<'a>(pub(super) &'a StdArc<ConsumerInner>, pub(super) Waiter);

impl Future for Joined<'_> {
    type Output = Result<Subscription, ReceiveError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self(inner, waiter) = self.get_mut();
        ConsumerInner::poll_subscribed(inner, waiter, context)
    }
}

/// The future returned by [`Consumer::receive`].
#[derive(Debug)]
#[must_use = "futures do nothing unless you `.await` or poll them"]
pub struct Receive<'a>(pub(super) &'a StdArc<ConsumerInner>, pub(super) Waiter);

impl Future for Receive<'_> {
    type Output = Result<Received, ReceiveError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self(inner, waiter) = self.get_mut();
        ConsumerInner::poll_receive(inner, waiter, context)
    }
}

impl Consumer {
    /// Waits for the next message, and returns `None` if there will be no more.
    ///
    /// This is the consumer's [`Stream`], which needs no extension trait. It ends without an error when the
    /// consumer is [stopped](Self::stop), the broker is closed, a terminated topic has been consumed, or a
    /// reader has [reached its end](super::ConsumerBuilder::stop_at_end). In the last two cases, a seek resumes it.
    ///
    /// # Errors
    /// Yields an error each time a read fails permanently, or subscribing keeps failing, and then tries
    /// again. Any other error, such as the deletion of the topic, is the last item.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Received, Error>> {
        let mut waiter = Waiter::default();
        poll_fn(|context| poll_item(&self.inner, &mut self.ended_in, &mut waiter, context)).await
    }

    /// Returns a stream of the items of [`next`](Self::next) that only borrows the consumer.
    ///
    /// Use it with a combinator that consumes its stream. The consumer can acknowledge messages meanwhile, and
    /// after the stream has ended. Several streams of one consumer divide its messages among them.
    ///
    /// ```
    /// use futures_util::StreamExt;
    ///
    /// # use folio_broker::{Broker, Error, wait};
    /// # async fn process(_: &[u8]) -> bool { true }
    /// # wait(async {
    /// # let broker = Broker::in_memory()?;
    /// let consumer = broker.consumer("orders", "billing").shared().await?;
    /// # consumer.stop();
    /// let work = consumer.stream().for_each_concurrent(8, async |message| {
    ///     let Ok(message) = message else { return };
    ///     if !process(&message.payload).await || consumer.acknowledge(&message).is_err() {
    ///         consumer.negative_acknowledge(&message);
    ///     }
    /// });
    /// work.await;
    /// consumer.close().await?;
    /// # Ok::<(), Error>(()) }).unwrap();
    /// ```
    pub fn stream(&self) -> Messages<'_> {
        Messages { inner: &self.inner, waiter: Waiter::default(), ended_in: None }
    }

    /// Waits for the next message, and returns `None` if none arrives within `timeout`.
    ///
    /// The timer is the broker's, so this also works with [`wait`](crate::wait) and no runtime.
    ///
    /// # Errors
    /// Fails like [`try_receive`](Self::try_receive).
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no message.
    pub async fn receive_timeout(&self, timeout: Duration) -> Result<Option<Received>, Error> {
        if let Some(message) = self.try_receive().map_err(self.error())? {
            return Ok(Some(message));
        }
        let ((promise, mut elapsed), timers) = (Promise::<(), TopicError>::new(), self.inner.broker.timers());
        let _timer = CancelOnDrop(timers, schedule(timers, timeout, || promise.complete(Ok(()))));
        let mut receive = self.receive();
        let result = poll_fn(|context| match Pin::new(&mut receive).poll(context) {
            Poll::Ready(result) => Poll::Ready(result.map(Some)),
            Poll::Pending => Pin::new(&mut elapsed).poll(context).map(|elapsed| match elapsed {
                Ok(()) => Ok(None),
                Err(_) => Err(ReceiveError::Topic(TopicError::unanswered())),
            }),
        });
        result.await.map_err(self.error())
    }
}

struct CancelOnDrop<'a>(&'a dyn Timers, Option<TimerId>);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(timer) = self.1 {
            cancel(self.0, timer);
        }
    }
}

/// Returns `true` if the stream has ended, and there has been no seek since.
#[inline]
fn has_ended(inner: &ConsumerInner, ended_in: Option<u64>) -> bool {
    ended_in.is_some_and(|generation| generation == inner.queue.lock().link.seek_generation)
}

/// Returns `true` if the stream ends without yielding `error`.
fn is_quiet_end(inner: &ConsumerInner, error: &ReceiveError) -> bool {
    match error {
        ReceiveError::Ended | ReceiveError::ReachedEnd | ReceiveError::Closed(CloseReason::ByOwner) => true,
        // A replay that is cut short must not look complete.
        ReceiveError::Topic(TopicError::Shut) => inner.config.end.is_none(),
        _ => false,
    }
}

#[inline]
fn poll_item(
    inner: &StdArc<ConsumerInner>,
    ended_in: &mut Option<u64>,
    waiter: &mut Waiter,
    context: &Context<'_>,
) -> Poll<Option<Result<Received, Error>>> {
    if has_ended(inner, *ended_in) {
        return Poll::Ready(None);
    }
    *ended_in = None;
    Poll::Ready(match ready!(ConsumerInner::poll_receive(inner, waiter, context)) {
        Ok(message) => Some(Ok(message)),
        Err(error) if is_quiet_end(inner, &error) => {
            let queue = inner.queue.lock();
            // A seek since the receive has already resumed the stream.
            let is_final = queue.link.has_reached_end || queue.is_stopped || queue.terminal_error.is_some();
            *ended_in = is_final.then_some(queue.link.seek_generation);
            None
        }
        Err(error) => {
            let queue = inner.queue.lock();
            *ended_in = (queue.terminal_error.as_ref() == Some(&error)).then_some(queue.link.seek_generation);
            Some(Err(Error::of_subscription(&inner.topic, &inner.subscription)(error)))
        }
    })
}

/// Yields the items of [`Consumer::next`]. Polling is cancel safe.
impl Stream for Consumer {
    type Item = Result<Received, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { inner, stream_waiter, ended_in } = self.get_mut();
        poll_item(inner, ended_in, stream_waiter, context)
    }
}

impl FusedStream for Consumer {
    fn is_terminated(&self) -> bool {
        has_ended(&self.inner, self.ended_in)
    }
}

/// The stream returned by [`Consumer::stream`]. Polling is cancel safe.
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct Messages<'a> {
    inner: &'a StdArc<ConsumerInner>,
    waiter: Waiter,
    /// The seek generation in which the stream yielded its last item, if it has.
    ended_in: Option<u64>,
}

impl Stream for Messages<'_> {
    type Item = Result<Received, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { inner, waiter, ended_in } = self.get_mut();
        poll_item(inner, ended_in, waiter, context)
    }
}

impl FusedStream for Messages<'_> {
    fn is_terminated(&self) -> bool {
        has_ended(self.inner, self.ended_in)
    }
}
