//! Lets one process fill an empty cluster, which no other can use until it is complete.
//!
//! 1. [Claim](claim) the cluster, by replacing its identity with a record that every release refuses.
//! 2. The caller writes to the stores. Each write is [fenced](fence), in case a later attempt has taken over.
//! 3. Delete the uncommitted uploads of interrupted attempts, and copy etcd to the bucket.
//! 4. Store the ordinary identity.

mod claim;
mod fence;

use std::fmt;
use std::sync::Arc;

use folio_ledger::storage::MetadataLimits;
use folio_ledger::{ImportSurvey, wait};

pub(crate) use self::claim::Site;
use self::claim::{State, position_key};
use self::fence::Fenced;
use crate::builder::{ClusterBuilder, MAX_OBJECT_BYTES, validate};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::etcd::Etcd;
use crate::kv::KvError;
use crate::log::LogOptions;
use crate::metadata::LIMITS;
use crate::s3::{S3, aws_variables};
use crate::threads::Threads;

/// Creating and closing a ledger each write three copies of its row, and one more key.
const REVISIONS_PER_LEDGER: u64 = 8;
/// An estimate of what etcd stores for one of those revisions, apart from the group's name.
const LEDGER_REVISION_BYTES: u64 = 150;
/// An estimate of what etcd stores for a metadata value, apart from its key and contents.
const VALUE_OVERHEAD_BYTES: u64 = 100;
/// The share of etcd's quota that an import may fill. The rest is for the brokers' history.
const QUOTA_PERCENT: u64 = 60;

/// The append window is half of the buffer, and has space for four uploads.
const OBJECTS_PER_BUFFER: usize = 8;
/// An import reads no entries from the bucket.
const CACHE_BYTES: usize = 64 << 10;

impl ClusterBuilder {
    /// Returns the cluster as the destination of an import that buffers up to `buffer_bytes`. Sends no request.
    #[doc(hidden)]
    pub fn import_target(self, buffer_bytes: usize) -> Result<ImportTarget, Error> {
        validate(&self.log)?;
        let threads = Threads::start()?;
        let bucket = S3::new(&self.s3, &aws_variables())?.patient();

        let etcd_prefix = self.etcd.prefix.clone();
        let etcd = wait(threads.run(async move { Etcd::new(&self.etcd) }))?;
        let site = Site {
            kv: Arc::new(etcd),
            bucket: Arc::new(bucket.clone()),
            storage: bucket.url(),
            etcd_prefix,
            folder: Box::new(move |id| Arc::new(bucket.clone().within(id))),
        };
        Ok(ImportTarget::new(threads, site, &self.log, buffer_bytes))
    }
}

/// The bucket and the etcd servers that an import writes to. All methods block.
///
/// A `source` is a line of text that identifies what is imported. Only the same source can resume an import.
#[doc(hidden)]
pub struct ImportTarget {
    threads: Threads,
    site: Arc<Site>,
    options: LogOptions,
}

#[doc(hidden)]
impl ImportTarget {
    /// The limits of the cluster's metadata store.
    pub const LIMITS: MetadataLimits = LIMITS;

    pub(crate) fn new(threads: Threads, site: Site, of_brokers: &LogOptions, buffer_bytes: usize) -> Self {
        let options = LogOptions {
            is_repairing: true,
            buffer_bytes,
            object_bytes: of_brokers.object_bytes.min(buffer_bytes / OBJECTS_PER_BUFFER).max(1),
            cache_bytes: CACHE_BYTES,
            // The source may have accepted larger entries than the default allows.
            max_entry_bytes: MAX_OBJECT_BYTES,
            backup_interval: of_brokers.backup_interval,
            etcd_quota_bytes: of_brokers.etcd_quota_bytes,
            ..LogOptions::default()
        };
        Self { threads, site: Arc::new(site), options }
    }

    /// Checks that `source` can be imported, and stores nothing. Returns `true` if that would resume an import.
    pub fn check(&self, source: &str, survey: &ImportSurvey) -> Result<bool, Error> {
        let needed = etcd_bytes(survey) * 100 / QUOTA_PERCENT;
        let quota = self.options.etcd_quota_bytes;
        if needed > quota {
            return Err(Error::Config(format!(
                "the import needs an etcd quota of {needed} bytes, but `etcdQuotaBytes` is {quota}; raise both that \
                 and etcd's --quota-backend-bytes"
            )));
        }

        let site = Arc::clone(&self.site);
        let source = source.to_owned();
        wait(self.threads.run(async move {
            let found = site.examine(&source).await?;
            site.check_access().await?;
            Ok(found.state == State::Importing)
        }))
    }

    /// Claims the cluster for `source`, and creates it if necessary. Each call fences the earlier attempts.
    ///
    /// After [`Error::Etcd`] or [`Error::Storage`], the cluster may be claimed.
    pub fn begin(&self, source: &str) -> Result<Import<'_>, Error> {
        let threads = Threads::borrowed(self.threads.handle.clone());
        let site = &self.site;
        let claim = {
            let site = Arc::clone(site);
            let source = source.to_owned();
            wait(threads.run(async move { site.claim(source).await }))?
        };

        let kv = Arc::new(Fenced::new(Arc::clone(&site.kv), claim.revision));
        let cluster =
            Cluster::start(threads, Arc::clone(&kv) as _, (site.folder)(&claim.id), self.options.clone());

        // The log would otherwise repeat a fenced commit forever.
        let fenced = Arc::clone(&kv);
        let log = Arc::clone(&cluster.log);
        cluster.threads.handle.spawn(async move {
            fenced.superseded().await;
            log.close().await
        });

        Ok(Import { cluster, kv, target: self, claim })
    }
}

impl fmt::Debug for ImportTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ImportTarget").finish_non_exhaustive()
    }
}

/// Estimates what an import writes to etcd. All revisions count, because etcd may not compact any of them in time.
const fn etcd_bytes(survey: &ImportSurvey) -> u64 {
    let rows = REVISIONS_PER_LEDGER * (survey.ledgers * LEDGER_REVISION_BYTES + survey.group_bytes);
    rows + survey.metadata_bytes + survey.values * VALUE_OVERHEAD_BYTES
}

/// An import that has claimed its cluster. All methods block.
#[doc(hidden)]
pub struct Import<'a> {
    cluster: Cluster,
    kv: Arc<Fenced>,
    /// Owns the threads on which `cluster` runs.
    target: &'a ImportTarget,
    claim: claim::Claim,
}

#[doc(hidden)]
impl Import<'_> {
    /// Returns the cluster, whose stores the caller fills.
    pub const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the metadata key for the caller's position, which [`finish`](Self::finish) deletes.
    pub fn position_key() -> String {
        position_key()
    }

    /// Lets brokers start. All ledgers must be closed. After an error, the import must be resumed.
    pub fn finish(self) -> Result<(), Error> {
        let Self { cluster, target, claim, .. } = self;
        let site = Arc::clone(&target.site);
        let log = Arc::clone(&cluster.log);

        wait(cluster.threads.run(async move {
            let finished = log.finish_import().await;
            let closed = log.close().await;
            finished?;
            closed?;

            site.release(claim).await
        }))
    }

    /// Returns `true` if etcd has refused the credentials, or another attempt has taken over.
    pub fn is_denied(&self) -> bool {
        matches!(self.kv.last_error(), Some(KvError::Denied(_)))
    }

    /// Stops writing, so that the import can be resumed at once. Returns the last error of etcd, if there was one.
    ///
    /// The stores report only that a request has failed, not why.
    pub fn abandon(self) -> Option<Error> {
        let cause = self.kv.last_error();
        let _lease_expires_anyway = wait(self.cluster.close());
        cause.map(Error::from)
    }
}

impl fmt::Debug for Import<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Import").finish_non_exhaustive()
    }
}
