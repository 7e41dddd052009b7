//! What a producer that comes back does: one owner at a time sees to what has happened, in order.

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

/// A message with its number.
struct PendingMessage {
    sequence_id: u64,
    entry: Bytes,
    promise: Promise<Published, SendError>,
}

/// Somebody who waits until all that was sent before is answered.
struct PendingFlush {
    /// How many of the messages that are not answered were sent before.
    remaining: usize,
    first_error: Option<SendError>,
    promise: Promise<(), SendError>,
}

/// The state of the turn.
pub(super) struct ProducerDriver {
    broker: Broker,
    topic: String,
    name: Option<String>,
    retry_timeout: Duration,
    inbox: Arc<Mutex<ProducerInbox>>,
    connection: Option<(broker::Producer, PayloadFormat)>,
    /// The topic has been asked, or a timer is set for that.
    is_connecting: bool,
    /// Fires when the topic has not answered for long, for the epoch that it has been asked with.
    connect_timer: Option<(u64, TimerId)>,
    is_paused: bool,
    /// How often it has come, above what any client has that came before this one: so it takes over the name of that one, and not the other way round.
    epoch: u64,
    /// The highest number that the topic had as this came, once that is known; and who asks for it.
    initial_last_sequence_id: Option<u64>,
    last_sequence_waiters: Vec<Promise<Option<u64>, SendError>>,
    /// The number of the next message, once the topic has said where to begin.
    next_sequence_id: Option<u64>,
    /// Messages that have no number yet.
    unsequenced: VecDeque<SendRequest>,
    /// Messages that are not answered, in order; so many of them were given to the topic since it was last asked.
    pending: VecDeque<PendingMessage>,
    sent_count: usize,
    flushes: VecDeque<PendingFlush>,
    /// Why the first message was not stored of those that nobody has flushed.
    unflushed_error: Option<SendError>,
    /// Since when nothing was stored, and how long it is waited before it is tried again.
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

    /// Tries again later, if it may; at once if nothing was wrong before.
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

    /// Nothing is sent any more.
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

    /// Answers a message, before which so many others are not answered.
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
        // The broker may be shut by this.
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
                // One that comes after the end is dropped.
                if self.terminal_error.is_none() {
                    self.on_connect_result(turn, connected);
                }
            }
            ProducerEvent::ConnectTimeout(epoch) => {
                // One that was answered in the same moment is none.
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

    /// It works: what was wrong before does not count any more.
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
                    // That may have been told before this.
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
                // All that was on its way before is told.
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
            // It is sent again by the next connection.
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

    /// Gives messages to the topic, as long as it takes them.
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
            // Nothing to send is no trouble.
            self.reset_retry_state();
        }
        if self.is_closing
            && self.terminal_error.is_none()
            && self.unsequenced.is_empty()
            && self.pending.is_empty()
        {
            // What it has keeps this.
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

/// Takes the steps here, since the executor takes nothing.
fn run_inline(mut ownership: Ownership<ProducerDriver>) {
    while let Err(stranded) = ownership.run() {
        ownership = stranded.ownership;
    }
}
