//! Ends a departed writer for good, so that the span which it has left unfinished can be collected.
//!
//! The writer may only be paused. Sealing closes its ledgers and then deletes its head, without which it can
//! neither commit nor create a ledger. It starts again under a new ID.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::Log;
use super::collect::Failure;
use super::names::{ObjectName, WriterId, encode_head};
use super::row::{Fence, Row, StoredRow, head_of};
use super::uncommitted::Uncommitted;
use crate::kv::{Compare, KeyValue, Op, Txn};
use crate::objects::Objects;

const PARALLEL_CLOSES: usize = 32;

#[derive(PartialEq, Eq)]
pub(super) enum Sealing {
    Sealed,
    /// The writer or one of its rows has changed.
    Interrupted,
    /// etcd has been restored, and only a repair knows which of the writer's objects are needed.
    AheadOfEtcd,
}

/// Returns the data objects, indexes and packs of a writer.
pub(super) async fn list_objects(
    objects: &dyn Objects,
    writer: WriterId,
) -> Result<Vec<ObjectName>, Failure> {
    // In this order, a pack is listed if it replaces data objects meanwhile.
    let listed = [objects.list(&writer.data_folder()).await?, objects.list(&writer.spans_folder()).await?];
    Ok(listed.iter().flatten().filter_map(|name| ObjectName::parse(name)).collect())
}

/// Returns `true` if a departed writer has other objects from its `head` on than a crash leaves.
pub(super) async fn is_ahead_of_etcd(log: &Log, writer: WriterId, head: u64) -> Result<bool, Failure> {
    Ok(!find_uncommitted(log, writer, head).await?.may_be_debris_from(head))
}

async fn find_uncommitted(log: &Log, writer: WriterId, head: u64) -> Result<Uncommitted, Failure> {
    Ok(Uncommitted::find(&log.reader, writer, list_objects(log.objects(), writer).await?, head).await?)
}

/// Returns the operations that replace a writer's head with the record that it is sealed at `head`.
pub(super) fn sealing_operations(writer: WriterId, head: u64) -> Vec<Op> {
    let mut operations = writer.deletions_of_running_state();
    operations.push(Op::Put(writer.sealed_key(), encode_head(head), None));
    operations
}

pub(super) async fn seal(log: &Log, writer: WriterId, head: &KeyValue) -> Result<Sealing, Failure> {
    let cut = head_of(head)?;
    let uncommitted = find_uncommitted(log, writer, cut).await?;
    if !uncommitted.may_be_debris_from(cut) {
        tracing::warn!(%writer, "etcd is older than the bucket; if it was restored from a snapshot, run `folio repair`");
        return Ok(Sealing::AheadOfEtcd);
    }
    let is_departed =
        [Compare::Revision(head.key.clone(), head.revision), Compare::Revision(writer.alive_key(), 0)];
    let (_, open) = open_rows(log, writer).await?;
    let closes = stream::iter(open).map(|stored| close(log, stored, cut, &is_departed));
    closes.buffer_unordered(PARALLEL_CLOSES).try_collect::<()>().await?;
    let (revision, open) = open_rows(log, writer).await?;
    let when =
        is_departed.into_iter().chain([Compare::UnchangedSince(writer.rows_prefix(), revision)]).collect();
    let txn = Txn { when, then: sealing_operations(writer, cut), otherwise: Vec::new() };
    Ok(if open.is_empty() && log.kv.txn(txn).await?.succeeded {
        uncommitted.warn_of_debris(writer);
        Sealing::Sealed
    } else {
        Sealing::Interrupted
    })
}

/// Returns the newest revision of a writer's rows, and those that are not closed.
async fn open_rows(log: &Log, writer: WriterId) -> Result<(i64, Vec<StoredRow>), Failure> {
    let rows = log.kv.scan(&writer.rows_prefix(), false).await?;
    let mut open: Vec<_> = rows.iter().map(StoredRow::decode).collect::<Result<_, _>>()?;
    open.retain(|stored| stored.row.end.is_none());
    Ok((rows.iter().map(|row| row.revision).max().unwrap_or(0), open))
}

/// Cuts and closes a ledger in its own epoch, unless it or its writer has changed.
async fn close(log: &Log, mut stored: StoredRow, cut: u64, is_departed: &[Compare]) -> Result<(), Failure> {
    if stored.row.cut.is_none() {
        let row = Row { cut: Some(cut), ..stored.row.clone() };
        let mut then = row.put(&stored.unknown);
        then.push(Fence { tag: row.tag, cut, epoch: row.epoch, pause_millis: 0 }.put(row.writer()));
        let when = is_departed.iter().cloned().chain([stored.is_unchanged()]).collect();
        let reply = log.kv.txn(Txn { when, then, otherwise: Vec::new() }).await?;
        if !reply.succeeded {
            return Ok(());
        }
        (stored.row, stored.revision) = (row, reply.revision);
    }
    // The next collection repeats a recovery that fails, and reports its error.
    let _still_open = log.finish_recovery(stored).await;
    Ok(())
}
