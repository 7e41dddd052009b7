//! Keeps the topics that a sweep has opened from being unloaded for their memory before they are trimmed.
//!
//! A topic trims its newest ledgers only after the [grace](folio_ledger::LedgerFactory::set_reopen_grace) for its
//! readers, which starts again with each open. A broker that is short of memory would never let that grace end.

use std::collections::VecDeque;
use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::time::Instant;

use super::Sweep;
use crate::broker::Broker;
use crate::topic::Topic;

/// The time for the trim that follows the grace.
const TRIM_TIME: Duration = Duration::from_secs(1);
/// A longer grace must not stall the sweep.
const MAX_HOLD: Duration = Duration::from_mins(10);

pub(super) struct HeldTopic {
    /// A topic is not unloaded as idle while it has a handle.
    _topic: Topic,
    bytes: u64,
    until: Instant,
}

#[derive(Default)]
pub(super) struct HeldTopics {
    /// Oldest first.
    topics: VecDeque<HeldTopic>,
    bytes: u64,
}

impl HeldTopics {
    /// Removes and returns the topics whose time has ended.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<HeldTopic> {
        let count = self.topics.iter().take_while(|held| held.until <= now).count();
        let due: Vec<_> = self.topics.drain(..count).collect();
        self.bytes -= due.iter().map(|held| held.bytes).sum::<u64>();
        due
    }
}

impl Broker {
    /// Holds a topic that has just been opened, if the broker has a memory budget and a grace.
    pub(super) fn hold_through_grace(&self, sweep: &Mutex<Sweep>, topic: Topic) {
        let grace = self.0.context.factory.reopen_grace();
        if self.0.context.memory.is_none() || grace.is_zero() {
            return;
        }

        let bytes = topic.0.estimated_bytes();
        let until = self.clock().now() + grace.min(MAX_HOLD) + TRIM_TIME;

        let held = &mut sweep.lock().held;
        held.bytes += bytes;
        held.topics.push_back(HeldTopic { _topic: topic, bytes, until });
    }

    /// Returns `false` if the held topics have used their share of the memory that clients also need.
    pub(super) fn may_hold_more(&self, sweep: &Mutex<Sweep>) -> bool {
        self.0
            .context
            .memory
            .as_ref()
            .is_none_or(|memory| sweep.lock().held.bytes <= memory.standing_limit() / 8)
    }
}
