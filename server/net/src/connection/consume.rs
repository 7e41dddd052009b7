//! Delivers messages to consumers, and handles their permits and redelivery requests.

pub(super) mod acks;
pub(super) mod dialect;
pub(super) mod lone_index;
pub(super) mod parts;

use std::sync::Arc;

use folio_broker::{Batch, CloseReason, Consumer, Message, WriteStatus};
use folio_service::stats::type_name;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, SubscriptionType};
use folio_wire::{Entry, message};

use super::Connection;
use super::mailbox::{ConsumerEvent, Delivery, Event, Key, Mailbox};
use super::output::Output;
use super::position::{MAX_BATCH_MESSAGES, message_id, position};
use super::subscribe::OpenConsumer;

/// An estimate of the bytes that a `MESSAGE` frame adds to its entry.
const FRAME_OVERHEAD: usize = 32;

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
        let Batch { messages, permits, epoch, redeliveries, ack_sets, needs_flush, .. } = batch;
        #[expect(
            clippy::drain_collect,
            reason = "the dispatcher reuses its vector, which may be much larger"
        )]
        let (messages, redeliveries): (Vec<_>, _) = (messages.drain(..).collect(), redeliveries.to_vec());
        let is_congested = self.mailbox.post_with(frame_bytes(&messages), |is_congested| {
            let is_paused = is_congested || needs_flush;
            let delivery = Delivery {
                messages,
                redeliveries,
                ack_sets: ack_sets.into(),
                permits,
                epoch,
                is_paused,
                needs_flush,
            };
            Event::Consumer(self.key, ConsumerEvent::Delivered(delivery))
        });
        if is_congested || needs_flush { WriteStatus::Later } else { WriteStatus::On }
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

/// Returns the number of messages in `entry`, or `None` if it is not a batch.
fn batch_size(entry: &Message) -> Option<u32> {
    Entry::parse_trusted(&entry.payload).ok()?.metadata.messages_in_batch
}

fn message_count(entry: &Message) -> u32 {
    Entry::parse_trusted(&entry.payload).map_or(1, |entry| entry.metadata.messages())
}

impl Delivery {
    /// Returns the number of messages that use no permits, because they are acknowledged, held or removed.
    pub(super) fn skipped_messages(&self) -> u64 {
        let total: u64 = self.messages.iter().map(|entry| u64::from(message_count(entry))).sum();
        total.saturating_sub(self.permits.into())
    }

    /// Removes the entry at `index`, and returns the permits that it has used.
    pub(super) fn remove(&mut self, index: usize) -> u32 {
        let mut permits = message_count(&self.messages.remove(index));
        if index < self.redeliveries.len() {
            self.redeliveries.remove(index);
        }

        if index < self.ack_sets.len() {
            let mut ack_sets = std::mem::take(&mut self.ack_sets).into_vec();
            let ack_set = ack_sets.remove(index);
            self.ack_sets = ack_sets.into();
            if !ack_set.is_empty() {
                permits = ack_set.iter().map(|word| word.count_ones()).sum();
            }
        }

        permits = permits.min(self.permits);
        self.permits -= permits;
        permits
    }
}

impl OpenConsumer {
    /// Appends a `MESSAGE` frame for each entry of `delivery`.
    pub(super) fn write(&mut self, consumer_id: u64, delivery: &Delivery, output: &mut Output) {
        // A client drops messages with an old epoch, which only these types then deliver again.
        let is_ordered = matches!(self.source.kind, SubscriptionType::Exclusive | SubscriptionType::Failover);
        let consumer_epoch = self.epoch.filter(|_| is_ordered).map(|_| delivery.epoch);
        output.reserve(
            delivery.messages.iter().map(|entry| Output::copied_bytes(&entry.payload) + FRAME_OVERHEAD).sum(),
        );
        prefetch(&delivery.messages);
        let shown = self.shown_positions();
        for (index, entry) in delivery.messages.iter().enumerate() {
            let mut id = message_id(shown(entry.position));
            id.partition = self.source.partition;
            if self.echoes_batch_size {
                id.batch_size = batch_size(entry).map(u32::cast_signed);
            }
            let command = Command::Message(message!(command::Message {
                consumer_id,
                message_id: id,
                redelivery_count: delivery.redeliveries.get(index).copied().filter(|count| *count > 0),
                ack_set: delivery.ack_sets.get(index).cloned().unwrap_or_default(),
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

    /// Records the batches of `delivery` that omit messages, which a Go client may name in its transactions.
    #[cold]
    pub(super) fn record_omissions(&mut self, delivery: &Delivery) {
        for (entry, ack_set) in delivery.messages.iter().zip(&delivery.ack_sets) {
            let size = message_count(entry);
            if !ack_set.is_empty() && size <= MAX_BATCH_MESSAGES {
                self.deliveries.get_or_insert_default().lock().record_omissions(
                    entry.position,
                    ack_set,
                    size,
                );
            }
        }
    }

    /// Flushes the subscription, and then posts `delivery` again. After a failure, the client must reconnect.
    #[cold]
    pub(super) fn deliver_after_flush(&self, mut delivery: Delivery, callbacks: Callbacks) {
        delivery.needs_flush = false;
        self.handle.subscription().flush().on_complete(move |flushed| {
            callbacks.post(if flushed.is_ok() {
                ConsumerEvent::Delivered(delivery)
            } else {
                ConsumerEvent::Closed { by_seek: false }
            });
        });
    }
}

impl Connection {
    pub(super) fn on_flow(&mut self, flow: &command::Flow) {
        if let Ok(consumer) = self.consumer(flow.consumer_id) {
            consumer.stats.record_flow();
            if consumer.deliveries.as_ref().is_some_and(|deliveries| deliveries.lock().is_stopped()) {
                return;
            }

            let unearned = u32::try_from(consumer.unearned_permits).unwrap_or(u32::MAX).min(flow.permits);
            consumer.unearned_permits -= u64::from(unearned);
            consumer.handle.flow(flow.permits - unearned);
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
        consumer.return_withheld_permits();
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
                response.redelivery_rate_bits = Some(own.traffic.redelivery_rate.to_bits());
                response.is_blocked = Some(own.is_blocked);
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
