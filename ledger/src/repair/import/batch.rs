//! Writes many items at once, so that they share the destination's requests.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use folio_log::storage::ask;
use folio_log::wait;

use super::items::{Item, SourceLedger};
use super::{ImportSource, payload_bytes, put};
use crate::managed::CommitBatch;
use crate::repair::appender::Appender;
use crate::storage::{Append, Done, LogStorage, MetadataStore, StoreError};

const MAX_LEDGERS: usize = 1_024;
const MAX_VALUES: usize = 4_096;
const MAX_VALUE_BYTES: usize = 4 << 20;

const MAX_WINDOW_BYTES: usize = 64 << 20;
/// The size of a batch's entries, in append windows. The window empties at the end of each batch.
const MAX_WINDOWS: u64 = 4;

/// The items that an interrupted import repeats together. Their entries are read only when they are written.
#[derive(Default)]
pub(super) struct ImportBatch {
    /// The work of all earlier items.
    start: u64,
    ledgers: Vec<SourceLedger>,
    entry_bytes: u64,
    values: BTreeMap<String, Bytes>,
    value_bytes: usize,
}

impl ImportBatch {
    pub(super) fn starting_at(start: u64) -> Self {
        Self { start, ..Self::default() }
    }

    pub(super) fn push(&mut self, item: Item) {
        match item {
            Item::Ledger(ledger) => {
                self.entry_bytes += ledger.bytes;
                self.ledgers.push(ledger);
            }
            Item::Value(key, value) => {
                self.value_bytes += value.len();
                self.values.insert(key, value);
            }
        }
    }

    pub(super) fn is_full(&self, log: &dyn LogStorage) -> bool {
        self.ledgers.len() >= MAX_LEDGERS
            || self.entry_bytes >= MAX_WINDOWS * window_bytes(log) as u64
            || self.values.len() >= MAX_VALUES
            || self.value_bytes >= MAX_VALUE_BYTES
    }

    /// Stores all items, and calls `progress` with the work done after each append.
    pub(super) fn write(
        self,
        source: &ImportSource,
        log: &dyn LogStorage,
        metadata: &dyn MetadataStore,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StoreError> {
        create_ledgers(log, &self.ledgers)?;

        let mut appender = Appender::new(log, window_bytes(log));
        let mut position = self.start;
        for ledger in &self.ledgers {
            source.read(ledger, appender.read_limits(), |first, entries| {
                position += payload_bytes(&entries);
                appender.push(Append { ledger: ledger.id, epoch: ledger.epoch, first, entries })?;
                progress(position);
                Ok(())
            })?;
        }
        appender.finish()?;
        request_all(&self.ledgers, |ledger, done| log.close(ledger.id, ledger.epoch, done))?;

        let mut changes: VecDeque<_> = self.values.into_iter().map(|(key, value)| put(key, value)).collect();
        let mut commits = Vec::new();
        while !changes.is_empty() {
            commits.push(CommitBatch::take(metadata.limits(), &mut changes));
        }
        request_all(commits, |changes, done| metadata.commit(changes, done))
    }
}

fn window_bytes(log: &dyn LogStorage) -> usize {
    log.capabilities().max_in_flight_bytes.min(MAX_WINDOW_BYTES)
}

/// Creates `ledgers`. Those of an interrupted attempt are replaced, because only their creator could append to them.
fn create_ledgers(log: &dyn LogStorage, ledgers: &[SourceLedger]) -> Result<(), StoreError> {
    let create = |ledger: &SourceLedger, done| log.create(&ledger.group, ledger.id, ledger.epoch, done);
    let creations: Vec<_> = ledgers.iter().map(|ledger| ask(|done| create(ledger, done))).collect();

    let mut existing = Vec::new();
    for (ledger, creation) in ledgers.iter().zip(creations) {
        match wait(creation) {
            Err(StoreError::Exists(_)) => existing.push(ledger),
            result => result?,
        }
    }

    request_all(&existing, |ledger, done| log.delete(ledger.id, ledger.epoch, done))?;
    request_all(existing, create)
}

/// Starts a request for each of `items`, and then waits until all have succeeded.
fn request_all<I, T: Send + 'static>(
    items: impl IntoIterator<Item = I>,
    start: impl Fn(I, Done<T>),
) -> Result<(), StoreError> {
    let requests: Vec<_> = items.into_iter().map(|item| ask(|done| start(item, done))).collect();
    for request in requests {
        wait(request)?;
    }
    Ok(())
}
