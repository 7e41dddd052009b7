//! Repeats in a cluster's bucket which topics have had their schemas purged. docs/internals/formats.md has the format.
//!
//! The next topic of the same name starts at version 0 again. An etcd from before the purge has the old versions, so a
//! repair must tell the ledgers of the two topics apart. A purge takes these steps while its topics are blocked:
//!
//! 1. Append a [`Purge`] to the [`JOURNAL`], with the first ledger ID that no broker has reserved.
//! 2. Have every broker take later IDs for its new topics.
//! 3. Remove the histories.
//! 4. [`settle`] the purge, by storing its number in etcd.
//!
//! A repair acts on the purges that etcd has not settled. One that was interrupted can make it set aside schemas that
//! were still valid, but never makes it keep wrong ones.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use folio_broker::ledger::storage::{Change, Expected};
use folio_broker::ledger::{LedgerFactory, LedgerOptions, ManagedLedger, Position, Promises, ask};
use folio_broker::unstable::visit_entries;
use folio_cluster::NEXT_LEDGER_KEY;
use serde::{Deserialize, Serialize};

use super::Error;
use super::store::unavailable;

/// The name of the managed ledger. Only the holder of the lock on administrative changes opens it.
pub const JOURNAL: &str = "folio://server/schema-purges";
/// The key of the number of the last purge that etcd has applied, in decimal.
const SETTLED: &str = "schema/settled";
const FORMAT: u8 = 1;

/// The number of purged histories that a rewrite of the journal retains.
const MAX_RETAINED: usize = 16_384;
/// The journal is rewritten when it has this many ledgers. Each purge adds one.
const MAX_LEDGERS: usize = 32;
/// An upper bound on the size of an encoded [`Purge`].
const MAX_PURGE_BYTES: usize = 1_024;
const MAX_PURGES_PER_ENTRY: usize = 1_024;

/// The purge of one history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Purge {
    /// Counts from 1. The histories of a namespace share a number, and so does the purge after an interrupted one.
    pub number: u64,
    /// The ledgers of the deleted topics have lower IDs, and those of their successors do not.
    pub boundary: i64,
    /// The full name under which the history was stored.
    pub topic: String,
    /// The ID of the history.
    pub id: String,
}

/// The purges after etcd's state.
#[derive(Debug, Default)]
pub struct Unsettled {
    /// In the order in which they were made.
    pub purges: Vec<Purge>,
    /// Whether the journal has dropped or lost some of them.
    pub is_incomplete: bool,
}

/// A history that is about to be purged.
pub(super) struct Doomed {
    pub(super) topic: String,
    pub(super) id: String,
}

/// Takes step 1 for `histories`, whose topics have been deleted. Returns the number of the purge.
pub(super) async fn record(factory: &LedgerFactory, histories: Vec<Doomed>) -> Result<u64, Error> {
    let number = settled(factory).await?.saturating_add(1);
    let ledger = open(factory).await?;

    let appended = async {
        // The open has reserved an ID, so the key exists.
        let next =
            ask(|done| factory.parts().metadata.get(NEXT_LEDGER_KEY, done)).await.map_err(unavailable)?;
        let boundary = next.and_then(|next| next.value[..].try_into().ok()).map(i64::from_le_bytes);
        let boundary = boundary.ok_or_else(|| unavailable("the next ledger ID is damaged"))?;

        let purges = histories.into_iter().map(|Doomed { topic, id }| Purge { number, boundary, topic, id });
        append(factory, &ledger, purges.collect()).await
    };
    let appended = appended.await;

    // After a failure to close, the next open recovers the ledger.
    let _closed = ledger.close().await;
    appended.map(|()| number)
}

/// Takes step 4 for the purges up to `number`.
pub async fn settle(factory: &LedgerFactory, number: u64) -> Result<(), Error> {
    let change =
        Change { key: SETTLED.to_owned(), expected: Expected::Any, value: Some(number.to_string().into()) };
    ask(|done| factory.parts().metadata.commit(vec![change], done)).await.map(drop).map_err(unavailable)
}

/// Returns the purges that etcd has not settled. `ledgers` are those of the [`JOURNAL`].
pub async fn unsettled(factory: &LedgerFactory, ledgers: &[i64]) -> Result<Unsettled, Error> {
    let settled = settled(factory).await?;
    let mut purges = read(factory, ledgers).await?;
    purges.retain(|purge| purge.number > settled);

    let numbers: BTreeSet<_> = purges.iter().map(|purge| purge.number).collect();
    let is_incomplete = numbers.last().is_some_and(|last| last - settled > numbers.len() as u64);
    Ok(Unsettled { purges: Vec::from_iter(purges), is_incomplete })
}

/// Returns the number of the last settled purge. A damaged one counts as 0, which leaves more purges unsettled.
async fn settled(factory: &LedgerFactory) -> Result<u64, Error> {
    let stored = ask(|done| factory.parts().metadata.get(SETTLED, done)).await.map_err(unavailable)?;
    Ok(stored.and_then(|stored| str::from_utf8(&stored.value).ok()?.parse().ok()).unwrap_or(0))
}

async fn open(factory: &LedgerFactory) -> Result<ManagedLedger, Error> {
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    factory.open_with(JOURNAL, options, Promises).await.map_err(unavailable)
}

/// Appends `new` to a journal that has just been opened, and so has an empty last ledger.
async fn append(factory: &LedgerFactory, ledger: &ManagedLedger, new: Vec<Purge>) -> Result<(), Error> {
    let sizes = ledger.ledger_sizes();
    let earlier: Vec<_> = sizes.iter().filter(|(_, entries, _)| *entries > 0).map(|(id, ..)| *id).collect();
    let must_rewrite = earlier.len() >= MAX_LEDGERS;

    let mut purges = if must_rewrite { newest(read(factory, &earlier).await?) } else { Vec::new() };
    purges.extend(new);

    let per_entry = (ledger.max_entry_bytes() / MAX_PURGE_BYTES).clamp(1, MAX_PURGES_PER_ENTRY);
    for purges in purges.chunks(per_entry) {
        let entry = [&[FORMAT], serde_json::json!(purges).to_string().as_bytes()].concat();
        ledger.append_future(entry.into()).await.map_err(unavailable)?;
    }

    // After a rollover, a truncation would also delete a part of the rewrite.
    if must_rewrite && ledger.ledger_sizes().last().map(|last| last.0) == sizes.last().map(|last| last.0) {
        ledger.truncate().await.map_err(unavailable)?;
    }
    Ok(())
}

/// Returns at least the last [`MAX_RETAINED`] purges. It drops whole numbers, so that a repair sees the gap.
fn newest(purges: BTreeSet<Purge>) -> Vec<Purge> {
    let first_number = purges.iter().nth_back(MAX_RETAINED - 1).map_or(0, |purge| purge.number);
    purges.into_iter().filter(|purge| purge.number >= first_number).collect()
}

/// Returns the purges in the entries of `ledgers` that are intact. An interrupted rewrite repeats some.
async fn read(factory: &LedgerFactory, ledgers: &[i64]) -> Result<BTreeSet<Purge>, Error> {
    let mut purges = BTreeSet::new();
    for &ledger in ledgers {
        let visit = |entry: &[u8]| {
            let decoded = entry.strip_prefix(&[FORMAT]).map(serde_json::from_slice::<Vec<Purge>>);
            purges.extend(decoded.and_then(Result::ok).unwrap_or_default());
        };
        visit_entries(factory, Position { ledger, entry: 0 }, visit).await.map_err(unavailable)?;
    }
    Ok(purges)
}
