//! A consumer that gets messages.

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::unwind::contained;

use super::ConsumerState;
use crate::consumer::{Batch, Message, WriteStatus};

/// A consumer that gets messages, as the owner of the turn sees it.
pub(super) struct ConsumerFlow {
    pub(super) consumer: Arc<ConsumerState>,
    /// Below zero when messages that are stored as one were more than there were permits for.
    pub(super) permits: i64,
    /// The consumer's epoch when messages last came again.
    pub(super) epoch: u64,
    /// How many messages an entry has on average, times [`ONE`]; 0 while nothing was delivered.
    messages_per_entry: u64,
}

/// In which parts an average is counted.
const SCALE: u64 = 1 << 10;

impl ConsumerFlow {
    pub(super) fn new(member: Arc<ConsumerState>) -> Self {
        let epoch = member.epoch.load(Ordering::Relaxed);
        Self { consumer: member, permits: 0, epoch, messages_per_entry: 0 }
    }

    /// Whether it may be given more.
    pub(super) fn is_ready(&self) -> bool {
        self.permits > 0 && self.consumer.is_writable()
    }

    /// Takes the permits that the consumer gave; how many.
    pub(super) fn take_permits(&mut self) -> i64 {
        let granted = self.consumer.take_granted();
        if granted != 0 {
            self.permits = self.permits.saturating_add(granted);
            self.consumer.permits.set(self.permits.cast_unsigned());
        }
        granted
    }

    /// How many entries so many permits are for.
    pub(super) fn entries_for(&self, permits: i64) -> usize {
        let permits = u64::try_from(permits).unwrap_or(0);
        usize::try_from(permits.saturating_mul(SCALE).div_ceil(self.messages_per_entry.max(SCALE)))
            .unwrap_or(usize::MAX)
    }

    /// Gives messages to the consumer, which are as many entries and have used permits; how often each has come again, if one has.
    ///
    /// A consumer gives back what it is told to have used: what does not fit into that number it has again.
    pub(super) fn deliver(&mut self, messages: &mut Vec<Message>, used: i64, redeliveries: &[u32]) -> u64 {
        let entries = messages.len() as u64;
        let sample = used.unsigned_abs().saturating_mul(SCALE) / entries.max(1);
        self.messages_per_entry =
            if self.messages_per_entry == 0 { sample } else { (9 * self.messages_per_entry + sample) / 10 };
        self.consumer.delivered.add(used.unsigned_abs());
        let permits = u32::try_from(used).unwrap_or(u32::MAX);
        self.permits += used - i64::from(permits);
        self.consumer.permits.set(self.permits.cast_unsigned());
        let epoch = self.epoch;
        let mut handed = WriteStatus::On;
        self.consumer.call(|consumer| {
            handed = consumer.deliver(Batch { messages, permits, epoch, redeliveries });
        });
        if handed == WriteStatus::Later {
            self.consumer.defer_write();
        }
        contained(|| messages.clear());
        entries
    }
}
