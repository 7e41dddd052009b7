//! Removes a departed writer that has no ledgers, with all its objects.

use std::collections::BTreeMap;

use super::Log;
use super::collect::Failure;
use super::names::{ObjectName, WriterId};
use super::row::head_of;
use super::upload::MAX_UPLOADS;
use crate::kv::{Compare, KeyValue, KvError, Op, Txn};

/// The number of collections after which a retired writer's objects are listed again, for late uploads.
pub(super) const GRACE_COLLECTIONS: u32 = 10;

/// Replaces a writer's head with a record of its retirement, unless the writer has become active again.
///
/// From then on it can neither commit nor create a ledger. The record is the evidence that its objects are
/// garbage; a head that is merely absent is not.
pub(super) async fn retire(log: &Log, writer: WriterId, head: KeyValue) -> Result<(), KvError> {
    let when = vec![
        Compare::Revision(writer.head_key(), head.revision),
        Compare::Revision(writer.alive_key(), 0),
        Compare::NoKeys(writer.rows_prefix()),
    ];
    let then = vec![
        Op::Delete(writer.head_key()),
        Op::Delete(writer.created_key()),
        Op::DeletePrefix(writer.fences_prefix()),
        Op::Put(writer.retired_key(), head.value, None),
    ];
    log.kv.txn(Txn { when, then, otherwise: Vec::new() }).await.map(drop)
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
    let listed =
        [log.objects.list(&writer.data_folder()).await?, log.objects.list(&writer.spans_folder()).await?];
    let listed = listed.iter().flatten().filter_map(|name| ObjectName::parse(name));
    let (mut garbage, uncommitted): (Vec<_>, Vec<_>) = listed.partition(|name| name.is_below(head));
    // A writer that dies leaves a few uploads behind. Anything more was committed by an etcd that has since
    // been replaced by a backup, and may be the only copy of acknowledged entries.
    let in_flight = head..head.saturating_add(MAX_UPLOADS as u64);
    if uncommitted.iter().all(|name| matches!(name, ObjectName::Data(object) if in_flight.contains(object))) {
        garbage.extend(uncommitted);
    } else {
        tracing::warn!(%writer, objects = uncommitted.len(), "keeping objects that etcd has no commit for");
    }
    if !garbage.is_empty() {
        log.objects.delete(garbage.into_iter().map(|name| writer.object(name)).collect()).await?;
    }
    Ok(())
}
