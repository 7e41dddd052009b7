//! Rebuilds a cluster's state in etcd from its bucket.
//!
//! 1. Check that no broker uses the bucket, and store [`REPAIRING`], which keeps brokers from starting.
//! 2. If etcd is empty, restore the newest copy of its keys from the bucket.
//! 3. Make the log's rows describe the objects in the bucket.
//! 4. Make the managed ledgers list those rows, and hold them if etcd was outdated or entries were added.
//! 5. Run the caller's own steps.
//! 6. Delete [`REPAIRING`].
//!
//! Steps 2 and 3 remove the evidence that etcd was outdated. That finding is therefore stored before either changes a
//! row, so that the repetition of an interrupted repair still holds the managed ledgers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_ledger::{RepairReport, relist, wait};
use tokio::time::{Instant, sleep};

use crate::builder::{ClusterBuilder, MAX_OBJECT_BYTES};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::etcd::Etcd;
use crate::identity::{self, Place, REPAIRING};
use crate::kv::{Compare, Kv, Op, Txn};
use crate::log::{ACCEPTED, ALIVE, LogOptions, NOTES};
use crate::losses;
use crate::objects::{ObjectError, Objects, ROLL_CALL};
use crate::s3::{S3, aws_variables};
use crate::threads::Threads;

/// How long a repair waits for the leases of stopped brokers, which a snapshot also contains.
pub(crate) const LEASE_WAIT: Duration = Duration::from_secs(25);
pub(crate) const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Long enough for every broker to look for the [`ROLL_CALL`] twice.
const ROLL_CALL_TIME: Duration = Duration::from_secs(5);
/// The value of [`REPAIRING`] once the repair knows that etcd lacks changes or entries.
const OUTDATED: Bytes = Bytes::from_static(b"outdated");

impl ClusterBuilder {
    /// Restores the entries that the bucket has and etcd lacks, after etcd has been restored or lost.
    ///
    /// An empty etcd first gets the newest [copy](Self::backup_interval) from the bucket. If etcd turns out to be
    /// outdated, all managed ledgers are held until they are [released](folio_ledger::ManagedLedger::release_rescued),
    /// because their cursors and properties may have lost changes. They are also held if any entries are added. No
    /// broker may be running, and none can start until a repair has succeeded.
    ///
    /// This function blocks, and calls `progress` with the percentage done.
    ///
    /// # Errors
    /// Fails like [`connect`](Self::connect), if the bucket has no cluster, or if a broker is running. It can be
    /// repeated after any error. Damage is not an error: the report lists it.
    pub fn repair(self, progress: impl FnMut(u64)) -> Result<RepairReport, Error> {
        self.repair_with(progress, |_, _| Ok(()))
    }

    /// Like [`repair`](Self::repair), but lets `finish` correct the application's own state before brokers can start.
    ///
    /// `finish` gets the repaired cluster, and can add to the report. If it fails or is interrupted, the repetition
    /// of the repair calls it again, with the same [rebuilt](RepairReport::rebuilt) managed ledgers.
    ///
    /// # Errors
    /// Fails like `repair`, or with the error of `finish`.
    pub fn repair_with<E: From<Error>>(
        self,
        mut progress: impl FnMut(u64),
        finish: impl FnOnce(&Cluster, &mut RepairReport) -> Result<(), E>,
    ) -> Result<RepairReport, E> {
        let (cluster, mut report) = self.repair_stores(&mut progress)?;
        let finished = finish(&cluster, &mut report);

        let kv = Arc::clone(&cluster.kv);
        let ended = finished.and_then(|()| Ok(wait(cluster.threads.run(async move { end(&*kv).await }))?));
        let closed = wait(cluster.close());
        ended?;
        closed?;

        progress(100);
        Ok(report)
    }

    /// Takes steps 1 to 4. Not generic, so that it is compiled here instead of in each calling crate.
    fn repair_stores(self, progress: &mut dyn FnMut(u64)) -> Result<(Cluster, RepairReport), Error> {
        let threads = Threads::start()?;
        let bucket = S3::new(&self.s3, &aws_variables())?.patient();

        let (kv, objects, id) = wait(threads.run(async move {
            let kv: Arc<dyn Kv> = Arc::new(Etcd::new(&self.etcd)?);
            let place = Place { storage: bucket.url(), etcd_prefix: &self.etcd.prefix };
            let id = identity::of_bucket(&*kv, &bucket, place).await?;
            let objects = Arc::new(bucket.within(&id));

            call_roll(&*objects).await?;
            begin(&*kv).await?;
            Ok((kv, objects, id))
        }))?;

        let cluster = Cluster::start(threads, kv, objects, repair_options());
        let (sender, percentages) = mpsc::channel();
        let running = cluster.clone();
        let repaired =
            cluster.threads.run(async move { run(&running, &id, &|percent| _ = sender.send(percent)).await });

        // `progress` need not be `Send`, so it runs on this thread. The loop ends when the task drops the sender.
        for percent in percentages {
            progress(percent);
        }
        match wait(repaired) {
            Ok(report) => Ok((cluster, report)),
            Err(error) => wait(cluster.close()).and(Err(error)),
        }
    }
}

impl Cluster {
    /// Returns the ledgers that the current repair has copied entries to. Their IDs do not show their age.
    ///
    /// # Errors
    /// Fails if etcd fails.
    #[doc(hidden)]
    pub fn copied_ledgers(&self) -> Result<BTreeSet<i64>, Error> {
        let log = Arc::clone(&self.log);
        wait(self.threads.run(async move { Ok(log.copied_ledgers().await?) }))
    }

    /// Moves the ledgers in `targets` to other managed ledgers, which are created and held, and keeps their IDs.
    ///
    /// Only the `finish` of a [repair](ClusterBuilder::repair_with) of an outdated etcd may call this, while it has no
    /// factory. The `losses` are added to `report`, and to that of a repetition, which also completes the lists.
    ///
    /// # Errors
    /// Fails if a store fails.
    #[doc(hidden)]
    pub fn move_ledgers(
        &self,
        targets: BTreeMap<i64, String>,
        losses: Vec<String>,
        report: &mut RepairReport,
    ) -> Result<(), Error> {
        let cluster = self.clone();
        let noted = losses.clone();
        let (changed, rebuilt) = wait(self.threads.run(async move {
            let groups: BTreeSet<_> = targets.values().cloned().collect();
            cluster.log.regroup(targets, &noted).await?;
            update_lists(&cluster, groups, true).await
        }))?;

        report.held = changed.into_keys().collect();
        report.rescued.clone_from(&report.held);
        report.rebuilt = rebuilt;
        report.rebuilt.retain(|name| report.held.binary_search(name).is_ok());

        for loss in losses {
            if !report.other_losses.contains(&loss) {
                report.other_losses.push(loss);
            }
        }
        Ok(())
    }
}

pub(crate) fn repair_options() -> LogOptions {
    LogOptions {
        is_repairing: true,
        // Copying waits for each append before it sends the next.
        flush_interval: Duration::from_millis(5),
        // The brokers may have accepted larger entries than the default allows.
        max_entry_bytes: MAX_OBJECT_BYTES,
        ..LogOptions::default()
    }
}

/// Fails if a broker uses the bucket, even one that has another etcd.
pub(crate) async fn call_roll(objects: &dyn Objects) -> Result<(), Error> {
    let failed = |error: ObjectError| Error::Storage(error.to_string());

    // A running broker answers by deleting the object.
    objects.put(ROLL_CALL, Bytes::new()).await.map_err(failed)?;
    sleep(ROLL_CALL_TIME).await;
    if !objects.exists(ROLL_CALL).await.map_err(failed)? {
        return Err(Error::Config(
            "a broker is using the bucket; stop all brokers first, and check the etcd settings".to_owned(),
        ));
    }

    objects.delete(vec![ROLL_CALL.to_owned()]).await.map_err(failed)
}

/// Waits until no process uses the cluster, and keeps brokers from starting.
pub(crate) async fn begin(kv: &dyn Kv) -> Result<(), Error> {
    let deadline = Instant::now() + LEASE_WAIT;
    loop {
        // Keep the value, because an interrupted repair may have set it to `OUTDATED`.
        let value = kv.get(REPAIRING).await?.map_or_default(|found| found.value);
        let claim = Txn {
            when: vec![Compare::NoKeys(ALIVE.to_owned())],
            then: vec![Op::Put(REPAIRING.to_owned(), value, None)],
            otherwise: Vec::new(),
        };
        if kv.txn(claim).await?.succeeded {
            return Ok(());
        }

        if Instant::now() >= deadline {
            return Err(Error::Config(
                "a broker or another repair is running; stop all brokers first".to_owned(),
            ));
        }
        sleep(LEASE_POLL_INTERVAL).await;
    }
}

/// Takes steps 2 to 4 on the cluster `id`, which must have been started with [`repair_options`].
pub(crate) async fn run(
    cluster: &Cluster,
    id: &str,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<RepairReport, Error> {
    let Cluster { kv, log, .. } = cluster;

    progress(0);
    let baseline = restore_baseline(cluster, id).await?;
    log.count_copies().await?;

    // The survey reads every span, so it gets most of the scale: from 5% to 80%.
    let survey_progress = |done: usize, total: usize| progress(5 + 75 * done as u64 / total as u64);
    let plan = log.plan_repair(&cluster.metadata(), &survey_progress).await?;
    if plan.is_ahead_of_etcd() {
        mark_outdated(&**kv).await?;
    }
    // The stored value also has the findings of earlier steps and attempts.
    let is_outdated = kv.get(REPAIRING).await?.is_some_and(|found| found.value == OUTDATED);

    let (mut report, groups) = log.apply_repair(plan, &cluster.log()).await?;
    progress(90);

    let (changed, mut rebuilt) = update_lists(cluster, groups, is_outdated).await?;
    rebuilt.retain(|name| changed.contains_key(name) || report.rebuilt.binary_search(name).is_ok());
    report.rebuilt = rebuilt;

    if is_outdated {
        report.held = changed.into_keys().collect();
        report.rescued.clone_from(&report.held);
        report
            .other_losses
            .push(format!("any changes to subscriptions, settings and schemas since {baseline}"));
    }

    // The report also has the losses of earlier attempts.
    losses::mark_after_repair(&**kv, !report.is_lossless()).await?;

    Ok(report)
}

/// Calls [`relist`]. Returns its result, and the names that any attempt has rebuilt.
async fn update_lists(
    cluster: &Cluster,
    groups: BTreeSet<String>,
    must_hold: bool,
) -> Result<(BTreeMap<String, bool>, Vec<String>), Error> {
    let changed = relist(cluster.log(), cluster.metadata(), groups, must_hold)
        .await
        .map_err(|error| Error::Etcd(format!("cannot update the ledger lists: {error}")))?;

    // The log does not know which of its groups had a damaged or deleted record.
    let new_records = changed.iter().filter(|(_, is_new)| **is_new).map(|(name, _)| name.clone());
    let rebuilt = cluster.log.merge_rebuilt(new_records.collect()).await?;
    Ok((changed, rebuilt))
}

/// Deletes the notes of a repair that has succeeded, and lets brokers start.
pub(crate) async fn end(kv: &dyn Kv) -> Result<(), Error> {
    let keys = [ACCEPTED, REPAIRING].map(|key| Op::Delete(key.to_owned()));
    Ok(kv.apply(keys.into_iter().chain([Op::DeletePrefix(NOTES.to_owned())])).await?)
}

/// Fills an empty etcd from the newest copy in the bucket, or checks whether etcd is older than that copy.
///
/// Returns a description of the time that etcd's state is from, to follow the word "since".
async fn restore_baseline(cluster: &Cluster, id: &str) -> Result<String, Error> {
    let Cluster { kv, log, .. } = cluster;

    if kv.get(identity::NAME).await?.is_some() {
        // Brokers that were allowed to run on an outdated etcd have since replaced the newer copies.
        if kv.get(ACCEPTED).await?.is_some() || log.has_newer_copy().await? {
            mark_outdated(&**kv).await?;
        }
        return Ok("etcd's snapshot, if you have restored one".to_owned());
    }

    mark_outdated(&**kv).await?;
    let baseline = match log.restore_copy().await? {
        Some(seconds) => {
            let age = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(seconds);
            format!("the copy of etcd, which was made {age} seconds ago")
        }
        None => "the cluster was created: the bucket has no intact copy of etcd".to_owned(),
    };

    // The identity goes last, so that a partly restored etcd still counts as empty.
    kv.apply([Op::Put(identity::NAME.to_owned(), identity::encode(id), None)]).await?;
    Ok(baseline)
}

async fn mark_outdated(kv: &dyn Kv) -> Result<(), Error> {
    Ok(kv.apply([Op::Put(REPAIRING.to_owned(), OUTDATED, None)]).await?)
}
