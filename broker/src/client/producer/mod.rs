//! The reconnecting producer.

mod builder;
mod completions;
mod driver;
mod encode;
mod inbox;
mod key;
mod message;
mod settings;
mod unreported;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use folio_ledger::{Answer, Promise};
use folio_log::unstable::Failures;
use folio_sync::{Arc, Mutex};
use folio_turn::Turn;

use self::driver::ProducerDriver;
use self::inbox::{Barrier, BarrierAction, EventSender, InFlight, ProducerEvent, ProducerInbox};
use self::settings::ProducerConfig;
use self::unreported::UnreportedErrors;
use super::wait_list::Waiter;
use crate::broker::{ActiveSenders, Broker};
use crate::error::{CloseReason, Error, TopicError};
use crate::memory::{Charge, Purpose};
use crate::publish::Published;
use crate::util::StdArc;

pub use self::builder::ProducerBuilder;
pub(super) use self::encode::{Draft, Extras};
pub use self::message::{MessageBuilder, Receipt};
pub use self::settings::{Full, Outgoing, ProducerSettings, SendError};

/// A future that resolves to the result of a send.
///
/// # Cancel safety
/// Dropping the future does not cancel the send. If it fails, so do later [flushes](Producer::flush).
pub type Sent = Answer<Published, SendError>;

/// With this many messages in flight, a send leaves its message to the executor, which publishes in batches.
const BUSY_MESSAGES: usize = 64;

/// The outcome of an attempt to queue a message.
enum Admission {
    Queued(Sent),
    Full,
    Rejected(SendError),
}

/// A producer that sends messages to a topic in order and reconnects automatically.
///
/// Create one with [`Broker::producer`], and send with [`message`](Self::message). Clones share one queue,
/// name and sequence of IDs.
///
/// A topic closes its producers when an append fails, when it is unloaded, or when its backlog quota is
/// exceeded. This producer then reconnects and resends its in-flight messages. With
/// [deduplication](crate::Deduplication), no message is stored twice. If the failures last for
/// [`patience`](ProducerSettings::patience), the producer stops permanently.
///
/// A dropped producer still sends its in-flight messages. [`Broker::close`] waits for them, and returns the errors that
/// a [`flush`](Self::flush) would.
#[derive(Clone)]
pub struct Producer(Arc<Handle>);

/// The state that the clones of a [`Producer`] share.
struct Handle {
    broker: Broker,
    topic: StdArc<str>,
    event_sender: EventSender,
    unreported: UnreportedErrors,
    max_pending: usize,
    max_pending_bytes: usize,
}

impl Producer {
    /// Creates a producer for `topic`, opening the topic if necessary.
    ///
    /// The producer connects in the background. If that fails permanently, every send completes with the
    /// error.
    pub fn new(broker: &Broker, topic: &str, settings: ProducerSettings) -> Self {
        Self::with_config(broker, topic, ProducerConfig::new(settings))
    }

    fn with_config(broker: &Broker, topic: &str, config: ProducerConfig) -> Self {
        let charge = Some(Charge::new(broker.queue_memory(), Purpose::Sending, 0));
        let inbox = Arc::new(Mutex::new(ProducerInbox { charge, ..ProducerInbox::default() }));
        let executor = broker.producer_executor(topic);
        let (max_pending, max_pending_bytes) =
            (config.settings.max_pending.max(1), config.max_pending_bytes.max(1));
        let topic: StdArc<str> = topic.into();
        let unreported = UnreportedErrors::new(broker, &topic);
        let driver = ProducerDriver::new(broker, &topic, config, Arc::clone(&inbox), unreported.clone());
        let turn = Turn::builder(driver).yield_to(Arc::clone(&executor));
        let event_sender = EventSender { inbox, turn, executor };
        event_sender.submit(ProducerEvent::Connect);
        let broker = broker.clone();
        Self(Arc::new(Handle { broker, topic, event_sender, unreported, max_pending, max_pending_bytes }))
    }

    /// Returns the name of the topic.
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// Returns `true` if the producer accepts no more messages.
    ///
    /// That is the case once it or its broker is closed, and once it has stopped after an error, such as the deletion
    /// of its topic. A producer that is reconnecting is not closed.
    pub fn is_closed(&self) -> bool {
        let inbox = self.0.event_sender.inbox.lock();
        inbox.is_closed || inbox.terminal_error.is_some() || self.0.broker.senders().is_closed()
    }

    /// Sends a message with the next sequence ID, and returns a future for the result.
    ///
    /// This never waits, and does not limit the bytes in flight. [`message`](Self::message) does both.
    ///
    /// Automatic sequence IDs only deduplicate this producer's own retries. A program that may send the same
    /// message again after a restart should use [`send_numbered`](Self::send_numbered).
    ///
    /// # Errors
    /// Returns [`Full`] if `max_pending` messages are in flight. Await [`room`](Self::room) and try again.
    pub fn send(&self, payload: impl Into<Bytes>) -> Result<Sent, Full> {
        self.send_message(Outgoing::new(payload))
    }

    /// Sends a message with an explicit sequence ID, and returns a future for the result.
    ///
    /// Sequence IDs must increase. With deduplication, the result is [`Duplicate`](Published::Duplicate) if
    /// the topic has already stored this ID or a higher one under the producer's name.
    ///
    /// Name the producer and derive the IDs from your data, such as the offset of an input record. Each
    /// message is then stored once, even across crashes and restarts.
    ///
    /// # Errors
    /// Returns [`Full`] if `max_pending` messages are in flight. Await [`room`](Self::room) and try again.
    pub fn send_numbered(&self, sequence_id: u64, payload: impl Into<Bytes>) -> Result<Sent, Full> {
        self.send_message(Outgoing { number: Some(sequence_id), ..Outgoing::new(payload) })
    }

    /// Sends a message with metadata, such as a key or a delivery time, and returns a future for the result.
    ///
    /// # Errors
    /// Returns [`Full`] if `max_pending` messages are in flight. Await [`room`](Self::room) and try again.
    pub fn send_message(&self, message: Outgoing) -> Result<Sent, Full> {
        let mut draft = Draft::from(message);
        match self.admit(&mut draft, false) {
            Admission::Queued(sent) => Ok(sent),
            Admission::Full => Err(Full { message: draft.into_outgoing() }),
            Admission::Rejected(error) => {
                let (promise, sent) = Promise::new();
                self.0.unreported.fail_rejected_send(promise, error);
                Ok(sent)
            }
        }
    }

    /// Takes `draft` and queues it, if there is capacity.
    ///
    /// If the caller `is_awaited`, the byte limit applies too.
    fn admit(&self, draft: &mut Draft, is_awaited: bool) -> Admission {
        let Handle { broker, event_sender, unreported, max_pending, max_pending_bytes, .. } = &*self.0;
        let (promise, sent) = Promise::new();
        draft.shrink();
        let bytes = draft.bytes();

        let mut inbox = event_sender.inbox.lock();
        if inbox.in_flight >= *max_pending || is_awaited && inbox.is_out_of_bytes(*max_pending_bytes) {
            return Admission::Full;
        }
        let mut error = match &inbox.terminal_error {
            _ if broker.senders().is_closed() => Some(SendError::Topic(TopicError::Shut)),
            _ if inbox.is_closed => Some(SendError::Closed(CloseReason::ByOwner)),
            error => error.clone(),
        };
        if error.is_none() && inbox.in_flight == 0 {
            inbox.shutdown_guard = ActiveSenders::enter(broker.senders());
            error = inbox.shutdown_guard.is_none().then_some(SendError::Topic(TopicError::Shut));
        }
        if let Some(error) = error {
            return Admission::Rejected(error);
        }

        // The thread that queued an earlier event signals the driver, which takes all events at once.
        let is_first_event = inbox.events.is_empty();
        let is_busy = inbox.in_flight >= BUSY_MESSAGES;
        inbox.in_flight += 1;
        inbox.in_flight_bytes += bytes;
        inbox.update_charge();
        let in_flight = InFlight { promise, bytes, started: unreported.failures.epoch() };
        inbox.events.push_back(ProducerEvent::Send(std::mem::take(draft), in_flight));
        drop(inbox);

        if is_first_event && is_busy {
            event_sender.schedule();
        } else if is_first_event {
            event_sender.process_inline();
        }
        Admission::Queued(sent)
    }

    /// Waits until all earlier sends of this producer and its clones have completed.
    ///
    /// It fails if one of those sends has failed, so you need not keep the future of each message. A failure counts
    /// until the send's own future has returned the error. If that future was dropped, every later flush and the close
    /// fail until you call [`clear_failed_sends`](Self::clear_failed_sends). Later sends are not affected.
    ///
    /// ```
    /// # use folio_broker::client::{Producer, SendError, wait};
    /// # fn example(producer: &Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// for reading in ["21.5", "21.7"] {
    ///     let _sent = producer.send(reading)?;
    /// }
    /// wait(producer.flush())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub fn flush(&self) -> Answer<(), SendError> {
        self.submit_barrier(BarrierAction::Flush(self.0.unreported.failures.begin_epoch()))
    }

    /// Waits for the earlier sends, and clears the failures of those whose futures were dropped.
    ///
    /// Call it once you have handled the error of a [`flush`](Self::flush). It applies to the sends of all clones, and
    /// resends nothing. A failed send whose future still exists keeps failing flushes.
    ///
    /// # Cancel safety
    /// The failures are cleared even if the future is dropped.
    pub fn clear_failed_sends(&self) -> Answer<(), SendError> {
        self.submit_barrier(BarrierAction::ClearFailures(Failures::begin_resume(&self.0.unreported.failures)))
    }

    fn submit_barrier(&self, action: BarrierAction) -> Answer<(), SendError> {
        let (promise, future) = Promise::new();
        self.0.event_sender.submit_inline(ProducerEvent::Barrier(Barrier { action, promise }));
        future
    }

    /// Rejects further sends from all clones, waits for the messages in flight, and disconnects.
    ///
    /// # Errors
    /// Fails like [`flush`](Self::flush). The producer closes all the same.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the producer closes even if it is dropped. Call this again to wait.
    pub async fn close(&self) -> Result<(), Error> {
        self.0.event_sender.inbox.lock().is_closed = true;
        self.0.event_sender.submit_inline(ProducerEvent::Close);
        self.flush().await.map_err(Error::of_topic(&self.0.topic))
    }

    /// Returns a future for the highest sequence ID stored under this producer's name when it first
    /// connected.
    ///
    /// A program that [assigns its own IDs](Self::send_numbered) resumes after this one when it restarts. The
    /// result is `None` if there is no such message or deduplication is disabled, and an error if the
    /// producer stops before it connects.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub fn last_sequence(&self) -> Answer<Option<u64>, SendError> {
        let (promise, future) = Promise::new();
        self.0.event_sender.submit_inline(ProducerEvent::GetLastSequenceId(promise));
        future
    }

    /// Waits until fewer than `max_pending` messages and [`max_pending_bytes`] bytes are in flight.
    ///
    /// This reserves no capacity: the next send can still return [`Full`] if another task sends first.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    ///
    /// [`max_pending_bytes`]: ProducerBuilder::max_pending_bytes
    pub fn room(&self) -> Room<'_> {
        Room(self, Waiter::default())
    }

    fn poll_room(&self, waiter: &mut Waiter, context: &Context<'_>) -> Poll<()> {
        // Cloning or dropping a waker runs arbitrary code, so do neither under the lock.
        let waker = context.waker().clone();
        let mut inbox = self.0.event_sender.inbox.lock();
        if inbox.in_flight < self.0.max_pending && !inbox.is_out_of_bytes(self.0.max_pending_bytes) {
            return Poll::Ready(());
        }
        let previous = waiter.register(&mut inbox.capacity_waiters, waker);
        drop((inbox, previous));
        Poll::Pending
    }
}

/// The future returned by [`Producer::room`].
#[derive(Debug)]
#[must_use = "futures do nothing unless you `.await` or poll them"]
pub struct Room<'a>(&'a Producer, Waiter);

impl Future for Room<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self(producer, waiter) = self.get_mut();
        producer.poll_room(waiter, context)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.event_sender.submit(ProducerEvent::Close);
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("pending", &self.0.event_sender.inbox.lock().in_flight)
            .finish_non_exhaustive()
    }
}
