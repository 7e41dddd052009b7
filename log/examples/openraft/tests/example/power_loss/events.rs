//! Counts what a run has exercised.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

/// A kind of event. A power loss counts only if it has interrupted a write or a sync.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Event {
    FollowerLoss,
    LeaderLoss,
    ClusterLoss,
    /// A power loss of a follower that has just restarted, and needs a snapshot.
    CatchUpLoss,
    /// A store has removed an incomplete write when it was opened.
    TornWrite,
    /// A node has restarted from a snapshot and a purged log.
    RestartAfterPurge,
    /// A node has caught up after the others had purged entries that it lacked.
    SnapshotInstall,
    /// A node has removed synced entries from the end of its log.
    ConflictingSuffix,
}

const ALL: [Event; 8] = [
    Event::FollowerLoss,
    Event::LeaderLoss,
    Event::ClusterLoss,
    Event::CatchUpLoss,
    Event::TornWrite,
    Event::RestartAfterPurge,
    Event::SnapshotInstall,
    Event::ConflictingSuffix,
];

#[derive(Clone, Default)]
pub struct Events(Arc<Mutex<BTreeMap<Event, usize>>>);

impl Events {
    pub fn record(&self, event: Event) {
        *self.0.lock().unwrap().entry(event).or_default() += 1;
    }

    /// Returns the kinds that have not happened.
    pub fn missing(&self) -> Vec<Event> {
        let counts = self.0.lock().unwrap();
        ALL.into_iter().filter(|event| !counts.contains_key(event)).collect()
    }
}

impl fmt::Display for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0.lock().unwrap())
    }
}
