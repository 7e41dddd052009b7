//! The log store against a model of its contract, in paused time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::ask;
use folio_ledger::storage::{Append, Done, LogStorage, ReadLimits, Seed, StoreError};
use folio_sync::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{faults, index, seeds};
use crate::cluster::Cluster;
use crate::log::LogOptions;
use crate::test_util::{Faults, Link, MemoryEngines};
use crate::threads::Threads;

const COLLECT_INTERVAL: Duration = Duration::from_millis(700);

/// The state of a ledger that the responses so far imply.
#[derive(Default)]
struct Model {
    /// The number of entries that were acknowledged or read.
    confirmed: i64,
    /// The first entry that was refused because the ledger was fenced or closed.
    refused: Option<i64>,
    /// The number of entries that a close or recovery has reported.
    length: Option<i64>,
    may_be_deleted: bool,
}

impl Model {
    fn refuse(&mut self, entry: i64) {
        self.refused = Some(self.refused.unwrap_or(entry).min(entry));
    }
}

#[derive(Debug, Default)]
struct Counts {
    acknowledged: u64,
    fenced: u64,
    recovered: u64,
    read: u64,
}

#[derive(Default)]
struct World {
    ledgers: BTreeMap<i64, Model>,
    counts: Counts,
    violations: Vec<String>,
}

impl World {
    /// Updates a ledger's model, and checks that all responses agree.
    fn observe(&mut self, ledger: i64, update: impl FnOnce(&mut Model)) {
        let model = self.ledgers.entry(ledger).or_default();
        let previous = model.length;
        update(model);
        let Model { confirmed, refused, length, .. } = *model;
        let end = length.unwrap_or(confirmed);
        if previous.is_some_and(|previous| previous != end)
            || confirmed > end
            || refused.is_some_and(|id| id < end)
        {
            self.violations.push(format!("ledger {ledger}: confirmed {confirmed}, refused {refused:?}, ends {previous:?} and {length:?}"));
        }
    }

    /// Checks that a request may fail with `error`.
    fn failed(&mut self, ledger: i64, error: &StoreError) {
        match error {
            StoreError::Dropped | StoreError::ReadFailed(_) | StoreError::Fenced { .. } => {}
            StoreError::NoSuchLedger(_) if self.ledgers[&ledger].may_be_deleted => {}
            _ => self.violations.push(format!("ledger {ledger}: {error}")),
        }
    }
}

fn payload(ledger: i64, entry: i64) -> Bytes {
    let width = usize::try_from((ledger * 31 + entry * 7) % 300).unwrap();
    format!("{ledger}:{entry:<width$}").into()
}

#[derive(Clone)]
struct Process {
    link: Link,
    cluster: Cluster,
    log: Arc<dyn LogStorage>,
    world: Arc<Mutex<World>>,
}

impl Process {
    fn start(engines: &MemoryEngines, world: &Arc<Mutex<World>>, seed: &mut Seed) -> Self {
        let options = LogOptions {
            flush_interval: Duration::from_millis(1 + seed.below(40)),
            object_bytes: 200 << seed.below(6),
            cache_bytes: 4_000 << seed.below(10),
            collect_interval: COLLECT_INTERVAL,
            ..LogOptions::default()
        };
        let (link, latency) = (engines.link(), Duration::from_millis(2 + seed.below(20)));
        link.set_faults(faults(seed, latency));
        let cluster = link.connect_with(Threads::borrowed(Handle::current()), options);
        Self { link, log: Arc::new(cluster.log()), cluster, world: Arc::clone(world) }
    }

    fn set_reachable(&self, is_reachable: bool) {
        self.link.set_etcd_reachable(is_reachable);
        self.link.set_bucket_reachable(is_reachable);
    }

    /// Creates a ledger, appends to it without waiting for the results, and perhaps closes it.
    async fn write(self, ledger: i64, mut seed: Seed) {
        if ask(|done| self.log.create("group", ledger, 1, done)).await.is_err() {
            return;
        }
        self.world.lock().observe(ledger, |_| ());
        let (mut first, pause) = (0, 10 << seed.below(6));
        for _ in 0..seed.below(60) {
            let (end, world) = (first + 1 + seed.below(3).cast_signed(), Arc::clone(&self.world));
            let done = Done::new(move |result: Result<_, StoreError>| {
                let mut world = world.lock();
                match result {
                    Ok(_) => {
                        world.counts.acknowledged += 1;
                        world.observe(ledger, |model| model.confirmed = model.confirmed.max(end));
                    }
                    Err(StoreError::Fenced { .. }) => {
                        world.counts.fenced += 1;
                        world.observe(ledger, |model| model.refuse(first));
                    }
                    // A writer that has lost etcd for long is sealed, which closes its ledgers.
                    Err(StoreError::LedgerClosed { last }) => world.observe(ledger, |model| {
                        model.refuse(first);
                        model.length = Some(last + 1);
                    }),
                    Err(error) => world.failed(ledger, &error),
                }
            });
            let entries = (first..end).map(|entry| payload(ledger, entry)).collect();
            self.log.append(Append { ledger, epoch: 1, first, entries }, done);
            first = end;
            sleep(Duration::from_millis(seed.below(pause))).await;
        }
        if seed.happens(500) {
            self.ended(ledger, ask(|done| self.log.close(ledger, 1, done)).await);
        }
    }

    fn ended(&self, ledger: i64, last: Result<i64, StoreError>) {
        let mut world = self.world.lock();
        match last {
            Ok(last) => world.observe(ledger, |model| model.length = Some(last + 1)),
            Err(error) => world.failed(ledger, &error),
        }
    }

    async fn recover(self, ledger: i64, epoch: u64) {
        let last = ask(|done| self.log.recover(ledger, epoch, done)).await;
        self.world.lock().counts.recovered += u64::from(last.is_ok());
        self.ended(ledger, last);
    }

    async fn delete(self, ledger: i64) {
        self.world.lock().observe(ledger, |model| model.may_be_deleted = true);
        if let Err(error) = ask(|done| self.log.delete(ledger, 99, done)).await {
            self.world.lock().failed(ledger, &error);
        }
    }

    /// Reads from an entry that is known to be confirmed, and returns the ID after the last one read.
    async fn read(self, ledger: i64, first: i64, entries: usize) -> Option<i64> {
        let read = ask(|done| self.log.read(ledger, first, ReadLimits { entries, bytes: 5_000 }, done)).await;
        let (mut world, mut end) = (self.world.lock(), first);
        for entry in read.inspect_err(|error| world.failed(ledger, error)).ok()? {
            assert_eq!(entry, payload(ledger, end));
            end += 1;
        }
        world.counts.read += 1;
        world.observe(ledger, |model| model.confirmed = model.confirmed.max(end));
        Some(end)
    }
}

/// Starts a random request on one of the newer ledgers.
fn request(process: Process, seed: &mut Seed, tasks: &mut JoinSet<()>) {
    let world = process.world.lock();
    let newer = if seed.happens(600) { 4 } else { world.ledgers.len() };
    let Some((&ledger, model)) = world.ledgers.iter().nth_back(index(seed, newer)) else { return };
    let confirmed = model.confirmed.cast_unsigned();
    drop(world);
    match seed.below(10) {
        0 => drop(tasks.spawn(process.recover(ledger, 2 + seed.below(3)))),
        1 => drop(tasks.spawn(process.delete(ledger))),
        _ if confirmed > 0 => {
            let read = process.read(ledger, seed.below(confirmed).cast_signed(), 1 + index(seed, 30));
            tasks.spawn(async { _ = read.await });
        }
        _ => {}
    }
}

async fn run(number: u64) -> Counts {
    let (seed, engines, world) = (&mut Seed::new(number), MemoryEngines::new(), Arc::default());
    let mut processes: Vec<_> = (0..3).map(|_| Process::start(&engines, &world, seed)).collect();
    let (mut tasks, mut departed) = (JoinSet::new(), Vec::new());
    for step in 0..400 {
        let chosen = index(seed, processes.len());
        let process = processes[chosen].clone();
        match seed.below(100) {
            0..15 => drop(tasks.spawn(process.write(step, Seed::new(seed.draw())))),
            15 => {
                process.set_reachable(false);
                departed
                    .push(std::mem::replace(&mut processes[chosen], Process::start(&engines, &world, seed)));
            }
            16 => process.link.set_etcd_reachable(false),
            17 => process.link.set_bucket_reachable(false),
            18..28 => process.set_reachable(true),
            _ => request(process, seed, &mut tasks),
        }
        sleep(Duration::from_millis(seed.below(150))).await;
    }
    // The departed processes turn out to have been paused.
    for process in processes.iter().chain(&departed) {
        process.set_reachable(true);
    }
    tasks.join_all().await;
    let last = Process::start(&engines, &world, seed);
    for process in processes.iter().chain(&departed).chain([&last]) {
        process.link.set_faults(Faults::default());
    }
    sleep(COLLECT_INTERVAL * 10).await;
    check_and_delete(&last).await;
    for process in processes.iter().chain(&departed) {
        process.cluster.close().await.unwrap();
    }
    // The mark of a writer whose registration seemed to fail must expire first.
    sleep(Duration::from_secs(30)).await;
    assert!(last.world.lock().violations.is_empty(), "seed {number}: {:#?}", last.world.lock().violations);
    check_space(&engines, number);
    std::mem::take(&mut last.world.lock().counts)
}

/// Reads every remaining ledger to its end, and deletes it.
async fn check_and_delete(process: &Process) {
    let listed = ask(|done| process.log.list("group", done)).await.unwrap();
    for (ledger, model) in &process.world.lock().ledgers {
        assert!(model.may_be_deleted || listed.iter().any(|info| info.ledger == *ledger), "{ledger} is lost");
    }
    for info in listed {
        let (last, mut next) = (ask(|done| process.log.recover(info.ledger, 9, done)).await.unwrap(), 0);
        assert_eq!(last, info.last);
        process.ended(info.ledger, Ok(last));
        while next <= last {
            next = process
                .clone()
                .read(info.ledger, next, usize::MAX)
                .await
                .expect("the ledger should be readable");
        }
        process.clone().delete(info.ledger).await;
    }
}

/// Checks that the closed processes have left nothing but uploads that arrived after their retirement.
fn check_space(engines: &MemoryEngines, number: u64) {
    let mut left: BTreeMap<String, usize> = BTreeMap::new();
    for name in engines.objects.contents().into_keys() {
        assert!(!name.contains(".pack"), "seed {number}: {name} is left");

        // The objects of `WriterId::record_objects` stay with a writer's uploads, but are not uploads themselves.
        let (writer, object) = name.split_once('/').unwrap();
        if !["deleted", "collected", "retired"].contains(&object) {
            *left.entry(writer.to_owned()).or_default() += 1;
        }
    }
    assert!(left.values().all(|objects| *objects <= 16), "seed {number}: {left:?}");
}

#[test]
fn all_responses_agree_on_the_entries_of_each_ledger() {
    let mut total = Counts::default();
    for number in seeds(2, 150) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let counts = runtime.unwrap().block_on(run(number));
        total.acknowledged += counts.acknowledged;
        total.fenced += counts.fenced;
        total.recovered += counts.recovered;
        total.read += counts.read;
    }
    println!("{total:?}");
    assert!(total.acknowledged.min(total.fenced).min(total.recovered).min(total.read) > 0, "{total:?}");
}
