//! A producer that comes back.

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

/// Answers whether a message was stored, and where. Dropping it changes nothing.
pub type Sent = Answer<Published, SendError>;

/// A message that was sent.
pub(super) struct SendRequest {
    pub(super) message: Outgoing,
    pub(super) promise: Promise<Published, SendError>,
}

/// What happened.
pub(super) enum ProducerEvent {
    Send(SendRequest),
    /// Somebody waits until all that was sent before is answered.
    Flush(Promise<(), SendError>),
    /// Somebody asks for the number that the topic had before.
    GetLastSequenceId(Promise<Option<u64>, SendError>),
    /// Nobody sends any more.
    HandleDropped,
    ConnectResult(Result<(broker::Producer, PayloadFormat), SendError>),
    Receipt(u64, Result<Published, PublishError>),
    Resumed,
    Closed(CloseReason),
    /// It is time to try again.
    Connect,
    /// The topic has not answered for long, having been asked as often as this.
    ConnectTimeout(u64),
}

#[derive(Default)]
pub(super) struct ProducerInbox {
    pub(super) events: VecDeque<ProducerEvent>,
    /// Messages that are not answered.
    pub(super) in_flight: usize,
    /// The broker waits for this while there are any.
    pub(super) shutdown_guard: Option<SenderGuard>,
    /// Of those who wait until there are fewer.
    pub(super) capacity_wakers: Vec<Waker>,
}

/// Something has happened.
const PROCESS_EVENTS: Demand = Demand::soft(0);

/// The way to the owner of the state.
#[derive(Clone)]
pub(super) struct EventSender {
    pub(super) inbox: Arc<Mutex<ProducerInbox>>,
    pub(super) turn: Turn<ProducerDriver>,
    pub(super) executor: Arc<dyn Executor>,
}

impl EventSender {
    /// Leaves an event, for the executor: whoever tells it has other things to do.
    pub(super) fn submit(&self, event: ProducerEvent) {
        self.inbox.lock().events.push_back(event);
        if self.turn.record(PROCESS_EVENTS).must_run()
            && let Err(stranded) = self.turn.schedule(&*self.executor)
        {
            stranded.settle();
        }
    }

    /// Has what is in the mail seen to here, unless somebody does: who sends has the time.
    fn process_inline(&self) {
        if self.turn.record(PROCESS_EVENTS).must_run()
            && let Err(stranded) = self.turn.join()
        {
            stranded.settle();
        }
    }
}

impl ProducerListener for EventSender {
    fn published(&self, sequence: u64, told: Result<Published, PublishError>, _at: Instant) {
        self.submit(ProducerEvent::Receipt(sequence, told));
    }

    fn resumed(&self) {
        self.submit(ProducerEvent::Resumed);
    }

    fn closed(&self, why: CloseReason) {
        self.submit(ProducerEvent::Closed(why));
    }
}

/// Sends messages to a topic, in order.
///
/// The topic closes its producers when a message is not stored, when it is unloaded, or when a quota is exceeded. This one reconnects then, and sends again what was not answered. In a topic with
/// [deduplication](crate::Deduplication) that stores no message twice.
///
/// A dropped producer still sends what it has, and a broker that is [shut down](Broker::shutdown) waits for that. To learn whether all was stored, [flush](Self::flush) first.
pub struct Producer {
    event_sender: EventSender,
    max_pending: usize,
    senders: Arc<ActiveSenders>,
}

impl Producer {
    /// Makes a producer for this topic, and opens the topic if necessary.
    ///
    /// It connects in the background. If that fails for good, the answer to each message says why.
    pub fn new(broker: &Broker, topic: &str, settings: ProducerSettings) -> Self {
        let mail: Arc<Mutex<ProducerInbox>> = Arc::default();
        let executor = broker.dispatcher(topic);
        let max_pending = settings.max_pending.max(1);
        let pump = ProducerDriver::new(broker, topic, settings, Arc::clone(&mail));
        let turn = Turn::builder(pump).yield_to(Arc::clone(&executor));
        let post = EventSender { inbox: mail, turn, executor };
        post.submit(ProducerEvent::Connect);
        Self { event_sender: post, max_pending, senders: Arc::clone(broker.senders()) }
    }

    /// Sends a message with the next number.
    ///
    /// Deduplication by this number lasts as long as this producer. A program that may crash and send the same message again uses [`send_numbered`](Self::send_numbered).
    ///
    /// # Errors
    /// [`Full`] when `max_pending` messages are in flight: wait until there is [`room`](Self::room).
    pub fn send(&self, payload: impl Into<Bytes>) -> Result<Sent, Full> {
        self.send_message(Outgoing::new(payload))
    }

    /// Sends a message with a number of your own, greater than those before. If the topic had that number already, the answer is [`Duplicate`](Published::Duplicate).
    ///
    /// Use numbers that come from your data, such as the position of an input record: then each message is stored once, however often the program crashes and starts again.
    ///
    /// # Errors
    /// [`Full`] when `max_pending` messages are in flight: wait until there is [`room`](Self::room).
    pub fn send_numbered(&self, number: u64, payload: impl Into<Bytes>) -> Result<Sent, Full> {
        self.send_message(Outgoing { number: Some(number), ..Outgoing::new(payload) })
    }

    /// Sends a message with a key, or with a time before which it is not delivered.
    ///
    /// # Errors
    /// [`Full`] when `max_pending` messages are in flight: wait until there is [`room`](Self::room).
    pub fn send_message(&self, message: Outgoing) -> Result<Sent, Full> {
        let mut mail = self.event_sender.inbox.lock();
        if mail.in_flight >= self.max_pending {
            drop(mail);
            return Err(Full { message });
        }
        let (told, answer) = Promise::new();
        let is_shut = if mail.in_flight == 0 {
            mail.shutdown_guard = ActiveSenders::enter(&self.senders);
            mail.shutdown_guard.is_none()
        } else {
            self.senders.is_closed()
        };
        if is_shut {
            drop(mail);
            told.complete(Err(SendError::Topic(TopicError::Shut)));
            return Ok(answer);
        }
        mail.in_flight += 1;
        mail.events.push_back(ProducerEvent::Send(SendRequest { message, promise: told }));
        drop(mail);
        self.event_sender.process_inline();
        Ok(answer)
    }

    /// Waits until everything that was sent before is answered.
    ///
    /// The answer is the first error since the last flush, if there was one. So a program that sends much need not keep the [answers](Sent) to single messages.
    ///
    /// ```
    /// # use folio_broker::client::{Producer, SendError, wait};
    /// # fn sends(producer: &Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// for reading in ["21.5", "21.7"] {
    ///     let _sent = producer.send(reading)?;
    /// }
    /// wait(producer.flush())?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn flush(&self) -> Answer<(), SendError> {
        let (told, answer) = Promise::new();
        self.event_sender.inbox.lock().events.push_back(ProducerEvent::Flush(told));
        self.event_sender.process_inline();
        answer
    }

    /// The highest number that the topic had from a producer of this name when this one connected; `None` without such a message, or without deduplication.
    ///
    /// A program that [numbers its messages](Self::send_numbered) continues after it when it starts again. The answer is an error if the producer ends before it has connected.
    pub fn last_sequence(&self) -> Answer<Option<u64>, SendError> {
        let (told, answer) = Promise::new();
        self.event_sender.inbox.lock().events.push_back(ProducerEvent::GetLastSequenceId(told));
        self.event_sender.process_inline();
        answer
    }

    /// Waits until one more message may be in flight. If no other thread sends, the next `send` is not refused as [`Full`].
    pub fn room(&self) -> Room<'_> {
        Room(self)
    }
}

/// Ready when a producer has room for a message.
#[derive(Debug)]
#[must_use = "nobody waits before it is awaited"]
pub struct Room<'a>(&'a Producer);

impl Future for Room<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // A waker is its maker's: it is neither cloned nor dropped under the lock.
        let mut waker = Some(context.waker().clone());
        let mut mail = self.0.event_sender.inbox.lock();
        if mail.in_flight < self.0.max_pending {
            return Poll::Ready(());
        }
        let new = waker.take_if(|waker| !mail.capacity_wakers.iter().any(|known| known.will_wake(waker)));
        mail.capacity_wakers.extend(new);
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
