//! The public API of the reconnecting producer, and the inbox that feeds its driver.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use folio_ledger::{Answer, Promise};
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex};
use folio_turn::{Demand, Turn};

use super::producer_driver::ProducerDriver;
use super::producer_types::{Full, Outgoing, ProducerSettings, SendError};
use crate::broker::{ActiveSenders, Broker, SenderGuard};
use crate::error::{CloseReason, PublishError, TopicError};
use crate::options::PayloadFormat;
use crate::publish::{self as broker, ProducerListener, Published};

pub(super) type SendResult = Result<Published, SendError>;

/// A future that resolves to the result of a send. Dropping it does not cancel the send.
pub type Sent = Answer<Published, SendError>;

/// A message submitted by the application, and the promise for its result.
pub(super) struct SendRequest {
    pub(super) message: Outgoing,
    pub(super) promise: Promise<Published, SendError>,
}

/// An input to the [`ProducerDriver`], from the application, the topic or a timer.
pub(super) enum ProducerEvent {
    Send(SendRequest),
    /// A request to wait until all earlier sends have completed.
    Flush(Promise<(), SendError>),
    /// A request for the last sequence ID that the topic had stored when the producer first connected.
    GetLastSequenceId(Promise<Option<u64>, SendError>),
    /// The application dropped the [`Producer`].
    HandleDropped,
    ConnectResult(Result<(broker::Producer, PayloadFormat), SendError>),
    Receipt(u64, Result<Published, PublishError>),
    Resumed,
    Closed(CloseReason),
    /// A connection attempt is due.
    Connect,
    /// The connection attempt with this epoch timed out.
    ConnectTimeout(u64),
}

#[derive(Default)]
pub(super) struct ProducerInbox {
    pub(super) events: VecDeque<ProducerEvent>,
    /// Number of messages that were sent and have not completed.
    pub(super) in_flight: usize,
    /// Delays broker shutdown while `in_flight` is greater than 0.
    pub(super) shutdown_guard: Option<SenderGuard>,
    /// Wakers of the tasks waiting in [`Producer::room`].
    pub(super) capacity_wakers: Vec<Waker>,
}

/// Signals that the inbox has events.
const PROCESS_EVENTS: Demand = Demand::soft(0);

/// A handle that queues events for the [`ProducerDriver`] and runs it.
#[derive(Clone)]
pub(super) struct EventSender {
    pub(super) inbox: Arc<Mutex<ProducerInbox>>,
    pub(super) turn: Turn<ProducerDriver>,
    pub(super) executor: Arc<dyn Executor>,
}

impl EventSender {
    /// Queues `event` and schedules the driver on the executor, to keep the work off the calling thread.
    pub(super) fn submit(&self, event: ProducerEvent) {
        self.inbox.lock().events.push_back(event);
        if self.turn.record(PROCESS_EVENTS).must_run()
            && let Err(stranded) = self.turn.schedule(&*self.executor)
        {
            stranded.settle();
        }
    }

    /// Runs the driver on the calling application thread, unless it is already running or scheduled.
    fn process_inline(&self) {
        if self.turn.record(PROCESS_EVENTS).must_run()
            && let Err(stranded) = self.turn.join()
        {
            stranded.settle();
        }
    }
}

impl ProducerListener for EventSender {
    fn published(&self, sequence_id: u64, result: Result<Published, PublishError>, _at: Instant) {
        self.submit(ProducerEvent::Receipt(sequence_id, result));
    }

    fn resumed(&self) {
        self.submit(ProducerEvent::Resumed);
    }

    fn closed(&self, reason: CloseReason) {
        self.submit(ProducerEvent::Closed(reason));
    }
}

/// A producer that sends messages to a topic in order and reconnects automatically.
///
/// A topic closes its producers when an append fails, when it is unloaded, or when its backlog quota is
/// exceeded. This producer then reconnects and resends its in-flight messages. With
/// [deduplication](crate::Deduplication), no message is stored twice. If the failures last for
/// [`patience`](ProducerSettings::patience), the producer stops permanently.
///
/// A dropped producer still sends its in-flight messages, and [`Broker::shutdown`] waits for them. To learn
/// whether they were all stored, call [`flush`](Self::flush) first.
pub struct Producer {
    event_sender: EventSender,
    max_pending: usize,
    senders: Arc<ActiveSenders>,
}

impl Producer {
    /// Creates a producer for `topic`, opening the topic if necessary.
    ///
    /// The producer connects in the background. If that fails permanently, every send completes with the
    /// error.
    pub fn new(broker: &Broker, topic: &str, settings: ProducerSettings) -> Self {
        let inbox: Arc<Mutex<ProducerInbox>> = Arc::default();
        let executor = broker.dispatch_executor(topic);
        let max_pending = settings.max_pending.max(1);
        let driver = ProducerDriver::new(broker, topic, settings, Arc::clone(&inbox));
        let turn = Turn::builder(driver).yield_to(Arc::clone(&executor));
        let event_sender = EventSender { inbox, turn, executor };
        event_sender.submit(ProducerEvent::Connect);
        Self { event_sender, max_pending, senders: Arc::clone(broker.senders()) }
    }

    /// Sends a message with the next sequence ID, and returns a future for the result.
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
        let mut inbox = self.event_sender.inbox.lock();
        if inbox.in_flight >= self.max_pending {
            drop(inbox);
            return Err(Full { message });
        }
        let (promise, future) = Promise::new();
        let is_shut_down = if inbox.in_flight == 0 {
            inbox.shutdown_guard = ActiveSenders::enter(&self.senders);
            inbox.shutdown_guard.is_none()
        } else {
            self.senders.is_closed()
        };
        if is_shut_down {
            drop(inbox);
            promise.complete(Err(SendError::Topic(TopicError::Shut)));
            return Ok(future);
        }
        inbox.in_flight += 1;
        inbox.events.push_back(ProducerEvent::Send(SendRequest { message, promise }));
        drop(inbox);
        self.event_sender.process_inline();
        Ok(future)
    }

    /// Waits until all earlier sends have completed.
    ///
    /// The future resolves to the first send error since the previous flush, if any, so you need not keep the
    /// [`Sent`] future of each message. It does not cover sends rejected because shutdown had already begun.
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
    pub fn flush(&self) -> Answer<(), SendError> {
        let (promise, future) = Promise::new();
        self.event_sender.inbox.lock().events.push_back(ProducerEvent::Flush(promise));
        self.event_sender.process_inline();
        future
    }

    /// Returns a future for the highest sequence ID stored under this producer's name when it first
    /// connected.
    ///
    /// A program that [assigns its own IDs](Self::send_numbered) resumes after this one when it restarts. The
    /// result is `None` if there is no such message or deduplication is disabled, and an error if the
    /// producer stops before it connects.
    pub fn last_sequence(&self) -> Answer<Option<u64>, SendError> {
        let (promise, future) = Promise::new();
        self.event_sender.inbox.lock().events.push_back(ProducerEvent::GetLastSequenceId(promise));
        self.event_sender.process_inline();
        future
    }

    /// Waits until fewer than `max_pending` messages are in flight.
    ///
    /// This reserves no capacity: the next send can still return [`Full`] if another task sends first.
    pub fn room(&self) -> Room<'_> {
        Room(self)
    }
}

/// The future returned by [`Producer::room`].
#[derive(Debug)]
#[must_use = "futures do nothing unless you `.await` or poll them"]
pub struct Room<'a>(&'a Producer);

impl Future for Room<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // Cloning or dropping a waker runs arbitrary code, so do neither under the lock.
        let mut waker = Some(context.waker().clone());
        let mut inbox = self.0.event_sender.inbox.lock();
        if inbox.in_flight < self.0.max_pending {
            return Poll::Ready(());
        }
        let new_waker = waker
            .take_if(|waker| !inbox.capacity_wakers.iter().any(|registered| registered.will_wake(waker)));
        inbox.capacity_wakers.extend(new_waker);
        Poll::Pending
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.event_sender.submit(ProducerEvent::HandleDropped);
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("pending", &self.event_sender.inbox.lock().in_flight)
            .finish_non_exhaustive()
    }
}
