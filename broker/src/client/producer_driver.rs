//! The state machine of the reconnecting producer.

use std::collections::VecDeque;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_ledger::{Done, Promise};
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;
use folio_sync::{Arc, Mutex};
use folio_turn::{Demand, Next, Ownership, Panicked, Recovery, Stranded, Turn, Work};
use folio_wire::{Entry, Metadata};

use super::producer::{EventSender, ProducerEvent, ProducerInbox, SendRequest, SendResult};
use super::producer_types::{Outgoing, ProducerSettings, SendError};
use super::{reconnect, wake_all};
use crate::broker::Broker;
use crate::error::{CloseReason, PublishError, TopicError};
use crate::options::PayloadFormat;
use crate::publish::{self as broker, Backpressure, ProducerOptions, Publish, Published};
use crate::topic::Topic;
use crate::util::retry::{Backoff, cancel, schedule};

/// An encoded message that has a sequence ID and has not completed.
struct PendingMessage {
    sequence_id: u64,
    entry: Bytes,
    promise: Promise<Published, SendError>,
}

/// A flush that is waiting for earlier sends to complete.
struct PendingFlush {
    /// Number of in-flight messages that were sent before the flush.
    remaining: usize,
    first_error: Option<SendError>,
    promise: Promise<(), SendError>,
}

/// The state of a client producer. A [`Turn`] processes its events in order, on one thread at a time.
pub(super) struct ProducerDriver {
    broker: Broker,
    topic: String,
    name: Option<String>,
    retry_timeout: Duration,
    inbox: Arc<Mutex<ProducerInbox>>,
    connection: Option<(broker::Producer, PayloadFormat)>,
    /// Whether a connection attempt is in progress or scheduled.
    is_connecting: bool,
    /// The epoch and timeout timer of the connection attempt in progress.
    connect_timer: Option<(u64, TimerId)>,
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
    unsequenced: VecDeque<SendRequest>,
    /// Encoded messages in send order. The first `sent_count` were published on the current connection.
    pending: VecDeque<PendingMessage>,
    sent_count: usize,
    flushes: VecDeque<PendingFlush>,
    /// The first send error that no flush covers yet.
    unflushed_error: Option<SendError>,
    /// When the current run of failures began. The retry timeout is measured from here.
    failing_since: Option<Instant>,
    backoff: Backoff,
    is_closing: bool,
    terminal_error: Option<SendError>,
}

impl ProducerDriver {
    pub(super) fn new(
        broker: &Broker,
        topic: &str,
        settings: ProducerSettings,
        mail: Arc<Mutex<ProducerInbox>>,
    ) -> Self {
        Self {
            broker: broker.clone(),
            topic: topic.to_owned(),
            name: settings.name,
            retry_timeout: settings.patience,
            inbox: mail,
            connection: None,
            is_connecting: false,
            connect_timer: None,
            is_paused: false,
            epoch: broker.next_client_id() << 32,
            initial_last_sequence_id: None,
            last_sequence_waiters: Vec::new(),
            next_sequence_id: None,
            unsequenced: VecDeque::new(),
            pending: VecDeque::new(),
            sent_count: 0,
            flushes: VecDeque::new(),
            unflushed_error: None,
            failing_since: None,
            backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
            is_closing: false,
            terminal_error: None,
        }
    }

    fn event_sender(&self, turn: &Turn<Self>) -> EventSender {
        let executor = self.broker.dispatcher(&self.topic);
        EventSender { inbox: Arc::clone(&self.inbox), turn: turn.clone(), executor }
    }

    fn connect(&mut self, turn: &Turn<Self>) {
        if self.is_connecting || self.terminal_error.is_some() {
            return;
        }
        self.is_connecting = true;
        let mut options = ProducerOptions { name: self.name.clone(), ..ProducerOptions::default() };
        self.epoch += 1;
        options.epoch = self.epoch;
        let post = self.event_sender(turn);
        let (overdue, epoch) = (post.clone(), self.epoch);
        let alarm = schedule(self.broker.timers(), self.retry_timeout, move || {
            overdue.submit(ProducerEvent::ConnectTimeout(epoch))
        });
        self.connect_timer = alarm.map(|alarm| (epoch, alarm));
        self.broker.topic_while_draining(
            &self.topic,
            Done::new(move |topic: Result<Topic, _>| match topic {
                Ok(topic) => {
                    let (answers, contents) = (post.clone(), topic.options().contents);
                    let done = Done::new(move |producer: Result<broker::Producer, _>| {
                        let connected =
                            producer.map(|producer| (producer, contents)).map_err(SendError::Producer);
                        answers.submit(ProducerEvent::ConnectResult(connected));
                    });
                    topic.producer(options, post, done);
                }
                Err(error) => post.submit(ProducerEvent::ConnectResult(Err(SendError::Topic(error)))),
            }),
        );
    }

    /// Reconnects immediately after a first failure, and with backoff after further failures.
    ///
    /// Stops the producer with `error` if the retry timeout has expired or the timer cannot be set.
    fn reconnect(&mut self, turn: &Turn<Self>, why: SendError) {
        let now = self.broker.clock().now();
        let Some(since) = self.failing_since else {
            self.failing_since = Some(now);
            return self.connect(turn);
        };
        if now.since(since) >= self.retry_timeout {
            return self.close_with_error(why);
        }
        if self.is_connecting {
            return;
        }
        let post = self.event_sender(turn);
        self.is_connecting = true;
        if schedule(self.broker.timers(), self.backoff.next(), move || post.submit(ProducerEvent::Connect))
            .is_none()
        {
            self.close_with_error(why);
        }
    }

    /// Stops the producer permanently, failing all in-flight and later sends with `error`.
    fn close_with_error(&mut self, why: SendError) {
        self.connection = None;
        let pending = std::mem::take(&mut self.pending).into_iter().map(|message| message.promise);
        let all: Vec<_> =
            pending.chain(std::mem::take(&mut self.unsequenced).into_iter().map(|new| new.promise)).collect();
        self.sent_count = 0;
        for told in all {
            self.complete_send(0, told, Err(why.clone()));
        }
        for asked in std::mem::take(&mut self.last_sequence_waiters) {
            asked.complete(Err(why.clone()));
        }
        self.terminal_error = Some(why);
    }

    /// Completes a send, and any flushes that were waiting only for it.
    ///
    /// `index` is the number of earlier messages that are still in flight.
    fn complete_send(&mut self, at: usize, promise: Promise<Published, SendError>, told: SendResult) {
        let failed = told.as_ref().err().cloned();
        let mut mail = self.inbox.lock();
        mail.in_flight -= 1;
        let wakers = std::mem::take(&mut mail.capacity_wakers);
        let busy = if mail.in_flight == 0 { mail.shutdown_guard.take() } else { None };
        drop(mail);
        promise.complete(told);
        wake_all(wakers);
        let mut waiting = self.flushes.iter_mut().filter(|flush| at < flush.remaining).peekable();
        let first = waiting.peek_mut().map_or(&mut self.unflushed_error, |flush| &mut flush.first_error);
        *first = first.take().or(failed);
        waiting.for_each(|flush| flush.remaining -= 1);
        while self.flushes.front().is_some_and(|flush| flush.remaining == 0)
            && let Some(flush) = self.flushes.pop_front()
        {
            flush.promise.complete(flush.first_error.map_or(Ok(()), Err));
        }
        // Drop the guard last, because that may shut down the broker.
        drop(busy);
    }

    fn flush(&mut self, told: Promise<(), SendError>) {
        let (left, failed) = (self.pending.len() + self.unsequenced.len(), self.unflushed_error.take());
        if left == 0 {
            return told.complete(failed.map_or(Ok(()), Err));
        }
        self.flushes.push_back(PendingFlush { remaining: left, first_error: failed, promise: told });
    }

    fn handle_event(&mut self, turn: &Turn<Self>, event: ProducerEvent) {
        match event {
            ProducerEvent::Send(message) => match self.terminal_error.clone() {
                Some(why) => self.complete_send(0, message.promise, Err(why)),
                None => self.unsequenced.push_back(message),
            },
            ProducerEvent::Flush(told) => self.flush(told),
            ProducerEvent::GetLastSequenceId(told) => match &self.terminal_error {
                _ if self.next_sequence_id.is_some() => told.complete(Ok(self.initial_last_sequence_id)),
                Some(why) => told.complete(Err(why.clone())),
                None => self.last_sequence_waiters.push(told),
            },
            ProducerEvent::HandleDropped => self.is_closing = true,
            ProducerEvent::Connect => {
                self.is_connecting = false;
                self.connect(turn);
            }
            ProducerEvent::ConnectResult(connected) => {
                self.is_connecting = false;
                if let Some((_, alarm)) = self.connect_timer.take() {
                    cancel(self.broker.timers(), alarm);
                }
                // A connection that arrives after the producer has stopped is dropped.
                if self.terminal_error.is_none() {
                    self.on_connect_result(turn, connected);
                }
            }
            ProducerEvent::ConnectTimeout(epoch) => {
                // Ignore the timeout if the attempt completed just as the timer fired.
                if self.connect_timer.take_if(|(of, _)| *of == epoch).is_some() {
                    self.close_with_error(SendError::Topic(TopicError::Unanswered));
                }
            }
            ProducerEvent::Receipt(number, told) => self.on_receipt(number, told),
            ProducerEvent::Resumed => self.is_paused = false,
            ProducerEvent::Closed(why) => {
                self.connection = None;
                match why {
                    CloseReason::NotStored | CloseReason::Unloaded | CloseReason::Quota => {
                        self.reconnect(turn, SendError::Closed(why));
                    }
                    why => self.close_with_error(SendError::Closed(why)),
                }
            }
        }
    }

    /// Resets the retry timeout and the backoff after a success.
    fn reset_retry_state(&mut self) {
        self.failing_since = None;
        self.backoff.reset();
    }

    fn on_connect_result(
        &mut self,
        turn: &Turn<Self>,
        connected: Result<(broker::Producer, PayloadFormat), SendError>,
    ) {
        match connected {
            Ok((producer, contents)) => {
                self.name = Some(producer.name().to_owned());
                if let Some(why) = producer.closed() {
                    // The `Closed` event may have been handled before this result.
                    return self.reconnect(turn, SendError::Closed(why));
                }
                if self.next_sequence_id.is_none() {
                    self.initial_last_sequence_id = producer.last_sequence();
                    self.next_sequence_id =
                        Some(self.initial_last_sequence_id.map_or(0, |last| last.saturating_add(1)));
                    for asked in std::mem::take(&mut self.last_sequence_waiters) {
                        asked.complete(Ok(self.initial_last_sequence_id));
                    }
                }
                // The previous connection has reported all its results, so resend everything still pending.
                (self.sent_count, self.is_paused) = (0, false);
                self.connection = Some((producer, contents));
            }
            Err(why) if !reconnect::after_producer_error(&why) => self.close_with_error(why),
            Err(why) => self.reconnect(turn, why),
        }
    }

    fn on_receipt(&mut self, number: u64, told: Result<Published, PublishError>) {
        let told = match told {
            Ok(published) => {
                self.reset_retry_state();
                Ok(published)
            }
            // Keep the message pending, so that the next connection resends it.
            Err(PublishError::Closed(_) | PublishError::NotStored(_)) => return,
            Err(error) => Err(SendError::Refused(error)),
        };
        let at = self.pending.iter().position(|message| message.sequence_id == number);
        let Some(at) = at else { return };
        self.sent_count -= usize::from(at < self.sent_count);
        if let Some(message) = self.pending.remove(at) {
            self.complete_send(at, message.promise, told);
        }
    }

    /// Encodes new messages, then publishes pending messages until the topic applies backpressure.
    fn publish_pending(&mut self) {
        let Some((producer, contents)) = &mut self.connection else { return };
        let mut refused = Vec::new();
        while let (Some(next), Some(message)) = (&mut self.next_sequence_id, self.unsequenced.pop_front()) {
            let SendRequest { message: Outgoing { payload, number, key, deliver_at_ms }, promise: told } =
                message;
            let number = number.unwrap_or(*next);
            *next = number.saturating_add(1).max(*next);
            let entry = match contents {
                PayloadFormat::Raw => payload,
                PayloadFormat::Entries => {
                    let wall = self.broker.clock().wall().duration_since(UNIX_EPOCH).unwrap_or_default();
                    let time = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
                    let mut metadata = Metadata::new(producer.name(), number, time);
                    metadata.partition_key = key.as_deref();
                    metadata.deliver_at_ms = deliver_at_ms.and_then(|at| i64::try_from(at).ok());
                    let Ok(entry) = Entry::new(metadata, &payload).encode() else {
                        refused.push((self.pending.len(), told, key.map_or(0, |key| key.len())));
                        continue;
                    };
                    entry.into()
                }
            };
            self.pending.push_back(PendingMessage { sequence_id: number, entry, promise: told });
        }
        while !self.is_paused
            && let Some(message) = self.pending.get(self.sent_count)
        {
            self.sent_count += 1;
            let publish = Publish::new(message.sequence_id, message.entry.clone());
            self.is_paused = producer.publish(publish) == Backpressure::Wait;
        }
        for (at, told, bytes) in refused {
            let most = u32::MAX as usize;
            self.complete_send(at, told, Err(SendError::Refused(PublishError::TooLarge { bytes, most })));
        }
    }
}

impl Work for ProducerDriver {
    fn step(&mut self, turn: &Turn<Self>, _demand: Demand) -> Next {
        let events = std::mem::take(&mut self.inbox.lock().events);
        for event in events {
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
