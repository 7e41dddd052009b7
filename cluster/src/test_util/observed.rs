//! Lets a test act at each write to etcd.

use std::sync::Arc;
use std::time::Duration;

use super::{Link, MemoryEngines, MemoryKv};
use crate::kv::{Kv, KvError, KvFuture, LeaseId, Reply, Txn};

struct Observed {
    kv: Arc<MemoryKv>,
    observer: Box<dyn Fn() -> bool + Send + Sync>,
}

#[doc(hidden)]
impl MemoryEngines {
    /// Returns a link that calls `observer` before and after each write to etcd.
    ///
    /// If it returns `false`, the request or the reply is lost.
    pub fn observed_link(&self, observer: impl Fn() -> bool + Send + Sync + 'static) -> Link {
        let kv = Observed { kv: Arc::clone(&self.kv), observer: Box::new(observer) };
        Link::new(Arc::new(kv), Arc::clone(&self.objects) as _)
    }
}

impl Observed {
    fn observe(&self) -> Result<(), KvError> {
        if (self.observer)() { Ok(()) } else { Err(KvError::Unknown("injected fault".to_owned())) }
    }
}

impl Kv for Observed {
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply> {
        if txn.is_read_only() {
            return self.kv.txn(txn);
        }

        Box::pin(async move {
            self.observe()?;
            let reply = self.kv.txn(txn).await;
            self.observe().and(reply)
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
