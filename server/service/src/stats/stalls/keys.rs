//! Reads the keys that block a `Key_Shared` subscription, because its dispatcher has only their hashes.

use std::collections::BTreeMap;

use folio_broker::{Position, StallCause, Topic};
use folio_wire::Entry;
use folio_wire::protocol::command::SubscriptionType;

use super::text::MAX_NAME_CHARS;
use crate::stats::Stats;

/// The maximum number of entries that one request reads.
const MAX_KEYS: usize = 16;
/// Enough UTF-8 for one more character than a message quotes, so that a longer key gets its ellipsis.
const MAX_KEY_BYTES: usize = 4 * (MAX_NAME_CHARS + 1);

/// The start of the key of the entry at each position.
pub(in crate::stats) type Keys = BTreeMap<Position, String>;

/// Adds the keys of the entries that the subscriptions of `topic` report as waiting.
pub(in crate::stats) async fn read_keys(stats: &Stats, topic: &Topic, keys: &mut Keys) {
    let Some(entry) = stats.get(topic.name()) else { return };
    let subscriptions: Vec<_> = {
        let entry = entry.lock();
        let key_shared =
            entry.subscriptions.values().filter(|each| each.kind == Some(SubscriptionType::KeyShared));
        key_shared
            .filter_map(|each| Some(each.consumers.values().next_back()?.handle.subscription().clone()))
            .collect()
    };

    let causes = subscriptions.into_iter().flat_map(|subscription| subscription.stalls());
    let positions = causes.filter_map(|cause| match cause {
        StallCause::KeyDraining { position, .. }
        | StallCause::KeyWithoutConsumer { position, .. }
        | StallCause::KeyConsumerFull { position, .. } => Some(position),
        _ => None,
    });

    for position in positions.take(MAX_KEYS).collect::<Vec<_>>() {
        if let Some(key) = read_key(topic, position).await {
            keys.insert(position, key);
        }
    }
}

/// Returns the key that routes the entry at `position`, if it has one and can be read.
async fn read_key(topic: &Topic, position: Position) -> Option<String> {
    let cursor = topic.ledger().cursor(position, || ());
    let entries = cursor.try_next_entries(1).await.ok()?;

    // If the entry has been trimmed, the cursor returns a later entry.
    let entry = entries.first().filter(|entry| entry.position == position)?;

    let metadata = Entry::parse_trusted(&entry.payload).ok()?.metadata;
    let key = metadata.ordering_key.or(metadata.partition_key)?;
    Some(String::from_utf8_lossy(&key[..key.len().min(MAX_KEY_BYTES)]).into_owned())
}
