//! Makes administrative changes exclusive, within a server or across a cluster.

use std::sync::{Arc, Weak};
use std::time::Duration;

use folio_cluster::{Lock, LockGuard};
use folio_sync::Mutex;
use futures_util::future::BoxFuture;
use tokio::sync::OwnedMutexGuard;

use super::Catalog;
use crate::refusal::Refusal;

/// The name of the cluster's lock.
pub(super) const NAME: &str = "admin";
/// Longer than a dead holder's lease, and shorter than the 30 seconds after which Pulsar's clients give up.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// How long the holder waits for a step that may need the bucket. Less than [`MAX_WAIT`], so that the next
/// change gets the lock.
pub(crate) const MAX_STEP_TIME: Duration = Duration::from_secs(10);

/// Excludes other administrative changes until it is dropped.
#[must_use = "the lock is released when the guard is dropped"]
pub struct ChangeGuard {
    local: Option<OwnedMutexGuard<()>>,
    cluster: Option<Arc<LockGuard>>,
}

impl ChangeGuard {
    /// Releases the cluster's lock. Does nothing on a single server.
    pub fn release_cluster_lock(&mut self) {
        self.cluster = None;
    }

    /// Lets other changes of a single server run until `work` completes. A cluster's lock stays held.
    pub(crate) async fn unlocked<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mutex = self.local.take().map(|guard| Arc::clone(OwnedMutexGuard::mutex(&guard)));
        let result = work.await;
        if let Some(mutex) = mutex {
            self.local = Some(mutex.lock_owned().await);
        }
        result
    }

    /// Runs `change` to its end, but releases the cluster's lock after [`MAX_STEP_TIME`].
    ///
    /// Use this for a change that is stored first and then applied to topics, which can wait for the bucket.
    pub async fn finish<T>(mut self, change: impl Future<Output = T>) -> T {
        let mut change = std::pin::pin!(change);
        if let Ok(result) = tokio::time::timeout(MAX_STEP_TIME, &mut change).await {
            return result;
        }
        self.release_cluster_lock();
        change.await
    }
}

fn unavailable(error: &folio_cluster::Error) -> Refusal {
    Refusal::temporary(format!("cannot acquire the lock for administrative changes: {error}"))
}

fn busy(timeout: Duration) -> Refusal {
    let seconds = timeout.as_secs();
    Refusal::temporary(format!(
        "other administrative changes did not finish within {seconds} seconds; retry later"
    ))
}

/// A cluster's lock on administrative changes.
pub(super) struct ClusterLock {
    lock: Lock,
    /// The guard of `lock`, while this broker has one.
    guard: Mutex<Weak<LockGuard>>,
}

impl ClusterLock {
    pub(super) fn new(lock: Lock) -> Self {
        Self { lock, guard: Mutex::default() }
    }

    /// Acquires the cluster's lock within `timeout`.
    pub(super) async fn acquire(&self, timeout: Duration) -> Result<Arc<LockGuard>, Refusal> {
        let acquired = self.lock.acquire(timeout).await.map_err(|error| unavailable(&error))?;
        let guard = Arc::new(acquired.ok_or_else(|| busy(timeout))?);
        *self.guard.lock() = Arc::downgrade(&guard);
        Ok(guard)
    }

    fn check(&self) -> Result<(), Refusal> {
        let guard = self.guard.lock().upgrade();
        if guard.is_none_or(|guard| guard.is_held()) {
            return Ok(());
        }
        Err(Refusal::temporary(
            "this broker has lost the lock for administrative changes; repeat the request",
        ))
    }
}

impl Catalog {
    /// Waits until no other administrative change is in progress. The lock is not reentrant.
    ///
    /// Hold the guard from the first check of what exists until the last step. In a cluster, the catalogue is
    /// current when this returns, and the wait is bounded. On a single server, this does not fail.
    pub fn lock_changes(self: &Arc<Self>) -> BoxFuture<'_, Result<ChangeGuard, Refusal>> {
        Box::pin(async move {
            let Some(lock) = &self.cluster_lock else {
                return Ok(ChangeGuard {
                    local: Some(Arc::clone(&self.changing).lock_owned().await),
                    cluster: None,
                });
            };
            let guard = lock.acquire(MAX_WAIT).await?;
            self.refresh().await?;
            Ok(ChangeGuard { local: None, cluster: Some(guard) })
        })
    }

    /// Waits for the administrative change that is in progress. In a cluster, the catalogue is then current.
    pub(crate) async fn await_change(self: &Arc<Self>) -> Result<(), Refusal> {
        let Some(cluster) = &self.cluster_lock else { return self.lock_changes().await.map(drop) };
        if !cluster.lock.outlast_holder(MAX_WAIT).await.map_err(|error| unavailable(&error))? {
            return Err(busy(MAX_WAIT));
        }
        self.refresh().await
    }

    /// Fails if this broker has a [`ChangeGuard`] whose lease has lapsed, so that its checks may be outdated.
    ///
    /// Call this before each step that deletes messages. Updates of the catalogue call it themselves.
    pub(crate) fn check_change_lock(&self) -> Result<(), Refusal> {
        self.cluster_lock.as_ref().map_or(Ok(()), ClusterLock::check)
    }
}
