//! The state machine of the reconnecting producer.

mod connect;

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::Promise;
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};
use folio_turn::{Demand, Next, Ownership, Panicked, Recovery, Stranded, Turn, Work};

use self::connect::Attempt;
use super::completions::Completions;
use super::encode::Draft;
use super::inbox::{InFlight, ProducerEvent, ProducerInbox};
use super::settings::{ProducerConfig, SendError};
use super::unreported::UnreportedErrors;
use crate::broker::Broker;
use crate::error::{CloseReason, Error, PublishError};
use crate::options::PayloadFormat;
use crate::publish::{self as broker, Backpressure, Publish, Published};
use crate::util::retry::Backoff;
use crate::util::time::unix_millis;

/// The size at which a batch of messages is published without adding more.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// An encoded message that has a sequence ID and has not completed.
struct PendingMessage {
    sequence_id: u64,
    entry: Bytes,
    transaction: Option<NonZeroU64>,
    send: InFlight,
}

/// The state of a client producer. A [`Turn`] processes its events in order, on one thread at a time.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct ProducerDriver {
    broker: Broker,
    topic: String,
    /// The configured name, or the generated one after the first connection.
    name: Option<String>,
    config: ProducerConfig,
    inbox: Arc<Mutex<ProducerInbox>>,
    /// The events that were taken from the inbox and are not handled yet.
    events: VecDeque<ProducerEvent>,
    connection: Option<(broker::Producer, PayloadFormat)>,
    /// Whether a connection attempt is in progress or scheduled.
    is_connecting: bool,
    attempt: Option<Attempt>,
    /// The ID of the topic's managed ledger, once the topic has been opened.
    ledger_id: Option<u64>,
    is_paused: bool,
    /// The producer epoch: the client ID in the upper 32 bits, plus the number of connection attempts.
    ///
    /// A newer client therefore replaces an older one with the same name, and never the reverse.
    epoch: u64,
    /// The last sequence ID that the topic had stored under this name at the first connection.
    initial_last_sequence_id: Option<u64>,
    last_sequence_waiters: Vec<Promise<Option<u64>, SendError>>,
    /// The next automatic sequence ID, or `None` before the first connection.
    next_sequence_id: Option<u64>,
    /// Messages that have not been assigned a sequence ID and encoded yet.
    unsequenced: VecDeque<(Draft, InFlight)>,
    /// Encoded messages in send order. The first `sent_count` were published on the current connection.
    pending: VecDeque<PendingMessage>,
    sent_count: usize,
    /// A reused buffer for the messages that are published together.
    batch: Vec<Publish>,
    completions: Completions,
    /// When the current run of failures began. The retry timeout is measured from here.
    failing_since: Option<Instant>,
    backoff: Backoff,
    has_used_transactions: bool,
    is_closing: bool,
    terminal_error: Option<SendError>,
}

impl ProducerDriver {
    pub(super) fn new(
        broker: &Broker,
        topic: &str,
        config: ProducerConfig,
        inbox: Arc<Mutex<ProducerInbox>>,
        unreported: UnreportedErrors,
    ) -> Self {
        Self {
            broker: broker.clone(),
            topic: topic.to_owned(),
            name: config.settings.name.clone(),
            config,
            inbox,
            events: VecDeque::new(),
            connection: None,
            is_connecting: false,
            attempt: None,
            ledger_id: None,
            is_paused: false,
            epoch: broker.next_client_id() << 32,
            initial_last_sequence_id: None,
            last_sequence_waiters: Vec::new(),
            next_sequence_id: None,
            unsequenced: VecDeque::new(),
            pending: VecDeque::new(),
            sent_count: 0,
            batch: Vec::new(),
            completions: Completions::new(unreported),
            failing_since: None,
            backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
            has_used_transactions: false,
            is_closing: false,
            terminal_error: None,
        }
    }

    fn retry_timeout(&self) -> Duration {
        self.config.settings.patience
    }

    fn in_flight(&self) -> usize {
        self.pending.len() + self.unsequenced.len()
    }

    /// Stops the producer permanently, failing all in-flight and later sends with `error`.
    fn close_with_error(&mut self, error: SendError) {
        self.connection = None;
        self.end_attempt();
        self.inbox.lock().terminal_error = Some(error.clone());
        if self.in_flight() > 0 {
            self.broker.senders().report_failure(|| Error::of_topic(&self.topic)(error.clone()));
        }

        // An earlier connection may have published the encoded messages.
        let unknown = if error.is_outcome_unknown() {
            error.clone()
        } else {
            SendError::Interrupted(Box::new(error.clone()))
        };
        for message in std::mem::take(&mut self.pending) {
            self.completions.push_failure(0, message.send, unknown.clone());
        }
        for (_, send) in std::mem::take(&mut self.unsequenced) {
            self.completions.push_failure(0, send, error.clone());
        }

        self.sent_count = 0;
        for waiter in std::mem::take(&mut self.last_sequence_waiters) {
            waiter.complete(Err(error.clone()));
        }
        self.terminal_error = Some(error);
    }

    fn handle_event(&mut self, turn: &Turn<Self>, event: ProducerEvent) {
        match event {
            ProducerEvent::Send(draft, send) => match &self.terminal_error {
                Some(error) => self.completions.push_failure(0, send, error.clone()),
                None => self.unsequenced.push_back((draft, send)),
            },
            ProducerEvent::Barrier(barrier) => self.completions.push_barrier(self.in_flight(), barrier),
            ProducerEvent::GetLastSequenceId(promise) => match &self.terminal_error {
                _ if self.next_sequence_id.is_some() => promise.complete(Ok(self.initial_last_sequence_id)),
                Some(error) => promise.complete(Err(error.clone())),
                None => {
                    self.last_sequence_waiters.retain(|waiter| !waiter.is_cancelled());
                    self.last_sequence_waiters.push(promise);
                }
            },
            ProducerEvent::Close => self.is_closing = true,
            ProducerEvent::Connect => {
                self.is_connecting = false;
                self.connect(turn);
            }
            ProducerEvent::ConnectResult(result) => {
                self.is_connecting = false;
                self.end_attempt();
                // A connection that arrives after the producer has stopped is dropped.
                if self.terminal_error.is_none() {
                    self.on_connect_result(turn, result);
                }
            }
            ProducerEvent::TopicOpened(publisher) => {
                self.ledger_id = Some(publisher.ledger.id());
                if let Some(attempt) = &mut self.attempt {
                    attempt.publisher = Some(publisher);
                }
            }
            ProducerEvent::ConnectTimer(epoch) => {
                // An earlier attempt may have completed just as its timer fired.
                if epoch == self.epoch {
                    self.on_attempt_timer(turn);
                }
            }
            ProducerEvent::Receipt(sequence_id, Ok(Published::Duplicate))
                if self.is_transactional(sequence_id) =>
            {
                if let Some((index, send)) = self.take_pending(sequence_id) {
                    self.completions.push_failure(index, send, SendError::SequenceUsed);
                }
            }
            ProducerEvent::Receipt(sequence_id, Ok(published)) => self.on_published(sequence_id, published),
            // Keep the message pending, so that the next connection resends it.
            ProducerEvent::Receipt(sequence_id, Err(error)) if self.may_resend(sequence_id, &error) => {}
            ProducerEvent::Receipt(sequence_id, Err(error)) => {
                if let Some((index, send)) = self.take_pending(sequence_id) {
                    self.completions.push_failure(index, send, SendError::Refused(error));
                }
            }
            ProducerEvent::Stored(stored) => {
                for (sequence_id, position) in stored {
                    self.on_published(sequence_id, Published::At(position));
                }
            }
            ProducerEvent::Resumed => self.is_paused = false,
            ProducerEvent::Closed(reason) => {
                self.connection = None;
                match reason {
                    CloseReason::NotStored | CloseReason::Unloaded | CloseReason::Quota => {
                        self.reconnect(turn, SendError::Closed(reason));
                    }
                    reason => self.close_with_error(SendError::Closed(reason)),
                }
            }
        }
    }

    fn is_transactional(&self, sequence_id: u64) -> bool {
        let message = || self.pending.iter().find(|message| message.sequence_id == sequence_id);
        // Without the first check, failing many plain messages would take quadratic time.
        self.has_used_transactions && message().is_some_and(|message| message.transaction.is_some())
    }

    fn may_resend(&self, sequence_id: u64, error: &PublishError) -> bool {
        match error {
            // The message may have been stored nevertheless, and its transaction would commit both copies.
            PublishError::NotStored(_)
            | PublishError::Closed(CloseReason::NotStored | CloseReason::Fenced) => {
                !self.is_transactional(sequence_id)
            }
            error => matches!(error, PublishError::Closed(_)),
        }
    }

    #[inline]
    fn on_published(&mut self, sequence_id: u64, published: Published) {
        self.reset_retry_state();
        if let Some((index, send)) = self.take_pending(sequence_id) {
            self.completions.push_success(index, send, published);
        }
    }

    /// Removes the oldest pending message with `sequence_id`, and returns its index and its send.
    #[inline]
    fn take_pending(&mut self, sequence_id: u64) -> Option<(usize, InFlight)> {
        let index = self.pending.iter().position(|message| message.sequence_id == sequence_id)?;
        self.sent_count -= usize::from(index < self.sent_count);
        let message = if index == 0 { self.pending.pop_front() } else { self.pending.remove(index) };
        Some((index, message?.send))
    }

    /// Encodes new messages, then publishes pending messages until the topic applies backpressure.
    fn publish_pending(&mut self) {
        let Some((producer, format)) = &mut self.connection else { return };
        if let (Some(next), false) = (&mut self.next_sequence_id, self.unsequenced.is_empty()) {
            let publish_time_ms = unix_millis(self.broker.clock());
            while let Some((draft, send)) = self.unsequenced.pop_front() {
                let sequence_id = draft.sequence_id.unwrap_or(*next);
                // Deduplication rejects the two highest IDs, so continuing after one would fail every send.
                if sequence_id < u64::MAX - 1 {
                    *next = (sequence_id + 1).max(*next);
                }
                let transaction =
                    draft.extras.as_ref().and_then(|extras| NonZeroU64::new(extras.transaction?));
                self.has_used_transactions |= transaction.is_some();

                match draft.encode(*format, (producer.name(), sequence_id, publish_time_ms)) {
                    Ok(entry) => {
                        self.pending.push_back(PendingMessage { sequence_id, entry, transaction, send });
                    }
                    Err(error) => self.completions.push_failure(self.pending.len(), send, error),
                }
            }
        }

        while !self.is_paused && self.sent_count < self.pending.len() {
            // The guard keeps the transaction from ending until the batch has been published.
            let transaction = self.pending[self.sent_count].transaction;
            let guard = transaction.map(|id| producer.enter_transaction(id.get()));
            if let Some(None) = guard
                && let Some(message) = self.pending.remove(self.sent_count)
            {
                self.completions.push_failure(self.sent_count, message.send, SendError::TransactionEnded);
                continue;
            }

            // Publishing in batches is cheaper, but they must be small, because backpressure comes after
            // each.
            let mut capacity = producer.batch_limit();
            let mut bytes = 0;
            let mut previous = self.sent_count.checked_sub(1).map(|index| self.pending[index].sequence_id);
            for message in self.pending.range(self.sent_count..) {
                // Results are matched by sequence ID, and a rejection can overtake a receipt. A message whose
                // ID does not increase therefore waits until the earlier ones have completed.
                if previous.replace(message.sequence_id) >= Some(message.sequence_id)
                    || message.transaction != transaction
                {
                    break;
                }

                self.batch.push(Publish::new(message.sequence_id, message.entry.clone()));
                capacity -= 1;
                bytes += message.entry.len();
                if capacity == 0 || bytes >= MAX_BATCH_BYTES {
                    break;
                }
            }
            if self.batch.is_empty() {
                return;
            }
            self.sent_count += self.batch.len();
            let backpressure = if self.batch.len() == 1 {
                producer.publish(self.batch.remove(0))
            } else {
                producer.publish_all(&mut self.batch)
            };
            self.is_paused = backpressure == Backpressure::Wait;
        }
    }
}

impl Work for ProducerDriver {
    fn step(&mut self, turn: &Turn<Self>, _demand: Demand) -> Next {
        if self.events.is_empty() {
            std::mem::swap(&mut self.events, &mut self.inbox.lock().events);
        } else {
            // The previous step panicked.
            self.events.append(&mut self.inbox.lock().events);
        }
        while let Some(event) = self.events.pop_front() {
            self.handle_event(turn, event);
        }
        self.publish_pending();
        if self.connection.is_some() && self.pending.is_empty() {
            // Time spent connected and idle must not count towards the retry timeout.
            self.reset_retry_state();
        }
        if self.is_closing
            && self.terminal_error.is_none()
            && self.unsequenced.is_empty()
            && self.pending.is_empty()
        {
            // Break the reference cycle: the connection owns the listener, which owns this driver.
            self.close_with_error(SendError::Closed(CloseReason::ByOwner));
        }
        self.completions.report(&self.inbox);
        Next::Idle
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        run_inline(stranded.ownership);
    }
}

/// Runs the driver on the current thread after the executor has rejected it.
fn run_inline(mut ownership: Ownership<ProducerDriver>) {
    while let Err(stranded) = ownership.run() {
        ownership = stranded.ownership;
    }
}
