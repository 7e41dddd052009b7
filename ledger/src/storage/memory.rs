//! In-memory log and metadata stores.

use std::collections::{BTreeMap, HashMap};
use std::mem::take;

use bytes::Bytes;
use folio_log::storage::Position;
use folio_log::unstable::{CloseCheck, DEFAULT_MAX_ENTRY_BYTES, ENTRY_OVERHEAD, LedgerTable};
use folio_sync::Mutex;
use folio_sync::unwind::drop_all;

use super::metadata::{Change, MetadataStore, Versioned, validate_changes};
use super::{
    Append, Appended, Capabilities, Done, Durability, FenceScope, LedgerInfo, LogStorage, ReadLimits,
    StoreError,
};

const MAX_BATCH_BYTES: usize = 16 << 20;
/// The limit of a store for which none is given.
const DEFAULT_MAX_BYTES: usize = 1 << 30;

/// An in-memory [`LogStorage`] that completes every request before the call returns.
///
/// # Memory
/// Payloads are shared with the caller, not copied, and each entry takes another 32 bytes. The store refuses
/// appends at 1 GiB, or at the limit of [`with_max_bytes`](Self::with_max_bytes).
#[derive(Debug)]
pub struct MemoryStorage {
    max_bytes: usize,
    max_entry_bytes: usize,
    state: Mutex<LogState>,
}

#[derive(Debug, Default)]
struct LogState {
    table: LedgerTable,
    entries: HashMap<i64, LedgerEntries>,
    used_bytes: usize,
}

/// The entries of one ledger, as batches paired with the index of their first entry.
///
/// Keeping the appended vectors avoids moving all entries as the ledger grows.
#[derive(Debug, Default)]
struct LedgerEntries {
    batches: Vec<(usize, Vec<Bytes>)>,
    len: usize,
}

/// Consecutive small batches are merged into one vector of up to this many entries.
const MAX_COALESCED_ENTRIES: usize = 64;

impl LedgerEntries {
    fn append(&mut self, mut batch: Vec<Bytes>) {
        let first = self.len;
        self.len += batch.len();
        match self.batches.last_mut() {
            Some((_, last)) if last.len() + batch.len() <= MAX_COALESCED_ENTRIES => last.append(&mut batch),
            _ => self.batches.push((first, batch)),
        }
    }

    /// Returns an iterator over the entries starting at index `start`.
    fn iter_from(&self, start: usize) -> impl Iterator<Item = &Bytes> {
        let batch_index = self.batches.partition_point(|(first, _)| *first <= start).saturating_sub(1);
        let (current, later) = self.batches.get(batch_index..).and_then(<[_]>::split_first).unzip();
        let current = current.and_then(|(first, entries)| entries.get(start - first..)).unwrap_or_default();
        current.iter().chain(later.into_iter().flatten().flat_map(|(_, entries)| entries))
    }
}

impl MemoryStorage {
    /// Creates an empty store that holds at most 1 GiB.
    pub fn new() -> Self {
        Self::with_max_bytes(DEFAULT_MAX_BYTES)
    }

    /// Creates an empty store that holds at most `max_bytes` bytes.
    ///
    /// Each entry counts as its payload plus 64 bytes. Appends over the limit fail with [`StoreError::Full`].
    pub fn with_max_bytes(max_bytes: usize) -> Self {
        Self { max_bytes, max_entry_bytes: DEFAULT_MAX_ENTRY_BYTES, state: Mutex::default() }
    }

    /// Raises the limit on the size of an entry to at least `bytes`. It defaults to 5 MiB plus 64 KiB.
    #[must_use]
    pub fn allowing_entry_bytes(mut self, bytes: usize) -> Self {
        self.max_entry_bytes = self.max_entry_bytes.max(bytes);
        self
    }

    /// Returns the bytes that count towards the limit of [`with_max_bytes`](Self::with_max_bytes).
    pub fn used_bytes(&self) -> usize {
        self.state.lock().used_bytes
    }

    /// Appends synchronously. Moves the entries out of `append` only on success.
    pub(crate) fn append_now(&self, append: &mut Append) -> Result<Appended, StoreError> {
        let bytes = LedgerTable::check_size(append, &self.capabilities())?;
        let mut state = self.state.lock();
        let next = state.table.check_append(append)?;
        if state.used_bytes.saturating_add(bytes) > self.max_bytes {
            return Err(StoreError::Full);
        }
        state.used_bytes += bytes;
        state.table.set_next_entry(append.ledger, next);
        state.entries.entry(append.ledger).or_default().append(take(&mut append.entries));
        Ok(Appended { last: next - 1, durability: Durability::Memory })
    }

    fn create_now(&self, group: &str, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.table.check_create(group, ledger, epoch)?;
        state.table.create(group, ledger, epoch, (0, 0));
        Ok(())
    }

    fn read_now(&self, ledger: i64, first: i64, limits: ReadLimits) -> Result<Vec<Bytes>, StoreError> {
        if limits.entries == 0 {
            return Err(StoreError::Invalid("`ReadLimits::entries` must be greater than 0"));
        }
        let state = self.state.lock();
        state.table.row(ledger)?;
        let entries = state.entries.get(&ledger).zip(usize::try_from(first).ok());
        let mut entries = entries.into_iter().flat_map(|(entries, start)| entries.iter_from(start));
        let first = entries.next().ok_or(StoreError::NoSuchEntry(Position { ledger, entry: first }))?;
        let mut remaining_bytes = limits.bytes;
        let mut fits = |entry: &&Bytes| match remaining_bytes.checked_sub(entry.len()) {
            Some(left) => {
                remaining_bytes = left;
                true
            }
            None => false,
        };
        let max_additional = if fits(&first) { limits.entries - 1 } else { 0 };
        Ok(std::iter::once(first).chain(entries.take(max_additional).take_while(fits)).cloned().collect())
    }

    fn close_now(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        let mut state = self.state.lock();
        let (CloseCheck::Required(last) | CloseCheck::AlreadyApplied(last)) =
            state.table.check_close(ledger, epoch)?;
        state.table.close(ledger);
        Ok(last)
    }

    fn recover_now(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        let mut state = self.state.lock();
        let (CloseCheck::Required(last) | CloseCheck::AlreadyApplied(last)) =
            state.table.check_recover(ledger, epoch)?;
        state.table.recover(ledger, epoch);
        Ok(last)
    }

    fn delete_now(&self, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.table.check_delete(ledger, epoch)?;
        state.table.delete(ledger);
        let entries = state.entries.remove(&ledger).unwrap_or_default();
        state.used_bytes -= entries.iter_from(0).map(|entry| entry.len() + ENTRY_OVERHEAD).sum::<usize>();
        drop(state);
        // Dropping many payloads can be slow, so do it outside the lock.
        drop_all(entries.batches.into_iter().flat_map(|(_, batch)| batch));
        Ok(())
    }
}

impl Default for MemoryStorage {
    fn default() -> Self {
        Self::new()
    }
}

impl LogStorage for MemoryStorage {
    fn capabilities(&self) -> Capabilities {
        let max_batch_bytes = MAX_BATCH_BYTES.max(self.max_entry_bytes.saturating_add(ENTRY_OVERHEAD));
        Capabilities::new(Durability::Memory, FenceScope::Group, self.max_entry_bytes, max_batch_bytes)
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        done.complete(self.create_now(group, ledger, epoch));
    }

    fn append(&self, mut append: Append, done: Done<Appended>) {
        done.complete(self.append_now(&mut append));
        // Entries remain here only if the append was rejected.
        drop_all(append.entries);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        done.complete(self.read_now(ledger, first, limits));
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        let last = self.state.lock().table.row(ledger).map(|row| row.next_entry - 1);
        done.complete(last);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        done.complete(self.close_now(ledger, epoch));
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        done.complete(self.recover_now(ledger, epoch));
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        done.complete(self.delete_now(ledger, epoch));
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let list = self.state.lock().table.list(group);
        done.complete(Ok(list));
    }

    fn payload_bytes(&self, ledger: i64, done: Done<Option<u64>>) {
        let state = self.state.lock();
        let entries = state.entries.get(&ledger).into_iter().flat_map(|entries| entries.iter_from(0));
        let bytes = state.table.row(ledger).map(|_| Some(entries.map(|entry| entry.len() as u64).sum()));
        drop(state);
        done.complete(bytes);
    }
}

/// An in-memory [`MetadataStore`] that completes every request before the call returns.
#[derive(Debug, Default)]
pub struct MemoryMetadata {
    state: Mutex<MetadataState>,
}

#[derive(Debug, Default)]
struct MetadataState {
    /// The most recently assigned version, across all keys.
    last_version: u64,
    values: BTreeMap<String, Versioned>,
}

impl MemoryMetadata {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies `changes` and returns the new versions.
    ///
    /// The replaced values are moved into `changes`, so the caller can drop them outside the lock.
    fn commit_now(&self, changes: &mut [Change]) -> Result<Vec<Option<u64>>, StoreError> {
        validate_changes(changes)?;
        let mut state = self.state.lock();
        for change in &*changes {
            let found = state.values.get(&change.key).map(|value| value.version);
            if !change.expected.allows(found) {
                return Err(StoreError::Conflict { key: change.key.clone(), found });
            }
        }
        let mut versions = Vec::with_capacity(changes.len());
        for Change { key, value, .. } in changes {
            let previous = if let Some(new) = value.take() {
                state.last_version += 1;
                let version = state.last_version;
                versions.push(Some(version));
                state.values.insert(key.clone(), Versioned { version, value: new })
            } else {
                versions.push(None);
                state.values.remove(key)
            };
            *value = previous.map(|previous| previous.value);
        }
        Ok(versions)
    }
}

impl MetadataStore for MemoryMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let value = self.state.lock().values.get(key).cloned();
        done.complete(Ok(value));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.list_page(prefix, "", usize::MAX, done);
    }

    fn list_page(&self, prefix: &str, from: &str, limit: usize, done: Done<Vec<(String, u64)>>) {
        let state = self.state.lock();
        let range = state.values.range(prefix.max(from).to_owned()..).take(limit);
        let keys = range.take_while(|(key, _)| key.starts_with(prefix));
        let list = keys.map(|(key, value)| (key.clone(), value.version)).collect();
        drop(state);
        done.complete(Ok(list));
    }

    fn commit(&self, mut changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        done.complete(self.commit_now(&mut changes));
        drop_all(changes);
    }
}
