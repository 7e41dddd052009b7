//! Keeps brokers from starting on an etcd that is older than the bucket.
//!
//! They would hide the acknowledged entries that etcd has forgotten, and use their ledger IDs again. The check takes a
//! few requests for each writer. It cannot notice a snapshot that lacks only the last commits of killed writers, because
//! a crash just before those commits leaves the same state. That is why [debris](super::uncommitted) is kept.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::collect::{Failure, unknown_writers};
use super::deleted::CollectedSpans;
use super::names::{HEADS, ObjectName, WriterId, encode_head, first_object_of, span_of};
use super::reader::Reader;
use super::row::head_of;
use super::seal::list_objects;
use super::uncommitted::if_intact;
use super::upload::MAX_UPLOADS;
use super::{backup, registration};
use crate::error::Error;
use crate::kv::{Compare, KeyValue, Kv, Op, Txn};
use crate::losses;
use crate::objects::Objects;

/// The key that exists from the first start on an outdated etcd until the next repair.
///
/// Its value is the highest registration before that start, encoded like a head.
pub(crate) const ACCEPTED: &str = "outdated";

const PARALLEL_WRITERS: usize = 16;
/// No table is read twice.
const CACHE_BYTES: usize = 4 << 10;

const FINDING: &str = "etcd is older than the bucket, as it is after restoring a snapshot, so acknowledged messages \
                       may be missing; stop all brokers and run `folio repair`";

/// Fails if etcd is known to be older than the bucket, unless that `is_allowed`.
pub(crate) async fn check_current(
    kv: &dyn Kv,
    objects: Arc<dyn Objects>,
    is_allowed: bool,
) -> Result<(), Error> {
    if kv.get(ACCEPTED).await?.is_none() && !is_outdated(kv, objects).await? {
        return Ok(());
    }
    if !is_allowed {
        let advice = "or set `storageRecoverWithMissingObjects` to start without them";
        return Err(Error::Mismatch(format!("{FINDING}, {advice}")));
    }

    losses::mark(kv).await?;

    // Running brokers replace the copies that show the finding.
    tracing::warn!("{FINDING}");
    let accept = Txn {
        when: vec![Compare::Revision(ACCEPTED.to_owned(), 0)],
        then: vec![Op::Put(ACCEPTED.to_owned(), encode_head(registration::highest(kv).await?), None)],
        otherwise: Vec::new(),
    };
    kv.txn(accept).await?;
    Ok(())
}

async fn is_outdated(kv: &dyn Kv, objects: Arc<dyn Objects>) -> Result<bool, Failure> {
    let reader = Reader::new(Arc::clone(&objects), CACHE_BYTES);
    if backup::has_newer(kv, &*objects, &reader).await? || has_newer_writer(kv, &*objects, &reader).await? {
        return Ok(true);
    }

    let checks = stream::iter(kv.scan(HEADS, false).await?).map(|head| has_moved_back(kv, &reader, head));
    let verdicts: Vec<_> = checks.buffer_unordered(PARALLEL_WRITERS).try_collect().await?;
    Ok(verdicts.contains(&true))
}

/// Returns `true` if the bucket has objects of a writer that started after etcd's state.
async fn has_newer_writer(kv: &dyn Kv, objects: &dyn Objects, reader: &Reader) -> Result<bool, Failure> {
    let unknown = unknown_writers(kv, objects).await?;
    // Read after the listing, because a writer raises it before its first upload.
    let highest = registration::highest(kv).await?;

    for writer in unknown {
        let names = list_objects(objects, writer).await?;
        if registration::of_writer(reader, writer, &names).await? > Some(highest) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns `true` if an object records a commit beyond the `stored` head of its writer, which may be running.
async fn has_moved_back(kv: &dyn Kv, reader: &Reader, stored: KeyValue) -> Result<bool, Failure> {
    let Some(writer) = WriterId::parse(&stored.key[HEADS.len()..]) else { return Ok(false) };
    let head = head_of(&stored)?;

    // The head's own span may have ended without further entries.
    let mut committed = recorded_commit(reader, writer, head, head).await?;
    if committed <= head {
        committed = recorded_commit(reader, writer, first_object_of(span_of(head) + 1), head).await?;
    }
    // Both spans may have been collected, and only committed spans are.
    if committed <= head {
        committed = CollectedSpans::load(reader, writer).await?.max().map_or(0, first_object_of);
    }
    if committed <= head {
        return Ok(false);
    }

    // Read after the objects, because a running writer keeps raising it.
    let head = kv.get(&stored.key).await?.as_ref().map(head_of).transpose()?;
    Ok(head.is_some_and(|head| head < committed))
}

/// Returns the highest head that the span of the object `first` records, or any that exceeds `head`.
async fn recorded_commit(reader: &Reader, writer: WriterId, first: u64, head: u64) -> Result<u64, Failure> {
    let mut committed = 0;
    for name in [ObjectName::Index(span_of(first)), ObjectName::Pack(span_of(first))] {
        let table = if_intact(reader.load(writer, name).await)?;
        committed = committed.max(table.map_or(0, |table| table.committed));
    }

    // The object after those that can be in flight at once records a later commit at the latest.
    for object in (first..).take(MAX_UPLOADS + 1) {
        let Some(table) = if_intact(reader.load(writer, ObjectName::Data(object)).await)? else { break };
        committed = committed.max(table.committed);
        if committed > head {
            break;
        }
    }
    Ok(committed)
}
