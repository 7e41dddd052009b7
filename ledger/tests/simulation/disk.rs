//! What survives a crash: the stores, in memory, and what is to be known of them.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Change, Done, Expected, LedgerInfo, LogStorage, MemoryMetadata, MetadataLimits,
    MetadataStore, ReadLimits, StoreError, Versioned,
};
use folio_sync::{Arc, Mutex};

use super::event::{Event, Mail};
use super::kept::{self, Kept};
use super::list::List;
use super::payload;
use super::scoped_log::ScopedLog;

/// The stores that all owners share, and that no crash reaches.
pub(crate) struct Disk {
    log: ScopedLog,
    pub(crate) limits: MetadataLimits,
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
    /// With an append `window`, the log fences single ledgers and commits are limited, as in a cluster.
    pub(crate) fn new(mail: &Mail, window: Option<usize>) -> Self {
        Self {
            log: window.map(ScopedLog::remote).unwrap_or_default(),
            limits: if window.is_some() { MetadataLimits::MIN } else { MetadataLimits::UNLIMITED },
            metadata: MemoryMetadata::new(),
            mail: mail.clone(),
        }
    }

    pub(crate) fn log(&self) -> &ScopedLog {
        &self.log
    }

    /// Adds fences of owners that never existed, so that takeovers and deletions need several commits.
    fn plant_fences(&self, id: u64) {
        let fence = |n: u64| Change {
            key: format!("cursors/{id:016x}/fence/{:016x}", u64::MAX - n),
            expected: Expected::Any,
            value: Some(Bytes::from_static(&[1])),
        };
        now(|done| self.metadata.commit((0..10).map(fence).collect(), done)).unwrap();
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
        self.limits.validate(&changes).expect("the commit is within the store's limits");
        let mut written: Vec<_> =
            changes.iter().map(|change| (change.key.clone(), change.value.clone())).collect();
        // A commit is atomic, and the model judges its cursor changes by the record that it leaves.
        written.sort_by_key(|(key, _)| !key.starts_with("ledgers/"));
        let versions = now(|done| self.metadata.commit(changes, done))?;
        for (key, value) in written {
            if let Some(name) = key.strip_prefix("ledgers/") {
                let list = value.map(|value| {
                    List::read(&value, |key| self.get(key).unwrap().expect("a listed page exists").value)
                });
                if let Some(list) = list.as_ref().filter(|_| self.limits != MetadataLimits::UNLIMITED) {
                    self.plant_fences(list.id);
                }
                self.mail.post(Event::Committed { by, name: super::number_of(name), list });
            } else if let Some((id, name)) = kept::parse(&key) {
                let kept = value.map(|value| Kept::read(&value));
                self.mail.post(Event::CursorKept { id, cursor: super::cursor_number(name), kept });
            }
        }
        Ok(versions)
    }
}
