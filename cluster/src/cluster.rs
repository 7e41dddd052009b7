//! A process's connection to the engines of a cluster.

use std::fmt;
use std::sync::Arc;

use folio_ledger::storage::{LogStorage, MetadataStore};
use folio_sync::atomic::Ordering;

use crate::builder::ClusterBuilder;
use crate::error::Error;
use crate::kv::Kv;
use crate::kv::batching::Batching;
use crate::log::{Log, LogOptions, ObjectLog};
use crate::metadata::{EtcdMetadata, Usage};
use crate::objects::Objects;
use crate::threads::Threads;

/// A connection to the bucket and the etcd servers that the brokers of a cluster share.
///
/// It has its own threads and needs no async runtime. Clones share the connection. The threads stop when all
/// clones and stores have been dropped.
#[derive(Clone)]
pub struct Cluster {
    /// A task must not keep this, or the threads would never stop.
    pub(crate) threads: Arc<Threads>,
    pub(crate) kv: Arc<dyn Kv>,
    pub(crate) log: Arc<Log>,
    pub(crate) usage: Arc<Usage>,
}

impl Cluster {
    /// Returns a builder for the cluster in `storage`, such as `s3://bucket/prefix`, and the `etcd` servers.
    pub fn builder(storage: &str, etcd: impl IntoIterator<Item = impl Into<String>>) -> ClusterBuilder {
        ClusterBuilder::new(storage, etcd.into_iter().map(Into::into).collect())
    }

    /// Starts the stores on engines that are known to belong together.
    pub(crate) fn start(
        threads: Threads,
        kv: Arc<dyn Kv>,
        objects: Arc<dyn Objects>,
        options: LogOptions,
    ) -> Self {
        let kv: Arc<dyn Kv> = Arc::new(Batching::new(kv));
        let quota_bytes = options.etcd_quota_bytes;
        let log = Log::start(&threads.handle, Arc::clone(&kv), objects, options);

        let usage = Usage::new(quota_bytes, Arc::clone(&log.census));
        Self { threads: Arc::new(threads), kv, log, usage: Arc::new(usage) }
    }

    /// Returns the log store, which keeps entries in the bucket and commits them in etcd.
    pub fn log(&self) -> impl LogStorage + use<> {
        ObjectLog::new(Arc::clone(&self.log), Arc::clone(&self.threads))
    }

    /// Returns the metadata store, which keeps its keys in etcd.
    pub fn metadata(&self) -> impl MetadataStore + use<> {
        EtcdMetadata::new(Arc::clone(&self.kv), Arc::clone(&self.threads), Arc::clone(&self.usage))
    }

    /// Makes this process give each new managed ledger IDs that no process has reserved before this call.
    #[doc(hidden)]
    pub fn renew_ledger_ids(&self) {
        // Relaxed: the caller orders the creations that depend on this after its return.
        self.usage.takeovers.fetch_add(1, Ordering::Relaxed);
    }

    /// Checks that the log is not stuck retrying an upload or a commit. This sends no request.
    ///
    /// # Errors
    /// Returns the latest error once one of them has been failing for 2 seconds.
    pub fn check_writes(&self) -> Result<(), Error> {
        self.log.check_writes()
    }

    /// Stops writing, and leaves this process's objects for the other brokers to collect.
    ///
    /// Close the broker first. Without this call, nothing that was acknowledged is lost, but the newest
    /// objects are collected later.
    ///
    /// # Errors
    /// Fails if the engines do not respond within 5 seconds.
    pub async fn close(&self) -> Result<(), Error> {
        let log = Arc::clone(&self.log);
        self.threads.run(async move { log.close().await }).await
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}
