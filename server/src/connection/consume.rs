//! Delivers messages to consumers, and handles their permits, acknowledgements and redelivery requests.

use std::sync::Arc;

use folio_broker::ledger::CursorError;
use folio_broker::{AckError, Batch, CloseReason, Consumer, ConsumerHandle, Message, Position, WriteStatus};
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, SubscriptionType};
use folio_wire::{Entry, message};

use super::Connection;
use super::mailbox::{ConsumerEvent, Delivery, Event, Key, Mailbox};
use super::output::Output;
use super::position::{MAX_BATCH_MESSAGES, check_ack_set, message_id, position};
use super::subscribe::OpenConsumer;
use crate::refusal::Refusal;
use crate::stats::type_name;

/// An estimate of the bytes that a `MESSAGE` frame adds to its entry.
const FRAME_OVERHEAD: usize = 32;
/// The length of the ack sets that are always stored. It covers the batches of clients with default settings.
const SMALL_ACK_SET_WORDS: usize = 16;
/// The total size of a subscription's ack sets at which further large ones are refused.
const MAX_ACK_SET_BYTES: usize = 1 << 20;

/// Passes the broker's callbacks for one consumer to its connection.
pub(super) struct Callbacks {
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) key: Key,
}

impl Callbacks {
    fn post(&self, event: ConsumerEvent) {
        self.mailbox.post(Event::Consumer(self.key, event));
    }
}

fn frame_bytes(messages: &[Message]) -> usize {
    messages.iter().map(|message| message.payload.len() + FRAME_OVERHEAD).sum()
}

/// Reads a byte from each cache line of the payloads that will be copied.
///
/// Another thread wrote them some time ago. In this short loop their cache misses overlap, which they would not
/// if a frame were encoded between each two.
fn prefetch(messages: &[Message]) {
    let mut sum = 0;
    for Message { payload, .. } in messages {
        let copied = &payload[..Output::copied_bytes(payload)];
        sum ^= copied.chunks(64).fold(copied.last().map_or(0, |byte| *byte), |sum, line| sum ^ line[0]);
    }
    std::hint::black_box(sum);
}

impl Consumer for Callbacks {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        let Batch { messages, permits, epoch, redeliveries, ack_sets, .. } = batch;
        #[expect(
            clippy::drain_collect,
            reason = "the dispatcher reuses its vector, which may be much larger"
        )]
        let (messages, redeliveries): (Vec<_>, _) = (messages.drain(..).collect(), redeliveries.to_vec());
        let is_paused = self.mailbox.post_with(frame_bytes(&messages), |is_paused| {
            let delivery =
                Delivery { messages, redeliveries, ack_sets: ack_sets.into(), permits, epoch, is_paused };
            Event::Consumer(self.key, ConsumerEvent::Delivered(delivery))
        });
        if is_paused { WriteStatus::Later } else { WriteStatus::On }
    }

    fn active(&self, is_active: bool) {
        self.post(ConsumerEvent::Active(is_active));
    }

    fn finished(&self) {
        self.post(ConsumerEvent::Finished);
    }

    fn closed(&self, reason: CloseReason) {
        self.post(ConsumerEvent::Closed { by_seek: reason == CloseReason::Moved });
    }

    fn is_alive(&self) -> bool {
        self.mailbox.probe()
    }
}

impl Delivery {
    /// Returns the number of messages that use no permits, because they are acknowledged or removed.
    pub(super) fn skipped_messages(&self) -> u64 {
        let count = |message: &Message| {
            Entry::parse_trusted(&message.payload).map_or(1, |entry| u64::from(entry.metadata.messages()))
        };
        self.messages.iter().map(count).sum::<u64>().saturating_sub(self.permits.into())
    }
}

impl OpenConsumer {
    /// Appends a `MESSAGE` frame for each entry of `delivery`.
    pub(super) fn write(&mut self, consumer_id: u64, delivery: &Delivery, output: &mut Output) {
        let has_ack_sets = self.handle.subscription().ack_set_bytes() > 0 && delivery.skipped_messages() > 0;
        // A client drops messages with an old epoch, which only these types then deliver again.
        let is_ordered = matches!(self.source.kind, SubscriptionType::Exclusive | SubscriptionType::Failover);
        let consumer_epoch = self.epoch.filter(|_| is_ordered).map(|_| delivery.epoch);
        output.reserve(
            delivery.messages.iter().map(|entry| Output::copied_bytes(&entry.payload) + FRAME_OVERHEAD).sum(),
        );
        prefetch(&delivery.messages);
        for (index, entry) in delivery.messages.iter().enumerate() {
            let mut id = message_id(entry.position);
            id.partition = self.source.partition;
            let stored = || has_ack_sets.then(|| self.handle.ack_set(entry.position)).flatten();
            let ack_set = delivery.ack_sets.get(index).cloned().or_else(stored);
            // A snapshot's ack set leaves out removed messages, which no transaction holds.
            let delivered = ack_set.as_deref().filter(|_| delivery.ack_sets.is_empty());
            if delivered.is_some() || !self.omitted.is_empty() {
                self.record_omitted(entry, delivered);
            }
            let command = Command::Message(message!(command::Message {
                consumer_id,
                message_id: id,
                redelivery_count: delivery.redeliveries.get(index).copied().filter(|count| *count > 0),
                ack_set: ack_set.unwrap_or_default(),
                consumer_epoch,
            }));
            output.push_message(|out| command.encode_frame(entry.payload.len(), out), &entry.payload);
        }
        let bytes = delivery.messages.iter().map(|entry| entry.payload.len() as u64).sum();
        self.stats.record(delivery.permits.into(), bytes);
        if !self.source.is_persistent {
            // A non-persistent topic delivers at most once. This fails only if the consumer is closed.
            let positions: Vec<_> = delivery.messages.iter().map(|entry| entry.position).collect();
            let _acknowledged = self.handle.acknowledge(positions);
        }
    }

    #[cold]
    fn record_omitted(&mut self, entry: &Message, ack_set: Option<&[u64]>) {
        let size = || Entry::parse_trusted(&entry.payload).ok()?.metadata.messages_in_batch;
        match ack_set.and_then(|ack_set| Some((ack_set, size().filter(|size| *size <= MAX_BATCH_MESSAGES)?)))
        {
            Some((ack_set, size)) => self.omitted.insert(entry.position, ack_set, size),
            None => drop(self.omitted.remove(entry.position)),
        }
    }
}

/// Ignores the error for an ID that is not an entry of the topic, as Pulsar does.
fn ignore_missing<T>(result: Result<T, AckError>) -> Result<(), Refusal> {
    match result {
        Ok(_) | Err(AckError::Cursor(CursorError::NoSuchEntry(_))) => Ok(()),
        Err(error @ AckError::Shared) => Err(Refusal::permanent(error)),
        Err(error) => Err(Refusal::temporary(error)),
    }
}

/// Stores an ack set, unless it is large and would add to a total that has reached its limit.
///
/// Clients acknowledge the whole entry with its last message, so a refusal delays no acknowledgement beyond that.
fn acknowledge_indexes(handle: &ConsumerHandle, position: Position, ack_set: &[u64]) -> Result<(), Refusal> {
    check_ack_set(ack_set)?;
    // A later ack set of an entry can only shorten the stored one.
    if ack_set.iter().skip(SMALL_ACK_SET_WORDS).any(|word| *word != 0)
        && handle.subscription().ack_set_bytes() >= MAX_ACK_SET_BYTES
        && handle.ack_set(position).is_none()
    {
        return Err(Refusal::temporary(format!(
            "the subscription has reached its limit of {MAX_ACK_SET_BYTES} bytes of ack sets; \
             acknowledge whole batches"
        )));
    }
    ignore_missing(handle.acknowledge_batch_indexes(position, ack_set))
}

/// Applies as much of `ack` as possible, and returns the first error.
fn acknowledge(consumer: &mut OpenConsumer, ack: &command::Ack) -> Result<(), Refusal> {
    let OpenConsumer { handle, omitted, .. } = consumer;
    let (mut whole, mut result) = (Vec::with_capacity(ack.message_ids.len()), Ok(()));
    for id in &ack.message_ids {
        let position = position(id);
        if !omitted.is_empty()
            && !ack.is_cumulative
            && let Some(ack_set) = omitted.spare(position, &id.ack_set)
        {
            result = result.and(acknowledge_indexes(handle, position, &ack_set));
        } else if id.ack_set.is_empty() && ack.is_cumulative {
            ignore_missing(handle.acknowledge_up_to(position))?;
        } else if id.ack_set.is_empty() {
            whole.push(position);
        } else {
            if ack.is_cumulative {
                ignore_missing(handle.acknowledge_before(position))?;
            }
            result = result.and(acknowledge_indexes(handle, position, &id.ack_set));
        }
    }
    if whole.is_empty() || handle.acknowledge(&whole).is_ok() {
        return result;
    }
    // One unknown ID fails the whole list.
    result.and(whole.iter().try_for_each(|position| ignore_missing(handle.acknowledge([*position]))))
}

pub(super) fn ack_response(ack: &command::Ack, refusal: Option<Refusal>) -> Command {
    Command::AckResponse(message!(command::AckResponse {
        consumer_id: ack.consumer_id,
        request_id: ack.request_id,
        error: refusal.as_ref().map(|refusal| refusal.code.into()),
        message: refusal.map(|refusal| refusal.message),
    }))
}

impl Connection {
    pub(super) fn on_flow(&mut self, flow: &command::Flow) {
        if let Ok(consumer) = self.consumer(flow.consumer_id) {
            consumer.stats.record_flow();
            let unearned = u32::try_from(consumer.unearned_permits).unwrap_or(u32::MAX).min(flow.permits);
            consumer.unearned_permits -= u64::from(unearned);
            consumer.handle.flow(flow.permits - unearned);
        }
    }

    pub(super) fn on_ack(&mut self, ack: &command::Ack) {
        let result = self.consumer(ack.consumer_id).and_then(|consumer| acknowledge(consumer, ack));
        if ack.request_id.is_some() {
            self.output.push(&ack_response(ack, result.err()));
        }
    }

    pub(super) fn on_redeliver(&mut self, request: &command::Redeliver) {
        let Ok(consumer) = self.consumer(request.consumer_id) else { return };
        if request.message_ids.is_empty() {
            consumer.epoch = consumer.epoch.max(request.consumer_epoch);
            consumer.handle.redeliver(consumer.epoch.unwrap_or(0));
        } else {
            consumer.handle.redeliver_only(request.message_ids.iter().map(position).collect::<Vec<_>>());
        }
    }

    /// Lets the dispatchers that wait for this connection's output deliver again.
    pub(super) fn resume_consumers(&mut self) {
        for key in self.paused_consumers.drain(..) {
            if let Some(consumer) = self.consumers.get(&key.id).and_then(|slot| slot.open(key)) {
                consumer.handle.written();
            }
        }
    }

    pub(super) fn consumer_stats(&mut self, request: &command::ConsumerStats) -> Command {
        let mut response = message!(command::ConsumerStatsResponse { request_id: request.request_id });
        match self.consumer(request.consumer_id) {
            Ok(consumer) => {
                let own = consumer.stats.snapshot();
                response.consumer_name = Some(own.name);
                response.message_rate_bits = Some(own.traffic.message_rate.to_bits());
                response.byte_rate_bits = Some(own.traffic.byte_rate.to_bits());
                response.permits = Some(own.permits.try_into().unwrap_or(0));
                response.unacked_messages = Some(own.unacked);
                response.address = Some(own.peer.address());
                response.connected_since = Some(own.peer.connected_since());
                response.backlog = Some(consumer.handle.subscription().statistics().backlog);
                response.subscription_type = Some(type_name(consumer.source.kind).to_owned());
            }
            Err(refusal) => {
                (response.error, response.message) = (Some(refusal.code.into()), Some(refusal.message));
            }
        }
        Command::ConsumerStatsResponse(response)
    }
}
