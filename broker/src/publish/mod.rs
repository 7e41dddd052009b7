//! Producers: who may publish to a topic, and what becomes of their messages.

mod dedup;
mod limits;
mod outcome;
mod roster;
mod seats;
mod told;

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_sync::atomic::{AtomicU8, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, arc_dyn};

use self::dedup::{Sequences, Verdict};
use self::outcome::Nobody;
use crate::error::{Closed, ProducerError, PublishError};
use crate::topic::Shared;
use crate::util::gate::{Gate, Left};

pub(crate) use self::dedup::Dedup;
pub(crate) use self::limits::{Budget, Pace};
pub use self::outcome::{Pressure, Published, Receipts};
pub(crate) use self::roster::Roster;
pub(crate) use self::seats::Seats;
pub(crate) use self::told::Told;
pub use self::told::{OnItsWay, Stored};

/// Who else may publish while a producer does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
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
    pub access: Access,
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
    /// What is stored: an entry of [`folio_wire`] with the same numbers, unless the topic has other [contents](crate::Contents).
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
pub(crate) struct Core {
    gate: Gate,
    seat: u32,
    topic: Arc<Shared>,
    receipts: Arc<dyn Receipts>,
    sequences: Option<Arc<Sequences>>,
    /// Why it is closed, once it is.
    why: AtomicU8,
    access: Access,
    epoch: u64,
    pub(crate) name: String,
}

impl Core {
    /// Closes it, under the lock of the roster; whether messages are on their way, or none if it was closed before.
    fn close(&self, why: Closed) -> Option<bool> {
        // Relaxed: published by the gate. The first reason stays, since only one closes at a time.
        if self.why() == Closed::ByOwner {
            self.why.store(why as u8, Ordering::Relaxed);
        }
        self.gate.close()
    }

    fn why(&self) -> Closed {
        // Relaxed: as above.
        Closed::ALL.get(usize::from(self.why.load(Ordering::Relaxed))).copied().unwrap_or(Closed::ByOwner)
    }

    /// How many messages are on their way.
    pub(crate) fn pending(&self) -> u64 {
        self.gate.count()
    }

    /// Tells of a message that does not go to the ledger.
    fn tell(&self, sequence: u64, payload: Bytes, told: Result<Published, PublishError>) {
        contained(|| self.receipts.published(sequence, told, self.topic.clock.coarse()));
        // Its destructor may be of a user's own making: the messages beside it are still to be counted and told.
        contained(|| drop(payload));
    }

    fn tell_closed(&self, why: Closed) {
        contained(|| self.receipts.closed(why));
    }

    fn resume(&self) {
        contained(|| self.receipts.resumed());
    }

    /// So many messages are not on their way any more.
    #[inline]
    fn left(self: &Arc<Self>, messages: u64) {
        let left = self.gate.leave(messages, self.topic.options.max_pending_messages / 2);
        if left.resumes || left.drained {
            self.follow(left);
        }
    }

    #[cold]
    fn follow(self: &Arc<Self>, left: Left) {
        if left.resumes {
            self.resume();
        }
        if left.drained {
            Shared::drained(&self.topic, self);
        }
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        // Their destructor may panic, and several producers may go at once, or as another panic passes: that would end the process.
        let receipts = std::mem::replace(&mut self.receipts, arc_dyn!(Nobody => dyn Receipts));
        contained(|| drop(receipts));
    }
}

/// Publishes messages to a topic.
///
/// Messages are stored in the order in which they are published; what becomes of each is told to its [`Receipts`]. When a message of the topic is not stored, all producers are closed, so
/// that nothing comes behind what is missing: whoever makes his producer again, and publishes again what was not told to be stored, has all of it in order.
///
/// Dropping it closes it. What is on its way is stored.
pub struct Producer(Arc<Core>);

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
        self.0.topic.topic_epoch()
    }

    /// Why the topic has closed it, if it has.
    pub(crate) fn closed(&self) -> Option<Closed> {
        Some(self.0.why()).filter(|why| *why != Closed::ByOwner)
    }

    /// How many of its messages are on their way.
    pub fn pending(&self) -> u64 {
        self.0.gate.count()
    }

    /// Publishes a message. It is taken, whatever this says of the next one; what becomes of it is told.
    #[inline]
    pub fn publish(&mut self, message: Publish) -> Pressure {
        let (producer, topic) = (&self.0, &self.0.topic);
        let Some(pending) = producer.gate.enter(1) else {
            producer.refuse(message);
            return Pressure::None;
        };
        let mut load = Load::default();
        match producer.admit(message, &mut load) {
            Some((payload, message)) => topic.ledger.append(payload, message),
            None => producer.left(1),
        }
        producer.weigh(pending, &load)
    }

    /// Publishes messages in their order, as [`publish`](Self::publish) does one by one; it is cheaper. None is left in `messages`, which keeps its room.
    ///
    /// All of them are taken, whatever this says of the next one: whoever is to [wait](Pressure::Wait) has published too many at once if there were many. More than
    /// the ledger [queues](folio_ledger::LedgerOptions::max_queued) are not stored, which closes the topic's producers.
    pub fn publish_all(&mut self, messages: &mut Vec<Publish>) -> Pressure {
        let (producer, topic) = (&self.0, &self.0.topic);
        let Some(pending) = producer.gate.enter(messages.len() as u64) else {
            messages.drain(..).for_each(|message| producer.refuse(message));
            return Pressure::None;
        };
        let (mut load, mut answered) = (Load::default(), 0);
        topic.ledger.append_all(messages.drain(..).filter_map(|message| {
            let admitted = producer.admit(message, &mut load);
            answered += u64::from(admitted.is_none());
            admitted
        }));
        if answered > 0 {
            producer.left(answered);
        }
        producer.weigh(pending, &load)
    }

    /// Closes it; `done` is called when all that was on its way has been told.
    pub fn close(self, done: impl FnOnce() + Send + 'static) {
        Shared::close_producer(&self.0, Some(Box::new(done)));
    }
}

/// What messages that were taken mean for the limits that producers share.
#[derive(Default)]
struct Load {
    entries: u32,
    messages: u32,
    bytes: usize,
    /// There are too many bytes on their way.
    is_too_much: bool,
}

impl Core {
    /// A message comes to a producer that is closed.
    #[cold]
    fn refuse(&self, message: Publish) {
        self.topic.counts.refused.add(1);
        self.tell(message.sequence, message.payload, Err(PublishError::Closed(self.why())));
    }

    /// A message for the ledger; none if it was answered at once.
    #[inline]
    fn admit(&self, message: Publish, load: &mut Load) -> Option<(Bytes, OnItsWay)> {
        let Publish { payload, sequence, highest_sequence, messages, is_numbered } = message;
        let bytes = payload.len();
        let next = if is_numbered { highest_sequence.max(sequence).saturating_add(1) } else { 0 };
        if let Some(told) = self.answer_at_once(sequence, next, &payload) {
            self.tell(sequence, payload, told);
            return None;
        }
        load.entries += 1;
        load.messages = load.messages.saturating_add(messages);
        load.bytes += bytes;
        load.is_too_much |= self.topic.limits.budget.as_ref().is_some_and(|budget| budget.take(bytes));
        // The limit on messages is below what fits.
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Some((payload, OnItsWay { seat: self.seat, sequence, next, bytes, messages }))
    }

    /// Whether the producer is to wait, with so many messages on their way, after these.
    #[inline]
    fn weigh(self: &Arc<Self>, pending: u64, load: &Load) -> Pressure {
        let topic = &self.topic;
        let has_room = pending < topic.options.max_pending_messages && !load.is_too_much;
        if load.entries == 0 || has_room && matches!(topic.limits.paces, [None, None]) {
            return Pressure::None;
        }
        self.hold(pending, load)
    }

    fn hold(self: &Arc<Self>, pending: u64, load: &Load) -> Pressure {
        let (limits, most) = (&self.topic.limits, self.topic.options.max_pending_messages);
        let mut pressure = Pressure::None;
        if pending >= most && self.gate.hold(most / 2) {
            pressure = Pressure::Wait;
        }
        if load.is_too_much
            && let Some(budget) = &limits.budget
        {
            budget.hold(self);
            pressure = Pressure::Wait;
        }
        let waits = limits.paces.iter().flatten();
        let waits = waits.filter_map(|pace| Some((pace, pace.take(load.messages, load.bytes)?)));
        if let Some((pace, wait)) = waits.max_by_key(|(_, wait)| *wait) {
            Pace::hold(pace, self, wait);
            pressure = Pressure::Wait;
        }
        if pressure == Pressure::Wait {
            self.topic.counts.held_producers.add(1);
        }
        pressure
    }

    /// Whether a message is not to be delivered for longer than this.
    #[cold]
    fn is_delayed_beyond(&self, most: Duration, payload: &[u8]) -> bool {
        let now = self.topic.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        let entry = folio_wire::Entry::parse_trusted(payload).ok();
        let at = entry.and_then(|entry| entry.metadata.deliver_at_ms?.try_into().ok());
        at.is_some_and(|at| Duration::from_millis(at) > now.saturating_add(most))
    }

    /// What can be said of a message without the ledger.
    #[inline]
    fn answer_at_once(
        &self,
        sequence: u64,
        next: u64,
        payload: &[u8],
    ) -> Option<Result<Published, PublishError>> {
        let (topic, bytes, most) = (&self.topic, payload.len(), self.topic.max_message_bytes);
        if bytes > most {
            topic.counts.refused.add(1);
            return Some(Err(PublishError::TooLarge { bytes, most }));
        }
        if let Some(most) = topic.options.max_delay
            && self.is_delayed_beyond(most, payload)
        {
            topic.counts.refused.add(1);
            return Some(Err(PublishError::DelayedTooLong { most }));
        }
        let sequences = self.sequences.as_ref().filter(|_| next > 0)?;
        if next == u64::MAX {
            topic.counts.refused.add(1);
            return Some(Err(PublishError::LastNumber));
        }
        match sequences.judge(sequence, next) {
            Verdict::New => None,
            Verdict::Duplicate => {
                topic.counts.duplicates.add(1);
                Some(Ok(Published::Duplicate))
            }
            Verdict::Unknown => {
                topic.counts.undecided.add(1);
                Some(Err(PublishError::Unknown))
            }
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        Shared::close_producer(&self.0, None);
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
pub(crate) struct Wanted {
    pub(crate) options: ProducerOptions,
    pub(crate) receipts: Arc<dyn Receipts>,
    pub(crate) done: folio_ledger::Done<Producer, ProducerError>,
}

impl Wanted {
    pub(crate) fn new(
        options: ProducerOptions,
        receipts: impl Receipts,
        done: folio_ledger::Done<Producer, ProducerError>,
    ) -> Self {
        Self { options, receipts: arc_dyn!(receipts => dyn Receipts), done }
    }
}
