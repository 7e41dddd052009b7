//! A store that can be closed while managed ledgers and cursors still refer to it.

use std::time::Duration;

use bytes::Bytes;
use folio_sync::shard::{Padded, Sharded};
use folio_sync::{Arc, Mutex, thread};

use crate::storage::{
    Append, Appended, Capabilities, Change, Done, LedgerInfo, LogStorage, LogSummary, MetadataLimits,
    MetadataStore, ReadLimits, StoreError, Versioned,
};

/// A reference to a store that has a count of its own, so that a request need not change the store's.
type Handle<S> = Arc<Padded<Arc<S>>>;

/// Forwards requests to a store until it is detached. Later requests fail with [`StoreError::Shut`].
pub(super) struct Detachable<S: ?Sized> {
    /// Sharded, so that requests from different threads share neither a lock nor a reference count.
    handles: Arc<Sharded<Mutex<Option<Handle<S>>>>>,
    /// The capabilities of a log store, which stay available after it is detached.
    capabilities: Option<Capabilities>,
    /// The limits of a metadata store.
    limits: MetadataLimits,
}

impl<S: ?Sized> Clone for Detachable<S> {
    fn clone(&self) -> Self {
        Self { handles: Arc::clone(&self.handles), capabilities: self.capabilities, limits: self.limits }
    }
}

impl Detachable<dyn LogStorage> {
    pub(super) fn log(store: impl LogStorage) -> Self {
        Self {
            capabilities: Some(store.capabilities()),
            limits: MetadataLimits::UNLIMITED,
            handles: Self::shard(folio_sync::arc_dyn!(store => dyn LogStorage)),
        }
    }
}

impl Detachable<dyn MetadataStore> {
    pub(super) fn metadata(store: impl MetadataStore) -> Self {
        Self {
            capabilities: None,
            limits: store.limits(),
            handles: Self::shard(folio_sync::arc_dyn!(store => dyn MetadataStore)),
        }
    }
}

impl<S: ?Sized> Detachable<S> {
    #[expect(clippy::needless_pass_by_value, reason = "callers coerce a new `Arc` to a trait object")]
    fn shard(store: Arc<S>) -> Arc<Sharded<Mutex<Option<Handle<S>>>>> {
        Arc::new(Sharded::new(|| Mutex::new(Some(Arc::new(Padded(Arc::clone(&store)))))))
    }

    /// Waits for the calls in progress, then drops the store on this thread.
    pub(super) fn detach(&self) {
        // Lock all shards at once, so that no request is forwarded after another has been refused.
        let mut shards: Vec<_> = self.handles.all().map(Mutex::lock).collect();
        let handles = shards.iter_mut().filter_map(|shard| shard.take());
        let store = handles.map(|handle| Arc::clone(&handle.0)).reduce(|first, _| first);
        drop(shards);

        let Some(store) = store else { return };
        // A call in progress holds its shard's handle, and with it a reference to the store.
        while Arc::strong_count(&store) > 1 {
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn call<T>(&self, done: Done<T>, call: impl FnOnce(&S, Done<T>)) {
        let handle = self.handles.local().lock().clone();
        match handle {
            Some(handle) => call(&handle.0, done),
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

    fn append_uncached(&self, append: Append, done: Done<Appended>) {
        self.call(done, |log, done| log.append_uncached(append, done));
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

    fn summary_from(&self, first_ledger: i64, done: Done<Option<LogSummary>>) {
        self.call(done, |log, done| log.summary_from(first_ledger, done));
    }

    fn write_refusal(&self) -> Option<StoreError> {
        let handle = self.handles.local().lock().clone();
        handle.map_or(Some(StoreError::Shut), |handle| handle.0.write_refusal())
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

    fn list_page(&self, prefix: &str, from: &str, limit: usize, done: Done<Vec<(String, u64)>>) {
        self.call(done, |metadata, done| metadata.list_page(prefix, from, limit, done));
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.call(done, |metadata, done| metadata.commit(changes, done));
    }

    fn commit_expendable(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.call(done, |metadata, done| metadata.commit_expendable(changes, done));
    }

    fn write_refusal(&self) -> Option<StoreError> {
        let handle = self.handles.local().lock().clone();
        handle.map_or(Some(StoreError::Shut), |handle| handle.0.write_refusal())
    }

    fn limits(&self) -> MetadataLimits {
        self.limits
    }

    fn takeovers(&self) -> u64 {
        let handle = self.handles.local().lock().clone();
        handle.map_or(0, |handle| handle.0.takeovers())
    }

    fn write_debt(&self) -> Duration {
        let handle = self.handles.local().lock().clone();
        handle.map_or(Duration::ZERO, |handle| handle.0.write_debt())
    }

    fn has_earlier_release(&self) -> bool {
        let handle = self.handles.local().lock().clone();
        handle.is_some_and(|handle| handle.0.has_earlier_release())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use folio_log::storage::ask;
    use folio_log::wait;

    use super::*;
    use crate::storage::MemoryStorage;

    #[test]
    fn detach_refuses_all_threads_and_waits_for_the_call_in_progress() {
        let store = Arc::new(MemoryStorage::new());
        let log = Detachable::log(Arc::clone(&store));
        let is_refused = |log: &Detachable<dyn LogStorage>| {
            matches!(wait(ask(|done| log.list("group", done))), Err(StoreError::Shut))
        };

        let (entered, has_entered) = mpsc::channel();
        let (finish, may_finish) = mpsc::channel();
        let calling = log.clone();
        let detaching = log.clone();
        let caller = thread::spawn(move || {
            calling.call(Done::<()>::new(drop), |_, _| {
                entered.send(()).unwrap();
                may_finish.recv().unwrap();
            });
            is_refused(&calling)
        });
        has_entered.recv().unwrap();

        let observed = Arc::clone(&store);
        let detacher = thread::spawn(move || {
            detaching.detach();
            Arc::strong_count(&observed)
        });
        while !is_refused(&log) {
            thread::yield_now();
        }
        assert!(!detacher.is_finished());

        finish.send(()).unwrap();
        assert_eq!(detacher.join().unwrap(), 2, "only the test's own references remain");
        assert!(caller.join().unwrap());
        log.detach();
    }
}
