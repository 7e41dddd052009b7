//! Handles entries that exceed the announced message size, for example because that limit has been lowered since.
//!
//! A client that is known to discard or refuse such an entry does not receive it. Nor does it receive later entries,
//! because a cumulative acknowledgement would cover the withheld one. They all stay pending in the broker, and are
//! redelivered when the consumer closes. Any other client receives the entry, and may well accept it.

use folio_broker::Message;
use folio_service::limits::Limits;

use super::Connection;
use super::consume::dialect;
use super::mailbox::{ConsumerEvent, Delivery, Event};
use super::subscribe::OpenConsumer;

impl OpenConsumer {
    /// Ends `delivery` before the first entry that the client cannot receive, and reports oversized entries.
    #[inline]
    pub(super) fn withhold_oversized(&mut self, delivery: &mut Delivery, limits: &Limits) {
        let is_large = |entry: &Message| entry.payload.len() > limits.max_message_bytes;
        if self.stats.is_withholding()
            || !delivery.ack_sets.is_empty()
            || delivery.messages.iter().any(is_large)
        {
            self.check_sizes(delivery, limits);
        }
    }

    #[cold]
    fn check_sizes(&mut self, delivery: &mut Delivery, limits: &Limits) {
        if self.stats.is_withholding() {
            return delivery.truncate(0);
        }

        let is_refused = |index: &usize| {
            let words = delivery.ack_sets.get(*index).map_or(0, Vec::len);
            !self.limits.beside_ack_set(words).allow(&delivery.messages[*index].payload)
        };
        // A non-persistent topic delivers at most once, so nothing would end the stall.
        if self.source.is_persistent
            && let Some(index) = (0..delivery.messages.len()).find(is_refused)
        {
            let entry = &delivery.messages[index];
            if self.stats.note_withheld(entry.position, entry.payload.len()) {
                self.warn(entry, "its consumer cannot receive it; raise the setting or skip the message");
            }
            return delivery.truncate(index);
        }

        let exceeds_frame = |entry: &&Message| entry.payload.len() > dialect::max_entry_bytes(limits);
        if !self.has_logged_oversized
            && let Some(entry) = delivery.messages.iter().find(exceeds_frame)
        {
            self.has_logged_oversized = true;

            // A client that refuses the frame reconnects several times a second, which must not flood the log.
            if self.stats.note_oversized(entry.position, entry.payload.len()) {
                self.warn(entry, "raise the setting if its consumer keeps reconnecting");
            }
        }
    }

    fn warn(&self, entry: &Message, advice: &str) {
        tracing::warn!(
            topic = self.source.topic.name(),
            subscription = self.source.name,
            position = %entry.position,
            bytes = entry.payload.len(),
            "a stored message exceeds `maxMessageSize`; {advice}"
        );
    }
}

impl Connection {
    /// Closes the consumers whose withheld entry has been skipped or has expired, so that they receive the later ones.
    pub(super) fn release_withholding_consumers(&self) {
        for slot in self.consumers.values() {
            if slot.open(slot.key).is_some_and(|consumer| consumer.stats.is_withheld_entry_gone()) {
                self.mailbox.post(Event::Consumer(slot.key, ConsumerEvent::Closed { by_seek: false }));
            }
        }
    }

    /// Closes the consumer `id` if an entry is withheld from it, because it would receive no redelivery either.
    pub(super) fn close_if_withholding(&self, id: u64) {
        if let Some(slot) = self.consumers.get(&id)
            && slot.open(slot.key).is_some_and(|consumer| consumer.stats.is_withholding())
        {
            self.mailbox.post(Event::Consumer(slot.key, ConsumerEvent::Closed { by_seek: false }));
        }
    }
}
