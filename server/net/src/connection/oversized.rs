//! Reports stored entries that exceed the announced message size, because that limit has been lowered since.

use folio_service::limits::{self, Limits};

use super::mailbox::Delivery;
use super::subscribe::OpenConsumer;

/// An estimate of the bytes that a `MESSAGE` frame adds to its entry, on the high side.
const COMMAND_BYTES: usize = 64;

impl OpenConsumer {
    /// Logs the first entry that this consumer's client may refuse, and records it in the statistics.
    pub(super) fn log_oversized(&mut self, delivery: &Delivery, limits: &Limits) {
        if self.has_logged_oversized {
            return;
        }

        let max_bytes = limits::max_frame_bytes(limits) - COMMAND_BYTES;
        if let Some(entry) = delivery.messages.iter().find(|entry| entry.payload.len() > max_bytes) {
            self.has_logged_oversized = true;

            // Such a client reconnects several times a second, which must not flood the log.
            if !self.stats.note_oversized(entry.position, entry.payload.len()) {
                return;
            }
            tracing::warn!(
                topic = self.source.topic.name(),
                subscription = self.source.name,
                position = %entry.position,
                bytes = entry.payload.len(),
                "a stored message exceeds `maxMessageSize`; raise the setting if its consumer keeps reconnecting"
            );
        }
    }
}
