//! The in-memory stores that survive crashes. Every change to them is recorded as an event.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Change, Done, Expected, LedgerInfo, LogStorage, MemoryMetadata, MetadataLimits,
    MetadataStore, ReadLimits, StoreError, Versioned,
};
use folio_sync::{Arc, Mutex};

use super::cursor_record::{self, CursorRecord};
use super::event::{Event, EventQueue};
use super::ledger_record::LedgerRecord;
use super::payload;
use super::scoped_log::ScopedLog;

/// The log and metadata stores that all owners share.
pub(crate) struct Disk {
    log: ScopedLog,
    pub(crate) limits: MetadataLimits,
    metadata: MemoryMetadata,
    events: EventQueue,
}

/// Returns the result of a store call that completes synchronously.
fn call_now<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> Result<T, StoreError> {
    let slot = Arc::new(Mutex::new(None));
    let callback_slot = Arc::clone(&slot);
    call(Done::new(move |result| *callback_slot.lock() = Some(result)));
    let result = slot.lock().take();
    result.expect("in-memory stores complete synchronously")
}

impl Disk {
    /// With an append `window`, the log fences single ledgers and commits are limited, as in a cluster.
    pub(crate) fn new(events: &EventQueue, window: Option<usize>) -> Self {
        Self {
            log: window.map_or_default(ScopedLog::remote),
            limits: if window.is_some() { MetadataLimits::MIN } else { MetadataLimits::UNLIMITED },
            metadata: MemoryMetadata::new(),
            events: events.clone(),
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
        call_now(|done| self.metadata.commit((0..10).map(fence).collect(), done)).unwrap();
    }

    pub(crate) fn create(&self, group: &str, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        call_now(|done| self.log.create(group, ledger, epoch, done))?;
        self.events.push(Event::LedgerCreated { ledger });
        Ok(())
    }

    /// Stores copies of the payloads, so that the counted originals are dropped.
    pub(crate) fn append(&self, mut append: Append) -> Result<Appended, StoreError> {
        let (ledger, first) = (append.ledger, append.first);
        let ids = append.entries.iter().map(|entry| payload::id(entry)).collect();
        append.entries = append.entries.iter().map(|entry| Bytes::copy_from_slice(entry)).collect();
        let appended = call_now(|done| self.log.append(append, done))?;
        self.events.push(Event::EntriesStored { ledger, first, ids });
        Ok(appended)
    }

    pub(crate) fn read(&self, ledger: i64, first: i64, limits: ReadLimits) -> Result<Vec<Bytes>, StoreError> {
        call_now(|done| self.log.read(ledger, first, limits, done))
    }

    pub(crate) fn last_confirmed(&self, ledger: i64) -> Result<i64, StoreError> {
        call_now(|done| self.log.last_confirmed(ledger, done))
    }

    pub(crate) fn close(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        call_now(|done| self.log.close(ledger, epoch, done))
    }

    pub(crate) fn recover(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        call_now(|done| self.log.recover(ledger, epoch, done))
    }

    pub(crate) fn delete(&self, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        call_now(|done| self.log.delete(ledger, epoch, done))?;
        self.events.push(Event::LedgerDeleted { ledger });
        Ok(())
    }

    /// Removes a ledger as an injected fault.
    pub(crate) fn lose(&self, ledger: i64) {
        call_now(|done| self.log.delete(ledger, u64::MAX, done)).unwrap();
        self.events.push(Event::LedgerLost { ledger });
    }

    pub(crate) fn list(&self, group: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        call_now(|done| self.log.list(group, done))
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        call_now(|done| self.metadata.get(key, done))
    }

    pub(crate) fn keys(&self, prefix: &str) -> Result<Vec<(String, u64)>, StoreError> {
        call_now(|done| self.metadata.list(prefix, done))
    }

    /// Returns the managed ledger ID and cursor number of each stored cursor.
    pub(crate) fn cursors(&self) -> Vec<(u64, usize)> {
        let keys = self.keys("cursors/").unwrap();
        let parsed = keys.iter().filter_map(|(key, _)| cursor_record::parse_key(key));
        parsed.map(|(id, name)| (id, super::cursor_number(name))).collect()
    }

    pub(crate) fn commit(
        &self,
        process_id: usize,
        changes: Vec<Change>,
    ) -> Result<Vec<Option<u64>>, StoreError> {
        self.limits.validate(&changes).expect("the commit is within the store's limits");
        let mut written: Vec<_> =
            changes.iter().map(|change| (change.key.clone(), change.value.clone())).collect();
        // A commit is atomic, and the model judges its cursor changes by the record that it leaves.
        written.sort_by_key(|(key, _)| !key.starts_with("ledgers/"));
        let versions = call_now(|done| self.metadata.commit(changes, done))?;
        for (key, value) in written {
            if let Some(name) = key.strip_prefix("ledgers/") {
                let record = value.map(|value| {
                    LedgerRecord::decode(&value, |key| {
                        self.get(key).unwrap().expect("a listed page exists").value
                    })
                });
                if let Some(record) = record.as_ref().filter(|_| self.limits != MetadataLimits::UNLIMITED) {
                    self.plant_fences(record.id);
                }
                self.events.push(Event::Committed { process_id, name: super::number_of(name), record });
            } else if let Some((id, name)) = cursor_record::parse_key(&key) {
                let persisted = value.map(|value| CursorRecord::decode(&value));
                self.events.push(Event::CursorWritten { id, cursor: super::cursor_number(name), persisted });
            }
        }
        Ok(versions)
    }
}
