//! Copies entries to a new ledger.
//!
//! A row describes consecutive entries from ID 0 on. Entries after a gap, or after the end of a closed ledger, can
//! therefore be restored only by writing them again.

use bytes::Bytes;
use folio_ledger::ask;
use folio_ledger::storage::{Append, LogStorage, StoreError};
use tokio::time::sleep;

use super::notes;
use crate::log::Log;
use crate::log::collect::Failure;
use crate::log::outage::BACKOFF;
use crate::log::reader::{Fault, View};
use crate::log::row::Row;
use crate::log::uncommitted::if_intact;

/// The limits of one append. A single entry may exceed the limit on bytes.
const MAX_BATCH_BYTES: usize = 4 << 20;
const MAX_BATCH_ENTRIES: usize = 50_000;

/// Copies the intact entries from `first` on to a new ledger, and returns their number.
///
/// The writer, tag and end of `row` locate the entries. Its ID, group and epoch are those of the new ledger.
pub(super) async fn copy_entries(
    log: &Log,
    store: &dyn LogStorage,
    row: &Row,
    first: i64,
) -> Result<i64, Failure> {
    // The note precedes the ledger, so that a repetition finds every unfinished copy.
    notes::begin_copy(log, row).await?;
    let mut destination = Destination::create(store, row).await?;
    let mut damaged = 0;

    let view = View { writer: row.writer(), tag: row.tag, extent: row.end.unwrap_or_default() };
    for span in view.extent.spans() {
        let Some(table) = if_intact(log.reader.span_table(view.writer, span).await)? else { continue };
        let Some(section) = table.section(row.tag) else { continue };

        for &slice in &section.slices {
            if slice.end() <= first {
                continue;
            }
            let read = log.reader.entries(view, span, slice).await;
            if matches!(read, Err(Fault::Corrupt(_))) {
                damaged += slice.end() - slice.first.max(first);
            }
            let Some(entries) = if_intact(read)? else { continue };

            // Only the slice that contains `first` has entries to skip.
            let skipped = usize::try_from(first - slice.first).unwrap_or(0);
            for entry in entries.iter().skip(skipped) {
                destination.push(entry.clone()).await?;
            }
        }
    }

    // The survey has not found these, because it reads only tables. A repetition skips the copy once it is closed.
    if damaged > 0 {
        let loss = format!("{damaged} damaged entries of {:?}, in its ledger {}", row.group, row.ledger);
        notes::add_loss(log, &loss).await?;
    }
    Ok(destination.close().await?)
}

/// A new ledger, and the entries that are buffered for its next append.
struct Destination<'a> {
    store: &'a dyn LogStorage,
    batch: Append,
    batch_bytes: usize,
}

impl<'a> Destination<'a> {
    async fn create(store: &'a dyn LogStorage, row: &Row) -> Result<Self, StoreError> {
        ask(|done| store.create(&row.group, row.ledger, row.epoch, done)).await?;

        let batch = Append { ledger: row.ledger, epoch: row.epoch, first: 0, entries: Vec::new() };
        Ok(Self { store, batch, batch_bytes: 0 })
    }

    async fn push(&mut self, entry: Bytes) -> Result<(), StoreError> {
        if self.batch_bytes + entry.len() > MAX_BATCH_BYTES || self.batch.entries.len() == MAX_BATCH_ENTRIES {
            self.flush().await?;
        }

        self.batch_bytes += entry.len();
        self.batch.entries.push(entry);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        if self.batch.entries.is_empty() {
            return Ok(());
        }

        let mut backoff = BACKOFF;
        let appended = loop {
            match ask(|done| self.store.append(self.batch.clone(), done)).await {
                // The copies of other groups share the store's buffer.
                Err(StoreError::Busy) => sleep(backoff.next_delay()).await,
                result => break result?,
            }
        };

        self.batch.first = appended.last + 1;
        self.batch.entries.clear();
        self.batch_bytes = 0;
        Ok(())
    }

    /// Appends the buffered entries, closes the ledger, and returns its number of entries.
    async fn close(mut self) -> Result<i64, StoreError> {
        self.flush().await?;

        let last = ask(|done| self.store.close(self.batch.ledger, self.batch.epoch, done)).await?;
        Ok(last + 1)
    }
}
