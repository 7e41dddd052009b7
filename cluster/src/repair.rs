//! Rebuilds a cluster's state in etcd from its bucket.

use std::sync::{Arc, mpsc};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_ledger::{RepairReport, relist};
use tokio::time::{Instant, sleep};

use crate::builder::ClusterBuilder;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::etcd::Etcd;
use crate::identity::{self, Place, REPAIRING};
use crate::kv::{Compare, Kv, Op, Txn};
use crate::log::{ALIVE, LogOptions, NOTES};
use crate::objects::{ObjectError, Objects, ROLL_CALL};
use crate::s3::{S3, aws_variables};
use crate::threads::Threads;

/// How long a repair waits for the leases of stopped brokers, which a snapshot also contains.
const LEASE_WAIT: Duration = Duration::from_secs(25);
/// Long enough for every broker to look for the [`ROLL_CALL`] twice.
const ROLL_CALL_TIME: Duration = Duration::from_secs(5);
/// The value of [`REPAIRING`] once the repair knows that etcd lacks changes.
const OUTDATED: Bytes = Bytes::from_static(b"outdated");

impl ClusterBuilder {
    /// Restores the entries that the bucket has and etcd lacks, after etcd has been restored or lost.
    ///
    /// An empty etcd first gets the newest [copy](Self::backup_interval) from the bucket. If etcd turns out to be
    /// outdated, all managed ledgers are held until they are [released](folio_ledger::ManagedLedger::release_rescued),
    /// because their cursors and properties may have lost changes. No broker may be running, and none can start
    /// until a repair has succeeded.
    ///
    /// This function blocks, and calls `progress` with the percentage done.
    ///
    /// # Errors
    /// Fails like [`connect`](Self::connect), if the bucket has no cluster, or if a broker is running. It can be
    /// repeated after any error. Damage is not an error: the report lists it.
    pub fn repair(self, mut progress: impl FnMut(u64)) -> Result<RepairReport, Error> {
        let options = repair_options();
        let (threads, bucket) = (Threads::start()?, S3::new(&self.s3, &aws_variables())?);
        let (sender, percentages) = mpsc::channel();
        let handle = threads.handle.clone();
        let repaired = threads.run(async move {
            let kv: Arc<dyn Kv> = Arc::new(Etcd::new(&self.etcd)?);
            let place = Place { storage: bucket.url(), etcd_prefix: &self.etcd.prefix };
            let id = identity::of_bucket(&*kv, &bucket, place).await?;
            let objects = Arc::new(bucket.within(&id));
            call_roll(&*objects).await?;
            begin(&*kv).await?;
            let cluster = Cluster::start(Threads::borrowed(handle), kv, objects, options);
            let repaired = run(&cluster, &id, &|percent| _ = sender.send(percent)).await;
            cluster.close().await.and(repaired)
        });
        percentages.into_iter().for_each(&mut progress);
        folio_ledger::wait(repaired)
    }
}

pub(crate) fn repair_options() -> LogOptions {
    let (flush_interval, max_entry_bytes) = (Duration::from_millis(5), crate::builder::MAX_OBJECT_BYTES);
    LogOptions { is_repairing: true, flush_interval, max_entry_bytes, ..LogOptions::default() }
}

/// Fails if a broker uses the bucket, even one that has another etcd.
pub(crate) async fn call_roll(objects: &dyn Objects) -> Result<(), Error> {
    let failed = |error: ObjectError| Error::Storage(error.to_string());
    objects.put(ROLL_CALL, Bytes::new()).await.map_err(failed)?;
    sleep(ROLL_CALL_TIME).await;
    if objects.exists(ROLL_CALL).await.map_err(failed)? {
        return objects.delete(vec![ROLL_CALL.to_owned()]).await.map_err(failed);
    }
    Err(Error::Config(
        "a broker is using the bucket; stop all brokers first, and check the etcd settings".to_owned(),
    ))
}

/// Waits until no process uses the cluster, and keeps brokers from starting.
pub(crate) async fn begin(kv: &dyn Kv) -> Result<(), Error> {
    let deadline = Instant::now() + LEASE_WAIT;
    loop {
        // An interrupted repair may have left its finding there.
        let value = kv.get(REPAIRING).await?.map(|found| found.value).unwrap_or_default();
        let (when, then) =
            (vec![Compare::NoKeys(ALIVE.to_owned())], vec![Op::Put(REPAIRING.to_owned(), value, None)]);
        if kv.txn(Txn { when, then, otherwise: Vec::new() }).await?.succeeded {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Error::Config(
                "a broker or another repair is running; stop all brokers first".to_owned(),
            ));
        }
        sleep(Duration::from_millis(250)).await;
    }
}

/// Repairs the cluster `id`, which must have been started with [`repair_options`].
pub(crate) async fn run(
    cluster: &Cluster,
    id: &str,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<RepairReport, Error> {
    let (kv, log) = (&cluster.kv, &cluster.log);
    let set_outdated = || kv.apply([Op::Put(REPAIRING.to_owned(), OUTDATED, None)]);
    let mut since = "etcd's snapshot".to_owned();
    progress(0);
    let mut reply = kv.txn(Txn::always(vec![Op::Get(identity::NAME.to_owned())])).await?;
    if reply.take_one(0).is_none() {
        set_outdated().await?;
        since = match log.restore_copy().await? {
            Some(seconds) => {
                let age = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(seconds);
                format!("the copy of etcd, which was made {age} seconds ago")
            }
            None => "the cluster was created: the bucket has no intact copy of etcd".to_owned(),
        };
        kv.apply([Op::Put(identity::NAME.to_owned(), identity::encode(id), None)]).await?;
    } else if log.has_newer_copy(reply.revision).await? {
        set_outdated().await?;
    }
    let plan = log.plan_repair(&|done, total| progress(5 + 75 * done as u64 / total as u64)).await?;
    if plan.is_outdated {
        set_outdated().await?;
    }
    let is_outdated = kv.get(REPAIRING).await?.is_some_and(|found| found.value == OUTDATED);
    let (mut report, groups) = log.apply_repair(plan, &cluster.log()).await?;
    progress(90);
    let relisted = relist(cluster.log(), cluster.metadata(), groups, is_outdated).await;
    let changed =
        relisted.map_err(|error| Error::Etcd(format!("cannot update the ledger lists: {error}")))?;
    report.rebuilt = changed.iter().filter(|(_, is_new)| **is_new).map(|(name, _)| name.clone()).collect();
    if is_outdated {
        report.held = changed.into_keys().collect();
        report.rescued.clone_from(&report.held);
        report.other_losses.push(format!("any changes to subscriptions, settings and schemas since {since}"));
    }
    kv.apply([Op::DeletePrefix(NOTES.to_owned()), Op::Delete(REPAIRING.to_owned())]).await?;
    progress(100);
    Ok(report)
}
