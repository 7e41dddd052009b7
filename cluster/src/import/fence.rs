//! Stops the writes of an import once another attempt has claimed the cluster.
//!
//! An import overwrites keys and replaces ledgers. A process that was paused until its lease expired must not go on
//! with that, because brokers may be running by then.

use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use tokio::sync::Notify;

use crate::identity::NAME;
use crate::kv::{Compare, Kv, KvError, KvFuture, LeaseId, Op, Reply, Txn};

/// Makes each write conditional on the revision of the cluster's identity, which every claim changes.
pub(super) struct Fenced {
    kv: Arc<dyn Kv>,
    revision: i64,
    superseded: Notify,
    last_error: Mutex<Option<KvError>>,
}

impl Fenced {
    pub(super) fn new(kv: Arc<dyn Kv>, revision: i64) -> Self {
        Self { kv, revision, superseded: Notify::new(), last_error: Mutex::new(None) }
    }

    /// Completes once a write has been refused because of a later claim.
    pub(super) async fn superseded(&self) {
        self.superseded.notified().await;
    }

    pub(super) fn last_error(&self) -> Option<KvError> {
        self.last_error.lock().clone()
    }

    /// Runs `txn`. Its `otherwise` branch is not fenced, but the log changes no row, head or value there.
    async fn write(&self, mut txn: Txn) -> Result<Reply, KvError> {
        let identity_index = txn.otherwise.len();
        txn.when.push(Compare::Revision(NAME.to_owned(), self.revision));
        txn.otherwise.push(Op::Get(NAME.to_owned()));

        let mut reply = self.kv.txn(txn).await?;
        if reply.succeeded
            || reply.take_one(identity_index).is_some_and(|found| found.revision == self.revision)
        {
            return Ok(reply);
        }

        self.superseded.notify_one();
        Err(KvError::Denied("another import has taken over".to_owned()))
    }
}

impl Kv for Fenced {
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply> {
        Box::pin(async move {
            let result = if txn.is_read_only() { self.kv.txn(txn).await } else { self.write(txn).await };
            result.inspect_err(|error| *self.last_error.lock() = Some(error.clone()))
        })
    }

    fn grant(&self, ttl: Duration) -> KvFuture<'_, LeaseId> {
        self.kv.grant(ttl)
    }

    fn renew(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.kv.renew(lease)
    }

    fn remaining(&self, lease: LeaseId) -> KvFuture<'_, Duration> {
        self.kv.remaining(lease)
    }

    fn revoke(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.kv.revoke(lease)
    }
}
