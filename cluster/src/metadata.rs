//! The [`MetadataStore`] on etcd. A key's version is the revision at which it was last written.

mod budget;

use std::sync::Arc;
use std::time::Duration;

use folio_ledger::storage::{Change, Done, Expected, MetadataLimits, MetadataStore, StoreError, Versioned};
use folio_sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::budget::HistoryBudget;
use crate::census::Census;
use crate::kv::{Compare, Kv, KvError, MAX_OPERATIONS, Op, Txn};
use crate::threads::Threads;

/// The prefix of the store's keys in etcd.
pub(crate) const PREFIX: &str = "m/";

/// The prefix of [transient keys](transient_key), after [`PREFIX`].
const TRANSIENT_PREFIX: &str = "server/";

/// etcd accepts requests of 1,536 KiB by default. The rest is for the prefixes, and for the copies of each key
/// in the comparisons and the failure branch: less than 2 KiB for each of 128 changes.
///
/// The budget for cursors keeps a few large ones from using up the [`HistoryBudget`], which would delay all others.
pub(crate) const LIMITS: MetadataLimits =
    MetadataLimits::new(MAX_OPERATIONS, 1280 << 10).with_cursor_budget(128 << 10);

/// The maximum number of requests in flight. Over TLS, etcd 3.4 allows 250 on a connection, and lease renewals
/// and log commits must not wait for one.
const MAX_IN_FLIGHT: usize = 128;

/// How long a request waits for its turn before it fails with [`StoreError::Busy`].
const MAX_QUEUE_TIME: Duration = Duration::from_secs(20);

/// The key under which a server records the bucket that it uses. A cluster that has no other key counts as unused.
///
/// It must not be transient, because a repair finds it in the bucket's copy of etcd.
#[doc(hidden)]
pub const LOCATION_KEY: &str = "bucket-location";

/// Returns a key of the [metadata store](crate::Cluster::metadata) that is never copied to the bucket.
///
/// Use it for a secret, or for a value that running processes create again. The key itself carries the request,
/// because any process of the cluster may make the [copies](crate::ClusterBuilder::backup_interval).
pub fn transient_key(name: &str) -> String {
    format!("{TRANSIENT_PREFIX}{name}")
}

/// Returns `true` if `etcd_key` stores a [transient key](transient_key).
pub(crate) fn is_transient(etcd_key: &str) -> bool {
    etcd_key.strip_prefix(PREFIX).is_some_and(|key| key.starts_with(TRANSIENT_PREFIX))
}

/// What the metadata stores of one process share.
pub(crate) struct Usage {
    /// The number of claims on bundles that this process has adopted, and of its
    /// [renewals](crate::Cluster::renew_ledger_ids). See [`MetadataStore::takeovers`].
    pub(crate) takeovers: Arc<AtomicU64>,
    census: Arc<Census>,
    budget: HistoryBudget,
}

impl Usage {
    pub(crate) fn new(quota_bytes: u64, census: Arc<Census>) -> Self {
        Self { takeovers: Arc::default(), census, budget: HistoryBudget::new(quota_bytes) }
    }
}

pub(crate) struct EtcdMetadata {
    kv: Arc<dyn Kv>,
    threads: Arc<Threads>,
    in_flight: Arc<Semaphore>,
    usage: Arc<Usage>,
}

impl EtcdMetadata {
    pub(crate) fn new(kv: Arc<dyn Kv>, threads: Arc<Threads>, usage: Arc<Usage>) -> Self {
        Self { kv, threads, in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)), usage }
    }

    /// Runs `request` once fewer than [`MAX_IN_FLIGHT`] others are running.
    fn spawn<T: Send + 'static>(
        &self,
        done: Done<T>,
        request: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) {
        let in_flight = Arc::clone(&self.in_flight);
        self.threads.handle.spawn(async move {
            let result = match timeout(MAX_QUEUE_TIME, in_flight.acquire()).await {
                Ok(_permit) => request.await,
                Err(_) => Err(StoreError::Busy),
            };
            done.complete(result);
        });
    }
}

/// Converts the error of a read.
pub(crate) fn read_error(error: &KvError) -> StoreError {
    StoreError::ReadFailed(error.to_string())
}

/// Converts the error of a write.
pub(crate) fn write_error(error: &KvError) -> StoreError {
    match error {
        KvError::Full => StoreError::Full,
        // Requests are sized for the defaults, so repeating this one cannot help.
        KvError::TooLarge => StoreError::Invalid(
            "the request exceeds etcd's limits; --max-txn-ops and --max-request-bytes must not be below their \
             defaults",
        ),
        _ => StoreError::Dropped,
    }
}

async fn commit(kv: &dyn Kv, changes: Vec<Change>) -> Result<Vec<Option<u64>>, StoreError> {
    let mut txn = Txn::default();
    for change in &changes {
        let key = format!("{PREFIX}{}", change.key);
        let revision = match change.expected {
            Expected::Any => None,
            Expected::Absent => Some(0),
            // No key has version 0, but etcd would take it to mean an absent key.
            Expected::Version(version) => Some(i64::try_from(version).ok().filter(|&v| v > 0).unwrap_or(-1)),
        };
        if let Some(revision) = revision {
            txn.when.push(Compare::Revision(key.clone(), revision));
            txn.otherwise.push(Op::Get(key.clone()));
        }
        txn.then.push(match &change.value {
            Some(value) => Op::Put(key, value.clone(), None),
            None => Op::Delete(key),
        });
    }
    let mut reply = kv.txn(txn).await.map_err(|error| write_error(&error))?;
    if reply.succeeded {
        let version = reply.revision.cast_unsigned();
        return Ok(changes.iter().map(|change| change.value.as_ref().map(|_| version)).collect());
    }
    for (index, change) in changes.into_iter().filter(|change| change.expected != Expected::Any).enumerate() {
        let found = reply.take_one(index).map(|found| found.revision.cast_unsigned());
        if !change.expected.allows(found) {
            return Err(StoreError::Conflict { key: change.key, found });
        }
    }
    Err(StoreError::Dropped)
}

impl MetadataStore for EtcdMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let (kv, key) = (Arc::clone(&self.kv), format!("{PREFIX}{key}"));
        self.spawn(done, async move {
            let found = kv.get(&key).await.map_err(|error| read_error(&error))?;
            Ok(found.map(|found| Versioned { version: found.revision.cast_unsigned(), value: found.value }))
        });
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        let (kv, prefix) = (Arc::clone(&self.kv), format!("{PREFIX}{prefix}"));
        self.spawn(done, async move {
            let found = kv.scan(&prefix, true).await.map_err(|error| read_error(&error))?.into_iter();
            Ok(found
                .map(|found| (found.key[PREFIX.len()..].to_owned(), found.revision.cast_unsigned()))
                .collect())
        });
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        if let Err(error) = LIMITS.validate(&changes) {
            return done.complete(Err(error));
        }
        self.usage.budget.charge(&changes, self.usage.census.processes());

        let kv = Arc::clone(&self.kv);
        self.spawn(done, async move { commit(&*kv, changes).await });
    }

    fn limits(&self) -> MetadataLimits {
        LIMITS
    }

    fn takeovers(&self) -> u64 {
        // Relaxed: the count grows under the lock of the ownership state, which a broker takes before it opens a topic.
        self.usage.takeovers.load(Ordering::Relaxed)
    }

    fn write_debt(&self) -> Duration {
        self.usage.budget.debt()
    }

    fn has_earlier_release(&self) -> bool {
        self.usage.census.may_have_earlier_release()
    }
}

#[cfg(test)]
mod tests;
