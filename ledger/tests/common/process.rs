//! A test fixture with what a process needs to use managed ledgers: worker threads, a cache and a factory.
#![allow(dead_code, reason = "each test binary uses a part")]

use std::path::Path;
use std::sync::mpsc;

use folio_executor::OrderedExecutor;
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{
    FileOptions, FileStorage, LogStorage, METADATA_FILE, MetadataStore, RedbMetadata, RedbOptions,
};
use folio_ledger::{
    Answer, AppendSink, CacheOptions, Entry, FactoryParts, LedgerFactory, LedgerOptions, ManagedCursor,
    ManagedLedger, Promises, Wait, ask,
};
use folio_test_support::HANG_TIMEOUT;

pub(crate) struct Process {
    pub(crate) pool: OrderedExecutor,
    pub(crate) factory: LedgerFactory,
}

/// Starts an operation and blocks until it completes.
pub(crate) fn answer<T: Send + 'static, E: Send + 'static>(answer: Answer<T, E>) -> Result<T, E> {
    let (tell, told) = mpsc::channel();
    answer.on_complete(move |result| tell.send(result).unwrap());
    told.recv_timeout(HANG_TIMEOUT).expect("it is told")
}

/// Reads all available entries.
pub(crate) fn read_all(cursor: &ManagedCursor, mut see: impl FnMut(Entry)) {
    while cursor.wait() == Wait::More {
        let read = answer(ask(|done| cursor.read(1_000, Vec::new(), |read| done.complete(read))));
        read.unwrap().into_iter().for_each(&mut see);
    }
}

impl Process {
    /// Opens a file store and a redb metadata store in the directory `path`.
    pub(crate) fn over(path: &Path, options: LedgerOptions) -> Self {
        let files = FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() };
        let (store, _) = FileStorage::open(RealDirectory::new(path), files).unwrap();
        let metadata = RedbMetadata::open(path.join(METADATA_FILE), &RedbOptions::default()).unwrap();
        Self::new(store, metadata, options)
    }

    pub(crate) fn new(log: impl LogStorage, metadata: impl MetadataStore, options: LedgerOptions) -> Self {
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let parts = FactoryParts::ordered(&pool, log, metadata, CacheOptions::default()).unwrap();
        Self { factory: LedgerFactory::new(options, parts).unwrap(), pool }
    }

    /// Opens a managed ledger whose appends return futures.
    pub(crate) fn open(&self, name: &str) -> ManagedLedger {
        self.open_for(name, Promises)
    }

    pub(crate) fn open_for<T: Send + 'static>(
        &self,
        name: &str,
        sink: impl AppendSink<T>,
    ) -> ManagedLedger<T> {
        answer(self.factory.open(name, sink)).unwrap()
    }

    /// Shuts the factory down and waits for the workers to exit.
    pub(crate) fn shut(self) {
        answer(self.factory.close()).unwrap();
        drop(self.factory);
        // Joining the workers releases the store's files.
        let _left = self.pool.join();
    }
}
