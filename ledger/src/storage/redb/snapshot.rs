//! A snapshot of the metadata, which a backup reads while commits continue.
//!
//! A read transaction alone would do, but redb reuses no page while an older transaction is open, so every commit
//! would grow the file. A snapshot therefore consists of a recent transaction, and the original values of the keys that
//! have changed before it. After each commit, the writer saves those values and moves to a new transaction. Keys that
//! have been copied need no originals. If the others exceed [`MAX_ORIGINAL_BYTES`], the writer ends the backup.

#[cfg(all(test, not(any(tsan, asan))))]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use folio_log::storage::ask;
use folio_log::unstable::{Lease, LeaseEnd};
use folio_log::wait;
use folio_sync::Arc;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable};

use super::error::{GuardedDatabase, RedbError, catch_redb_panic};
use super::format::{HISTORY_KEY, RESTORED_KEY, STORE_TABLE, VALUES_TABLE, decode_value};
use super::{CommitRequest, RedbMetadata, Shared};
use crate::storage::{Change, Expected, StoreError};

const ENDED: StoreError = StoreError::Invalid("the snapshot of the metadata has ended");

const MAX_ORIGINAL_BYTES: usize = 64 << 20;
/// The memory that an original value takes, apart from its key and contents.
const ORIGINAL_OVERHEAD: usize = 96;

/// A page ends at either limit. The digests of its values must fit in one admin request.
const MAX_PAGE_VALUES: usize = 2048;
const MAX_PAGE_BYTES: usize = 256 << 10;

type ValuesTable = ReadOnlyTable<&'static str, &'static [u8]>;
/// Upgrades a weak reference, whose type `folio_sync` does not export.
type Upgrade = Box<dyn Fn() -> Option<Arc<GuardedDatabase>> + Send>;

/// Consecutive keys, and their values as they are stored.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) values: BTreeMap<String, Vec<u8>>,
    /// The key after which the next page starts, or `None` if this is the last.
    pub(crate) resume_after: Option<String>,
}

impl Page {
    pub(super) fn read(table: &ValuesTable, after: &str) -> Result<Self, RedbError> {
        let mut page = Self::default();
        let mut bytes = 0;
        let mut count = 0;
        for pair in table.range(after..)? {
            let (key, stored) = pair?;
            if key.value() == after {
                continue;
            }

            // A store and its backup differ in these keys, but their pages must end alike to be compared.
            if ![RESTORED_KEY, HISTORY_KEY].contains(&key.value()) {
                bytes += key.value().len() + stored.value().len();
                count += 1;
            }

            page.values.insert(key.value().to_owned(), stored.value().to_vec());
            if bytes >= MAX_PAGE_BYTES || count >= MAX_PAGE_VALUES {
                page.resume_after = Some(key.value().to_owned());
                break;
            }
        }
        Ok(page)
    }
}

pub(super) struct Snapshot {
    lease: Arc<Lease>,
    base: Arc<ValuesTable>,
    /// Overrides `base`. `None` stands for a key that did not exist.
    originals: BTreeMap<String, Option<Vec<u8>>>,
    /// The memory that is left for `originals`.
    available_bytes: usize,
    /// The backup has the keys up to this one, and cannot read them again.
    last_copied: String,
}

fn original_size(key: &str, stored: Option<&[u8]>) -> usize {
    ORIGINAL_OVERHEAD + key.len() + stored.map_or(0, <[u8]>::len)
}

impl Snapshot {
    /// Moves to a transaction after `commits`, which must be the only ones that `base` may lack.
    ///
    /// Returns `false` if their originals do not fit in memory.
    fn advance(&mut self, database: &Database, commits: &[CommitRequest]) -> Result<bool, RedbError> {
        for key in commits.iter().flat_map(|commit| &commit.changes).map(|change| &change.key) {
            if *key <= self.last_copied || self.originals.contains_key(key) {
                continue;
            }

            let original = self.base.get(key.as_str())?.map(|stored| stored.value().to_vec());
            let bytes = original_size(key, original.as_deref());
            if bytes > self.available_bytes {
                return Ok(false);
            }
            self.available_bytes -= bytes;
            self.originals.insert(key.clone(), original);
        }

        self.base = Arc::new(database.begin_read()?.open_table(VALUES_TABLE)?);
        Ok(true)
    }

    /// Frees the originals up to the key `after`, and returns the table from which to read the next page.
    fn seek(&mut self, after: &str) -> Result<Arc<ValuesTable>, StoreError> {
        if after < self.last_copied.as_str() {
            return Err(StoreError::Invalid("the metadata must be read in key order"));
        }
        after.clone_into(&mut self.last_copied);

        while let Some(first) = self.originals.first_entry().filter(|first| first.key().as_str() <= after) {
            let (key, original) = first.remove_entry();
            self.available_bytes += original_size(&key, original.as_deref());
        }
        Ok(Arc::clone(&self.base))
    }

    /// Undoes the changes since the snapshot in the `page` that follows the key `after`.
    fn apply_originals(&self, after: &str, page: &mut Page) {
        let last = page.resume_after.clone();
        let end = last.as_deref().map_or(Unbounded, Included);

        let mut bytes = 0;
        for (key, original) in self.originals.range::<str, _>((Excluded(after), end)) {
            match original {
                Some(stored) => page.values.insert(key.clone(), stored.clone()),
                None => page.values.remove(key),
            };

            // Deleted values have not counted towards the page's limits.
            bytes += original_size(key, original.as_deref());
            if bytes >= MAX_PAGE_BYTES {
                page.values.retain(|other, _| other <= key);
                page.resume_after = Some(key.clone());
                break;
            }
        }
    }
}

impl Shared {
    /// Updates the snapshot, if there is one, after the writer has applied `commits`.
    pub(super) fn advance_snapshot(&self, commits: &[CommitRequest]) {
        let mut slot = self.snapshot.lock();
        slot.take_if(|snapshot| !snapshot.lease.is_active());
        let Some(snapshot) = slot.as_mut() else { return };

        let database = self.database.lock().database.clone();
        let advanced = database.map(|database| catch_redb_panic(|| snapshot.advance(&database, commits)));
        let reason = match advanced {
            Some(Ok(true)) => return,
            Some(Ok(false)) => LeaseEnd::TooManyChanges,
            Some(Err(_)) | None => LeaseEnd::MetadataFailed,
        };
        snapshot.lease.end(reason);
        *slot = None;
    }

    /// Ends the backup after a failure of the database, which the snapshot's transaction must not outlive.
    ///
    /// A backup that already has the metadata ends too, because commits may need the space of its pinned files.
    pub(super) fn abandon_snapshot(&self) {
        let mut slot = self.snapshot.lock();
        if let Some(lease) = self.backup_lease.lock().take() {
            lease.end(LeaseEnd::MetadataFailed);
        }
        *slot = None;
    }
}

/// A handle with which a backup takes and reads snapshots, one at a time.
pub(crate) struct MetadataSnapshots(Arc<Shared>);

impl RedbMetadata {
    pub(crate) fn snapshots(&self) -> MetadataSnapshots {
        MetadataSnapshots(Arc::clone(&self.shared))
    }
}

impl MetadataSnapshots {
    /// Fails if the store's file was removed or replaced.
    pub(crate) fn check_not_removed(&self) -> Result<(), StoreError> {
        self.0.check_not_removed()
    }

    /// Replaces the value of [`HISTORY_KEY`], which counts as empty if it is missing or damaged. Blocks for the commit.
    pub(crate) fn update_history(&self, update: impl FnOnce(&[u8]) -> Bytes) -> Result<(), StoreError> {
        let stored = self.0.read(|values| {
            Ok(values.get(HISTORY_KEY)?.and_then(|stored| decode_value(HISTORY_KEY, stored.value())))
        })?;
        let value = Some(update(&stored.map_or_default(|stored| stored.value)));

        let changes = vec![Change { key: HISTORY_KEY.to_owned(), expected: Expected::Any, value }];
        wait(ask(|done| self.0.enqueue(CommitRequest { changes, is_expendable: true, done }))).map(drop)
    }

    /// Does the part of taking a snapshot that can block: reopening the file after a failure.
    pub(crate) fn prepare(&self, lease: Arc<Lease>) -> Result<PreparedSnapshot, StoreError> {
        // Registered first, so that any failure of this handle ends the lease.
        *self.0.backup_lease.lock() = Some(Arc::clone(&lease));
        let (database, _) = self.0.get_or_reopen()?;

        let weak = Arc::downgrade(&database);
        Ok(PreparedSnapshot { shared: Arc::clone(&self.0), upgrade: Box::new(move || weak.upgrade()), lease })
    }

    /// Returns the values that follow the key `after`, which must not precede that of an earlier call.
    pub(crate) fn read_page(&self, after: &str) -> Result<Page, StoreError> {
        // The disk is read without the lock, which the writer needs. Originals that it adds meanwhile are valid too.
        let base = self.0.snapshot.lock().as_mut().ok_or(ENDED)?.seek(after)?;
        let page = catch_redb_panic(move || Page::read(&base, after));
        let mut page = page.map_err(|error| error.into_read_error(&self.0.file_name))?;

        self.0.snapshot.lock().as_ref().ok_or(ENDED)?.apply_originals(after, &mut page);
        Ok(page)
    }

    pub(crate) fn release(&self) {
        // The values are freed outside the lock.
        let snapshot = self.0.snapshot.lock().take();
        drop(snapshot);
    }
}

/// A snapshot that is ready to be taken on the log's writer thread.
pub(crate) struct PreparedSnapshot {
    shared: Arc<Shared>,
    /// The reference is weak, because the file cannot be reopened until a failed handle is dropped.
    upgrade: Upgrade,
    lease: Arc<Lease>,
}

impl PreparedSnapshot {
    /// Takes the snapshot without waiting for a commit or a reopening. Returns the file's own fields.
    pub(crate) fn begin(self) -> Result<Vec<(String, u64)>, StoreError> {
        let Self { shared, upgrade, lease } = self;

        // Locked first, so that the writer passes every commit that the transaction lacks to `advance`.
        let mut slot = shared.snapshot.lock();
        lease.renew().map_err(|reason| StoreError::ReadFailed(reason.to_string()))?;
        let database = upgrade().ok_or(ENDED)?;

        let begun = catch_redb_panic(|| {
            let read = database.begin_read()?;
            let mut fields = Vec::new();
            for pair in read.open_table(STORE_TABLE)?.iter()? {
                let (name, value) = pair?;
                fields.push((name.value().to_owned(), value.value()));
            }

            *slot = Some(Snapshot {
                lease,
                base: Arc::new(read.open_table(VALUES_TABLE)?),
                originals: BTreeMap::new(),
                available_bytes: MAX_ORIGINAL_BYTES,
                last_copied: String::new(),
            });
            Ok(fields)
        });
        begun.map_err(|error| error.into_read_error(&shared.file_name))
    }
}
