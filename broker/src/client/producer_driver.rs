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
        inbox: Arc<Mutex<ProducerInbox>>,
    ) -> Self {
        Self {
            broker: broker.clone(),
            topic: topic.to_owned(),
            name: settings.name,
            retry_timeout: settings.patience,
            inbox,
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
        let executor = self.broker.dispatch_executor(&self.topic);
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
        let sender = self.event_sender(turn);
        let (timeout_sender, epoch) = (sender.clone(), self.epoch);
        let timer = schedule(self.broker.timers(), self.retry_timeout, move || {
            timeout_sender.submit(ProducerEvent::ConnectTimeout(epoch));
        });
        self.connect_timer = timer.map(|timer| (epoch, timer));
        self.broker.topic_while_draining(
            &self.topic,
            Done::new(move |topic: Result<Topic, _>| match topic {
                Ok(topic) => {
                    let (result_sender, format) = (sender.clone(), topic.options().contents);
                    let done = Done::new(move |producer: Result<broker::Producer, _>| {
                        let result = producer.map(|producer| (producer, format)).map_err(SendError::Producer);
                        result_sender.submit(ProducerEvent::ConnectResult(result));
                    });
                    topic.producer(options, sender, done);
                }
                Err(error) => sender.submit(ProducerEvent::ConnectResult(Err(SendError::Topic(error)))),
            }),
        );
    }

    /// Reconnects immediately after a first failure, and with backoff after further failures.
    ///
    /// Stops the producer with `error` if the retry timeout has expired or the timer cannot be set.
    fn reconnect(&mut self, turn: &Turn<Self>, error: SendError) {
        let now = self.broker.clock().now();
        let Some(since) = self.failing_since else {
            self.failing_since = Some(now);
            return self.connect(turn);
        };
        if now.since(since) >= self.retry_timeout {
            return self.close_with_error(error);
        }
        if self.is_connecting {
            return;
        }
        let sender = self.event_sender(turn);
        self.is_connecting = true;
        if schedule(self.broker.timers(), self.backoff.next(), move || sender.submit(ProducerEvent::Connect))
            .is_none()
        {
            self.close_with_error(error);
        }
    }

    /// Stops the producer permanently, failing all in-flight and later sends with `error`.
    fn close_with_error(&mut self, error: SendError) {
        self.connection = None;
        let pending = std::mem::take(&mut self.pending).into_iter().map(|message| message.promise);
        let promises: Vec<_> = pending
            .chain(std::mem::take(&mut self.unsequenced).into_iter().map(|request| request.promise))
            .collect();
        self.sent_count = 0;
        for promise in promises {
            self.complete_send(0, promise, Err(error.clone()));
        }
        for waiter in std::mem::take(&mut self.last_sequence_waiters) {
            waiter.complete(Err(error.clone()));
        }
        self.terminal_error = Some(error);
    }

    /// Completes a send, and any flushes that were waiting only for it.
    ///
    /// `index` is the number of earlier messages that are still in flight.
    fn complete_send(&mut self, index: usize, promise: Promise<Published, SendError>, result: SendResult) {
        let error = result.as_ref().err().cloned();
        let mut inbox = self.inbox.lock();
        inbox.in_flight -= 1;
        let wakers = std::mem::take(&mut inbox.capacity_wakers);
        let shutdown_guard = if inbox.in_flight == 0 { inbox.shutdown_guard.take() } else { None };
        drop(inbox);
        promise.complete(result);
        wake_all(wakers);
        let mut waiting = self.flushes.iter_mut().filter(|flush| index < flush.remaining).peekable();
        let first_error =
            waiting.peek_mut().map_or(&mut self.unflushed_error, |flush| &mut flush.first_error);
        *first_error = first_error.take().or(error);
        waiting.for_each(|flush| flush.remaining -= 1);
        while self.flushes.front().is_some_and(|flush| flush.remaining == 0)
            && let Some(flush) = self.flushes.pop_front()
        {
            flush.promise.complete(flush.first_error.map_or(Ok(()), Err));
        }
        // Drop the guard last, because that may shut down the broker.
        drop(shutdown_guard);
    }

    fn flush(&mut self, promise: Promise<(), SendError>) {
        let (remaining, first_error) =
            (self.pending.len() + self.unsequenced.len(), self.unflushed_error.take());
        if remaining == 0 {
            return promise.complete(first_error.map_or(Ok(()), Err));
        }
        self.flushes.push_back(PendingFlush { remaining, first_error, promise });
    }

    fn handle_event(&mut self, turn: &Turn<Self>, event: ProducerEvent) {
        match event {
            ProducerEvent::Send(message) => match self.terminal_error.clone() {
                Some(error) => self.complete_send(0, message.promise, Err(error)),
                None => self.unsequenced.push_back(message),
            },
            ProducerEvent::Flush(promise) => self.flush(promise),
            ProducerEvent::GetLastSequenceId(promise) => match &self.terminal_error {
                _ if self.next_sequence_id.is_some() => promise.complete(Ok(self.initial_last_sequence_id)),
                Some(error) => promise.complete(Err(error.clone())),
                None => self.last_sequence_waiters.push(promise),
            },
            ProducerEvent::HandleDropped => self.is_closing = true,
            ProducerEvent::Connect => {
                self.is_connecting = false;
                self.connect(turn);
            }
            ProducerEvent::ConnectResult(result) => {
                self.is_connecting = false;
                if let Some((_, timer)) = self.connect_timer.take() {
                    cancel(self.broker.timers(), timer);
                }
                // A connection that arrives after the producer has stopped is dropped.
                if self.terminal_error.is_none() {
                    self.on_connect_result(turn, result);
                }
            }
            ProducerEvent::ConnectTimeout(epoch) => {
                // Ignore the timeout if the attempt completed just as the timer fired.
                if self.connect_timer.take_if(|(timer_epoch, _)| *timer_epoch == epoch).is_some() {
                    self.close_with_error(SendError::Topic(TopicError::Unanswered));
                }
            }
            ProducerEvent::Receipt(sequence_id, result) => self.on_receipt(sequence_id, result),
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

    /// Resets the retry timeout and the backoff after a success.
    fn reset_retry_state(&mut self) {
        self.failing_since = None;
        self.backoff.reset();
    }

    fn on_connect_result(
        &mut self,
        turn: &Turn<Self>,
        result: Result<(broker::Producer, PayloadFormat), SendError>,
    ) {
        match result {
            Ok((producer, format)) => {
                self.name = Some(producer.name().to_owned());
                if let Some(reason) = producer.closed() {
                    // The `Closed` event may have been handled before this result.
                    return self.reconnect(turn, SendError::Closed(reason));
                }
                if self.next_sequence_id.is_none() {
                    self.initial_last_sequence_id = producer.last_sequence();
                    self.next_sequence_id =
                        Some(self.initial_last_sequence_id.map_or(0, |last| last.saturating_add(1)));
                    for waiter in std::mem::take(&mut self.last_sequence_waiters) {
                        waiter.complete(Ok(self.initial_last_sequence_id));
                    }
                }
                // The previous connection has reported all its results, so resend everything still pending.
                (self.sent_count, self.is_paused) = (0, false);
                self.connection = Some((producer, format));
            }
            Err(error) if !reconnect::after_producer_error(&error) => self.close_with_error(error),
            Err(error) => self.reconnect(turn, error),
        }
    }

    fn on_receipt(&mut self, sequence_id: u64, result: Result<Published, PublishError>) {
        let result = match result {
            Ok(published) => {
                self.reset_retry_state();
                Ok(published)
            }
            // Keep the message pending, so that the next connection resends it.
            Err(PublishError::Closed(_) | PublishError::NotStored(_)) => return,
            Err(error) => Err(SendError::Refused(error)),
        };
        let index = self.pending.iter().position(|message| message.sequence_id == sequence_id);
        let Some(index) = index else { return };
        self.sent_count -= usize::from(index < self.sent_count);
        if let Some(message) = self.pending.remove(index) {
            self.complete_send(index, message.promise, result);
        }
    }

    /// Encodes new messages, then publishes pending messages until the topic applies backpressure.
    fn publish_pending(&mut self) {
        let Some((producer, format)) = &mut self.connection else { return };
        let mut rejected = Vec::new();
        while let (Some(next), Some(message)) = (&mut self.next_sequence_id, self.unsequenced.pop_front()) {
            let SendRequest {
                message: Outgoing { payload, number: sequence_id, key, deliver_at_ms },
                promise,
            } = message;
            let sequence_id = sequence_id.unwrap_or(*next);
            *next = sequence_id.saturating_add(1).max(*next);
            let entry = match format {
                PayloadFormat::Raw => payload,
                PayloadFormat::Entries => {
                    let since_epoch =
                        self.broker.clock().wall().duration_since(UNIX_EPOCH).unwrap_or_default();
                    let publish_time_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
                    let mut metadata = Metadata::new(producer.name(), sequence_id, publish_time_ms);
                    metadata.partition_key = key.as_deref();
                    metadata.deliver_at_ms = deliver_at_ms.and_then(|millis| i64::try_from(millis).ok());
                    let Ok(entry) = Entry::new(metadata, &payload).encode() else {
                        rejected.push((self.pending.len(), promise, key.map_or(0, |key| key.len())));
                        continue;
                    };
                    entry.into()
                }
            };
            self.pending.push_back(PendingMessage { sequence_id, entry, promise });
        }
        while !self.is_paused
            && let Some(message) = self.pending.get(self.sent_count)
        {
            self.sent_count += 1;
            let publish = Publish::new(message.sequence_id, message.entry.clone());
            self.is_paused = producer.publish(publish) == Backpressure::Wait;
        }
        for (index, promise, bytes) in rejected {
            let max_bytes = u32::MAX as usize;
            self.complete_send(
                index,
                promise,
                Err(SendError::Refused(PublishError::TooLarge { bytes, most: max_bytes })),
            );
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
