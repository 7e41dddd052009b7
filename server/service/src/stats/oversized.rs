//! Explains the stall of a subscription at an entry that was stored before `maxMessageSize` was lowered.
//!
//! Clients that apply the announced limit to deliveries close their connection without a word, and reconnect.
//! Other clients accept the entry, so it is reported only once a consumer has left without acknowledging it.
//!
//! Announcing a higher limit would not do: producers cut their chunks to that size.

use folio_broker::{ConsumerHandle, Position};

use super::registry::SubscriptionEntry;
use super::stalls::Stall;
use crate::util::number;

/// A delivered entry that exceeds the announced message size.
#[derive(PartialEq, Eq)]
pub(super) struct Oversized {
    pub(super) position: Position,
    pub(super) bytes: usize,
}

impl Oversized {
    /// Returns `true` if the subscription of `consumer` has acknowledged all messages of the entry.
    pub(super) fn is_acknowledged(&self, consumer: &ConsumerHandle) -> bool {
        consumer.subscription().is_acknowledged(self.position, 0) && consumer.ack_set(self.position).is_none()
    }
}

impl SubscriptionEntry {
    /// Returns the reason `messageTooLarge`, unless its entry has been acknowledged, skipped or expired since.
    pub(super) fn oversized_stall(&self, first_unacked: Option<Position>) -> Option<Stall> {
        let entry = self.oversized.as_ref()?;
        let consumer = self.consumers.values().next_back();
        if entry.position < first_unacked?
            || consumer.is_some_and(|consumer| entry.is_acknowledged(&consumer.handle))
        {
            return None;
        }

        let message = format!(
            "Message {} has {} bytes, which exceeds maxMessageSize, and its consumer left without acknowledging \
             it. The Java and Go clients cannot receive it until the setting is raised again.",
            entry.position,
            number(entry.bytes)
        );
        Some(Stall { code: "messageTooLarge", message })
    }
}
