//! Adds the state of a topic's compaction to its statistics.

use folio_broker::{CompactionStatus, Position, Topic};
use serde_json::{Value, json};

use super::snapshot::{SubscriptionSnapshot, TopicSnapshot};
use crate::names::COMPACTION_SUBSCRIPTION;

/// Lists the entries that `topic` retains for compaction as the backlog of a subscription, as Pulsar does.
pub(super) fn add_subscription(mut snapshot: TopicSnapshot, topic: &Topic) -> TopicSnapshot {
    let status = topic.compaction_status();
    if status.is_enabled {
        let first = topic.ledger().valid_from(status.horizon.unwrap_or(Position::EARLIEST));
        let backlog = topic.ledger().entries_between(first, Position::LATEST);

        // A real subscription with this name takes precedence.
        let subscription = || Box::new(SubscriptionSnapshot::unopened(topic, first, backlog));
        snapshot.subscriptions.entry(COMPACTION_SUBSCRIPTION.to_owned()).or_insert_with(subscription);
    }
    snapshot
}

/// Returns the field `compaction` of a topic's statistics.
pub(super) fn last_run(status: &CompactionStatus) -> Value {
    json!({
        "lastCompactionRemovedEventCount": status.removed,
        "lastCompactionSucceedTimestamp": status.succeeded_at_ms.unwrap_or(0),
        "lastCompactionFailedTimestamp": status.failed_at_ms.unwrap_or(0),
        "lastCompactionDurationTimeInMills": u64::try_from(status.duration.as_millis()).unwrap_or(u64::MAX),
    })
}

/// Returns the field `compactedLedger` of a topic's internal statistics.
pub(super) fn compacted_ledger(status: &CompactionStatus) -> Value {
    match status.ledger {
        Some(id) => json!({ "ledgerId": id, "entries": status.entries, "size": status.bytes }),
        None => json!({ "ledgerId": -1, "entries": -1, "size": -1 }),
    }
}
