//! Routes messages to partitions, resends them after a reconnection, and returns their outcomes in order.

mod outcomes;
mod router;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::security::Access;
use folio_service::service::dead_letters::SOURCE_KEY;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use tokio::time::timeout;

use self::outcomes::{OutcomeQueue, SlotId};
use self::router::Router;
use super::client::{Client, Event, OPEN_TIMEOUT, timed_out};
use super::closure::Closure;
use super::draft::DEAD_LETTER_PADDING;
use super::link::refusal_from_wire;
use super::{Caller, Draft, ProducerOptions};

/// The number of messages without an outcome, and their size, at which no more are accepted.
const MAX_PENDING: usize = 1_000;
const MAX_PENDING_BYTES: usize = 2 << 20;

/// Where a message was stored. The ledger and the entry are -1 if it was a duplicate.
#[derive(Clone, Copy)]
pub struct Stored {
    pub ledger: i64,
    pub entry: i64,
    pub partition: Option<i32>,
}

pub type Outcome = Result<Stored, Refusal>;

/// A message that a broker has not answered. It is retained so that it can be resent.
struct Pending {
    slot: SlotId,
    draft: Draft,
    memory_bytes: usize,
    /// The number of its entries in flight. Only a chunked message has several.
    unanswered_entries: usize,
    /// The first refusal of any of its chunks.
    chunk_refusal: Option<Refusal>,
    /// Whether an earlier message had the same or a higher sequence ID. `None` until it is first sent.
    is_out_of_order: Option<bool>,
}

/// The producer of one partition, or of a topic without partitions. It has the index of its channel.
#[derive(Default)]
struct Partition {
    /// `None` until the producer has been opened for the first time.
    producer_name: Option<String>,
    /// The number of earlier requests to open the producer.
    epoch: u64,
    next_sequence_id: u64,
    highest_sent_sequence_id: Option<u64>,
    unsent: VecDeque<Pending>,
    in_flight: VecDeque<Pending>,
}

impl Partition {
    /// Returns the sequence ID with which to send `pending`, and assigns the next ID if it has none.
    fn assign_sequence_id(&mut self, pending: &mut Pending) -> u64 {
        let sequence_id = *pending.draft.sequence_id.get_or_insert(self.next_sequence_id);
        self.next_sequence_id = self.next_sequence_id.max(sequence_id.saturating_add(1));

        // Only the first attempt decides, because a resent message would be compared with itself.
        if pending.is_out_of_order.is_none() {
            pending.is_out_of_order = Some(Some(sequence_id) <= self.highest_sent_sequence_id);
        }
        self.highest_sent_sequence_id = self.highest_sent_sequence_id.max(Some(sequence_id));
        sequence_id
    }
}

/// The producers of one topic. Each message has a tag of type `T`, which is returned with its outcome.
pub(super) struct Publisher<T> {
    client: Client,
    topic: TopicName,
    options: ProducerOptions,
    is_partitioned: bool,
    partitions: Vec<Partition>,
    router: Router,
    outcomes: OutcomeQueue<T>,
    /// The number of [`Pending`] messages, including messages that have timed out in flight.
    pending_count: usize,
    pending_bytes: usize,
    /// The version of the options' schema, once a producer has been open.
    schema_version: Vec<u8>,
    /// The last reason why a producer could not be opened.
    open_failure: Option<Refusal>,
}

impl<T> Publisher<T> {
    /// Connects to the server. The producer of a partition is opened for its first message.
    pub(super) async fn new(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> Result<Self, Refusal> {
        let mut client = Client::connect(caller, Access::Produce).await?;
        let count = client.partitions(&topic, options.may_create).await?;

        let mut publisher = Self {
            client,
            topic,
            router: Router::new(&options, count.max(1)),
            options,
            is_partitioned: count > 0,
            partitions: Vec::new(),
            outcomes: OutcomeQueue::new(),
            pending_count: 0,
            pending_bytes: 0,
            schema_version: Vec::new(),
            open_failure: None,
        };
        publisher.grow(count.max(1));
        Ok(publisher)
    }

    /// Opens the producers of up to `count` partitions, and waits until they are open.
    pub(super) async fn open(&mut self, count: usize) -> Result<(), Refusal> {
        let total = self.partitions.len();

        // Publishers that wait for the same name all start at partition 0. Otherwise each could hold the name on
        // a partition that another needs.
        let first = if self.options.waits_for_name { 0 } else { self.router.peek(total) };
        let indexes: Vec<_> = (0..count.min(total)).map(|offset| (first + offset) % total).collect();
        for index in &indexes {
            self.client.open(*index);
        }

        let opened = poll_fn(|context| {
            self.poll(context).map_err(|closure| Refusal::temporary(closure.reason))?;
            match self.open_failure.take() {
                Some(refusal) => Poll::Ready(Err(refusal)),
                None if indexes.iter().all(|index| self.client.is_open(*index)) => Poll::Ready(Ok(())),
                None => Poll::Pending,
            }
        });
        if let Ok(result) = timeout(OPEN_TIMEOUT, opened).await {
            return result;
        }

        let waiting = indexes.into_iter().filter(|index| !self.client.is_open(*index));
        let topics: Vec<_> = waiting.map(|index| self.client.topic(index).clone()).collect();
        let caller = Arc::clone(&self.client.caller);
        Err(caller.service().why_producers_wait(&topics).await.map_or_else(timed_out, Refusal::temporary))
    }

    /// Returns `false` while no more messages should be added.
    pub(super) fn has_capacity(&self) -> bool {
        // A message that times out in flight leaves the outcome queue, but stays pending.
        let count = self.outcomes.len().max(self.pending_count);
        count < MAX_PENDING && self.pending_bytes + self.outcomes.bytes() < MAX_PENDING_BYTES
    }

    /// Returns `true` if the outcomes of all messages have been returned.
    pub(super) fn is_empty(&self) -> bool {
        self.outcomes.len() == 0
    }

    pub(super) fn schema_version(&self) -> &[u8] {
        &self.schema_version
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.pending_bytes + self.outcomes.bytes() + self.client.unwritten_bytes()
    }

    /// Publishes a message. `tag_bytes` is the memory that `tag` holds.
    pub(super) fn send(&mut self, draft: Draft, tag: T, tag_bytes: usize) {
        let index = self.router.route(&draft, self.partitions.len());
        let pending = Pending {
            slot: self.outcomes.push(tag, tag_bytes),
            memory_bytes: draft.memory_bytes(),
            draft,
            unanswered_entries: 0,
            chunk_refusal: None,
            is_out_of_order: None,
        };

        self.pending_count += 1;
        self.pending_bytes += pending.memory_bytes;
        self.partitions[index].unsent.push_back(pending);

        self.client.open(index);
        self.transmit(index);
    }

    /// Adds a message that has already failed, so that its outcome is returned in order.
    pub(super) fn reject(&mut self, refusal: Refusal, tag: T, tag_bytes: usize) {
        let slot = self.outcomes.push(tag, tag_bytes + refusal.message.len());
        self.outcomes.complete(slot, Err(refusal));
    }

    /// Returns the outcome of the oldest message, if it has one.
    pub(super) fn take_outcome(&mut self) -> Option<(T, Outcome)> {
        self.outcomes.pop()
    }

    /// Makes all possible progress, and arranges for the task to be woken for more.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Result<(), Closure> {
        while let Poll::Ready(event) = self.client.poll_event(context, false) {
            self.on_event(event?)?;
        }

        if let Some(limit) = self.options.send_timeout
            && self.outcomes.expire(limit, context)
        {
            for index in 0..self.partitions.len() {
                self.drop_expired(index);
            }
        }

        self.client.flush(context);
        Ok(())
    }

    /// Closes the producers, after the messages in flight have been stored.
    pub(super) async fn close(&mut self) {
        self.client.close().await;
    }

    /// Adds idle producers until there are `count`.
    fn grow(&mut self, count: u32) {
        for index in (0..count).skip(self.partitions.len()) {
            let topic = if self.is_partitioned { self.topic.partition(index) } else { self.topic.clone() };
            self.client.add_channel(topic, self.options.waits_for_name);
            self.partitions.push(Partition::default());
        }
    }

    fn on_event(&mut self, event: Event) -> Result<(), Closure> {
        match event {
            Event::Routed(index) => self.request_producer(index),
            Event::Command(index, Command::ProducerSuccess(response), _) => self.on_opened(index, response),
            Event::Command(index, Command::SendReceipt(receipt), _) => {
                let id = receipt.message_id.as_ref();
                let stored = Stored {
                    ledger: id.map_or(-1, |id| id.ledger),
                    entry: id.map_or(-1, |id| id.entry),
                    partition: self.client.topic(index).parent().and_then(|(_, index)| index.try_into().ok()),
                };
                self.on_answer(index, Ok(stored));
            }
            Event::Command(index, Command::SendError(error), _) => {
                self.on_answer(index, Err(refusal_from_wire(error.error, error.message)));
            }
            Event::Lost(index) => self.on_lost(index),
            Event::Failed(index, refusal) => self.on_open_failure(index, refusal)?,
            Event::Tick if self.is_partitioned => {
                self.grow(self.client.caller.service().topics.partitions(&self.topic));
            }
            Event::Tick | Event::TopicsChanged(_) | Event::Refused(_) | Event::Command(..) => {}
        }
        Ok(())
    }

    fn on_opened(&mut self, index: usize, response: command::ProducerSuccess) {
        let partition = &mut self.partitions[index];

        // After a reconnection the numbering continues, because the messages to resend already have their IDs.
        if partition.producer_name.is_none() {
            let last = self.options.initial_sequence_id.unwrap_or(response.last_sequence_id());
            partition.next_sequence_id = last.saturating_add(1).try_into().unwrap_or(0);
        }
        partition.producer_name = Some(response.producer_name);
        self.schema_version = response.schema_version.unwrap_or_default();

        self.transmit(index);
    }

    fn on_lost(&mut self, index: usize) {
        // The messages in flight are older than the unsent messages, so they are resent first.
        let partition = &mut self.partitions[index];
        partition.in_flight.append(&mut partition.unsent);
        std::mem::swap(&mut partition.unsent, &mut partition.in_flight);

        self.drop_expired(index);
    }

    /// Fails the queued messages of a partition. Its next message tries to open the producer again.
    fn on_open_failure(&mut self, index: usize, refusal: Refusal) -> Result<(), Closure> {
        for pending in std::mem::take(&mut self.partitions[index].unsent) {
            self.complete(&pending, Err(refusal.clone()));
        }

        // If the producer was open before, the client has lost its access, which ends the session.
        let is_denied = matches!(refusal.code, ErrorCode::Authentication | ErrorCode::Authorization);
        if is_denied && self.partitions[index].producer_name.is_some() {
            return Err(refusal.into());
        }

        self.open_failure = Some(refusal);
        Ok(())
    }

    fn request_producer(&mut self, index: usize) {
        let mut metadata = Vec::new();
        if let Some(source) = self.options.dead_letters_of.clone() {
            metadata.push(message!(command::KeyValue { key: SOURCE_KEY.into(), value: source.into() }));
        }

        let partition = &mut self.partitions[index];
        let request = message!(command::Producer {
            topic: self.client.topic(index).to_string(),
            producer_id: index as u64,
            request_id: index as u64,
            // The same name lets deduplication recognize the messages that are resent.
            producer_name: partition.producer_name.clone().or_else(|| self.options.name.clone()),
            user_provided_name: Some(self.options.name.is_some()),
            epoch: Some(partition.epoch),
            encrypted: Some(!self.options.encryption_keys.is_empty()),
            schema: self.options.schema.clone(),
            metadata,
        });

        partition.epoch += 1;
        self.client.send(index, &Command::Producer(request), &[]);
    }

    /// Sends the unsent messages of a partition, if its producer is open.
    fn transmit(&mut self, index: usize) {
        let max_bytes = self.client.caller.service().limits.max_message_bytes;
        let may_chunk = self.options.dead_letters_of.is_some();
        let padding = if may_chunk { DEAD_LETTER_PADDING } else { 0 };

        while self.client.is_open(index)
            && let Some(mut pending) = self.partitions[index].unsent.pop_front()
        {
            let partition = &mut self.partitions[index];
            let sequence_id = partition.assign_sequence_id(&mut pending);
            let name = partition.producer_name.as_deref().unwrap_or_default();
            let chunk_bytes = if may_chunk { pending.draft.chunk_bytes(max_bytes) } else { None };

            match pending.draft.encode(name, sequence_id, chunk_bytes, max_bytes + padding) {
                Ok(entries) => {
                    // All chunks are resent, so the answers to an earlier attempt no longer count.
                    pending.unanswered_entries = entries.len();
                    pending.chunk_refusal = None;

                    for entry in entries {
                        let send = message!(command::Send { producer_id: index as u64, sequence_id });
                        self.client.send(index, &Command::Send(send), &entry);
                    }
                    partition.in_flight.push_back(pending);
                }
                Err(cause) => self.complete(&pending, Err(Refusal::permanent(cause))),
            }
        }
    }

    /// Applies an answer to the oldest message in flight, because a broker answers in order.
    fn on_answer(&mut self, index: usize, outcome: Outcome) {
        let in_flight = &mut self.partitions[index].in_flight;
        let Some(mut pending) = in_flight.pop_front() else { return };

        // A chunked message fails if any of its chunks does.
        let mut outcome = pending.chunk_refusal.take().map_or(outcome, Err);
        pending.unanswered_entries -= 1;
        if pending.unanswered_entries > 0 {
            pending.chunk_refusal = outcome.err();
            in_flight.push_front(pending);
            return;
        }

        // The broker drops a message that is out of order as a duplicate. Confirming it would hide its loss.
        let is_duplicate = self.topic.is_persistent && outcome.as_ref().is_ok_and(|stored| stored.ledger < 0);
        if is_duplicate && pending.is_out_of_order == Some(true) {
            let cause = "the topic has deduplication, so `sequenceId` must be higher than \
                         those of the earlier messages";
            outcome = Err(Refusal::permanent(cause));
        }
        self.complete(&pending, outcome);
    }

    fn complete(&mut self, pending: &Pending, outcome: Outcome) {
        self.release_capacity(pending);
        self.outcomes.complete(pending.slot, outcome);
    }

    fn release_capacity(&mut self, pending: &Pending) {
        self.pending_count -= 1;
        self.pending_bytes -= pending.memory_bytes;
    }

    /// Drops the unsent messages that have timed out, which are the oldest.
    ///
    /// Messages in flight must stay, because the broker's answers are matched with them by order.
    fn drop_expired(&mut self, index: usize) {
        while let Some(pending) = self.partitions[index].unsent.pop_front() {
            if self.outcomes.is_waiting(pending.slot) {
                self.partitions[index].unsent.push_front(pending);
                return;
            }
            self.release_capacity(&pending);
        }
    }
}
