//! Producers: who may publish to a topic, and what becomes of their messages.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_sync::atomic::{AtomicU8, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, arc_dyn};

use super::Publisher;
use super::dedup::{DedupStatus, Sequences};
use super::limits::RateLimiter;
use super::listener::{Backpressure, NoopListener, ProducerListener, Published};
use super::sink::PendingPublish;
use crate::error::{CloseReason, ProducerError, PublishError};
use crate::util::gate::{Gate, LeaveOutcome};

/// Who else may publish while a producer does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessMode {
    /// Others may, too.
    #[default]
    Shared,
    /// Nobody else; refused while there is another one.
    Exclusive,
    /// Nobody else; the others are closed for it.
    ExclusiveWithFencing,
    /// Nobody else; told when the others are gone.
    WaitForExclusive,
}

/// How a producer is made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerOptions {
    /// Its name, which no other producer of the topic has meanwhile; without one it gets one that none ever had.
    pub name: Option<String>,
    /// Who else may publish.
    pub access: AccessMode,
    /// How often its client has made it: one of the same name with a smaller number is closed for it, instead of refusing this one.
    pub epoch: u64,
    /// The [epoch of the topic](Producer::topic_epoch) that it had before: refused if somebody has had the topic for himself since.
    pub topic_epoch: Option<u64>,
}

impl ProducerOptions {
    /// Of this name, beside others.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }
}

/// A message to publish, or several that are stored as one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// What is stored: an entry of [`folio_wire`] with the same numbers, unless the topic has other [contents](crate::PayloadFormat).
    pub payload: Bytes,
    /// The producer's number for it; of several the lowest. Greater each time.
    pub sequence: u64,
    /// The number of the last one, if there are several.
    pub highest_sequence: u64,
    /// How many messages it has.
    pub messages: u32,
    /// Whether its number says if it is there already: not that of a marker, and of a message in parts only that of the last part.
    pub is_numbered: bool,
}

impl Publish {
    /// One message of this number.
    pub const fn new(sequence: u64, payload: Bytes) -> Self {
        Self { payload, sequence, highest_sequence: sequence, messages: 1, is_numbered: true }
    }
}

/// A producer, as long as it has messages on their way.
///
/// What each message needs comes first.
#[repr(C)]
pub(crate) struct ProducerState {
    pub(super) gate: Gate,
    pub(super) index: u32,
    pub(super) publisher: Arc<Publisher>,
    pub(super) listener: Arc<dyn ProducerListener>,
    pub(super) sequences: Option<Arc<Sequences>>,
    /// Why it is closed, once it is.
    pub(super) close_reason: AtomicU8,
    pub(super) access: AccessMode,
    pub(super) epoch: u64,
    pub(crate) name: String,
}

impl ProducerState {
    /// Closes it, under the lock of the roster; whether messages are on their way, or none if it was closed before.
    pub(super) fn close(&self, why: CloseReason) -> Option<bool> {
        // Relaxed: published by the gate. The first reason stays, since only one closes at a time.
        if self.close_reason() == CloseReason::ByOwner {
            self.close_reason.store(why as u8, Ordering::Relaxed);
        }
        self.gate.close()
    }

    fn close_reason(&self) -> CloseReason {
        // Relaxed: as above.
        CloseReason::ALL
            .get(usize::from(self.close_reason.load(Ordering::Relaxed)))
            .copied()
            .unwrap_or(CloseReason::ByOwner)
    }

    /// How many messages are on their way.
    pub(crate) fn pending(&self) -> u64 {
        self.gate.count()
    }

    /// Tells of a message that does not go to the ledger.
    fn complete_without_append(&self, sequence: u64, payload: Bytes, told: Result<Published, PublishError>) {
        contained(|| self.listener.published(sequence, told, self.publisher.clock.coarse()));
        // Its destructor may be of a user's own making: the messages beside it are still to be counted and told.
        contained(|| drop(payload));
    }

    pub(super) fn notify_closed(&self, why: CloseReason) {
        contained(|| self.listener.closed(why));
    }

    pub(super) fn resume(&self) {
        contained(|| self.listener.resumed());
    }

    /// So many messages are not on their way any more.
    #[inline]
    pub(super) fn finish(self: &Arc<Self>, messages: u64) {
        let left = self.gate.leave(messages, self.publisher.options.max_pending_messages / 2);
        if left.resumes || left.drained {
            self.resume_or_drain(left);
        }
    }

    #[cold]
    fn resume_or_drain(self: &Arc<Self>, left: LeaveOutcome) {
        if left.resumes {
            self.resume();
        }
        if left.drained {
            self.publisher.on_drained(self);
        }
    }
}

impl Drop for ProducerState {
    fn drop(&mut self) {
        // Their destructor may panic, and several producers may go at once, or as another panic passes: that would end the process.
        let receipts = std::mem::replace(&mut self.listener, arc_dyn!(NoopListener => dyn ProducerListener));
        contained(|| drop(receipts));
    }
}

/// Publishes messages to a topic.
///
/// Messages are stored in the order in which they are published; what becomes of each is told to its [`ProducerListener`]. When a message of the topic is not stored, all producers are closed, so
/// that nothing comes behind what is missing: whoever makes his producer again, and publishes again what was not told to be stored, has all of it in order.
///
/// Dropping it closes it. What is on its way is stored.
pub struct Producer(pub(super) Arc<ProducerState>);

impl Producer {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The highest number that the topic has, or is about to have, of a producer of this name; none if there is none, or the topic does not look for duplicates.
    pub fn last_sequence(&self) -> Option<u64> {
        self.0.sequences.as_ref()?.last()
    }

    /// How often somebody has had the topic for himself; a producer that had it tells this when it [comes back](ProducerOptions::topic_epoch).
    pub fn topic_epoch(&self) -> u64 {
        self.0.publisher.topic_epoch()
    }

    /// Why the topic has closed it, if it has.
    pub(crate) fn closed(&self) -> Option<CloseReason> {
        Some(self.0.close_reason()).filter(|why| *why != CloseReason::ByOwner)
    }

    /// How many of its messages are on their way.
    pub fn pending(&self) -> u64 {
        self.0.gate.count()
    }

    /// Publishes a message. It is taken, whatever this says of the next one; what becomes of it is told.
    #[inline]
    pub fn publish(&mut self, message: Publish) -> Backpressure {
        let (producer, topic) = (&self.0, &self.0.publisher);
        let Some(pending) = producer.gate.enter(1) else {
            producer.reject_closed(message);
            return Backpressure::None;
        };
        let mut load = Admitted::default();
        match producer.admit(message, &mut load) {
            Some((payload, message)) => topic.ledger.append(payload, message),
            None => producer.finish(1),
        }
        producer.backpressure(pending, &load)
    }

    /// Publishes messages in their order, as [`publish`](Self::publish) does one by one; it is cheaper. None is left in `messages`, which keeps its room.
    ///
    /// All of them are taken, whatever this says of the next one: whoever is to [wait](Backpressure::Wait) has published too many at once if there were many. More than
    /// the ledger [queues](folio_ledger::LedgerOptions::max_queued) are not stored, which closes the topic's producers.
    pub fn publish_all(&mut self, messages: &mut Vec<Publish>) -> Backpressure {
        let (producer, topic) = (&self.0, &self.0.publisher);
        let Some(pending) = producer.gate.enter(messages.len() as u64) else {
            messages.drain(..).for_each(|message| producer.reject_closed(message));
            return Backpressure::None;
        };
        let (mut load, mut answered) = (Admitted::default(), 0);
        topic.ledger.append_all(messages.drain(..).filter_map(|message| {
            let admitted = producer.admit(message, &mut load);
            answered += u64::from(admitted.is_none());
            admitted
        }));
        if answered > 0 {
            producer.finish(answered);
        }
        producer.backpressure(pending, &load)
    }

    /// Closes it; `done` is called when all that was on its way has been told.
    pub fn close(self, done: impl FnOnce() + Send + 'static) {
        Publisher::close_producer(&self.0, Some(Box::new(done)));
    }
}

/// What messages that were taken mean for the limits that producers share.
#[derive(Default)]
struct Admitted {
    entries: u32,
    messages: u32,
    bytes: usize,
    /// There are too many bytes on their way.
    is_buffer_full: bool,
}

impl ProducerState {
    /// A message comes to a producer that is closed.
    #[cold]
    fn reject_closed(&self, message: Publish) {
        self.publisher.counters.refused.add(1);
        self.complete_without_append(
            message.sequence,
            message.payload,
            Err(PublishError::Closed(self.close_reason())),
        );
    }

    /// A message for the ledger; none if it was answered at once.
    #[inline]
    fn admit(&self, message: Publish, load: &mut Admitted) -> Option<(Bytes, PendingPublish)> {
        let Publish { payload, sequence, highest_sequence, messages, is_numbered } = message;
        let bytes = payload.len();
        let next = if is_numbered { highest_sequence.max(sequence).saturating_add(1) } else { 0 };
        if let Some(told) = self.precheck(sequence, next, &payload) {
            self.complete_without_append(sequence, payload, told);
            return None;
        }
        load.entries += 1;
        load.messages = load.messages.saturating_add(messages);
        load.bytes += bytes;
        load.is_buffer_full |=
            self.publisher.limiters.buffer.as_ref().is_some_and(|budget| budget.acquire(bytes));
        // The limit on messages is below what fits.
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Some((
            payload,
            PendingPublish { producer_index: self.index, sequence, next_sequence: next, bytes, messages },
        ))
    }

    /// Whether the producer is to wait, with so many messages on their way, after these.
    #[inline]
    fn backpressure(self: &Arc<Self>, pending: u64, load: &Admitted) -> Backpressure {
        let topic = &self.publisher;
        let has_room = pending < topic.options.max_pending_messages && !load.is_buffer_full;
        if load.entries == 0 || has_room && matches!(topic.limiters.rates, [None, None]) {
            return Backpressure::None;
        }
        self.apply_limits(pending, load)
    }

    fn apply_limits(self: &Arc<Self>, pending: u64, load: &Admitted) -> Backpressure {
        let (limits, most) = (&self.publisher.limiters, self.publisher.options.max_pending_messages);
        let mut pressure = Backpressure::None;
        if pending >= most && self.gate.pause(most / 2) {
            pressure = Backpressure::Wait;
        }
        if load.is_buffer_full
            && let Some(budget) = &limits.buffer
        {
            budget.pause(self);
            pressure = Backpressure::Wait;
        }
        let waits = limits.rates.iter().flatten();
        let waits = waits.filter_map(|pace| Some((pace, pace.acquire(load.messages, load.bytes)?)));
        if let Some((pace, wait)) = waits.max_by_key(|(_, wait)| *wait) {
            RateLimiter::pause(pace, self, wait);
            pressure = Backpressure::Wait;
        }
        if pressure == Backpressure::Wait {
            self.publisher.counters.held_producers.add(1);
        }
        pressure
    }

    /// Whether a message is not to be delivered for longer than this.
    #[cold]
    fn is_delayed_beyond(&self, most: Duration, payload: &[u8]) -> bool {
        let now = self.publisher.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        let entry = folio_wire::Entry::parse_trusted(payload).ok();
        let at = entry.and_then(|entry| entry.metadata.deliver_at_ms?.try_into().ok());
        at.is_some_and(|at| Duration::from_millis(at) > now.saturating_add(most))
    }

    /// What can be said of a message without the ledger.
    #[inline]
    fn precheck(&self, sequence: u64, next: u64, payload: &[u8]) -> Option<Result<Published, PublishError>> {
        let (topic, bytes, most) = (&self.publisher, payload.len(), self.publisher.max_message_bytes);
        if bytes > most {
            topic.counters.refused.add(1);
            return Some(Err(PublishError::TooLarge { bytes, most }));
        }
        if let Some(most) = topic.options.max_delay
            && self.is_delayed_beyond(most, payload)
        {
            topic.counters.refused.add(1);
            return Some(Err(PublishError::DelayedTooLong { most }));
        }
        let sequences = self.sequences.as_ref().filter(|_| next > 0)?;
        if next == u64::MAX {
            topic.counters.refused.add(1);
            return Some(Err(PublishError::LastNumber));
        }
        match sequences.check_and_advance(sequence, next) {
            DedupStatus::New => None,
            DedupStatus::Duplicate => {
                topic.counters.duplicates.add(1);
                Some(Ok(Published::Duplicate))
            }
            DedupStatus::Unknown => {
                topic.counters.undecided.add(1);
                Some(Err(PublishError::Unknown))
            }
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        Publisher::close_producer(&self.0, None);
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("name", &self.0.name)
            .field("pending", &self.pending())
            .finish_non_exhaustive()
    }
}

/// A producer that somebody asks for.
pub(crate) struct ProducerRequest {
    pub(crate) options: ProducerOptions,
    pub(crate) listener: Arc<dyn ProducerListener>,
    pub(crate) done: folio_ledger::Done<Producer, ProducerError>,
}

impl ProducerRequest {
    pub(crate) fn new(
        options: ProducerOptions,
        receipts: impl ProducerListener,
        done: folio_ledger::Done<Producer, ProducerError>,
    ) -> Self {
        Self { options, listener: arc_dyn!(receipts => dyn ProducerListener), done }
    }
}
