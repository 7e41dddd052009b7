//! A metadata store that injects commit failures.

use folio_ledger::storage::{self, Change, MemoryMetadata, MetadataStore};
use folio_sync::{Arc, Mutex};

/// A metadata store that counts reads, and fails all commits after a given number.
pub(super) struct LimitedMetadata {
    pub(super) store: Arc<MemoryMetadata>,
    pub(super) commits_left: Arc<Mutex<usize>>,
    pub(super) reads: Arc<Mutex<usize>>,
}

impl MetadataStore for LimitedMetadata {
    fn get(&self, key: &str, done: storage::Done<Option<storage::Versioned>>) {
        *self.reads.lock() += 1;
        self.store.get(key, done);
    }

    fn list(&self, prefix: &str, done: storage::Done<Vec<(String, u64)>>) {
        self.store.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: storage::Done<Vec<Option<u64>>>) {
        let mut commits_left = self.commits_left.lock();
        let is_allowed = *commits_left > 0;
        *commits_left -= usize::from(is_allowed);
        drop(commits_left);
        if is_allowed {
            self.store.commit(changes, done);
        } else {
            done.complete(Err(storage::StoreError::Full));
        }
    }
}
