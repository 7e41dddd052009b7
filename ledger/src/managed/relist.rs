//! Makes the ledger lists in the metadata agree with a log that is newer, in place.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use folio_log::storage::{Position, ask};
use folio_sync::time::SystemClock;
use folio_sync::{Arc, arc_dyn};

use super::batching::{Pipeline, spawn};
use super::ids::NEXT_LEDGER_KEY;
use super::list::ListedLedger;
use super::record::LedgerRecord;
use super::stores::{FetchedValue, Stores};
use super::{record_key, wall_millis};
use crate::cursor::{CursorHead, parse_cursor_key};
use crate::error::LedgerOpenError;
use crate::storage::{Change, Expected, LedgerInfo, LogStorage, MetadataStore, StoreError};

/// How far the next ledger ID is raised, so that it also passes the IDs of ledgers that have been deleted since.
///
/// This allows for a million of them, even if each had a block of IDs to itself.
pub(crate) const ID_MARGIN: i64 = 1_000_000_000;

/// Updates the ledger lists in `metadata` to the ledgers that `log` has, after the metadata has lost changes.
///
/// This is the last step of repairing stores that cannot be [copied](crate::repair()). No factory may use them.
/// `groups` must name the log's groups, and all its ledgers must be closed. A group without a record becomes a
/// managed ledger. With `must_hold`, all are [held](crate::SalvagedLedger::must_hold). The ledgers that one managed
/// ledger had not listed as closed all get the same close time, which is the current time.
///
/// Returns the managed ledgers that were changed, and for each whether it got a new record.
///
/// # Errors
/// Fails if a store fails, or a record has a newer format. It can then be repeated.
pub async fn relist(
    log: impl LogStorage,
    metadata: impl MetadataStore,
    mut groups: BTreeSet<String>,
    must_hold: bool,
) -> Result<BTreeMap<String, bool>, LedgerOpenError> {
    let stores =
        Stores { log: arc_dyn!(log => dyn LogStorage), metadata: arc_dyn!(metadata => dyn MetadataStore) };
    groups.extend(stores.list_names("").await?);

    let mut reads = Pipeline::new(Vec::from_iter(groups), |name: &String| {
        spawn(Stored::read(stores.clone(), name.clone()))
    });
    let mut all = Vec::new();
    let mut changed = BTreeMap::new();
    while let Some((_, found)) = reads.next().await {
        all.extend(found?);
    }

    let newest = all.iter().filter_map(|found| found.ledgers.last()).map(|info| info.ledger).max();
    all.retain(|found| must_hold || !found.is_current());
    if all.is_empty() {
        return Ok(changed);
    }

    let first_id = reserve_ids(&stores, newest.unwrap_or(0), all.len()).await?;
    let all: Vec<_> = (first_id..).zip(all.into_iter().map(Arc::new)).collect();
    let mut writes = Pipeline::new(all, |(id, found): &(i64, Arc<Stored>)| {
        let stores = stores.clone();
        let id = *id;
        let found = Arc::clone(found);
        spawn(async move { found.update(&stores, id, must_hold).await })
    });

    while let Some(((_, found), written)) = writes.next().await {
        written?;
        changed.insert(found.name.clone(), found.record.is_none());
    }
    Ok(changed)
}

/// Returns `true` if the managed ledger `name` that an owner with `epoch` wrote to has been terminated or replaced.
///
/// A missing or damaged record proves neither.
///
/// # Errors
/// Fails if the store fails.
#[doc(hidden)]
pub async fn has_ended(metadata: &dyn MetadataStore, name: &str, epoch: u64) -> Result<bool, StoreError> {
    let stored = ask(|done| metadata.get(&record_key(name), done)).await?;
    let record = stored.and_then(|stored| LedgerRecord::decode(&stored.value).ok());
    Ok(record.is_some_and(|record| record.is_deleted || record.terminated.is_some() || record.id > epoch))
}

/// Returns the first of `count` ledger IDs that are greater than `newest` and than all that have been used.
async fn reserve_ids(stores: &Stores, newest: i64, count: usize) -> Result<i64, StoreError> {
    let found = ask(|done| stores.metadata.get(NEXT_LEDGER_KEY, done)).await?;
    let next = found.and_then(|found| Some(i64::from_le_bytes(*found.value.first_chunk()?)));
    let first = next.unwrap_or(0).max(newest).saturating_add(ID_MARGIN);
    let end = first.saturating_add(count.try_into().unwrap_or(i64::MAX));

    let value = Some(Bytes::copy_from_slice(&end.to_le_bytes()));
    let change = Change { key: NEXT_LEDGER_KEY.to_owned(), expected: Expected::Any, value };
    ask(|done| stores.metadata.commit(vec![change], done)).await.map(|_| first)
}

/// What the two stores have of one managed ledger.
struct Stored {
    name: String,
    /// `None` if it is missing or damaged, or belongs to a deleted predecessor.
    record: Option<LedgerRecord>,
    /// The ledgers that are not garbage, in order.
    ledgers: Vec<LedgerInfo>,
    garbage: BTreeSet<i64>,
}

impl Stored {
    /// Returns `None` if the managed ledger is deleted or was never opened, and has no newer entries.
    async fn read(stores: Stores, name: String) -> Result<Option<Self>, LedgerOpenError> {
        let mut record = match stores.load_record(&name).await {
            Err(LedgerOpenError::Damaged) => None,
            found => found?.map(|(record, _)| record),
        };

        let mut garbage = record.as_ref().map_or_default(|record| record.garbage.clone());
        if let Some(deleted) = record.take_if(|record| record.is_deleted) {
            garbage.extend(deleted.ledgers.iter().map(|listed| listed.ledger));
        }

        let mut ledgers = stores.list_ledgers(&name).await?;
        garbage.retain(|ledger| ledgers.iter().any(|info| info.ledger == *ledger));
        ledgers.retain(|info| !garbage.contains(&info.ledger));

        let exists = record.as_ref().is_some_and(|record| record.ledgers.last().is_some());
        let has_entries = ledgers.iter().any(|info| info.last >= 0);
        if !exists && !has_entries {
            return Ok(None);
        }
        Ok(Some(Self { name, record, ledgers, garbage }))
    }

    fn listed(&self, ledger: i64) -> Option<ListedLedger> {
        self.record.as_ref()?.ledgers.find(ledger).copied()
    }

    /// Returns `true` if the log has all listed entries, and no unlisted ledger with entries.
    fn is_current(&self) -> bool {
        let is_whole = |info: &&LedgerInfo| {
            self.listed(info.ledger).is_some_and(|listed| listed.entries <= info.last + 1)
        };
        let (whole, others): (Vec<&LedgerInfo>, Vec<_>) = self.ledgers.iter().partition(is_whole);
        others.iter().all(|info| info.last < 0)
            && self.record.as_ref().is_some_and(|record| record.ledgers.iter().count() == whole.len())
    }

    /// Stores the new list. `unused_id` is a ledger ID that is greater than all others.
    async fn update(&self, stores: &Stores, unused_id: i64, must_hold: bool) -> Result<(), LedgerOpenError> {
        let epoch = unused_id.cast_unsigned() + 1;
        let now = wall_millis(&SystemClock::new());

        let mut list = Vec::new();
        for info in self.ledgers.iter().filter(|info| info.last >= 0) {
            let ledger = info.ledger;
            let entries = info.last + 1;
            if let Some(listed) = self.listed(ledger).filter(|listed| listed.closed_at > 0) {
                // Entries after the listed end were never acknowledged.
                list.push(ListedLedger { entries: listed.entries.min(entries), ..listed });
            } else {
                let bytes = ask(|done| stores.log.payload_bytes(ledger, done)).await?.unwrap_or(0);
                list.push(ListedLedger { ledger, entries, bytes, closed_at: now });
            }
        }

        list.retain(|listed| listed.entries > 0);
        if list.is_empty() {
            // A record without ledgers means that the creation failed.
            ask(|done| stores.log.create(&self.name, unused_id, epoch, done)).await?;
            ask(|done| stores.log.close(unused_id, epoch, done)).await?;
            list.push(ListedLedger { ledger: unused_id, entries: 0, bytes: 0, closed_at: now });
        }

        let mut record =
            self.record.clone().unwrap_or_else(|| LedgerRecord { id: epoch, ..LedgerRecord::default() });
        let first_added = list.iter().find(|new| new.entries > 0 && self.listed(new.ledger).is_none());
        let mut changes = match first_added {
            Some(added) => rewind_cursors(stores, record.id, added.ledger).await?,
            None => VecDeque::new(),
        };

        // Entries after the recorded end belong to a later managed ledger of this name.
        let end = list.last().filter(|_| record.terminated.is_some() && first_added.is_none());
        record.terminated = end.map(|end| Position { ledger: end.ledger, entry: end.entries - 1 });

        record.epoch = epoch;
        record.revision += 1;
        record.garbage = self.garbage.clone();
        let is_dropped = |ledger: &i64| list.binary_search_by_key(ledger, |listed| listed.ledger).is_err();
        record.garbage.extend(self.ledgers.iter().map(|info| info.ledger).filter(is_dropped));
        record.ledgers.replace(list);
        if must_hold {
            record.hold();
        }

        // The record goes last. Until then, nothing refers to the new pages.
        changes.extend(record.seal_pages());
        changes.push_back(record.to_change(&self.name, Expected::Any));
        Ok(stores.commit_in_batches(changes).await?)
    }
}

/// Returns the changes that move the cursors of managed ledger `id` back to `ledger`, if they are after it.
///
/// A cursor can point to a later ledger that was empty, and has been deleted.
async fn rewind_cursors(stores: &Stores, id: u64, ledger: i64) -> Result<VecDeque<Change>, StoreError> {
    let rewind = |((key, _), value): FetchedValue| {
        let value = value.ok().flatten()?;
        let is_head = parse_cursor_key(&key).is_some_and(|(_, piece, _)| piece == 0);
        if !is_head {
            return None;
        }

        let (head, acks) =
            CursorHead::decode(&value.value).filter(|(head, _)| head.first_unacked > (ledger, 0))?;

        let value = [&CursorHead { first_unacked: (ledger, 0), ..head }.encode(), acks].concat();
        Some(Change { key, expected: Expected::Any, value: Some(value.into()) })
    };

    Ok(stores.fetch_cursor_values(id).await?.into_iter().filter_map(rewind).collect())
}
