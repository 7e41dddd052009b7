//! Remembers which entries of a backlog on Pulsar are markers or aborted messages, which never get a copy.
//!
//! Finding that out takes a request for each, which a final run should not repeat.

use std::collections::BTreeMap;

use folio_broker::Position;
use folio_service::names::TopicName;
use serde_json::{Value, json};

use super::Migration;
use super::api::{Result, topic_path};
use super::source::{Positions, count, positions, whole_topic};

/// The start of the names under which they are saved. The index of the partition follows.
pub(super) const MARKERS: &str = "markers.";
/// The number that a topic saves for all its partitions, which leaves most of its record to other uses.
const MAX_MARKERS: u64 = 4_000;

/// For each ledger, the distances between the IDs of the entries.
type Distances = BTreeMap<i64, Vec<i64>>;

fn saved_name(part: &TopicName) -> String {
    format!("{MARKERS}{}", part.parent().map_or(0, |(_, index)| index))
}

impl Migration<'_> {
    pub(super) async fn saved_markers(&self, part: &TopicName) -> Result<Positions> {
        let saved = self.saved_on_topic(&whole_topic(part), &saved_name(part)).await?;
        let saved: Distances = saved.and_then(|value| serde_json::from_value(value).ok()).unwrap_or_default();

        let mut markers = Positions::new();
        for (ledger, distances) in saved {
            let mut position = Position { ledger, entry: 0 };
            for distance in distances {
                position.entry = position.entry.saturating_add(distance).min(i64::MAX - 1);
                markers.insert(position..position.next());
            }
        }
        Ok(markers)
    }

    /// Saves the newest of `markers`, which are the last to leave the backlog.
    pub(super) async fn save_markers(&self, part: &TopicName, markers: &Positions) -> Result<()> {
        let topic = whole_topic(part);
        let metadata: Value = self.folio.find(&format!("{}/partitions", topic_path(&topic))).await?;
        let Some(partitions) = metadata["partitions"].as_u64() else { return Ok(()) };
        // The name of a partition's property takes as much space as ten markers.
        let max = (MAX_MARKERS / partitions.max(1)).saturating_sub(10);
        if max == 0 {
            return Ok(());
        }

        let skipped = usize::try_from(count(markers).saturating_sub(max)).unwrap_or(usize::MAX);
        let mut distances = Distances::new();
        let mut previous = Position::EARLIEST;
        for position in positions(markers).skip(skipped) {
            let base = if position.ledger == previous.ledger { previous.entry } else { 0 };
            distances.entry(position.ledger).or_default().push(position.entry - base);
            previous = position;
        }
        self.save_if_it_fits(&topic, &saved_name(part), json!(distances)).await
    }
}
