//! Removes a departed writer that has no ledgers, with all its objects.

use std::collections::BTreeMap;

use super::Log;
use super::collect::Failure;
use super::names::{ObjectName, SPAN_OBJECTS, WriterId, encode_head};
use super::row::head_of;
use super::seal::list_objects;
use super::upload::MAX_UPLOADS;
use crate::kv::{Compare, KeyValue, Op, Txn};

/// The number of collections after which a retired writer's objects are listed again, for late uploads.
pub(super) const GRACE_COLLECTIONS: u32 = 10;

/// Replaces a writer's `head`, or the record of its sealing, with one of its retirement.
///
/// From then on it can neither commit nor create a ledger. The record is the evidence that its objects are
/// garbage; a head that is merely absent is not. Returns `false` if the writer is active or has a row.
pub(super) async fn retire(
    log: &Log,
    writer: WriterId,
    head: KeyValue,
    is_sealed: bool,
) -> Result<bool, Failure> {
    // The pack of a sealed writer's unfinished span is garbage too.
    let end = if is_sealed { head_of(&head)?.next_multiple_of(SPAN_OBJECTS) } else { head_of(&head)? };
    let when = vec![
        Compare::Revision(head.key, head.revision),
        Compare::Revision(writer.alive_key(), 0),
        Compare::NoKeys(writer.rows_prefix()),
    ];
    let mut then = writer.deletions_of_running_state();
    then.extend([
        Op::Delete(writer.sealed_key()),
        Op::Delete(writer.mark_key()),
        Op::DeletePrefix(writer.changes_prefix()),
        Op::Put(writer.retired_key(), encode_head(end), None),
    ]);
    Ok(log.kv.txn(Txn { when, then, otherwise: Vec::new() }).await?.succeeded)
}

/// For each retired writer, the number of collections since its objects were first deleted.
#[derive(Default)]
pub(super) struct Retired(BTreeMap<WriterId, u32>);

impl Retired {
    /// Deletes the objects of `writers`, and later their records.
    pub(super) async fn purge(&mut self, log: &Log, writers: &[WriterId]) -> Result<(), Failure> {
        self.0.retain(|writer, _| writers.contains(writer));
        for &writer in writers {
            let age = self.0.entry(writer).or_default();
            if *age == 0 || *age == GRACE_COLLECTIONS {
                delete_objects(log, writer).await?;
            }
            if *age == GRACE_COLLECTIONS {
                log.kv.txn(Txn::always(vec![Op::Delete(writer.retired_key())])).await?;
            } else {
                *age += 1;
            }
        }
        Ok(())
    }
}

async fn delete_objects(log: &Log, writer: WriterId) -> Result<(), Failure> {
    let Some(record) = log.kv.get(&writer.retired_key()).await? else { return Ok(()) };
    let head = head_of(&record)?;
    let listed = list_objects(log, writer).await?.into_iter();
    let (mut garbage, uncommitted): (Vec<_>, Vec<_>) = listed.partition(|name| name.is_below(head));
    // A writer that dies leaves a few uploads behind. Anything more was committed by an etcd that has since
    // been replaced by a backup, and may be the only copy of acknowledged entries.
    let in_flight = head..head.saturating_add(MAX_UPLOADS as u64);
    if uncommitted.iter().all(|name| matches!(name, ObjectName::Data(object) if in_flight.contains(object))) {
        garbage.extend(uncommitted);
        log.objects.delete(vec![writer.deleted_object()]).await?;
    } else {
        tracing::warn!(%writer, objects = uncommitted.len(), "keeping objects that etcd has no commit for");
    }
    if !garbage.is_empty() {
        log.objects.delete(garbage.into_iter().map(|name| writer.object(name)).collect()).await?;
    }
    Ok(())
}
