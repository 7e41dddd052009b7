//! Decides which writers a process collects, and when.
//!
//! An object is deleted only if etcd has committed it and no longer has a row for its entries, or if a pack has
//! replaced it. Objects that etcd does not know are never touched. Collectors need no lock, because a deleted
//! tag never comes back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folio_ledger::storage::StoreError;
use tokio::time::{Instant, sleep, sleep_until};

use super::Log;
use super::names::{ALIVE, HEADS, RETIRED, SEALED, WriterId};
use super::outage::Outage;
use super::progress::Progress;
use super::reader::Fault;
use super::retire::Retired;
use super::seal::list_objects;
use crate::error::Error;
use crate::kv::{Kv, KvError, Op};
use crate::objects::{ObjectError, Objects};

/// The number of collections after which all rows are read again, in case a change was not recorded.
const RESCAN_COLLECTIONS: u64 = 1_440;
/// The bytes per second that are rewritten only to make reads cheaper, and how many of them are saved up.
const REORDER_RATE: u64 = 4 << 20;
const MAX_REORDER_CREDIT: u64 = 256 << 20;
/// The shortest time between two collections of the own writer's new spans.
const MIN_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Etcd(#[from] KvError),
    #[error(transparent)]
    Bucket(#[from] ObjectError),
    #[error(transparent)]
    Object(#[from] Fault),
    #[error(transparent)]
    Ledger(#[from] StoreError),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Etcd(error) => error.into(),
            failure => Self::Storage(failure.to_string()),
        }
    }
}

/// Collects garbage at the configured interval, and whenever the own writer has ended a span, forever.
pub(super) async fn run(log: &Log) {
    let (mut collector, outage) = (Collector::default(), Outage::new("garbage collection"));
    let (mut due_at, mut credited_at) = (Instant::now() + log.options.collect_interval, Instant::now());
    loop {
        let span_ended = async {
            sleep(MIN_PAUSE).await;
            log.span_ended.notified().await;
        };
        let is_due = tokio::select! {
            biased;
            () = sleep_until(due_at) => true,
            () = span_ended => false,
        };
        let millis = std::mem::replace(&mut credited_at, Instant::now()).elapsed().as_millis();
        let earned = u64::try_from(millis).unwrap_or(u64::MAX).saturating_mul(REORDER_RATE / 1_000);
        collector.credit = collector.credit.saturating_add(earned).min(MAX_REORDER_CREDIT);
        if !is_due {
            // The next collection repeats and reports whatever fails here.
            let _repeated = collector.collect_own(log).await;
            continue;
        }
        match collector.collect(log).await {
            Ok(()) => outage.succeeded(),
            Err(error) => outage.failed(&error),
        }
        due_at = Instant::now() + log.options.collect_interval;
    }
}

#[derive(Default)]
struct Collector {
    progress: BTreeMap<WriterId, Progress>,
    retired: Retired,
    collections: u64,
    /// Whether the previous collection saw a writer of an earlier release, which records no changes.
    saw_earlier_release: bool,
    has_looked_for_strangers: bool,
    /// The bytes that may be rewritten only to make reads cheaper.
    credit: u64,
}

pub(super) async fn writers(kv: &dyn Kv, prefix: &str) -> Result<Vec<WriterId>, KvError> {
    let keys = kv.scan(prefix, true).await?;
    Ok(keys.iter().filter_map(|found| WriterId::parse(&found.key[prefix.len()..])).collect())
}

/// Returns the running writers, and for each whether it records its changes.
pub(super) async fn alive_writers(log: &Log) -> Result<BTreeMap<WriterId, bool>, KvError> {
    let marks = log.kv.scan(ALIVE, false).await?;
    log.census.update(&marks);

    Ok(marks
        .iter()
        .filter_map(|found| Some((WriterId::parse(&found.key[ALIVE.len()..])?, !found.value.is_empty())))
        .collect())
}

impl Collector {
    async fn collect_own(&mut self, log: &Log) -> Result<(), Failure> {
        let Some(own) = log.current_writer() else { return Ok(()) };
        let progress = self.progress.entry(own.id).or_insert_with(|| Progress::new(own.id));
        progress.collect(log, Some(&own), &mut self.credit).await
    }

    /// Collects for this process's writer, and for its share of the departed ones.
    async fn collect(&mut self, log: &Log) -> Result<(), Failure> {
        let Some(own) = log.current_writer() else { return Ok(()) };
        let alive = alive_writers(log).await?;
        let rank = alive.keys().position(|alive| *alive == own.id);
        let is_assigned = |writer: &WriterId| {
            !alive.contains_key(writer)
                && rank.is_some_and(|rank| writer.0 % alive.len() as u64 == rank as u64)
        };
        let mut assigned = [writers(&*log.kv, HEADS).await?, writers(&*log.kv, SEALED).await?].concat();
        assigned.retain(|writer| *writer == own.id || is_assigned(writer));
        self.progress.retain(|writer, _| assigned.contains(writer));
        self.collections += 1;
        let sees_earlier_release = alive.values().any(|records_changes| !records_changes);
        if std::mem::replace(&mut self.saw_earlier_release, sees_earlier_release)
            || sees_earlier_release
            || self.collections.is_multiple_of(RESCAN_COLLECTIONS)
        {
            self.progress.values_mut().for_each(Progress::request_scan);
        }
        // One writer's damaged objects must not keep the others from being collected.
        let mut result = Ok(());
        for writer in assigned {
            let progress = self.progress.entry(writer).or_insert_with(|| Progress::new(writer));
            let own = Some(&*own).filter(|own| own.id == writer);
            result = result.and(progress.collect(log, own, &mut self.credit).await);
        }
        let mut retired = writers(&*log.kv, RETIRED).await?;
        retired.retain(is_assigned);
        result = result.and(self.retired.purge(log, &retired).await);
        if !self.has_looked_for_strangers {
            warn_of_strangers(log).await?;
            self.has_looked_for_strangers = true;
        }
        result
    }
}

/// Returns the writers that have a folder in the bucket, and that etcd does not know.
pub(super) async fn unknown_writers(kv: &dyn Kv, objects: &dyn Objects) -> Result<Vec<WriterId>, Failure> {
    // In this order, a writer that starts, is sealed or retires meanwhile is still found in etcd.
    let folders = objects.list("").await?;
    let mut known = BTreeSet::new();
    for prefix in [HEADS, SEALED, RETIRED] {
        known.extend(writers(kv, prefix).await?);
    }
    Ok(folders.iter().filter_map(|name| WriterId::parse(name)).filter(|id| !known.contains(id)).collect())
}

/// Warns if the bucket has objects of writers that etcd does not know.
async fn warn_of_strangers(log: &Log) -> Result<(), Failure> {
    let mut strangers = Vec::new();
    for writer in unknown_writers(&*log.kv, log.objects()).await? {
        if list_objects(log.objects(), writer).await?.is_empty() {
            // An earlier release has retired it, and does not know these.
            let keys = [Op::Delete(writer.mark_key()), Op::DeletePrefix(writer.changes_prefix())];
            log.kv.apply(writer.deletions_of_running_state().into_iter().chain(keys)).await?;
            log.objects.delete(writer.record_objects()).await?;
        } else {
            strangers.push(writer.to_string());
        }
    }
    if !strangers.is_empty() {
        tracing::warn!(
            folders = ?strangers,
            "keeping objects that etcd does not know; if it was restored from a snapshot, run `folio repair`"
        );
    }
    Ok(())
}
