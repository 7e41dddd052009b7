//! Connects the producer to its topic, and decides how long to keep trying.

use std::time::Duration;

use folio_ledger::Done;
use folio_sync::Arc;
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;
use folio_turn::Turn;

use super::ProducerDriver;
use crate::client::producer::inbox::{EventSender, ProducerEvent};
use crate::client::{SendError, reconnect};
use crate::error::{CloseReason, TopicError};
use crate::options::PayloadFormat;
use crate::publish::{self as broker, ProducerOptions, Publisher};
use crate::topic::Topic;
use crate::util::retry::{cancel, schedule};

/// The bounds on how often a producer that waits out quotas checks on its connection attempt.
const ATTEMPT_CHECK_INTERVALS: [Duration; 2] = [Duration::from_millis(10), Duration::from_secs(1)];

/// A connection attempt in progress.
pub(super) struct Attempt {
    timer: Option<TimerId>,
    deadline: Instant,
    /// The topic's publisher, once the topic is open.
    pub(super) publisher: Option<Arc<Publisher>>,
}

impl ProducerDriver {
    fn event_sender(&self, turn: &Turn<Self>) -> EventSender {
        let executor = self.broker.producer_executor(&self.topic);
        EventSender { inbox: Arc::clone(&self.inbox), turn: turn.clone(), executor }
    }

    pub(super) fn connect(&mut self, turn: &Turn<Self>) {
        if self.is_connecting || self.terminal_error.is_some() {
            return;
        }
        self.is_connecting = true;
        let mut options = ProducerOptions { name: self.name.clone(), ..ProducerOptions::default() };
        self.epoch += 1;
        options.epoch = self.epoch;
        let sender = self.event_sender(turn);
        let deadline = self.broker.clock().now() + self.retry_timeout();
        self.attempt = Some(Attempt { timer: self.set_attempt_timer(turn), deadline, publisher: None });
        let ledger_id = self.ledger_id;
        self.broker.topic_while_draining(
            &self.topic,
            ledger_id.is_none() && self.broker.creates_topics(),
            Done::new(move |topic: Result<Topic, _>| match topic {
                _ if reconnect::was_deleted(ledger_id, &topic) => {
                    sender.submit(ProducerEvent::ConnectResult(Err(SendError::Closed(CloseReason::Deleted))));
                }
                Ok(topic) => {
                    let (result_sender, format) = (sender.clone(), topic.options().contents);
                    let done = Done::new(move |producer: Result<broker::Producer, _>| {
                        let result = producer.map(|producer| (producer, format)).map_err(SendError::Producer);
                        result_sender.submit(ProducerEvent::ConnectResult(result));
                    });
                    sender.submit(ProducerEvent::TopicOpened(Arc::clone(&topic.0.publisher)));
                    topic.producer_then(options, sender, done);
                }
                Err(error) => sender.submit(ProducerEvent::ConnectResult(Err(SendError::Topic(error)))),
            }),
        );
    }

    fn set_attempt_timer(&self, turn: &Turn<Self>) -> Option<TimerId> {
        let ([min, max], sender, epoch) = (ATTEMPT_CHECK_INTERVALS, self.event_sender(turn), self.epoch);
        let delay =
            if self.config.is_built { self.retry_timeout().clamp(min, max) } else { self.retry_timeout() };
        schedule(self.broker.timers(), delay, move || sender.submit(ProducerEvent::ConnectTimer(epoch)))
    }

    /// Stops the producer if its connection attempt has timed out, and otherwise sets the timer again.
    pub(super) fn on_attempt_timer(&mut self, turn: &Turn<Self>) {
        let Some(mut attempt) = self.attempt.take() else { return };
        let is_blocked =
            attempt.publisher.as_ref().is_some_and(|publisher| publisher.is_blocking_producers());
        let now = self.broker.clock().now();
        if is_blocked && self.config.is_built {
            if self.broker.senders().is_closed() {
                // Shutdown waits for this producer, and nothing may ever consume the backlog.
                attempt.deadline = now;
            } else if !self.is_closing {
                // A closed producer has no handle left that could stop it, so its retry timeout runs.
                attempt.deadline = now + self.retry_timeout().max(ATTEMPT_CHECK_INTERVALS[1]);
                self.reset_retry_state();
            }
        }
        if self.config.is_built && now < attempt.deadline {
            self.attempt = Some(Attempt { timer: self.set_attempt_timer(turn), ..attempt });
        } else if is_blocked {
            self.close_with_error(SendError::Closed(CloseReason::Quota));
        } else {
            self.close_with_error(SendError::Topic(TopicError::Unanswered));
        }
    }

    pub(super) fn end_attempt(&mut self) {
        if let Some(timer) = self.attempt.take().and_then(|attempt| attempt.timer) {
            cancel(self.broker.timers(), timer);
        }
    }

    /// Reconnects immediately after a first failure, and with backoff after further failures.
    ///
    /// Stops the producer with `error` if the retry timeout has expired or the timer cannot be set.
    pub(super) fn reconnect(&mut self, turn: &Turn<Self>, error: SendError) {
        let now = self.broker.clock().now();
        let Some(since) = self.failing_since else {
            self.failing_since = Some(now);
            return self.connect(turn);
        };
        // A producer from the builder that has connected before keeps retrying while nothing is in flight.
        if self.config.is_built && self.next_sequence_id.is_some() && self.in_flight() == 0 {
            self.failing_since = Some(now);
        } else if now.since(since) >= self.retry_timeout() {
            return self.close_with_error(error);
        }
        if self.is_connecting {
            return;
        }
        let sender = self.event_sender(turn);
        self.is_connecting = true;
        let delay = self.backoff.next_delay();
        if schedule(self.broker.timers(), delay, move || sender.submit(ProducerEvent::Connect)).is_none() {
            self.close_with_error(error);
        }
    }

    /// Resets the retry timeout and the backoff after a success.
    pub(super) fn reset_retry_state(&mut self) {
        self.failing_since = None;
        self.backoff.reset();
    }

    pub(super) fn on_connect_result(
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
            Err(error) => {
                let is_awaited = self.config.is_built && self.next_sequence_id.is_none();
                if reconnect::after_producer_error(&error, is_awaited) {
                    self.reconnect(turn, error);
                } else {
                    self.close_with_error(error);
                }
            }
        }
    }
}
