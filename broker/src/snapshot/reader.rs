//! Reads the records of one snapshot in order.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_ledger::{Entry, ManagedCursor, ManagedLedger, Position, ReadBounds, ask};
use folio_sync::Arc;

use super::Summary;
use super::record::{Contents, Record, StoredRecord};
use crate::error::CompactionError;

/// An open, complete snapshot.
pub(crate) struct Snapshot {
    pub(crate) ledger: ManagedLedger,
    pub(crate) summary: Summary,
}

impl Snapshot {
    /// Returns `false` if the snapshot has lost blocks, so that its summary may be wrong.
    pub(crate) fn is_whole(&self) -> bool {
        self.ledger.statistics().entries == self.summary.blocks
    }
}

/// A record whose last fragment has not been read yet.
struct PartialRecord {
    /// The record, without its entry.
    head: Record,
    /// The bytes of the entry so far.
    entry: Vec<u8>,
    missing_bytes: u64,
}

/// Reads the blocks of a snapshot, and joins the records that span several blocks.
pub(crate) struct SnapshotReader {
    pub(crate) snapshot: Arc<Snapshot>,
    cursor: ManagedCursor,
    /// The records that have been read and not taken.
    pub(crate) records: VecDeque<Record>,
    partial: Option<PartialRecord>,
}

impl SnapshotReader {
    pub(crate) fn new(snapshot: &Arc<Snapshot>) -> Self {
        let cursor = snapshot.ledger.cursor(Position::EARLIEST, || ());
        cursor.keep_entries_in_flight();
        Self { snapshot: Arc::clone(snapshot), cursor, records: VecDeque::new(), partial: None }
    }

    /// Returns a reader that starts at the first record that `matches`.
    ///
    /// If a record matches, all later records must match too.
    async fn find(
        snapshot: &Arc<Snapshot>,
        matches: impl Fn(&Record) -> bool + Copy + Send + 'static,
    ) -> Result<Self, CompactionError> {
        let mut reader = Self::new(snapshot);

        // A malformed block matches, so that it is reported instead of skipped.
        let ends_with_match = move |block: &Entry| {
            let last = Record::decode_all(&block.payload).and_then(|mut records| records.pop());
            last.is_none_or(|last| matches(&last.record))
        };
        let first = reader.cursor.find(ends_with_match).await?;
        reader.cursor.seek(first);

        // The block can start with records that do not match. A limit of one byte reads one block at a time.
        while reader.fill(1).await? {
            let skipped = reader.records.iter().take_while(|record| !matches(record)).count();
            reader.records.drain(..skipped);
            if !reader.records.is_empty() {
                break;
            }
        }
        Ok(reader)
    }

    /// Returns a reader whose first record is the first at or after `position`.
    pub(crate) async fn at(snapshot: &Arc<Snapshot>, position: Position) -> Result<Self, CompactionError> {
        if position <= snapshot.summary.origin {
            return Ok(Self::new(snapshot));
        }
        Self::find(snapshot, move |record| record.position >= position).await
    }

    /// Reads about `max_bytes` at a time until there is a record. Returns `false` at the end of the snapshot.
    pub(crate) async fn fill(&mut self, max_bytes: u64) -> Result<bool, CompactionError> {
        while self.records.is_empty() {
            let bounds = ReadBounds { max_bytes, ..usize::MAX.into() };
            let blocks = ask(|done| self.cursor.read(bounds, Vec::new(), |read| done.complete(read))).await?;
            if blocks.is_empty() {
                return Ok(false);
            }

            for block in blocks {
                for stored in Record::decode_all(&block.payload).ok_or(CompactionError::Damaged)? {
                    self.push(stored);
                }
            }
        }
        Ok(true)
    }

    /// Adds a record or a fragment. Drops a record that has lost a block, which a repair has reported.
    fn push(&mut self, StoredRecord { record, missing_bytes }: StoredRecord) {
        let previous = self.partial.take();

        if record.contents != Contents::Fragment {
            if missing_bytes == 0 {
                self.records.push_back(record);
            } else {
                let entry = record.entry.to_vec();
                let head = Record { entry: Bytes::new(), ..record };
                self.partial = Some(PartialRecord { head, entry, missing_bytes });
            }
            return;
        }

        // Unless the fragment continues exactly where the partial record ends, a block has been lost.
        let Some(mut partial) = previous else { return };
        if partial.head.position != record.position
            || partial.missing_bytes != record.entry.len() as u64 + missing_bytes
        {
            return;
        }

        partial.entry.extend_from_slice(&record.entry);
        partial.missing_bytes = missing_bytes;
        if missing_bytes == 0 {
            self.records.push_back(Record { entry: partial.entry.into(), ..partial.head });
        } else {
            self.partial = Some(partial);
        }
    }
}
