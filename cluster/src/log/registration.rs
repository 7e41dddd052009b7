//! Numbers the writers, so that one which is newer than etcd's state differs from one that etcd has forgotten.
//!
//! etcd has no key for either, and both can have objects, because a writer may resume long after its retirement. So
//! each table has its writer's *registration*, and etcd has the highest one that it has seen.

use super::Log;
use super::names::{ObjectName, WriterId, decode_head, encode_head};
use super::reader::{Fault, Reader};
use super::uncommitted::if_intact;
use crate::kv::{Compare, Kv, KvError, Op, Txn};

/// The key of the highest registration, encoded like a head.
pub(super) const REGISTERED: &str = "registered";

/// The number of tables that are tried, because a damaged one or the pack of an earlier release has no registration.
const MAX_TABLES: usize = 4;

/// Returns the highest registration that etcd has seen.
pub(super) async fn highest(kv: &dyn Kv) -> Result<u64, KvError> {
    Ok(kv.get(REGISTERED).await?.and_then(|found| decode_head(&found.value)).unwrap_or(0))
}

pub(super) fn put_highest(registration: u64) -> Op {
    Op::Put(REGISTERED.to_owned(), encode_head(registration), None)
}

/// Returns the registration of a writer whose head has just been stored.
///
/// It exceeds the highest one of every snapshot that lacks the head. Writers that start together can share one.
pub(super) async fn register(log: &Log) -> Result<u64, KvError> {
    // The time keeps the numbers rising after etcd has been restored.
    let registration = highest(&*log.kv).await?.saturating_add(1).max(log.unix_seconds());

    // A repair needs the value that etcd was restored with, so it raises the value only at its end.
    if !log.options.is_repairing {
        let raise = Txn {
            when: vec![Compare::ValueGreater(REGISTERED.to_owned(), encode_head(registration))],
            then: Vec::new(),
            otherwise: vec![put_highest(registration)],
        };
        log.kv.txn(raise).await?;
    }
    Ok(registration)
}

/// Reads the registration of `writer` from some of its `objects`. A writer of an earlier release has none.
pub(super) async fn of_writer(
    reader: &Reader,
    writer: WriterId,
    objects: &[ObjectName],
) -> Result<Option<u64>, Fault> {
    for &name in objects.iter().take(MAX_TABLES) {
        if let Some(table) = if_intact(reader.load(writer, name).await)?
            && table.registration > 0
        {
            return Ok(Some(table.registration));
        }
    }
    Ok(None)
}
