//! Removes a departed writer that has no ledgers, with all its objects.
//!
//! Its [debris](super::uncommitted) stays for a week, because a restored etcd may have forgotten the commit of
//! acknowledged entries. A repair then brings them back.

use std::collections::BTreeMap;

use super::Log;
use super::collect::Failure;
use super::names::{ObjectName, WriterId, encode_head};
use super::row::head_of;
use super::seal::list_objects;
use super::tombstone::Tombstone;
use super::uncommitted::Uncommitted;
use crate::kv::{Compare, KeyValue, Op, Txn};

/// The number of collections after which a retired writer's objects are listed again, for late uploads.
pub(super) const GRACE_COLLECTIONS: u32 = 10;

/// Replaces a writer's `head`, or the record of its sealing, with one of its retirement.
///
/// From then on it can neither commit nor create a ledger. The record is the evidence that its objects are
/// garbage; a head that is merely absent is not. Returns `false` if the writer is active or has a row.
pub(super) async fn retire(log: &Log, writer: WriterId, head: KeyValue) -> Result<bool, Failure> {
    let end = head_of(&head)?;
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

/// When a retired writer's objects are next listed.
#[derive(Clone, Copy)]
enum Next {
    /// After this number of further collections, and for the last time unless there is debris.
    Collections(u32),
    /// At this time in Unix seconds, when its debris expires.
    Time(u64),
}

/// The retired writers whose objects have been deleted once.
#[derive(Default)]
pub(super) struct Retired(BTreeMap<WriterId, Next>);

impl Retired {
    /// Deletes the objects of `writers`, and later their records.
    pub(super) async fn purge(&mut self, log: &Log, writers: &[WriterId]) -> Result<(), Failure> {
        self.0.retain(|writer, _| writers.contains(writer));

        for &writer in writers {
            let next = match self.0.get(&writer).copied() {
                None => {
                    delete_objects(log, writer).await?;
                    Next::Collections(GRACE_COLLECTIONS - 1)
                }
                Some(Next::Collections(left @ 1..)) => Next::Collections(left - 1),
                Some(Next::Time(time)) if log.unix_seconds() < time => continue,
                Some(_) => match delete_objects(log, writer).await? {
                    Left::DebrisUntil(time) => Next::Time(time),
                    left => {
                        forget(log, writer, left).await?;
                        continue;
                    }
                },
            };
            self.0.insert(writer, next);
        }
        Ok(())
    }
}

/// The objects of a retired writer that are not deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Left {
    Nothing,
    DebrisUntil(u64),
    /// They were committed by an etcd that has since been replaced by a backup. Only a repair can place them.
    Newer,
}

async fn delete_objects(log: &Log, writer: WriterId) -> Result<Left, Failure> {
    // Without the record, nothing is known to be garbage.
    let Some(record) = log.kv.get(&writer.retired_key()).await? else { return Ok(Left::Newer) };
    let head = head_of(&record)?;
    let mut garbage = list_objects(log.objects(), writer).await?;
    let uncommitted = Uncommitted::find(&log.reader, writer, garbage.iter().copied(), head).await?;

    let stored = Tombstone::load(log, writer).await?;
    let mut tombstone = stored.unwrap_or(Tombstone { head, unix_seconds: log.unix_seconds() });
    // A repair may have raised the head since an earlier retirement.
    tombstone.head = tombstone.head.max(head);
    let expiry = tombstone.unix_seconds.saturating_add(log.options.debris_time.as_secs());
    let left = match uncommitted.names.last() {
        None => Left::Nothing,
        Some(ObjectName::Data(last)) if uncommitted.may_be_debris_from(head) => {
            if log.unix_seconds() < expiry {
                if stored.is_none() {
                    uncommitted.warn_of_debris(writer);
                }
                Left::DebrisUntil(expiry)
            } else {
                tombstone.head = last + 1;
                Left::Nothing
            }
        }
        Some(_) => {
            let objects = uncommitted.names.len();
            tracing::warn!(%writer, objects, "keeping objects that etcd has no commit for");
            Left::Newer
        }
    };

    // The tombstone goes first, so that a replica has it for every object that is deleted here.
    if stored.is_none_or(|stored| stored.head != tombstone.head) {
        tombstone.store(log, writer).await?;
    }
    if left != Left::Nothing {
        garbage.retain(|name| !uncommitted.names.contains(name));
    }
    if !garbage.is_empty() {
        log.objects.delete(garbage.into_iter().map(|name| writer.object(name)).collect()).await?;
    }
    Ok(left)
}

/// Deletes the record of a retired writer, and the objects that describe it unless a repair needs them.
async fn forget(log: &Log, writer: WriterId, left: Left) -> Result<(), Failure> {
    if left == Left::Nothing {
        log.objects.delete(writer.record_objects()).await?;
    }
    Ok(log.kv.apply([Op::Delete(writer.retired_key())]).await?)
}
