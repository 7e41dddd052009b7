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

use super::producer::{Event, Mail, Message, Post, Told};
use super::sending::{Outgoing, ProducerSettings, SendError};
use super::wake;
use crate::broker::Broker;
use crate::error::{Closed, PublishError, TopicError};
use crate::options::Contents;
use crate::publish::{self as broker, Pressure, ProducerOptions, Publish, Published};
use crate::topic::Topic;
use crate::util::retry::{Backoff, cancel, later};

/// A message with its number.
struct Numbered {
    number: u64,
    entry: Bytes,
    told: Promise<Published, SendError>,
}

/// Somebody who waits until all that was sent before is answered.
struct Flush {
    /// How many of the messages that are not answered were sent before.
    left: usize,
    failed: Option<SendError>,
    told: Promise<(), SendError>,
}

/// The state of the turn.
pub(super) struct Pump {
    broker: Broker,
    topic: String,
    name: Option<String>,
    patience: Duration,
    mail: Arc<Mutex<Mail>>,
    connection: Option<(broker::Producer, Contents)>,
    /// The topic has been asked, or a timer is set for that.
    is_connecting: bool,
    /// Fires when the topic has not answered for long, for the epoch that it has been asked with.
    alarm: Option<(u64, TimerId)>,
    is_held: bool,
    /// How often it has come, above what any client has that came before this one: so it takes over the name of that one, and not the other way round.
    epoch: u64,
    /// The highest number that the topic had as this came, once that is known; and who asks for it.
    last: Option<u64>,
    asked: Vec<Promise<Option<u64>, SendError>>,
    /// The number of the next message, once the topic has said where to begin.
    next: Option<u64>,
    /// Messages that have no number yet.
    new: VecDeque<Message>,
    /// Messages that are not answered, in order; so many of them were given to the topic since it was last asked.
    pending: VecDeque<Numbered>,
    given: usize,
    flushes: VecDeque<Flush>,
    /// Why the first message was not stored of those that nobody has flushed.
    failed: Option<SendError>,
    /// Since when nothing was stored, and how long it is waited before it is tried again.
    trouble: Option<Instant>,
    backoff: Backoff,
    is_leaving: bool,
    ended: Option<SendError>,
}

impl Pump {
    pub(super) fn new(
        broker: &Broker,
        topic: &str,
        settings: ProducerSettings,
        mail: Arc<Mutex<Mail>>,
    ) -> Self {
        Self {
            broker: broker.clone(),
            topic: topic.to_owned(),
            name: settings.name,
            patience: settings.patience,
            mail,
            connection: None,
            is_connecting: false,
            alarm: None,
            is_held: false,
            epoch: broker.number_client() << 32,
            last: None,
            asked: Vec::new(),
            next: None,
            new: VecDeque::new(),
            pending: VecDeque::new(),
            given: 0,
            flushes: VecDeque::new(),
            failed: None,
            trouble: None,
            backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
            is_leaving: false,
            ended: None,
        }
    }

    fn post(&self, turn: &Turn<Self>) -> Post {
        let executor = self.broker.dispatcher(&self.topic);
        Post { mail: Arc::clone(&self.mail), turn: turn.clone(), executor }
    }

    fn connect(&mut self, turn: &Turn<Self>) {
        if self.is_connecting || self.ended.is_some() {
            return;
        }
        self.is_connecting = true;
        let mut options = ProducerOptions { name: self.name.clone(), ..ProducerOptions::default() };
        self.epoch += 1;
        options.epoch = self.epoch;
        let post = self.post(turn);
        let (overdue, epoch) = (post.clone(), self.epoch);
        let alarm = later(self.broker.timers(), self.patience, move || overdue.leave(Event::Overdue(epoch)));
        self.alarm = alarm.map(|alarm| (epoch, alarm));
        self.broker.topic_to_send(
            &self.topic,
            Done::new(move |topic: Result<Topic, _>| match topic {
                Ok(topic) => {
                    let (answers, contents) = (post.clone(), topic.options().contents);
                    let done = Done::new(move |producer: Result<broker::Producer, _>| {
                        let connected =
                            producer.map(|producer| (producer, contents)).map_err(SendError::Producer);
                        answers.leave(Event::Connected(connected));
                    });
                    topic.producer(options, post, done);
                }
                Err(error) => post.leave(Event::Connected(Err(SendError::Topic(error)))),
            }),
        );
    }

    /// Tries again later, if it may; at once if nothing was wrong before.
    fn connect_again(&mut self, turn: &Turn<Self>, why: SendError) {
        let now = self.broker.clock().now();
        let Some(since) = self.trouble else {
            self.trouble = Some(now);
            return self.connect(turn);
        };
        if now.since(since) >= self.patience {
            return self.end(why);
        }
        if self.is_connecting {
            return;
        }
        let post = self.post(turn);
        self.is_connecting = true;
        if later(self.broker.timers(), self.backoff.next(), move || post.leave(Event::Retry)).is_none() {
            self.end(why);
        }
    }

    /// Nothing is sent any more.
    fn end(&mut self, why: SendError) {
        self.connection = None;
        let pending = std::mem::take(&mut self.pending).into_iter().map(|message| message.told);
        let all: Vec<_> =
            pending.chain(std::mem::take(&mut self.new).into_iter().map(|new| new.told)).collect();
        self.given = 0;
        for told in all {
            self.answer(0, told, Err(why.clone()));
        }
        for asked in std::mem::take(&mut self.asked) {
            asked.tell(Err(why.clone()));
        }
        self.ended = Some(why);
    }

    /// Answers a message, before which so many others are not answered.
    fn answer(&mut self, at: usize, promise: Promise<Published, SendError>, told: Told) {
        let failed = told.as_ref().err().cloned();
        let mut mail = self.mail.lock();
        mail.pending -= 1;
        let wakers = std::mem::take(&mut mail.wakers);
        let busy = if mail.pending == 0 { mail.busy.take() } else { None };
        drop(mail);
        promise.tell(told);
        wake(wakers);
        let mut waiting = self.flushes.iter_mut().filter(|flush| at < flush.left).peekable();
        let first = waiting.peek_mut().map_or(&mut self.failed, |flush| &mut flush.failed);
        *first = first.take().or(failed);
        waiting.for_each(|flush| flush.left -= 1);
        while self.flushes.front().is_some_and(|flush| flush.left == 0)
            && let Some(flush) = self.flushes.pop_front()
        {
            flush.told.tell(flush.failed.map_or(Ok(()), Err));
        }
        // The broker may be shut by this.
        drop(busy);
    }

    fn flush(&mut self, told: Promise<(), SendError>) {
        let (left, failed) = (self.pending.len() + self.new.len(), self.failed.take());
        if left == 0 {
            return told.tell(failed.map_or(Ok(()), Err));
        }
        self.flushes.push_back(Flush { left, failed, told });
    }

    fn see(&mut self, turn: &Turn<Self>, event: Event) {
        match event {
            Event::Send(message) => match self.ended.clone() {
                Some(why) => self.answer(0, message.told, Err(why)),
                None => self.new.push_back(message),
            },
            Event::Flush(told) => self.flush(told),
            Event::Last(told) => match &self.ended {
                _ if self.next.is_some() => told.tell(Ok(self.last)),
                Some(why) => told.tell(Err(why.clone())),
                None => self.asked.push(told),
            },
            Event::Leave => self.is_leaving = true,
            Event::Retry => {
                self.is_connecting = false;
                self.connect(turn);
            }
            Event::Connected(connected) => {
                self.is_connecting = false;
                if let Some((_, alarm)) = self.alarm.take() {
                    cancel(self.broker.timers(), alarm);
                }
                // One that comes after the end is dropped.
                if self.ended.is_none() {
                    self.connected(turn, connected);
                }
            }
            Event::Overdue(epoch) => {
                // One that was answered in the same moment is none.
                if self.alarm.take_if(|(of, _)| *of == epoch).is_some() {
                    self.end(SendError::Topic(TopicError::Unanswered));
                }
            }
            Event::Told(number, told) => self.told(number, told),
            Event::Resumed => self.is_held = false,
            Event::Closed(why) => {
                self.connection = None;
                match why {
                    Closed::NotStored | Closed::Unloaded | Closed::Quota => {
                        self.connect_again(turn, SendError::Closed(why));
                    }
                    why => self.end(SendError::Closed(why)),
                }
            }
        }
    }

    /// It works: what was wrong before does not count any more.
    fn well(&mut self) {
        self.trouble = None;
        self.backoff.reset();
    }

    fn connected(&mut self, turn: &Turn<Self>, connected: Result<(broker::Producer, Contents), SendError>) {
        match connected {
            Ok((producer, contents)) => {
                self.name = Some(producer.name().to_owned());
                if let Some(why) = producer.closed() {
                    // That may have been told before this.
                    return self.connect_again(turn, SendError::Closed(why));
                }
                if self.next.is_none() {
                    self.last = producer.last_sequence();
                    self.next = Some(self.last.map_or(0, |last| last.saturating_add(1)));
                    for asked in std::mem::take(&mut self.asked) {
                        asked.tell(Ok(self.last));
                    }
                }
                // All that was on its way before is told.
                (self.given, self.is_held) = (0, false);
                self.connection = Some((producer, contents));
            }
            Err(why) if why.is_final() => self.end(why),
            Err(why) => self.connect_again(turn, why),
        }
    }

    fn told(&mut self, number: u64, told: Result<Published, PublishError>) {
        let told = match told {
            Ok(published) => {
                self.well();
                Ok(published)
            }
            // It is sent again by the next connection.
            Err(PublishError::Closed(_) | PublishError::NotStored(_)) => return,
            Err(error) => Err(SendError::Refused(error)),
        };
        let at = self.pending.iter().position(|message| message.number == number);
        let Some(at) = at else { return };
        self.given -= usize::from(at < self.given);
        if let Some(message) = self.pending.remove(at) {
            self.answer(at, message.told, told);
        }
    }

    /// Gives messages to the topic, as long as it takes them.
    fn publish(&mut self) {
        let Some((producer, contents)) = &mut self.connection else { return };
        let mut refused = Vec::new();
        while let (Some(next), Some(message)) = (&mut self.next, self.new.pop_front()) {
            let Message { message: Outgoing { payload, number, key, deliver_at_ms }, told } = message;
            let number = number.unwrap_or(*next);
            *next = number.saturating_add(1).max(*next);
            let entry = match contents {
                Contents::Raw => payload,
                Contents::Entries => {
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
            self.pending.push_back(Numbered { number, entry, told });
        }
        while !self.is_held
            && let Some(message) = self.pending.get(self.given)
        {
            self.given += 1;
            let publish = Publish::new(message.number, message.entry.clone());
            self.is_held = producer.publish(publish) == Pressure::Wait;
        }
        for (at, told, bytes) in refused {
            let most = u32::MAX as usize;
            self.answer(at, told, Err(SendError::Refused(PublishError::TooLarge { bytes, most })));
        }
    }
}

impl Work for Pump {
    fn step(&mut self, turn: &Turn<Self>, _demand: Demand) -> Next {
        let events = std::mem::take(&mut self.mail.lock().events);
        for event in events {
            self.see(turn, event);
        }
        self.publish();
        if self.connection.is_some() && self.pending.is_empty() {
            // Nothing to send is no trouble.
            self.well();
        }
        if self.is_leaving && self.ended.is_none() && self.new.is_empty() && self.pending.is_empty() {
            // What it has keeps this.
            self.end(SendError::Closed(Closed::ByOwner));
        }
        Next::Idle
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        go_on(stranded.ownership);
    }
}

/// Takes the steps here, since the executor takes nothing.
fn go_on(mut ownership: Ownership<Pump>) {
    while let Err(stranded) = ownership.run() {
        ownership = stranded.ownership;
    }
}
