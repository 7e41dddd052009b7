//! What survives a crash: the stores, in memory, and what is to be known of them.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Change, Done, LedgerInfo, LogStorage, MemoryMetadata, MemoryStorage, MetadataStore,
    ReadLimits, StoreError, Versioned,
};
use folio_sync::{Arc, Mutex};

use super::event::{Event, Mail};
use super::kept::{self, Kept};
use super::list::List;
use super::payload;

/// The stores that all owners share, and that no crash reaches.
pub(crate) struct Disk {
    log: MemoryStorage,
    metadata: MemoryMetadata,
    mail: Mail,
}

/// The answer of a store that answers before it returns.
fn now<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> Result<T, StoreError> {
    let told = Arc::new(Mutex::new(None));
    let tell = Arc::clone(&told);
    call(Done::new(move |answer| *tell.lock() = Some(answer)));
    let answer = told.lock().take();
    answer.expect("memory answers at once")
}

impl Disk {
    pub(crate) fn new(mail: &Mail) -> Self {
        Self { log: MemoryStorage::new(), metadata: MemoryMetadata::new(), mail: mail.clone() }
    }

    pub(crate) fn log(&self) -> &MemoryStorage {
        &self.log
    }

    pub(crate) fn create(&self, group: &str, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        now(|done| self.log.create(group, ledger, epoch, done))?;
        self.mail.post(Event::Created { ledger });
        Ok(())
    }

    /// Keeps copies: what was given goes.
    pub(crate) fn append(&self, mut append: Append) -> Result<Appended, StoreError> {
        let (ledger, first) = (append.ledger, append.first);
        let ids = append.entries.iter().map(|entry| payload::id(entry)).collect();
        append.entries = append.entries.iter().map(|entry| Bytes::copy_from_slice(entry)).collect();
        let appended = now(|done| self.log.append(append, done))?;
        self.mail.post(Event::Stored { ledger, first, ids });
        Ok(appended)
    }

    pub(crate) fn read(&self, ledger: i64, first: i64, limits: ReadLimits) -> Result<Vec<Bytes>, StoreError> {
        now(|done| self.log.read(ledger, first, limits, done))
    }

    pub(crate) fn last_confirmed(&self, ledger: i64) -> Result<i64, StoreError> {
        now(|done| self.log.last_confirmed(ledger, done))
    }

    pub(crate) fn close(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        now(|done| self.log.close(ledger, epoch, done))
    }

    pub(crate) fn recover(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        now(|done| self.log.recover(ledger, epoch, done))
    }

    pub(crate) fn delete(&self, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        now(|done| self.log.delete(ledger, epoch, done))?;
        self.mail.post(Event::Gone { ledger });
        Ok(())
    }

    /// A ledger is gone, for no reason.
    pub(crate) fn lose(&self, ledger: i64) {
        now(|done| self.log.delete(ledger, u64::MAX, done)).unwrap();
        self.mail.post(Event::Lost { ledger });
    }

    pub(crate) fn list(&self, group: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        now(|done| self.log.list(group, done))
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        now(|done| self.metadata.get(key, done))
    }

    pub(crate) fn keys(&self, prefix: &str) -> Result<Vec<(String, u64)>, StoreError> {
        now(|done| self.metadata.list(prefix, done))
    }

    /// The cursors that are kept: of which managed ledger, and their names.
    pub(crate) fn cursors(&self) -> Vec<(u64, usize)> {
        let keys = self.keys("cursors/").unwrap();
        let parsed = keys.iter().filter_map(|(key, _)| kept::parse(key));
        parsed.map(|(id, name)| (id, super::cursor_number(name))).collect()
    }

    pub(crate) fn commit(&self, by: usize, changes: Vec<Change>) -> Result<Vec<Option<u64>>, StoreError> {
        let written: Vec<_> =
            changes.iter().map(|change| (change.key.clone(), change.value.clone())).collect();
        let versions = now(|done| self.metadata.commit(changes, done))?;
        for (key, value) in written {
            if let Some(name) = key.strip_prefix("ledgers/") {
                let list = value.map(|value| {
                    List::read(&value, |key| self.get(key).unwrap().expect("a listed page exists").value)
                });
                self.mail.post(Event::Committed { by, name: super::number_of(name), list });
            } else if let Some((id, name)) = kept::parse(&key) {
                let kept = value.map(|value| Kept::read(&value));
                self.mail.post(Event::CursorKept { id, cursor: super::cursor_number(name), kept });
            }
        }
        Ok(versions)
    }
}
