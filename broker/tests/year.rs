//! A broker's year of mixed retention, topic churn and power losses, on a simulated clock.
//!
//! Some deletions are interrupted, and some messages are dated in the future. At the end, retention is lowered and the
//! topics are deleted, and the store must shrink to its initial size.
//!
//! The log is the file store, and only it loses power. The metadata store stays open: it is a redb file in a long run,
//! and otherwise in memory.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_broker::{Broker, BrokerOptions, BrokerParts, Dispatchers, TopicPolicies};
use folio_ledger::storage::layer::{Directory, Mode, RealDirectory, SimDirectory, StoreFile};
use folio_ledger::storage::{
    Change, Done, FileOptions, FileStorage, MemoryMetadata, MetadataStore, RedbMetadata, RedbOptions, Seed,
    Stepper, Versioned,
};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Workers, ask, wait,
};
use folio_sync::test_util::alloc::{Counting, Counts};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Clock;
use folio_test_support::{TempDir, quick_or_long};

#[global_allocator]
static ALLOCATOR: Counting = Counting::system();

const DAY: Duration = Duration::from_hours(24);
const SEGMENT_BYTES: u32 = 64 << 10;
const TOPICS: u32 = 12;
const SUBSCRIPTION: &str = "billing";

/// Completes each commit on the calling thread, so that a run is repeatable.
#[derive(Clone)]
struct Metadata(Arc<dyn MetadataStore>);

impl MetadataStore for Metadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        self.0.get(key, done);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.0.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        done.complete(wait(ask(|done| self.0.commit(changes, done))));
    }
}

/// The clock and the stores, which outlive a crash.
struct Machine<D> {
    clock: ManualClock,
    disk: D,
    metadata: Metadata,
    folder: TempDir,
}

impl<D: Directory> Machine<D> {
    fn new(disk: D, uses_redb: bool) -> Self {
        let folder = TempDir::new("year");
        let metadata = if uses_redb {
            let file = folder.path().join("metadata");
            Metadata(Arc::new(RedbMetadata::open(file, &RedbOptions::default()).unwrap()))
        } else {
            Metadata(Arc::new(MemoryMetadata::new()))
        };
        Self { clock: ManualClock::new(), disk, metadata, folder }
    }

    /// Returns the sizes of the log and of the metadata, which must level off.
    fn usage(&self) -> Vec<(&'static str, u64)> {
        let keys = wait(ask(|done| self.metadata.list("", done))).unwrap();
        let values = keys.iter().map(|(key, _)| wait(ask(|done| self.metadata.get(key, done))).unwrap());

        let files = self.disk.list().unwrap();
        let sizes = files.iter().map(|name| self.disk.open(name, Mode::Read).unwrap().size().unwrap());

        let mut usage = vec![
            ("log bytes", sizes.sum()),
            ("log files", files.len() as u64),
            ("metadata keys", keys.len() as u64),
            ("metadata bytes", values.flatten().map(|stored| stored.value.len() as u64).sum()),
        ];
        if let Ok(file) = self.folder.path().join("metadata").metadata() {
            usage.push(("metadata file bytes", file.len()));
        }
        usage
    }
}

/// A broker and its log, without threads.
struct Process<D: Directory> {
    broker: Broker,
    clock: ManualClock,
    executor: ManualExecutor,
    timers: ManualTimers,
    stepper: Stepper<D>,
}

impl<D: Directory + Clone> Process<D> {
    fn start(machine: &Machine<D>) -> Self {
        let clock = machine.clock.clone();
        let executor = ManualExecutor::new();
        let timers = ManualTimers::new(&clock);

        let files = FileOptions { segment_bytes: SEGMENT_BYTES, ..FileOptions::default() };
        let (log, stepper, _) = FileStorage::open_stepped(machine.disk.clone(), files).unwrap();
        let cache =
            CacheManager::new(CacheOptions::default(), executor.clone(), timers.clone(), clock.clone());
        let workers = Workers::one(executor.clone());
        let parts =
            FactoryParts::new(log, machine.metadata.clone(), &cache.unwrap(), timers.clone(), workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();

        let mut options = BrokerOptions::default();
        options.topic.ledger.retention_time = Some(DAY * 30);
        options.topic.ledger.retention_bytes = None;
        options.topic.ledger.overflow = Some(Arc::new(executor.clone()));
        let parts =
            BrokerParts::new(&factory, Dispatchers::one(executor.clone()), timers.clone(), clock.clone());
        let broker = Broker::builder().options(options).with_parts(parts).unwrap();

        Self { broker, clock, executor, timers, stepper }
    }

    fn step(&mut self) {
        self.executor.run_all();
        self.stepper.step();
    }

    #[track_caller]
    fn run<T, E: Debug>(&mut self, future: impl IntoFuture<Output = Result<T, E>>) -> T {
        let mut future = pin!(future.into_future());
        for _ in 0..1_000 {
            if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result.unwrap();
            }
            self.step();
        }
        panic!("the operation does not complete");
    }

    /// Runs the deletion of a topic only until the topic is no longer listed.
    fn begin_deletion(&mut self, name: &str) {
        let broker = self.broker.clone();
        let mut deletion = pin!(broker.force_delete_topic(name));
        while self.run(broker.ledger_factory().find(name)).is_some() {
            self.stepper.step();
            assert!(deletion.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            self.executor.run_next();
        }
    }

    /// Replaces the process after its disk has lost power.
    fn restart(&mut self, machine: &Machine<D>) {
        // A crashed process runs no destructors.
        std::mem::forget(std::mem::replace(self, Self::start(machine)));
    }

    /// Returns the number of entries that the log holds for each topic.
    fn stored_entries(&mut self) -> BTreeMap<String, i64> {
        let log = Arc::clone(&self.broker.ledger_factory().parts().log);
        let summary = self.run(ask(|done| log.summary(done))).unwrap();

        let count = |name: String| {
            let ledgers = self.run(ask(|done| log.list(&name, done)));
            (name, ledgers.iter().map(|info| info.last + 1).sum())
        };
        summary.groups.into_iter().map(count).collect()
    }

    /// Lets a day pass in a few jumps, which are enough to unload the idle topics and to sweep them.
    fn pass_day(&mut self) {
        for _ in 0..6 {
            self.clock.advance(DAY / 6);
            self.timers.fire_due();
            for _ in 0..4 * TOPICS {
                self.step();
            }
            self.stepper.maintain(self.clock.now());
        }
    }
}

struct Topic {
    name: String,
    /// Whether its subscription has a consumer. Otherwise only the TTL removes its backlog.
    is_consumed: bool,
    published: u64,
    consumed: u64,
}

fn payload(number: u64) -> String {
    format!("{number:01000}")
}

impl Topic {
    fn create(process: &mut Process<impl Directory + Clone>, seed: &mut Seed, kind: u32) -> Self {
        let name = format!("topic-{:016}", seed.below(1 << 40));
        let is_consumed = !kind.is_multiple_of(3);

        // A quarter of the topics inherit their retention.
        let mut policies = TopicPolicies::new();
        if let Some(&days) = [1, 7, 14].get(kind as usize % 4) {
            policies = policies.retention(DAY * days, u64::MAX);
        }
        if !is_consumed {
            policies = policies.message_ttl(DAY * 3);
        }

        let broker = process.broker.clone();
        process.run(broker.set_policies(&name, policies));
        drop(process.run(broker.consumer(&name, SUBSCRIPTION)));
        Self { name, is_consumed, published: 0, consumed: 0 }
    }

    fn publish(&mut self, process: &mut Process<impl Directory + Clone>) {
        let broker = process.broker.clone();
        let producer = process.run(broker.producer(&self.name));

        let now = process.clock.wall();
        if self.published % 20 == 1 {
            process.clock.set_wall(now + DAY * 1_000);
        }
        process.run(producer.message(payload(self.published)).send());
        process.clock.set_wall(now);
        self.published += 1;
    }

    /// Receives every message that has been published, in order. A crash can cause redeliveries, but no gap.
    fn consume(&mut self, process: &mut Process<impl Directory + Clone>) {
        let broker = process.broker.clone();
        let consumer = process.run(broker.consumer(&self.name, SUBSCRIPTION));
        while self.consumed < self.published {
            let message = process.run(consumer.receive());
            let number: u64 = str::from_utf8(&message.payload).unwrap().parse().unwrap();
            assert!(number <= self.consumed, "{} has lost message {}", self.name, self.consumed);

            self.consumed = self.consumed.max(number + 1);
            consumer.acknowledge(&message).unwrap();
        }
        process.run(consumer.close());
    }
}

/// Compares the peak of each amount in the second half of the year with that in the first.
fn assert_levels_off<D: Directory + Clone>(machine: &Machine<D>, crash: Option<fn(&D, &mut Seed)>) {
    let mut seed = Seed::new(1);
    let heap_at_start = Counts::now();
    let mut process = Process::start(machine);

    // The first topic pairs the stores and reserves ledger IDs.
    let broker = process.broker.clone();
    drop(process.run(broker.create_topic("first")));
    process.run(broker.delete_topic("first"));
    let when_new = machine.usage();

    let mut topics: Vec<_> = (0..TOPICS).map(|kind| Topic::create(&mut process, &mut seed, kind)).collect();

    let mut peaks = BTreeMap::<_, [u64; 2]>::new();
    for day in 0..365 {
        for (kind, topic) in (0..).zip(&mut topics) {
            if seed.happens(400) {
                topic.publish(&mut process);
            }
            if topic.is_consumed && seed.happens(150) {
                topic.consume(&mut process);
            }

            // Half of the topics last all year, so that deletions cannot hide their growth.
            if kind < TOPICS / 2 && seed.happens(100) {
                if let Some(crash) = crash.filter(|_| seed.happens(100)) {
                    process.begin_deletion(&topic.name);
                    crash(&machine.disk, &mut seed);
                    process.restart(machine);
                } else {
                    let broker = process.broker.clone();
                    process.run(broker.force_delete_topic(&topic.name));
                }
                *topic = Topic::create(&mut process, &mut seed, kind);
            }
        }

        if let Some(crash) = crash
            && seed.happens(100)
        {
            crash(&machine.disk, &mut seed);
            process.restart(machine);
        }
        process.pass_day();

        let heap = Counts::now() - heap_at_start;
        let mut usage = machine.usage();
        if crash.is_none() {
            usage.push(("heap blocks", heap.allocations - heap.frees));
            usage.push(("heap bytes", heap.allocated_bytes - heap.freed_bytes));
        }
        for (name, amount) in usage {
            let peak = &mut peaks.entry(name).or_default()[day / 183];
            *peak = amount.max(*peak);
        }
    }

    for topic in topics.iter_mut().filter(|topic| topic.is_consumed) {
        topic.consume(&mut process);
    }

    println!("{peaks:?}");
    for (name, [early, late]) in peaks {
        assert!(early > 0 && late <= early * 5 / 4, "{name} grew from {early} to {late}");
    }

    expire_and_delete(&mut process, &topics);
    for ((name, new), (_, last)) in when_new.into_iter().zip(machine.usage()) {
        let allowance = match name {
            // One free segment is retained for the next roll, and each segment can have an index.
            "log bytes" => u64::from(SEGMENT_BYTES) * 9 / 8,
            "log files" => 3,
            // redb retains free pages for its next commits.
            "metadata file bytes" => new,
            _ => 0,
        };
        assert!(last <= new + allowance, "{name}: {last} at the end, but {new} in a new store");
    }
}

/// Lets all messages expire while their topics are closed, and then deletes the topics.
fn expire_and_delete<D: Directory + Clone>(process: &mut Process<D>, topics: &[Topic]) {
    for _ in 0..16 {
        process.pass_day();
    }
    assert!(
        process.stored_entries().values().any(|entries| *entries > 0),
        "the inherited retention has not ended"
    );

    let broker = process.broker.clone();
    let mut options = broker.options();
    options.topic.ledger.retention_bytes = Some(0);
    broker.set_options(options).unwrap();
    process.pass_day();
    assert_eq!(process.stored_entries(), topics.iter().map(|topic| (topic.name.clone(), 0)).collect());

    for topic in topics {
        process.run(broker.force_delete_topic(&topic.name));
    }
    process.pass_day();
    assert_eq!(process.stored_entries(), BTreeMap::new());
}

/// This is the binary's only test, because it counts the allocations of all threads.
#[test]
#[ignore = "slow"]
fn memory_files_metadata_and_disk_level_off() {
    // Memory is measured in a year of its own. A restart would hide a leak, and a simulated disk keeps removed files.
    let folder = TempDir::new("year");
    assert_levels_off(&Machine::new(RealDirectory::new(folder.path()), false), None);

    let machine = Machine::new(SimDirectory::new(), quick_or_long(false, true));
    assert_levels_off(&machine, Some(|disk, seed| _ = disk.crash(seed)));
}
