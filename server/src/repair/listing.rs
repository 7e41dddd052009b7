//! Finds a topic's compacted snapshots in the list of a repaired store.

use folio_broker::StoredSnapshots;
use folio_ledger::StoredLedger;

/// The managed ledgers of a store.
pub(super) struct Listing<'a> {
    /// Sorted by name.
    ledgers: &'a [StoredLedger],
    snapshots: StoredSnapshots,
}

impl<'a> Listing<'a> {
    pub(super) fn new(ledgers: &'a [StoredLedger]) -> Self {
        Self { ledgers, snapshots: StoredSnapshots::new(ledgers.iter().map(|stored| &stored.name)) }
    }

    /// Returns the snapshots of the topic that is stored as `topic`.
    pub(super) fn snapshots_of(&self, topic: &str) -> Vec<&'a StoredLedger> {
        let find = |name: &String| self.ledgers.binary_search_by(|stored| stored.name.cmp(name)).ok();
        self.snapshots.names(topic).iter().filter_map(find).map(|index| &self.ledgers[index]).collect()
    }
}
