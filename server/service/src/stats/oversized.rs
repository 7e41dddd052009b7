//! Explains the stall of a subscription at an entry that exceeds `maxMessageSize`.
//!
//! The server withholds the entry from the clients that are known to apply the announced limit to deliveries. Another
//! client may accept it, or may close its connection without a word. So an entry that has been sent is reported only
//! once its consumer has left without acknowledging it.
//!
//! Announcing a higher limit would not do: producers cut their chunks to that size.

use folio_broker::{ConsumerHandle, Position};

use super::registry::SubscriptionEntry;
use super::stalls::Stall;
use crate::util::number;

/// An entry that exceeds the announced message size.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Oversized {
    pub(super) position: Position,
    pub(super) bytes: usize,
}

impl Oversized {
    /// Returns `true` if the subscription of `consumer` has acknowledged all messages of the entry.
    pub(super) fn is_acknowledged(&self, consumer: &ConsumerHandle) -> bool {
        let subscription = consumer.subscription();

        // A compacted consumer can still need an entry that the cursor has passed.
        if self.position < subscription.first_unacked() {
            return self.position < consumer.first_unacked();
        }
        subscription.is_acknowledged(self.position, 0) && consumer.ack_set(self.position).is_none()
    }

    fn stall(&self, consequence: &str) -> Stall {
        let message = format!(
            "Message {} has {} bytes, which exceeds maxMessageSize, {consequence}",
            self.position,
            number(self.bytes)
        );
        Stall { code: "messageTooLarge", message }
    }
}

impl SubscriptionEntry {
    /// Returns the reason `messageTooLarge`, unless its entry has been acknowledged, skipped or expired since.
    pub(super) fn oversized_stall(&self, first_unacked: Option<Position>) -> Option<Stall> {
        let withheld = self.consumers.values().find_map(|consumer| {
            consumer.withheld.as_ref().filter(|entry| !entry.is_acknowledged(&consumer.handle))
        });
        if let Some(entry) = withheld {
            return Some(entry.stall(
                "so its consumer would discard or refuse it. It is withheld until the setting is raised or the \
                 message is skipped.",
            ));
        }

        let entry = self.oversized.as_ref()?;
        let consumer = self.consumers.values().next_back();
        if entry.position < first_unacked?
            || consumer.is_some_and(|consumer| entry.is_acknowledged(&consumer.handle))
        {
            return None;
        }
        Some(entry.stall(
            "and its consumer left without acknowledging it. Some clients cannot receive it until the setting is \
             raised.",
        ))
    }
}
