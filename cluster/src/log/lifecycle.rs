//! Keeps one writer registered in etcd and running, until the log is closed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::commit::{self, Lost};
use super::names::{ALIVE, WriterId, encode_head};
use super::outage::BACKOFF;
use super::writer::Writer;
use super::{Log, registration, upload};
use crate::census::MARK;
use crate::kv::{Compare, KvError, LeaseId, Op, Txn};

/// How long after a writer's death other brokers begin to collect its garbage. Safety does not depend on it.
pub(super) const LEASE_TIME: Duration = Duration::from_secs(15);

/// Runs writers, one after the other, until the log is closed.
pub(super) async fn run(log: &Arc<Log>) {
    let mut backoff = BACKOFF;
    while !log.is_closing() {
        match register(log).await {
            Ok(Some((writer, lease))) => {
                log.committing.succeeded();
                write(log, Arc::new(writer), lease).await;
            }
            Ok(None) => {}
            Err(error) => log.committing.failed(&error),
        }
        if !log.is_closing() {
            sleep(backoff.next_delay()).await;
        }
    }
}

/// Stores a new writer in etcd, unless its random ID is taken. Returns it with the lease that marks it as alive.
async fn register(log: &Log) -> Result<Option<(Writer, LeaseId)>, KvError> {
    // A failed attempt may still be applied, so its ID is not used again.
    let id = WriterId::random();
    let new_head = Op::Put(id.head_key(), encode_head(0), None);
    let Some(lease) = announce(log, id, Compare::Revision(id.head_key(), 0), Some(new_head)).await? else {
        return Ok(None);
    };

    let registration = registration::register(log).await?;
    Ok(Some((Writer::new(id, registration, log.options.clone()), lease)))
}

/// Marks a writer as alive if `condition` holds, and returns the lease of the mark.
async fn announce(
    log: &Log,
    id: WriterId,
    condition: Compare,
    also: Option<Op>,
) -> Result<Option<LeaseId>, KvError> {
    let lease = log.kv.grant(LEASE_TIME).await?;
    let mut then: Vec<_> = also.into_iter().chain([Op::Put(id.alive_key(), MARK, Some(lease))]).collect();
    let marks_index = then.len();
    then.push(Op::prefix(ALIVE.to_owned()));

    let mut reply = log.kv.txn(Txn { when: vec![condition], then, otherwise: Vec::new() }).await?;
    if reply.succeeded {
        log.census.update(&reply.take(marks_index));
    }
    Ok(reply.succeeded.then_some(lease))
}

/// Runs a registered writer until the log is closed or etcd has lost the writer's state.
async fn write(log: &Arc<Log>, writer: Arc<Writer>, mut lease: LeaseId) {
    let id = writer.id;
    log.writer.send_replace(Some(Arc::clone(&writer)));
    let (sender, receiver) = mpsc::unbounded_channel();
    let uploads = async {
        upload::run(log, &writer, sender).await;
        Ok(())
    };
    let result = tokio::select! {
        result = async { tokio::try_join!(uploads, commit::run(log, &writer, receiver)) } => result.map(drop),
        lost = stay_alive(log, id, &mut lease) => Err(lost),
    };
    log.stop_writer();
    if let Err(Lost(reason)) = result {
        tracing::warn!(writer = %id, reason, "starting a new sequence of objects");
    }
    let _expires_anyway = log.kv.revoke(lease).await;
}

/// Renews a writer's lease, or replaces it. Returns if the writer has been retired in the meantime.
async fn stay_alive(log: &Log, id: WriterId, lease: &mut LeaseId) -> Lost {
    loop {
        sleep(LEASE_TIME / 4).await;
        if log.kv.renew(*lease).await == Err(KvError::NoLease) {
            match announce(log, id, Compare::Exists(id.head_key()), None).await {
                Ok(Some(new)) => *lease = new,
                Ok(None) => return Lost("etcd no longer knows the writer"),
                Err(_) => {}
            }
        }
    }
}
