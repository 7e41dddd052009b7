//! Routes messages to partitions, resends them after a reconnection, and returns their outcomes in order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::security::Access;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use tokio::time::{Instant, timeout};

use super::client::{Client, Event, OPEN_TIMEOUT, timed_out};
use super::draft::DEAD_LETTER_PADDING;
use super::link::refusal;
use super::session::Closure;
use super::{Caller, Draft, ProducerOptions, Timer};

/// The number of messages without an outcome, and their size, at which no more are accepted.
const MAX_PENDING: usize = 1_000;
const MAX_PENDING_BYTES: usize = 2 << 20;

/// How messages without a key are spread over partitions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// All go to one random partition.
    Single,
    RoundRobin,
}

/// Where a message was stored. The ledger and the entry are -1 if it was a duplicate.
#[derive(Clone, Copy)]
pub struct Stored {
    pub ledger: i64,
    pub entry: i64,
    pub partition: Option<i32>,
}

pub type Outcome = Result<Stored, Refusal>;

/// A message whose outcome has not been returned.
struct Slot<T> {
    tag: T,
    tag_bytes: usize,
    added_at: Instant,
    outcome: Option<Outcome>,
}

/// A message that a broker has not answered.
struct Pending {
    /// The number of slots that were added before its own.
    number: u64,
    draft: Draft,
    weight: usize,
    /// The number of its entries in flight. Only a chunked message has several.
    unanswered: usize,
    /// Why one of its chunks was refused.
    refusal: Option<Refusal>,
    /// Whether an earlier message had the same or a higher sequence ID. `None` until it is first sent.
    is_out_of_order: Option<bool>,
}

#[derive(Default)]
struct Partition {
    /// The producer's name, once it has been open.
    name: Option<String>,
    epoch: u64,
    next_sequence_id: u64,
    highest_sent: Option<u64>,
    unsent: VecDeque<Pending>,
    in_flight: VecDeque<Pending>,
}

/// The producers of one topic. Each message has a tag of type `T`, which is returned with its outcome.
pub struct Publisher<T> {
    client: Client,
    topic: TopicName,
    options: ProducerOptions,
    is_partitioned: bool,
    partitions: Vec<Partition>,
    /// Selects the partition of the next message without a key.
    turn: usize,
    slots: VecDeque<Slot<T>>,
    /// The number of slots that have been removed.
    returned: u64,
    /// The number of [`Pending`] messages. It includes those that have timed out in flight.
    pending: usize,
    bytes: usize,
    timer: Timer,
    /// The version of the options' schema, once a producer has been open.
    schema_version: Vec<u8>,
    /// The last reason why a producer could not be opened.
    failure: Option<Refusal>,
}

impl<T> Publisher<T> {
    /// Connects to the server. The producer of a partition is opened for its first message.
    pub async fn new(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> Result<Self, Refusal> {
        let mut client = Client::connect(caller, Access::Produce).await?;
        let count = client.partitions(&topic, options.may_create).await?;
        let turn = (RandomState::new().hash_one(()) % u64::from(count.max(1))).try_into().unwrap_or(0);
        let (partitions, slots, returned, pending, bytes, timer, schema_version, failure) =
            Default::default();
        let is_partitioned = count > 0;
        let mut publisher = Self {
            client,
            topic,
            options,
            is_partitioned,
            partitions,
            turn,
            slots,
            returned,
            pending,
            bytes,
            timer,
            schema_version,
            failure,
        };
        publisher.grow(count.max(1));
        Ok(publisher)
    }

    /// Opens the producers of `count` partitions, usually starting with the one for messages without a key.
    pub async fn open(&mut self, count: usize) -> Result<(), Refusal> {
        let total = self.partitions.len();
        // Those that wait for one name take turns at partition 0. Otherwise they could wait for each other.
        let first = if self.options.waits_for_name { 0 } else { self.turn % total };
        let indexes: Vec<_> = (0..count.min(total)).map(|offset| (first + offset) % total).collect();
        for index in &indexes {
            self.client.open(*index);
        }
        let opened = poll_fn(|context| {
            self.poll(context).map_err(|closure| Refusal::temporary(closure.reason))?;
            match self.failure.take() {
                Some(refusal) => Poll::Ready(Err(refusal)),
                None if indexes.iter().all(|index| self.client.is_open(*index)) => Poll::Ready(Ok(())),
                None => Poll::Pending,
            }
        });
        timeout(OPEN_TIMEOUT, opened).await.unwrap_or_else(|_| Err(timed_out()))
    }

    /// Returns `false` while no more messages should be added.
    pub fn has_capacity(&self) -> bool {
        self.slots.len().max(self.pending) < MAX_PENDING && self.bytes < MAX_PENDING_BYTES
    }

    /// Returns `true` if the outcomes of all messages have been returned.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn schema_version(&self) -> &[u8] {
        &self.schema_version
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes + self.client.unwritten()
    }

    /// Publishes a message. `tag_bytes` is the memory that `tag` holds.
    pub fn send(&mut self, draft: Draft, tag: T, tag_bytes: usize) {
        let (index, weight) = (self.route(&draft), draft.weight());
        let number = self.returned + self.slots.len() as u64;
        self.slots.push_back(Slot { tag, tag_bytes, added_at: Instant::now(), outcome: None });
        (self.pending, self.bytes) = (self.pending + 1, self.bytes + weight + tag_bytes);
        self.partitions[index].unsent.push_back(Pending {
            number,
            draft,
            weight,
            unanswered: 0,
            refusal: None,
            is_out_of_order: None,
        });
        self.client.open(index);
        self.transmit(index);
    }

    /// Adds a message that has already failed, so that its outcome is returned in order.
    pub(super) fn reject(&mut self, refusal: Refusal, tag: T, tag_bytes: usize) {
        self.bytes += tag_bytes + refusal.message.len();
        let tag_bytes = tag_bytes + refusal.message.len();
        self.slots.push_back(Slot { tag, tag_bytes, added_at: Instant::now(), outcome: Some(Err(refusal)) });
    }

    /// Returns the outcome of the oldest message, if it has one.
    pub fn take_outcome(&mut self) -> Option<(T, Outcome)> {
        let outcome = self.slots.front_mut()?.outcome.take()?;
        let slot = self.slots.pop_front()?;
        (self.returned, self.bytes) = (self.returned + 1, self.bytes - slot.tag_bytes);
        Some((slot.tag, outcome))
    }

    /// Makes all possible progress, and arranges for the task to be woken for more.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Result<(), Closure> {
        while let Poll::Ready(event) = self.client.poll_event(context, false) {
            self.on_event(event?)?;
        }
        if let Some(limit) = self.options.send_timeout {
            self.expire(limit, context);
        }
        self.client.flush(context);
        Ok(())
    }

    /// Closes the producers, after the messages in flight have been stored.
    pub async fn close(&mut self) {
        self.client.close().await;
    }

    fn grow(&mut self, count: u32) {
        for index in (0..count).skip(self.partitions.len()) {
            let topic = if self.is_partitioned { self.topic.partition(index) } else { self.topic.clone() };
            self.client.add(topic, self.options.waits_for_name);
            self.partitions.push(Partition::default());
        }
    }

    /// Returns the partition that Pulsar's Java client chooses.
    fn route(&mut self, draft: &Draft) -> usize {
        // Each partition deduplicates on its own, so a repeated message must reach the same one.
        if let (None, Some(sequence_id)) = (&draft.key, draft.sequence_id) {
            return (sequence_id % self.partitions.len() as u64).try_into().unwrap_or(0);
        }
        let hash = match &draft.key {
            Some(key) if self.options.uses_murmur => murmur3::murmur3_32(&mut key.as_bytes(), 0).unwrap_or(0),
            Some(key) => {
                key.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
            }
            None => {
                // Reduced, so that more partitions do not move the messages of `Routing::Single`.
                let index = self.turn % self.partitions.len();
                self.turn = index + usize::from(self.options.routing == Routing::RoundRobin);
                return index;
            }
        };
        (hash & 0x7fff_ffff) as usize % self.partitions.len()
    }

    fn on_event(&mut self, event: Event) -> Result<(), Closure> {
        match event {
            Event::Routed(index) => self.request(index),
            Event::Command(index, Command::ProducerSuccess(opened), _) => {
                let partition = &mut self.partitions[index];
                if partition.name.is_none() {
                    let last = self.options.initial_sequence_id.unwrap_or(opened.last_sequence_id());
                    partition.next_sequence_id = last.saturating_add(1).try_into().unwrap_or(0);
                }
                partition.name = Some(opened.producer_name);
                self.schema_version = opened.schema_version.unwrap_or_default();
                self.transmit(index);
            }
            Event::Command(index, Command::SendReceipt(receipt), _) => {
                let (ledger, entry) = receipt.message_id.map_or((-1, -1), |id| (id.ledger, id.entry));
                let partition =
                    self.client.topic(index).parent().and_then(|(_, index)| index.try_into().ok());
                self.answer(index, Ok(Stored { ledger, entry, partition }));
            }
            Event::Command(index, Command::SendError(error), _) => {
                self.answer(index, Err(refusal(error.error, error.message)));
            }
            Event::Lost(index) => {
                let Partition { unsent, in_flight, .. } = &mut self.partitions[index];
                in_flight.append(unsent);
                std::mem::swap(unsent, in_flight);
                self.drop_expired(index);
            }
            Event::Failed(index, refusal) => {
                for pending in std::mem::take(&mut self.partitions[index].unsent) {
                    self.settle(&pending, Err(refusal.clone()));
                }
                let is_denied = matches!(refusal.code, ErrorCode::Authentication | ErrorCode::Authorization);
                if is_denied && self.partitions[index].name.is_some() {
                    return Err(refusal.into());
                }
                self.failure = Some(refusal);
            }
            Event::Tick if self.is_partitioned => {
                self.grow(self.client.caller.service().topics.partitions(&self.topic));
            }
            Event::Tick | Event::Topics(_) | Event::Refused(_) | Event::Command(..) => {}
        }
        Ok(())
    }

    fn request(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        let request = message!(command::Producer {
            topic: self.client.topic(index).to_string(),
            producer_id: index as u64,
            request_id: index as u64,
            // The same name lets deduplication recognize the messages that are resent.
            producer_name: partition.name.clone().or_else(|| self.options.name.clone()),
            user_provided_name: Some(self.options.name.is_some()),
            epoch: Some(partition.epoch),
            encrypted: Some(!self.options.encryption_keys.is_empty()),
            schema: self.options.schema.clone(),
        });
        partition.epoch += 1;
        self.client.send(index, &Command::Producer(request), &[]);
    }

    /// Sends the unsent messages of a partition, if its producer is open.
    fn transmit(&mut self, index: usize) {
        let max_bytes = self.client.caller.service().limits.max_message_bytes;
        while self.client.is_open(index)
            && let Some(mut pending) = self.partitions[index].unsent.pop_front()
        {
            let partition = &mut self.partitions[index];
            let sequence_id = *pending.draft.sequence_id.get_or_insert(partition.next_sequence_id);
            partition.next_sequence_id = partition.next_sequence_id.max(sequence_id.saturating_add(1));
            pending.is_out_of_order.get_or_insert(Some(sequence_id) <= partition.highest_sent);
            partition.highest_sent = partition.highest_sent.max(Some(sequence_id));

            let name = partition.name.as_deref().unwrap_or_default();
            let chunk_bytes =
                if self.options.may_chunk { pending.draft.chunk_bytes(max_bytes) } else { None };
            let padding = if self.options.may_chunk { DEAD_LETTER_PADDING } else { 0 };
            match pending.draft.encode(name, sequence_id, chunk_bytes, max_bytes + padding) {
                Ok(entries) => {
                    pending.unanswered = entries.len();
                    pending.refusal = None;
                    for entry in entries {
                        let send = message!(command::Send { producer_id: index as u64, sequence_id });
                        self.client.send(index, &Command::Send(send), &entry);
                    }
                    partition.in_flight.push_back(pending);
                }
                Err(cause) => self.settle(&pending, Err(Refusal::permanent(cause))),
            }
        }
    }

    /// Applies an answer to the oldest message in flight, because a broker answers in order.
    fn answer(&mut self, index: usize, outcome: Outcome) {
        let in_flight = &mut self.partitions[index].in_flight;
        let Some(mut pending) = in_flight.pop_front() else { return };
        let mut outcome = pending.refusal.take().map_or(outcome, Err);

        pending.unanswered -= 1;
        if pending.unanswered > 0 {
            pending.refusal = outcome.err();
            return in_flight.push_front(pending);
        }

        // The broker has taken it for a copy of another message, so confirming it would hide its loss.
        let is_duplicate = self.topic.is_persistent && outcome.as_ref().is_ok_and(|stored| stored.ledger < 0);
        if is_duplicate && pending.is_out_of_order == Some(true) {
            let cause = "the topic has deduplication, so `sequenceId` must be higher than those of the earlier messages";
            outcome = Err(Refusal::permanent(cause));
        }
        self.settle(&pending, outcome);
    }

    /// Returns the slot of `pending`, unless that has timed out.
    fn slot(&mut self, pending: &Pending) -> Option<&mut Slot<T>> {
        let slot = self.slots.get_mut(pending.number.checked_sub(self.returned)?.try_into().ok()?);
        slot.filter(|slot| slot.outcome.is_none())
    }

    fn settle(&mut self, pending: &Pending, outcome: Outcome) {
        (self.pending, self.bytes) = (self.pending - 1, self.bytes - pending.weight);
        if let Some(slot) = self.slot(pending) {
            slot.outcome = Some(outcome);
        }
    }

    /// Fails the messages that have waited for `limit`. Those in flight may still be stored.
    fn expire(&mut self, limit: Duration, context: &mut Context<'_>) {
        let mut has_expired = false;
        for slot in self.slots.iter_mut().filter(|slot| slot.outcome.is_none()) {
            if !self.timer.has_passed(slot.added_at + limit, context) {
                break;
            }
            let cause =
                format!("the message was not confirmed within {} ms, but may be stored", limit.as_millis());
            (slot.outcome, has_expired) = (Some(Err(Refusal::temporary(cause))), true);
        }
        (0..self.partitions.len()).filter(|_| has_expired).for_each(|index| self.drop_expired(index));
    }

    /// Drops the unsent messages that have timed out, which are the oldest.
    fn drop_expired(&mut self, index: usize) {
        while let Some(pending) = self.partitions[index].unsent.pop_front() {
            if self.slot(&pending).is_some() {
                return self.partitions[index].unsent.push_front(pending);
            }
            (self.pending, self.bytes) = (self.pending - 1, self.bytes - pending.weight);
        }
    }
}
