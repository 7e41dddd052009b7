//! Many factories that reserve ledger IDs from one metadata store.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_ledger::storage::{Change, Done, MemoryMetadata, MemoryStorage, MetadataStore, Seed, Versioned};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Promises, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Job, Mutex};

use super::harness::{Fault, Harness, Op, retain_all, watch};

/// A store that applies each request after 2 to 3 ms.
struct SlowMetadata {
    store: Arc<MemoryMetadata>,
    timers: ManualTimers,
    seed: Mutex<Seed>,
    id_commits: Mutex<usize>,
}

impl SlowMetadata {
    fn later(&self, request: impl FnOnce(&MemoryMetadata) + Send + 'static) {
        let delay = Duration::from_nanos(2_000_000 + self.seed.lock().below(1_000_000));
        let store = Arc::clone(&self.store);
        drop(self.timers.once(delay, Job::new(move || request(&store))));
    }
}

impl MetadataStore for SlowMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let key = key.to_owned();
        self.later(move |store| store.get(&key, done));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.store.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        *self.id_commits.lock() += usize::from(changes[0].key == "next-ledger");
        self.later(move |store| store.commit(changes, done));
    }
}

/// One process's view of a shared store.
struct SharedMetadata {
    store: Arc<MemoryMetadata>,
    takeovers: Mutex<u64>,
}

impl MetadataStore for SharedMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        self.store.get(key, done);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.store.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.store.commit(changes, done);
    }

    fn takeovers(&self) -> u64 {
        *self.takeovers.lock()
    }
}

#[test]
fn a_hundred_factories_that_start_together_all_get_their_own_ids() {
    for seed in 0..5 {
        let (clock, worker, log) =
            (ManualClock::new(), ManualExecutor::new(), Arc::new(MemoryStorage::new()));
        let timers = ManualTimers::new(&clock);
        let (store, seed) = (Arc::default(), Mutex::new(Seed::new(seed)));
        let metadata =
            Arc::new(SlowMetadata { store, timers: timers.clone(), seed, id_commits: Mutex::new(0) });
        let cache = CacheManager::new(CacheOptions::default(), worker.clone(), timers.clone(), clock.clone());
        let workers = Workers::one(worker.clone());
        let parts = FactoryParts::new(log, Arc::clone(&metadata), &cache.unwrap(), timers.clone(), workers);
        let open = |name: i32| {
            let factory = LedgerFactory::new(LedgerOptions::default(), parts.clone()).unwrap();
            watch(factory.open(&name.to_string(), Promises))
        };
        let opening: Vec<_> = (0..100).map(open).collect();
        let deadline = timers.next_due().unwrap() + Duration::from_secs(10);
        while let Some(due) = timers.next_due().filter(|due| *due < deadline) {
            clock.advance_to(due);
            timers.fire_due();
            worker.run_all();
        }
        let epochs: BTreeSet<_> = opening.iter().map(|opened| opened.result().unwrap().epoch()).collect();
        assert_eq!(epochs.len(), 100);
        // Backoff also keeps the load on the store low.
        let commits = *metadata.id_commits.lock();
        assert!(commits < 1_200, "{commits} attempts");
        worker.run_all();
        drop(timers.close());
        worker.run_all();
    }
}

#[test]
fn after_a_takeover_only_a_new_managed_ledger_needs_a_new_block() {
    let clock = ManualClock::new();
    let timers = ManualTimers::new(&clock);
    let worker = ManualExecutor::new();
    let cache = CacheManager::new(CacheOptions::default(), worker.clone(), timers.clone(), clock).unwrap();
    let metadata = Arc::new(SharedMetadata { store: Arc::default(), takeovers: Mutex::new(0) });
    let workers = Workers::one(worker.clone());
    let parts =
        FactoryParts::new(MemoryStorage::new(), Arc::clone(&metadata), &cache, timers.clone(), workers);
    let [first, second] =
        [(); 2].map(|()| LedgerFactory::new(LedgerOptions::default(), parts.clone()).unwrap());

    // Opens `name`, and returns its ledger ID after closing or deleting it.
    let ledger_id = |factory: &LedgerFactory, name: &str, deletes: bool| {
        let opened = watch(factory.open(name, Promises));
        worker.run_all();
        let ledger = opened.result().unwrap();
        let ended = watch(if deletes { ledger.delete() } else { ledger.close() });
        let id = ledger.last_confirmed().ledger;
        worker.run_all();
        ended.result().unwrap();
        drop(ledger);
        worker.run_all();
        id
    };
    let kept = ledger_id(&first, "kept", false);
    let deleted = ledger_id(&second, "moved", true);
    assert!(deleted > kept + 100, "each factory has its own block");

    *metadata.takeovers.lock() += 1;
    assert!(ledger_id(&first, "kept", false) < deleted);
    let created_again = ledger_id(&first, "moved", false);
    assert!(created_again > deleted, "{created_again} does not follow {deleted}");
    assert_eq!(ledger_id(&first, "other", false), created_again + 1);
}

#[test]
fn late_response_does_not_bring_back_an_earlier_block() {
    let harness = Harness::new();
    let open = |name: &str| {
        let opened = watch(harness.factory.open_with(name, retain_all(), harness.sink.clone()));
        harness.worker.run_all();
        opened
    };
    // Use up the first block.
    for name in 0..1_000 {
        drop(open(&name.to_string()).result().unwrap());
    }
    harness.worker.run_all();

    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let _timed_out = open("slow");
    assert_eq!(harness.stores.held_count(), 1);
    harness.advance(retain_all().metadata_timeout);
    let earlier = open("earlier").result().unwrap().last_confirmed().ledger;

    harness.stores.release_all();
    harness.worker.run_all();
    let later = open("later").result().unwrap().last_confirmed().ledger;
    assert!(earlier >= 2_000 && later > earlier, "{later} does not follow {earlier}");
}
