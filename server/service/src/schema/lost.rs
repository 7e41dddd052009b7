//! Keeps the numbers of the versions that a repair has lost from being given to other schemas.
//!
//! These calls block. They are for a repair and a release, which have no registry.

use std::ops::Range;
use std::sync::Arc;

use folio_broker::ledger::storage::{MetadataStore, StoreError};
use folio_broker::ledger::{LedgerFactory, Position, wait};
use folio_broker::unstable::{visit_compacted_entries, visit_entries};
use folio_wire::Entry;

use super::shared::SharedStore;
use super::store::Store;
use super::topic::owner_of;
use super::{Error, parse_version};
use crate::names::TopicName;

/// A higher number in a message is taken to be no version. A cluster's head has an element for each lost one.
const MAX_NAMED_VERSION: u64 = 20_000;

/// Returns the number after the highest version that a topic's messages name, or 0 if there is none.
///
/// They are in the ledgers of its `log`, and in those of each of its compacted `snapshots`.
pub fn count_named(factory: &LedgerFactory, log: &[i64], snapshots: &[&[i64]]) -> Result<u64, StoreError> {
    let mut count = 0;
    let mut visit = |entry: &[u8]| {
        let named = Entry::parse(entry).ok().and_then(|entry| entry.metadata.schema_version());
        if let Some(version @ ..=MAX_NAMED_VERSION) = named.and_then(parse_version) {
            count = count.max(version + 1);
        }
    };

    for &ledger in log {
        wait(visit_entries(factory, Position { ledger, entry: 0 }, &mut visit))?;
    }
    for ledgers in snapshots {
        wait(visit_compacted_entries(factory, ledgers, &mut visit))?;
    }
    Ok(count)
}

/// Records that a single server has had `count` versions for `name`. Returns the last ones, which it has not known.
pub fn record_on_server(factory: &LedgerFactory, name: &TopicName, count: u64) -> Result<Range<u64>, Error> {
    Store { factory, topic: &owner_of(name) }.raise_count(count)
}

/// Keeps clients from taking the first `count` numbers for `name` in a cluster. Returns those that are not stored.
pub fn reserve_in_cluster(
    metadata: Arc<dyn MetadataStore>,
    name: &TopicName,
    count: u64,
) -> Result<Range<u64>, Error> {
    wait(SharedStore { metadata, topic: owner_of(name) }.reserve(count))
}

/// Records the [reserved](reserve_in_cluster) versions for `name` as lost, unless they have been uploaded.
pub async fn record_in_cluster(metadata: Arc<dyn MetadataStore>, name: &TopicName) -> Result<(), Error> {
    SharedStore { metadata, topic: owner_of(name) }.list_reserved().await
}

/// Moves the history of `from` to `to` in a cluster, unless it is missing or `to` has one.
pub fn move_in_cluster(
    metadata: Arc<dyn MetadataStore>,
    from: &TopicName,
    to: &TopicName,
) -> Result<(), Error> {
    wait(SharedStore { metadata, topic: owner_of(from) }.move_to(&owner_of(to)))
}
