//! The queue through which the application, the topic and timers feed a producer's driver.

use std::collections::VecDeque;

use folio_ledger::{Position, Promise};
use folio_log::unstable::{Epoch, Resume};
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex};
use folio_turn::{Demand, Turn};

use super::driver::ProducerDriver;
use super::encode::Draft;
use super::settings::SendError;
use crate::broker::SenderGuard;
use crate::client::wait_list::WaitList;
use crate::error::{CloseReason, PublishError};
use crate::memory::Charge;
use crate::options::PayloadFormat;
use crate::publish::{self as broker, ProducerListener, Published, Publisher, Stored};

/// The approximate memory of a message in flight, without its payload.
const MESSAGE_BYTES: usize = 256;
/// A producer is charged in multiples of this size, so that most sends change no shared counter.
const CHARGE_STEP_BYTES: usize = 16 << 10;

/// A send that has not completed.
pub(super) struct InFlight {
    pub(super) promise: Promise<Published, SendError>,
    /// The message's share of [`ProducerInbox::in_flight_bytes`].
    pub(super) bytes: usize,
    pub(super) started: Epoch,
}

/// A request that completes after all earlier sends.
pub(super) struct Barrier {
    pub(super) action: BarrierAction,
    pub(super) promise: Promise<(), SendError>,
}

pub(super) enum BarrierAction {
    /// Reports the failures of the sends before this epoch.
    Flush(Epoch),
    ClearFailures(Resume<SendError>),
}

/// An input to the [`ProducerDriver`].
pub(super) enum ProducerEvent {
    Send(Draft, InFlight),
    Barrier(Barrier),
    /// A request for the last sequence ID that the topic had stored when the producer first connected.
    GetLastSequenceId(Promise<Option<u64>, SendError>),
    /// The application closed the producer, or dropped its last clone.
    Close,
    /// The connection attempt in progress has got its topic.
    TopicOpened(Arc<Publisher>),
    ConnectResult(Result<(broker::Producer, PayloadFormat), SendError>),
    Receipt(u64, Result<Published, PublishError>),
    /// The sequence IDs and positions of messages that were stored together.
    Stored(Vec<(u64, Position)>),
    Resumed,
    Closed(CloseReason),
    /// A connection attempt is due.
    Connect,
    /// The timer of the connection attempt with this epoch fired.
    ConnectTimer(u64),
}

#[derive(Default)]
pub(super) struct ProducerInbox {
    /// A thread that adds the first event must signal the driver, because later sends do not.
    pub(super) events: VecDeque<ProducerEvent>,
    /// Number of messages that were sent and have not completed.
    pub(super) in_flight: usize,
    pub(super) in_flight_bytes: usize,
    /// Counts the messages in flight against the limit that all producers of the broker share.
    pub(super) charge: Option<Charge>,
    /// Delays broker shutdown while `in_flight` is greater than 0.
    pub(super) shutdown_guard: Option<SenderGuard>,
    pub(super) capacity_waiters: WaitList,
    /// Whether the application has closed the producer.
    pub(super) is_closed: bool,
    /// The error with which the driver has stopped.
    pub(super) terminal_error: Option<SendError>,
}

impl ProducerInbox {
    /// Charges the messages in flight to the shared limit.
    #[inline]
    pub(super) fn update_charge(&mut self) {
        let bytes = self.in_flight_bytes + self.in_flight * MESSAGE_BYTES;
        if let Some(charge) = &mut self.charge {
            charge.set((bytes - bytes % CHARGE_STEP_BYTES) as u64);
        }
    }

    /// Returns `true` if a send must wait, because of `max_bytes` or the shared limit.
    ///
    /// Only a producer with messages in flight waits, so that their completion wakes it, whatever the others do.
    #[inline]
    pub(super) fn is_out_of_bytes(&self, max_bytes: usize) -> bool {
        self.in_flight_bytes >= max_bytes
            || self
                .charge
                .as_ref()
                .is_some_and(|charge| charge.bytes() > 0 && !charge.memory().allows_sending())
    }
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
        self.schedule();
    }

    /// Schedules the driver on the executor, unless it is already running or scheduled.
    pub(super) fn schedule(&self) {
        if self.turn.record(PROCESS_EVENTS).must_run()
            && let Err(stranded) = self.turn.schedule(&*self.executor)
        {
            stranded.settle();
        }
    }

    /// Queues `event` and runs the driver on the calling application thread.
    pub(super) fn submit_inline(&self, event: ProducerEvent) {
        self.inbox.lock().events.push_back(event);
        self.process_inline();
    }

    /// Runs the driver on the calling application thread, unless it is already running or scheduled.
    pub(super) fn process_inline(&self) {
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

    fn all_published(&self, stored: &mut Stored<'_, '_>, _at: Instant) {
        self.submit(ProducerEvent::Stored(stored.collect()));
    }

    fn resumed(&self) {
        self.submit(ProducerEvent::Resumed);
    }

    fn closed(&self, reason: CloseReason) {
        self.submit(ProducerEvent::Closed(reason));
    }

    fn is_alive(&self) -> bool {
        self.inbox.lock().terminal_error.is_none()
    }
}
