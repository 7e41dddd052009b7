//! The completed snapshots of a topic, in bounded memory.

use folio_broker::{Position, Topic};
use serde::{Deserialize, Serialize};

use crate::refusal::Refusal;
use crate::replication::markers::{Place, pair};

/// The ledger property that holds a thinned [`History`].
const PROPERTY: &str = "folio.subscription-snapshots";
/// The size to which the property is thinned.
const MAX_STORED_BYTES: usize = 8 << 10;

/// States that the messages up to each of `places` are before `end` in the local topic.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Snapshot {
    #[serde(with = "pair")]
    pub(super) end: Position,
    pub(super) places: Vec<Place>,
}

impl Snapshot {
    pub(super) fn place_in(&self, cluster: &str) -> Option<Position> {
        self.places.iter().find(|place| place.cluster == cluster).map(|place| place.position)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// Sorted by their ends.
    snapshots: Vec<Snapshot>,
    /// Whether the positions of a cluster have started again, so that those on its earlier copies are void.
    pub(super) has_restarted: bool,
}

impl History {
    pub(super) fn load(topic: &Topic) -> Self {
        let properties = topic.ledger().properties();
        properties.get(PROPERTY).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub(super) async fn store(&self, topic: &Topic) -> Result<(), Refusal> {
        let step = serde_json::json!(self).to_string().len().div_ceil(MAX_STORED_BYTES);
        let snapshots = self.snapshots.iter().rev().step_by(step).rev().cloned().collect();

        let value = serde_json::json!(Self { snapshots, ..*self }).to_string();
        topic.ledger().set_property(PROPERTY, &value).await.map_err(Refusal::temporary)
    }

    pub(super) fn len(&self) -> usize {
        self.snapshots.len()
    }

    /// Returns the latest snapshot that a subscription at `first_unacked` has passed.
    pub(super) fn passed(&self, first_unacked: Position) -> Option<&Snapshot> {
        self.snapshots.iter().rfind(|snapshot| snapshot.end <= first_unacked)
    }

    pub(super) fn last(&self) -> Option<&Snapshot> {
        self.snapshots.last()
    }

    /// Drops all snapshots and returns `true` if the new `places` show that a cluster's positions have decreased.
    pub(super) fn clear_if_restarted(&mut self, places: &[Place]) -> bool {
        let has_decreased = self.snapshots.last().is_some_and(|last| {
            places.iter().any(|place| last.place_in(&place.cluster) > Some(place.position))
        });

        if has_decreased {
            self.has_restarted = true;
            self.snapshots.clear();
        }
        has_decreased
    }

    pub(super) fn push(&mut self, snapshot: Snapshot) {
        self.snapshots.retain(|earlier| earlier.end < snapshot.end);
        self.snapshots.push(snapshot);
    }

    /// Drops the snapshots that no subscription at or after `slowest` needs, and leaves at most `max` of the others.
    ///
    /// Those with the closest neighbours go first, so the rest stays spread over the whole backlog.
    pub(super) fn thin(&mut self, topic: &Topic, slowest: Position, max: usize) {
        let passed = self.snapshots.partition_point(|snapshot| snapshot.end <= slowest);
        self.snapshots.drain(..passed.saturating_sub(1));

        while self.snapshots.len() > max {
            let distance = |index: &usize| {
                topic.ledger().entries_between(self.snapshots[index - 1].end, self.snapshots[index + 1].end)
            };
            // The second is the next one for the slowest subscription, which must be able to reach it.
            let Some(index) = (2..self.snapshots.len() - 1).min_by_key(distance) else { break };
            self.snapshots.remove(index);
        }
    }
}
