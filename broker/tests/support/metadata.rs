//! A metadata store that injects commit failures.

use folio_ledger::storage::{self, Change, MemoryMetadata, MetadataStore};
use folio_sync::{Arc, Mutex};

/// A metadata store that fails all commits after a given number.
pub(super) struct LimitedMetadata(pub(super) Arc<MemoryMetadata>, pub(super) Arc<Mutex<usize>>);

impl MetadataStore for LimitedMetadata {
    fn get(&self, key: &str, done: storage::Done<Option<storage::Versioned>>) {
        self.0.get(key, done);
    }

    fn list(&self, prefix: &str, done: storage::Done<Vec<(String, u64)>>) {
        self.0.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: storage::Done<Vec<Option<u64>>>) {
        let mut commits_left = self.1.lock();
        let is_allowed = *commits_left > 0;
        *commits_left -= usize::from(is_allowed);
        drop(commits_left);
        if is_allowed { self.0.commit(changes, done) } else { done.complete(Err(storage::StoreError::Full)) }
    }
}
