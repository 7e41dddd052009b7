//! A store that can be closed while managed ledgers and cursors still refer to it.

use std::time::Duration;

use bytes::Bytes;
use folio_sync::{Arc, Mutex, thread};

use crate::storage::{
    Append, Appended, Capabilities, Change, Done, LedgerInfo, LogStorage, LogSummary, MetadataLimits,
    MetadataStore, ReadLimits, StoreError, Versioned,
};

/// Forwards requests to a store until it is detached. Later requests fail with [`StoreError::Shut`].
pub(super) struct Detachable<S: ?Sized> {
    store: Arc<Mutex<Option<Arc<S>>>>,
    /// The capabilities of a log store, which stay available after it is detached.
    capabilities: Option<Capabilities>,
    /// The limits of a metadata store.
    limits: MetadataLimits,
}

impl<S: ?Sized> Clone for Detachable<S> {
    fn clone(&self) -> Self {
        Self { store: Arc::clone(&self.store), capabilities: self.capabilities, limits: self.limits }
    }
}

impl Detachable<dyn LogStorage> {
    pub(super) fn log(store: impl LogStorage) -> Self {
        Self {
            capabilities: Some(store.capabilities()),
            limits: MetadataLimits::UNLIMITED,
            store: Arc::new(Mutex::new(Some(Arc::new(store)))),
        }
    }
}

impl Detachable<dyn MetadataStore> {
    pub(super) fn metadata(store: impl MetadataStore) -> Self {
        Self {
            capabilities: None,
            limits: store.limits(),
            store: Arc::new(Mutex::new(Some(Arc::new(store)))),
        }
    }
}

impl<S: ?Sized> Detachable<S> {
    /// Waits for the calls in progress, then drops the store on this thread.
    pub(super) fn detach(&self) {
        let Some(store) = self.store.lock().take() else { return };
        while Arc::strong_count(&store) > 1 {
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn call<T>(&self, done: Done<T>, call: impl FnOnce(&S, Done<T>)) {
        let store = self.store.lock().clone();
        match store {
            Some(store) => call(&store, done),
            None => done.complete(Err(StoreError::Shut)),
        }
    }
}

impl LogStorage for Detachable<dyn LogStorage> {
    fn capabilities(&self) -> Capabilities {
        self.capabilities.expect("`Detachable::log` stores the capabilities")
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        self.call(done, |log, done| log.create(group, ledger, epoch, done));
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        self.call(done, |log, done| log.append(append, done));
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.call(done, |log, done| log.read(ledger, first, limits, done));
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.call(done, |log, done| log.last_confirmed(ledger, done));
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(done, |log, done| log.close(ledger, epoch, done));
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(done, |log, done| log.recover(ledger, epoch, done));
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.call(done, |log, done| log.delete(ledger, epoch, done));
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        self.call(done, |log, done| log.list(group, done));
    }

    fn payload_bytes(&self, ledger: i64, done: Done<Option<u64>>) {
        self.call(done, |log, done| log.payload_bytes(ledger, done));
    }

    fn summary(&self, done: Done<Option<LogSummary>>) {
        self.call(done, LogStorage::summary);
    }

    fn pair(&self, store_id: u64, done: Done<u64>) {
        self.call(done, |log, done| log.pair(store_id, done));
    }
}

impl MetadataStore for Detachable<dyn MetadataStore> {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        self.call(done, |metadata, done| metadata.get(key, done));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.call(done, |metadata, done| metadata.list(prefix, done));
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.call(done, |metadata, done| metadata.commit(changes, done));
    }

    fn limits(&self) -> MetadataLimits {
        self.limits
    }
}
