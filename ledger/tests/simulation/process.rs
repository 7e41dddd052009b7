//! A simulated owner: a `LedgerFactory` with its own store client, workers, timers and cache.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::Seed;
use folio_ledger::{CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Policy, Workers};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::{Arc, Executor, SerialExecutor, arc_dyn};

use super::disk::Disk;
use super::event::{Event, EventQueue, Sink};
use super::payload::PayloadCounter;
use super::store_client::{Rates, StoreClient};
use super::{NAMES, name_of, number_of};

/// One owner of managed ledgers, from its start to its crash or shutdown.
pub(crate) struct Process {
    pub(crate) id: usize,
    pub(crate) client: Arc<StoreClient>,
    pub(crate) timers: ManualTimers,
    pub(crate) workers: Vec<ManualExecutor>,
    /// Runs cache passes, and reads that are nested too deeply to run inline.
    pub(crate) background: ManualExecutor,
    pub(crate) cache: CacheManager<Bytes>,
    pub(crate) factory: LedgerFactory,
    /// The open handle of each managed ledger name.
    pub(crate) handles: [Option<usize>; NAMES],
    pub(crate) opening: [bool; NAMES],
    /// Counts the payloads that this process appended.
    pub(crate) live_payloads: PayloadCounter,
    events: EventQueue,
}

/// Returns random ledger options.
pub(crate) fn options(seed: &mut Seed) -> LedgerOptions {
    let mut options = LedgerOptions {
        completion: if seed.happens(500) { Policy::Inline } else { Policy::Affine },
        max_entries_per_ledger: 2 + seed.below(9),
        max_bytes_per_ledger: if seed.happens(300) { 100 + seed.below(400) } else { 1 << 20 },
        min_roll_age: Duration::from_secs(if seed.happens(200) { seed.below(20) } else { 0 }),
        max_roll_age: Duration::from_secs(60 + seed.below(300)),
        metadata_timeout: Duration::from_secs(5 + seed.below(60)),
        cursor_interval: Duration::from_millis(
            [0, 100, 1_000, 30_000][usize::try_from(seed.below(4)).unwrap()],
        ),
        ..LedgerOptions::default()
    };
    if seed.happens(400) {
        // An append fails only if it times out in three ledgers in a row, which takes a short timeout.
        let seconds = seed.below(30);
        options.append_timeout =
            Some(if seconds == 0 { Duration::from_millis(1) } else { Duration::from_secs(1 + seconds) });
    }
    if seed.happens(300) {
        options.read_timeout = Some(Duration::from_secs(1 + seed.below(30)));
    }
    if seed.happens(300) {
        options.retention_time = Some(Duration::from_secs(seed.below(100)));
        options.retention_bytes = Some(seed.below(1000));
    } else if !options.metadata_timeout.as_secs().is_multiple_of(8) {
        // The other runs leave the retention unset.
        options.retention_bytes = Some(0);
    }
    options
}

fn cache_options(seed: &mut Seed) -> CacheOptions {
    let mut options = CacheOptions::default();
    options.budget = if seed.happens(100) { 0 } else { 500 + seed.below(4000) };
    options.ttl = Duration::from_secs(seed.below(5));
    options.pass_interval = Duration::from_secs(2);
    options.reads.budget = 200 + seed.below(3000);
    options.reads.max_queued = 1 + usize::try_from(seed.below(20)).unwrap();
    options.reads.timeout = Some(Duration::from_secs(5 + seed.below(30)));
    options
}

impl Process {
    pub(crate) fn start(
        id: usize,
        seed: &mut Seed,
        rates: Rates,
        mut options: LedgerOptions,
        (disk, clock, events): (&Arc<Disk>, &ManualClock, &EventQueue),
    ) -> Self {
        let client = Arc::new(StoreClient::new(id, seed.draw(), rates, disk));
        let timers = ManualTimers::new(clock);
        let workers: Vec<_> = (0..NAMES).map(|_| ManualExecutor::new()).collect();
        let background = ManualExecutor::new();
        let cache = CacheManager::new(cache_options(seed), background.clone(), timers.clone(), clock.clone())
            .unwrap();
        let all = workers.clone();
        let shared = seed.happens(200);
        let find = Workers::by(move |name| {
            let at = if shared { 0 } else { number_of(name) };
            arc_dyn!(all[at].clone() => dyn SerialExecutor)
        });
        let (log, metadata) = (Arc::clone(&client), Arc::clone(&client));
        let ack_sets = FactoryParts::new(log, metadata, &cache, timers.clone(), find);
        options.overflow = Some(arc_dyn!(background.clone() => dyn Executor));
        let factory = LedgerFactory::new(options, ack_sets).unwrap();
        Self {
            id,
            client,
            timers,
            workers,
            background,
            cache,
            factory,
            handles: [None; NAMES],
            opening: [false; NAMES],
            live_payloads: PayloadCounter::default(),
            events: events.clone(),
        }
    }

    pub(crate) fn has_read_timeout(&self) -> bool {
        self.factory.defaults().read_timeout.is_some()
    }

    /// Opens a managed ledger.
    pub(crate) fn open(&mut self, name: usize) {
        let (process_id, events) = (self.id, self.events.clone());
        self.opening[name] = true;
        let done = move |result| events.push(Event::Opened { process_id, name, result });
        self.factory.open(name_of(name), Sink(self.events.clone())).on_complete(done);
    }

    pub(crate) fn start_shutdown(&self) {
        let events = self.events.clone();
        self.factory.close().on_complete(move |_| events.push(Event::ShutDown));
    }

    /// Runs one job, trying worker `chosen` first. Returns `false` if there was none.
    pub(crate) fn run_worker_job(&self, chosen: usize) -> bool {
        (0..NAMES).any(|after| self.workers[(chosen + after) % NAMES].run_next())
    }

    /// Runs one worker job, background job or store step, ignoring delays. Returns `false` if there was none.
    pub(crate) fn run_one(&self, chosen: usize) -> bool {
        self.run_worker_job(chosen) || self.background.run_next() || self.client.step(false)
    }

    /// Drops the process and asserts that it released all of its resources.
    pub(crate) fn assert_no_leaks(self) {
        let Self { id, client, timers, workers, background, cache, factory, live_payloads, .. } = self;
        assert_eq!(factory.open_ledgers(), 0, "owner {id} still has open ledgers");
        let now = cache.snapshot();
        assert_eq!((now.reads.in_use, now.reads.queued), (0, 0), "owner {id} leaked read permits");
        drop(factory);
        cache.close();
        let now = cache.snapshot();
        assert_eq!((now.charged_weight, now.pages), (0, 0), "the cache of owner {id} is not empty");
        drop(cache);
        let queued: usize = workers.iter().chain([&background]).map(ManualExecutor::queued).sum();
        assert_eq!(queued, 0, "owner {id} still has queued jobs");
        assert_eq!(timers.pending(), 0, "owner {id} still has timers");
        assert_eq!(client.pending(), 0, "owner {id} still has store calls in flight");
        assert_eq!(live_payloads.count(), 0, "owner {id} leaked appended payloads");
        assert_eq!(client.live_payloads.count(), 0, "owner {id} leaked read payloads");
        assert_eq!(Arc::strong_count(&client), 1, "owner {id} leaked a store reference");
    }
}
