//! Tests of the log store on in-memory engines. Most run in paused time.

mod appends;
mod compatibility;
mod cost;
mod debris;
mod format;
mod garbage;
mod latency;
mod loss_mark;
mod lost_spans;
mod outdated;
mod repair;
mod restore;
mod unknown_fields;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{Append, Appended, LogStorage, ReadLimits, StoreError, conformance};
use folio_ledger::{Answer, ask};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::LogOptions;
use super::names::ObjectName;
use crate::cluster::Cluster;
use crate::test_util::{Link, MemoryEngines};
use crate::threads::Threads;

const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };

/// One process of a cluster.
struct Node {
    link: Link,
    cluster: Cluster,
    log: Box<dyn LogStorage>,
}

fn payload(ledger: i64, entry: i64) -> Bytes {
    format!("{ledger}:{entry:<1000}").into()
}

/// Waits for `count` garbage collections with the default options.
async fn collections(count: u32) {
    sleep(LogOptions::default().collect_interval * count + Duration::from_secs(1)).await;
}

/// Returns the full name and the kind of each data object, index and pack.
fn objects(engines: &MemoryEngines) -> Vec<(String, ObjectName)> {
    let kind = |name: &str| ObjectName::parse(name.rsplit('/').next().unwrap());
    engines.objects.contents().into_keys().filter_map(|name| Some((name.clone(), kind(&name)?))).collect()
}

impl Node {
    fn start(engines: &MemoryEngines) -> Self {
        Self::with_options(engines, LogOptions::default())
    }

    fn with_options(engines: &MemoryEngines, options: LogOptions) -> Self {
        let link = engines.link();
        let cluster = link.connect_with(Threads::borrowed(Handle::current()), options);
        Self { log: Box::new(cluster.log()), link, cluster }
    }

    fn set_reachable(&self, is_reachable: bool) {
        self.link.set_etcd_reachable(is_reachable);
        self.link.set_bucket_reachable(is_reachable);
    }

    async fn create(&self, ledger: i64) {
        ask(|done| self.log.create("group", ledger, 1, done)).await.unwrap();
    }

    fn append(&self, ledger: i64, entries: Range<i64>) -> Answer<Appended, StoreError> {
        let (first, entries) = (entries.start, entries.map(|entry| payload(ledger, entry)).collect());
        ask(|done| self.log.append(Append { ledger, epoch: 1, first, entries }, done))
    }

    /// Appends each of `entries` to all `ledgers`, in an object of its own.
    async fn fill(&self, ledgers: Range<i64>, entries: Range<i64>) {
        for entry in entries {
            let appends: Vec<_> =
                ledgers.clone().map(|ledger| self.append(ledger, entry..entry + 1)).collect();
            for append in appends {
                assert_eq!(append.await.unwrap().last, entry);
            }
        }
    }

    async fn close(&self, ledger: i64) -> Result<i64, StoreError> {
        ask(|done| self.log.close(ledger, 1, done)).await
    }

    async fn recover(&self, ledger: i64) -> Result<i64, StoreError> {
        ask(|done| self.log.recover(ledger, 2, done)).await
    }

    async fn delete(&self, ledger: i64) {
        ask(|done| self.log.delete(ledger, 2, done)).await.unwrap();
    }

    async fn read(&self, ledger: i64, first: i64) -> Result<Vec<Bytes>, StoreError> {
        ask(|done| self.log.read(ledger, first, ALL, done)).await
    }

    /// Asserts that a ledger has exactly `count` entries, and that they are intact.
    async fn assert_holds(&self, ledger: i64, count: i64) {
        assert_eq!(ask(|done| self.log.last_confirmed(ledger, done)).await, Ok(count - 1));
        let mut next = 0;
        while next < count {
            for entry in self.read(ledger, next).await.unwrap() {
                assert_eq!(entry, payload(ledger, next));
                next += 1;
            }
        }
        assert_eq!(next, count);
    }
}

#[test]
fn the_store_conforms() {
    conformance::log_store(&|| MemoryEngines::new().link().connect().unwrap().log());
}
