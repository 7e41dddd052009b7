//! The per-trial fixture for managed ledger benchmarks.

use std::sync::Arc;
use std::time::Duration;

use folio_executor::OrderedExecutor;
use folio_ledger::storage::{METADATA_FILE, MemoryMetadata, MemoryStorage, RedbMetadata, RedbOptions};
use folio_ledger::{
    AppendSink, CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, ManagedLedger,
    Policy, Workers,
};
use folio_sync::time::SystemClock;
use folio_sync::timers::ThreadTimers;

use crate::fixtures::{Folder, answer, open_store};
use crate::runner::Effort;

/// The number of entries at which a ledger rolls over.
const ENTRIES_PER_LEDGER: u64 = 1_000_000;

/// The storage backend of a trial.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::groups) enum Storage {
    Memory,
    Synced,
}

/// A managed ledger with its factory, workers and directory.
///
/// Fields drop in declaration order, so the directory outlives its writers.
pub(in crate::groups) struct World<T: Send + 'static> {
    pub(in crate::groups) ledger: ManagedLedger<T>,
    factory: LedgerFactory,
    pool: OrderedExecutor,
    _folder: Option<Folder>,
}

impl<T: Send + 'static> World<T> {
    /// Opens a managed ledger with a cache budget of `cached` bytes that rolls over at one million entries.
    pub(super) fn open(storage: Storage, cached: u64, effort: Effort, sink: impl AppendSink<T>) -> Self {
        Self::of(ENTRIES_PER_LEDGER, storage, cached, effort, sink)
    }

    /// Opens a managed ledger with a cache budget of `cached` bytes and the given rollover size.
    pub(in crate::groups) fn of(
        max_entries_per_ledger: u64,
        storage: Storage,
        cached: u64,
        effort: Effort,
        sink: impl AppendSink<T>,
    ) -> Self {
        let pool = OrderedExecutor::builder().threads(2).build().expect("failed to spawn the workers");
        let [appends, evicts] = [0, 1].map(|thread| pool.workers()[thread].clone());
        let timers = Arc::new(ThreadTimers::new());
        let mut options = CacheOptions::default();
        options.budget = cached;
        let cache = CacheManager::new(options, evicts, Arc::clone(&timers), SystemClock::new());
        let cache = cache.expect("the options should be valid");
        let workers = Workers::one(appends);
        let folder = (storage == Storage::Synced).then(Folder::create);
        let parts = match &folder {
            None => FactoryParts::new(
                MemoryStorage::with_max_bytes(usize::MAX),
                MemoryMetadata::new(),
                &cache,
                timers,
                workers,
            ),
            Some(folder) => {
                let metadata = RedbMetadata::open(folder.path().join(METADATA_FILE), &RedbOptions::default());
                let metadata = metadata.expect("failed to create the store");
                FactoryParts::new(open_store(folder, effort), metadata, &cache, timers, workers)
            }
        };
        let options = LedgerOptions {
            completion: Policy::Inline,
            max_entries_per_ledger,
            min_roll_age: Duration::ZERO,
            retention_bytes: Some(0),
            ..LedgerOptions::default()
        };
        let factory = LedgerFactory::new(options, parts).expect("the options should be valid");
        let mut ledger = answer(factory.open("benchmark", sink));
        // Clones of one payload stand for buffers of their own, which would not be copied either.
        ledger.share_payloads();
        Self { ledger, factory, pool, _folder: folder }
    }

    /// Opens and returns another managed ledger from the same factory.
    pub(in crate::groups) fn another(&self, name: &str, sink: impl AppendSink<T>) -> ManagedLedger<T> {
        answer(self.factory.open(name, sink))
    }

    /// Closes all ledgers, joins the workers and removes the directory.
    pub(in crate::groups) fn shut(self) {
        let Self { ledger, factory, pool, _folder: folder } = self;
        answer(factory.close());
        drop((ledger, factory));
        let _left = pool.join();
        drop(folder);
    }
}
