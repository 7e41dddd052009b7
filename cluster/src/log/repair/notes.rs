//! Records in etcd which ledgers a repair has copied, which topics it has rebuilt, and what is lost.
//!
//! Without these notes, the repetition of an interrupted repair would copy entries twice, take a new topic for an
//! old one, and omit losses from its report. They are deleted once the repair has succeeded.

use std::collections::BTreeSet;

use bytes::Bytes;
use folio_ledger::RepairReport;
use folio_ledger::storage::StoreError;

use crate::kv::Op;
use crate::log::collect::Failure;
use crate::log::deleted::DeletedTags;
use crate::log::names::encode_head;
use crate::log::row::{Row, StoredRow, head_of};
use crate::log::{ACCEPTED, Log};

/// The prefix of all notes.
pub(crate) const NOTES: &str = "repair/";
/// Followed by the writer and the tag of a ledger. The value is the ID of its copy, encoded like a head.
const COPIES: &str = "repair/copy/";
/// Followed by the [key](copy_key) that a copy of an unfinished copy would have.
const DISCARDED: &str = "repair/discarded/";
/// Followed by the description of a loss.
const LOSSES: &str = "repair/lost/";
/// Followed by the name of a group that etcd did not know.
const REBUILT: &str = "repair/rebuilt/";
/// Exists if brokers have run on the outdated etcd.
const DIVERGED: &str = "repair/diverged";

/// Returns the key of the note on the copy of `source`.
pub(super) fn copy_key(source: &Row) -> String {
    format!("{COPIES}{}/{:016x}", source.writer(), source.tag)
}

/// Records that the entries with the writer and the tag of `row` are about to be copied to its ledger ID.
pub(super) async fn begin_copy(log: &Log, row: &Row) -> Result<(), Failure> {
    let id = encode_head(row.ledger.cast_unsigned());
    Ok(log.kv.apply([Op::Put(copy_key(row), id, None)]).await?)
}

/// Returns the IDs of the copies that any attempt has made.
pub(super) async fn copies(log: &Log) -> Result<BTreeSet<i64>, Failure> {
    let notes = log.kv.scan(COPIES, false).await?;
    notes.iter().map(|note| Ok(head_of(note)?.cast_signed())).collect()
}

/// Deletes the copies that an earlier attempt has left unfinished.
///
/// Returns the [keys](copy_key) of the ledgers that need no copy: those that have one, and the deleted copies.
pub(super) async fn discard_unfinished_copies(log: &Log) -> Result<BTreeSet<String>, Failure> {
    let mut finished = BTreeSet::new();
    for note in log.kv.scan(COPIES, false).await? {
        let ledger = head_of(&note)?.cast_signed();
        let mut operations = match log.row(ledger).await {
            // A ledger that was closed without being fenced has all the entries that its writer meant it to have.
            Ok(StoredRow { row, .. }) if row.end.is_some() && row.cut.is_none() => {
                finished.insert(note.key);
                continue;
            }
            Ok(StoredRow { row, .. }) => {
                // Record the deletion in the bucket, or the copy's uncommitted objects would be restored.
                let mut deleted = DeletedTags::default();
                deleted.insert(row.tag);
                deleted.store(log, row.writer()).await?;

                // They must not be taken for the debris of a broker either.
                let discarded = Op::Put(format!("{DISCARDED}{}", copy_key(&row)), Bytes::new(), None);
                [vec![discarded], row.delete()].concat()
            }
            // The attempt ended before it created the ledger.
            Err(StoreError::NoSuchLedger(_)) => Vec::new(),
            Err(error) => return Err(error.into()),
        };

        operations.push(Op::Delete(note.key));
        log.kv.apply(operations).await?;
    }

    for note in log.kv.scan(DISCARDED, true).await? {
        finished.insert(note.key[DISCARDED.len()..].to_owned());
    }
    Ok(finished)
}

/// Stores a loss, which the next [`merge_losses`] adds to the report.
pub(super) async fn add_loss(log: &Log, loss: &str) -> Result<(), Failure> {
    Ok(log.kv.apply([Op::Put(format!("{LOSSES}{loss}"), Bytes::new(), None)]).await?)
}

/// Stores the losses of `report`, and adds to it the stored losses that it lacks.
pub(super) async fn merge_losses(log: &Log, report: &mut RepairReport) -> Result<(), Failure> {
    let mut keys = BTreeSet::new();
    for (name, range) in &report.lost_entries {
        keys.insert(format!("{LOSSES}entries {} to {} of {name:?}", range.start(), range.end()));
    }
    for loss in &report.other_losses {
        keys.insert(format!("{LOSSES}{loss}"));
    }

    for note in log.kv.scan(LOSSES, true).await? {
        if !keys.contains(&note.key) {
            report.other_losses.push(note.key[LOSSES.len()..].to_owned());
        }
    }

    Ok(log.kv.apply(keys.into_iter().map(|key| Op::Put(key, Bytes::new(), None))).await?)
}

/// Returns `true` if brokers have run on the outdated etcd. `is_found` says whether this attempt has found that.
pub(super) async fn merge_divergence(log: &Log, is_found: bool) -> Result<bool, Failure> {
    if is_found {
        log.kv.apply([Op::Put(DIVERGED.to_owned(), Bytes::new(), None)]).await?;
    }
    Ok(log.kv.get(DIVERGED).await?.is_some() || log.kv.get(ACCEPTED).await?.is_some())
}

/// Stores the names of the `new` groups, and returns all stored names in order.
pub(super) async fn merge_rebuilt(log: &Log, new: Vec<String>) -> Result<Vec<String>, Failure> {
    let notes: Vec<_> =
        new.iter().map(|name| Op::Put(format!("{REBUILT}{name}"), Bytes::new(), None)).collect();
    log.kv.apply(notes).await?;

    let stored = log.kv.scan(REBUILT, true).await?;
    Ok(stored.into_iter().map(|note| note.key[REBUILT.len()..].to_owned()).collect())
}
