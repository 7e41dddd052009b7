//! A snapshot of the metadata, which a backup reads while commits continue.
//!
//! A read transaction alone would do, but redb reuses no page while an older transaction is open, so every commit
//! would grow the file. A snapshot therefore consists of a recent transaction, and the original values of the keys that
//! have changed before it. After each commit, the writer saves those values and moves to a new transaction. It stops
//! doing so at [`MAX_ORIGINAL_BYTES`], and only then does the file grow.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use folio_sync::Arc;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable};

use super::error::{RedbError, catch_redb_panic};
use super::format::{STORE_TABLE, VALUES_TABLE};
use super::{CommitRequest, RedbMetadata, Shared};
use crate::storage::backup::{Lease, LeaseEnd};
use crate::storage::error::StoreError;

const MAX_ORIGINAL_BYTES: usize = 8 << 20;
/// The memory that an original value takes, apart from its key and contents.
const ORIGINAL_OVERHEAD: usize = 96;

/// A page ends at either limit. The digests of its values must fit in one admin request.
const MAX_PAGE_VALUES: usize = 2048;
const MAX_PAGE_BYTES: usize = 256 << 10;

type ValuesTable = ReadOnlyTable<&'static str, &'static [u8]>;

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
        for pair in table.range(after..)? {
            let (key, stored) = pair?;
            if key.value() == after {
                continue;
            }

            bytes += key.value().len() + stored.value().len();
            page.values.insert(key.value().to_owned(), stored.value().to_vec());
            if bytes >= MAX_PAGE_BYTES || page.values.len() >= MAX_PAGE_VALUES {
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
    original_bytes: usize,
}

impl Snapshot {
    /// Moves to a transaction after `commits`, which must be the only ones that `base` may lack.
    fn advance(&mut self, database: &Database, commits: &[CommitRequest]) -> Result<(), RedbError> {
        for key in commits.iter().flat_map(|commit| &commit.changes).map(|change| &change.key) {
            if self.original_bytes < MAX_ORIGINAL_BYTES && !self.originals.contains_key(key) {
                let original = self.base.get(key.as_str())?.map(|stored| stored.value().to_vec());
                self.original_bytes += ORIGINAL_OVERHEAD + key.len() + original.as_ref().map_or(0, Vec::len);
                self.originals.insert(key.clone(), original);
            }
        }

        if self.original_bytes < MAX_ORIGINAL_BYTES {
            self.base = Arc::new(database.begin_read()?.open_table(VALUES_TABLE)?);
        }
        Ok(())
    }
}

impl Shared {
    /// Updates the snapshot, if there is one, after the writer has applied `commits`.
    pub(super) fn advance_snapshot(&self, commits: &[CommitRequest]) {
        let mut slot = self.snapshot.lock();
        slot.take_if(|snapshot| !snapshot.lease.is_active());
        let Some(snapshot) = slot.as_mut() else { return };

        let database = self.database.lock().database.clone();
        if database.is_none_or(|database| catch_redb_panic(|| snapshot.advance(&database, commits)).is_err())
        {
            snapshot.lease.end(LeaseEnd::MetadataFailed);
            *slot = None;
        }
    }

    /// Ends the snapshot, whose transaction must not outlive a failed database.
    pub(super) fn abandon_snapshot(&self) {
        let mut slot = self.snapshot.lock();
        if let Some(snapshot) = slot.take() {
            snapshot.lease.end(LeaseEnd::MetadataFailed);
        }
    }
}

/// A handle with which a backup takes and reads snapshots, one at a time.
#[derive(Clone)]
pub(crate) struct MetadataSnapshots(Arc<Shared>);

impl RedbMetadata {
    pub(crate) fn snapshots(&self) -> MetadataSnapshots {
        MetadataSnapshots(Arc::clone(&self.shared))
    }
}

impl MetadataSnapshots {
    /// Takes a snapshot without waiting for the commit in progress. Returns the file's own fields.
    pub(crate) fn begin(&self, lease: Arc<Lease>) -> Result<Vec<(String, u64)>, StoreError> {
        let (database, _) = self.0.get_or_reopen()?;

        // Locked first, so that the writer passes every commit that the transaction lacks to `advance`.
        let mut slot = self.0.snapshot.lock();
        let begun = catch_redb_panic(|| {
            let read = database.begin_read()?;
            let mut fields = Vec::new();
            for pair in read.open_table(STORE_TABLE)?.iter()? {
                let (name, value) = pair?;
                fields.push((name.value().to_owned(), value.value()));
            }

            let base = Arc::new(read.open_table(VALUES_TABLE)?);
            *slot = Some(Snapshot { lease, base, originals: BTreeMap::new(), original_bytes: 0 });
            Ok(fields)
        });
        begun.map_err(|error| error.into_read_error(&self.0.file_name))
    }

    pub(crate) fn read_page(&self, after: &str) -> Result<Page, StoreError> {
        const ENDED: StoreError = StoreError::Invalid("the snapshot of the metadata has ended");

        // The disk is read without the lock, which the writer needs. Originals that it adds meanwhile are valid too.
        let base = Arc::clone(&self.0.snapshot.lock().as_ref().ok_or(ENDED)?.base);
        let page = catch_redb_panic(move || Page::read(&base, after));
        let mut page = page.map_err(|error| error.into_read_error(&self.0.file_name))?;

        let slot = self.0.snapshot.lock();
        let end = page.resume_after.as_deref().map_or(Unbounded, Included);
        for (key, original) in slot.as_ref().ok_or(ENDED)?.originals.range::<str, _>((Excluded(after), end)) {
            match original {
                Some(stored) => page.values.insert(key.clone(), stored.clone()),
                None => page.values.remove(key),
            };
        }
        Ok(page)
    }

    pub(crate) fn release(&self) {
        // The values are freed outside the lock.
        let snapshot = self.0.snapshot.lock().take();
        drop(snapshot);
    }
}
