//! The queue through which the broker's threads pass events to a connection.

use std::task::Waker;

use folio_broker::{Message, Position};
use folio_service::refusal::Refusal;
use folio_service::service::watchers::Report;
use folio_sync::Mutex;
use folio_wire::protocol::Command;

use super::authorize::Request;
use super::handshake::Verified;
use super::producers::{Created, StreamEvent};
use super::relayed::Introduced;
use super::subscribe::Joinable;

/// The unwritten output at which deliveries to a connection pause.
pub(super) const HIGH_WATERMARK: usize = 256 << 10;

/// Identifies a producer, consumer or watcher. The generation tells apart those that reuse a client's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) id: u64,
    pub(super) generation: u64,
}

pub(super) enum Event {
    /// The response to a request that ran in the background.
    Reply(Box<Command>),
    /// A request without a response has finished in the background.
    Completed,
    /// A command that is not a response.
    Notice(Box<Command>),
    Producer(Key, ProducerEvent),
    Consumer(Key, ConsumerEvent),
    /// The ID of the request that created a watcher, and its report or its failure to start.
    Watcher(Key, Box<(u64, Result<Report, Refusal>)>),
    /// The catalogue was brought up to date for the first layout of this session, or that has failed.
    LayoutReady(u64, Option<Box<Refusal>>),
    /// A topic whose layout the client follows may have more partitions.
    CatalogChanged,
    /// Another client needs to know soon whether this one is still there.
    Probe,
    /// The client's credentials have been checked in the background.
    Verified(Box<Verified>),
    /// Another broker's introduction of its client has been checked.
    Introduced(Box<Introduced>),
    /// A permission may have been revoked.
    PermissionsChanged,
    /// The server is stopping.
    Drain,
    /// The broker has lost its topics, and may never answer the requests in progress.
    Abort,
    /// A request that was denied, and the result of bringing the permissions up to date since.
    Refreshed(Box<(Request, Result<(), Refusal>)>),
}

pub(super) enum ProducerEvent {
    Created(Box<Result<Created, Refusal>>),
    /// The oldest `count` messages in flight were stored at consecutive positions.
    Stored {
        first: Position,
        count: u32,
    },
    Resumed,
    /// A transaction has joined the topic, or has failed to.
    Joined(Box<(u64, Result<(), Refusal>)>),
    /// The announcements that a parked batch has waited for are explained or overdue.
    Waited,
    /// The broker has closed the producer.
    Closed,
    /// The broker has closed the producer, because it failed to store a message of its topic.
    NotStored,
    /// The producer is closed, and has no more messages in flight.
    Drained,
    /// An event of a replication stream.
    Stream(StreamEvent),
}

pub(super) enum ConsumerEvent {
    Opened(Box<Result<Joinable, Refusal>>),
    Delivered(Delivery),
    Active(bool),
    /// The topic is terminated, and all of its messages are acknowledged.
    Finished,
    Closed {
        by_seek: bool,
    },
}

pub(super) struct Delivery {
    pub(super) messages: Vec<Message>,
    pub(super) redeliveries: Vec<u32>,
    /// Empty if every entry is delivered whole.
    pub(super) ack_sets: Box<[Vec<u64>]>,
    pub(super) permits: u32,
    pub(super) epoch: u64,
    /// Whether the dispatcher waits for `ConsumerHandle::written`.
    pub(super) is_paused: bool,
    /// Whether the subscription must be flushed first. The dispatcher is then paused, which keeps the order.
    pub(super) needs_flush: bool,
}

#[derive(Default)]
struct State {
    events: Vec<Event>,
    waker: Option<Waker>,
    /// The payload bytes in `events`.
    queued_bytes: usize,
    /// The connection's unwritten output, as of its last look at the events.
    output_bytes: usize,
    is_closed: bool,
}

impl State {
    fn register(&mut self, waker: &Waker) {
        if !self.waker.as_ref().is_some_and(|current| current.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
    }
}

#[derive(Default)]
pub(crate) struct Mailbox(Mutex<State>);

impl Mailbox {
    /// Asks the connection to finish its in-flight publishes and close.
    pub(crate) fn drain(&self) {
        self.post(Event::Drain);
    }

    /// Asks the connection to close without waiting for the broker.
    pub(crate) fn abort(&self) {
        self.post(Event::Abort);
    }

    /// Asks the connection to check that its client still has the permissions that it has used.
    pub(crate) fn check_permissions(&self) {
        self.post(Event::PermissionsChanged);
    }

    /// Queues `event`, or drops it if the connection is closed.
    pub(super) fn post(&self, event: Event) {
        self.post_with(0, |_| event);
    }

    /// Queues an event with `bytes` of payload. Returns, and passes to `event`, whether output is congested.
    pub(super) fn post_with(&self, bytes: usize, event: impl FnOnce(bool) -> Event) -> bool {
        let mut state = self.0.lock();
        if state.is_closed {
            // Dropping the event can run callbacks that post again.
            drop(state);
            return true;
        }
        state.queued_bytes += bytes;
        let is_congested = state.queued_bytes + state.output_bytes > HIGH_WATERMARK;
        state.events.push(event(is_congested));
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        is_congested
    }

    /// Moves all events to the empty vector `events`. If there are none, `waker` is woken by the next one.
    pub(super) fn take(&self, events: &mut Vec<Event>, output_bytes: usize, waker: &Waker) {
        let mut state = self.0.lock();
        state.output_bytes = output_bytes + std::mem::take(&mut state.queued_bytes);
        if state.events.is_empty() {
            state.register(waker);
        } else {
            std::mem::swap(events, &mut state.events);
        }
    }

    /// Moves all events to the empty vector `events` if they only add output, and returns whether it did.
    pub(super) fn take_output(&self, events: &mut Vec<Event>) -> bool {
        let mut state = self.0.lock();
        let is_output = |event: &Event| {
            matches!(
                event,
                Event::Producer(_, ProducerEvent::Stored { .. })
                    | Event::Consumer(_, ConsumerEvent::Delivered(_))
            )
        };
        let is_taken = state.events.iter().all(is_output);
        if is_taken {
            state.output_bytes += std::mem::take(&mut state.queued_bytes);
            std::mem::swap(events, &mut state.events);
        }
        is_taken
    }

    /// Returns `true` if there are no events, in which case `waker` is woken by the next one.
    pub(super) fn wait(&self, output_bytes: usize, waker: &Waker) -> bool {
        let mut state = self.0.lock();
        state.output_bytes = output_bytes;
        let is_empty = state.events.is_empty();
        if is_empty {
            state.register(waker);
        }
        is_empty
    }

    /// Returns `true` if the connection is open, and makes it check that its client still responds.
    pub(super) fn probe(&self) -> bool {
        self.post(Event::Probe);
        !self.0.lock().is_closed
    }

    pub(super) fn close(&self) {
        let dropped = std::mem::replace(&mut *self.0.lock(), State { is_closed: true, ..State::default() });
        drop(dropped);
    }
}
