//! Reads the records of one snapshot in order.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_ledger::{Entry, ManagedCursor, ManagedLedger, Position, Promise, ReadBounds, ask};
use folio_sync::Arc;

use super::Summary;
use super::record::{Contents, Record};
use crate::error::CompactionError;

/// An open, complete snapshot.
pub(crate) struct Snapshot {
    pub(crate) ledger: ManagedLedger<Promise>,
    pub(crate) summary: Summary,
}

impl Snapshot {
    /// Returns `false` if the snapshot has lost blocks, so that its summary may be wrong.
    pub(crate) fn is_whole(&self) -> bool {
        self.ledger.statistics().entries == self.summary.blocks
    }
}

pub(crate) struct SnapshotReader {
    pub(crate) snapshot: Arc<Snapshot>,
    cursor: ManagedCursor,
    /// The records that have been read and not taken.
    pub(crate) records: VecDeque<Record>,
    /// A record that lacks fragments, its bytes so far, and the number that are missing.
    partial: Option<(Record, Vec<u8>, u64)>,
}

impl SnapshotReader {
    pub(crate) fn new(snapshot: &Arc<Snapshot>) -> Self {
        let cursor = snapshot.ledger.cursor(Position::EARLIEST, || ());
        Self { snapshot: Arc::clone(snapshot), cursor, records: VecDeque::new(), partial: None }
    }

    /// Returns a reader whose first record is the first that `matches`, which must also match all later ones.
    pub(crate) async fn find(
        snapshot: &Arc<Snapshot>,
        matches: impl Fn(&Record) -> bool + Copy + Send + 'static,
    ) -> Result<Self, CompactionError> {
        let mut reader = Self::new(snapshot);
        // A malformed block matches, so that it is reported instead of skipped.
        let ends_with_match = move |block: &Entry| {
            let last = Record::decode_all(&block.payload).and_then(|mut records| records.pop());
            last.is_none_or(|(last, _)| matches(&last))
        };
        let first = ask(|done| reader.cursor.find(ends_with_match, |found| done.complete(found))).await?;
        reader.cursor.seek(first);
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
                for (record, missing) in Record::decode_all(&block.payload).ok_or(CompactionError::Damaged)? {
                    self.push(record, missing);
                }
            }
        }
        Ok(true)
    }

    /// Adds a record or a fragment. A record is dropped if a repair has found one of its blocks lost.
    fn push(&mut self, record: Record, missing: u64) {
        let (first, bytes) = match self.partial.take() {
            Some((first, mut bytes, expected)) if record.contents == Contents::Fragment => {
                if first.position != record.position || expected != record.entry.len() as u64 + missing {
                    return;
                }
                bytes.extend_from_slice(&record.entry);
                (first, bytes)
            }
            _ if record.contents == Contents::Fragment => return,
            _ if missing == 0 => return self.records.push_back(record),
            _ => (Record { entry: Bytes::new(), ..record }, record.entry.to_vec()),
        };
        if missing == 0 {
            self.records.push_back(Record { entry: bytes.into(), ..first });
        } else {
            self.partial = Some((first, bytes, missing));
        }
    }
}
