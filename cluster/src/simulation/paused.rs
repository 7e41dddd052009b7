//! A broker that runs on the test's runtime, and so in its paused time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{Answer, Broker, BrokerParts, Dispatchers};
use folio_ledger::{CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Workers};
use folio_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Executor, Job, Mutex, Rejected, SerialExecutor};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::cluster::Cluster;
use crate::log::LogOptions;
use crate::ownership::{JoinOptions, Membership, Ownership, TopicHost};
use crate::test_util::{Link, MemoryEngines};
use crate::threads::Threads;

/// The wall-clock time at which each simulation starts. It is in the past, because a repair reads the real clock.
const START: Duration = Duration::from_secs(1_700_000_000);

/// The clock and the timers of a runtime. Clones share them.
#[derive(Clone)]
pub(super) struct Time {
    started_at: tokio::time::Instant,
    wall_at_start: Duration,
    pending: Arc<Mutex<BTreeMap<TimerId, (Job, AbortHandle)>>>,
    next_id: Arc<AtomicU64>,
}

impl Time {
    pub(super) fn new() -> Self {
        Self::later_by(Duration::ZERO)
    }

    /// Returns a time whose wall clock starts `offset` later than usual.
    pub(super) fn later_by(offset: Duration) -> Self {
        Self {
            started_at: tokio::time::Instant::now(),
            wall_at_start: START + offset,
            pending: Arc::default(),
            next_id: Arc::default(),
        }
    }
}

impl Clock for Time {
    fn now(&self) -> Instant {
        Instant::ORIGIN + self.started_at.elapsed()
    }

    fn coarse(&self) -> Instant {
        self.now()
    }

    #[expect(clippy::disallowed_types, reason = "this is a clock")]
    fn wall(&self) -> std::time::SystemTime {
        UNIX_EPOCH + self.wall_at_start + self.started_at.elapsed()
    }
}

impl Timers for Time {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        let id = TimerId::from_raw(self.next_id.fetch_add(1, Ordering::Relaxed));
        let pending = Arc::clone(&self.pending);
        let task = tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let due = pending.lock().remove(&id);
            if let Some((job, _)) = due {
                job.run();
            }
        });

        self.pending.lock().insert(id, (job, task.abort_handle()));
        Ok(id)
    }

    fn cancel(&self, timer: TimerId) -> Option<Job> {
        let (job, task) = self.pending.lock().remove(&timer)?;
        task.abort();
        Some(job)
    }
}

/// Runs jobs in one task of a runtime that has one thread.
#[derive(Clone)]
struct Worker {
    jobs: mpsc::UnboundedSender<Job>,
    is_running: Arc<AtomicBool>,
}

impl Worker {
    fn start() -> Self {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let is_running = Arc::new(AtomicBool::new(false));

        let flag = Arc::clone(&is_running);
        tokio::spawn(async move {
            while let Some(job) = queue.recv().await {
                flag.store(true, Ordering::Relaxed);
                job.run();
                flag.store(false, Ordering::Relaxed);
            }
        });
        Self { jobs, is_running }
    }
}

impl Executor for Worker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        // Dropping a job can submit another, which would recurse while the runtime stops.
        if let Err(stopped) = self.jobs.send(job) {
            std::mem::forget(stopped);
        }
        Ok(())
    }
}

impl SerialExecutor for Worker {
    fn is_current(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }
}

/// Returns the parts of a broker on `cluster`.
pub(super) fn parts(cluster: &Cluster, time: &Time) -> BrokerParts {
    let worker = Worker::start();
    // Frequent passes would make simulated hours slow.
    let options = CacheOptions { pass_interval: Duration::from_secs(1), ..CacheOptions::default() };
    let cache = CacheManager::new(options, worker.clone(), time.clone(), time.clone()).unwrap();
    let parts = FactoryParts::new(
        cluster.log(),
        cluster.metadata(),
        &cache,
        time.clone(),
        Workers::one(worker.clone()),
    );

    let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
    BrokerParts::new(&factory, Dispatchers::one(worker), time.clone(), time.clone())
}

pub(super) fn connect(link: &Link, options: LogOptions) -> Cluster {
    link.connect_with(Threads::borrowed(Handle::current()), options)
}

struct Host(Broker);

impl TopicHost for Host {
    type Error = folio_broker::Error;

    fn loaded_topics(&self) -> Vec<String> {
        self.0.loaded_topics()
    }

    fn unload(&self, topic: &str) -> Answer<(), Self::Error> {
        self.0.unload_topic(topic)
    }
}

/// One member of a cluster, set up like a server.
pub(super) struct Node {
    pub(super) link: Link,
    pub(super) ownership: Ownership,
    pub(super) broker: Broker,
    _membership: Membership,
}

impl Node {
    pub(super) async fn start(
        engines: &MemoryEngines,
        time: &Time,
        address: &str,
        options: LogOptions,
    ) -> Self {
        let link = engines.link();
        let cluster = connect(&link, options);
        let ownership = cluster.ownership();

        let [checking, assigning, changing] = [(); 3].map(|()| ownership.clone());
        let broker = Broker::builder()
            .ownership_check(move |topic| checking.acquire(topic))
            .assigned_topics(move |topic| assigning.is_assigned(topic), move || changing.generation())
            .with_parts(parts(&cluster, time))
            .unwrap();

        let membership = ownership.join(JoinOptions::new(address), Host(broker.clone())).await.unwrap();
        Self { link, ownership, broker, _membership: membership }
    }

    /// Cuts the broker off for good.
    pub(super) fn kill(&self) {
        self.link.set_etcd_reachable(false);
        self.link.set_bucket_reachable(false);
    }
}
