//! Writing sorted segments, in which each ledger's entries are contiguous.
//!
//! A sorted segment has the header of any segment, with a random generation, and then `Moved` records in
//! ledger order. It ends with a snapshot of its ledgers' rows, so that a repair does not need the tables.

use folio_sync::Arc;

use super::output::{Output, OutputFile};
use super::policy::RewritePolicy;
use crate::storage::error::StoreError;
use crate::storage::file::index::EntryRun;
use crate::storage::file::record::{Record, RecordKind};
use crate::storage::file::segment::{self, DATA_OFFSET, FileKind, HEADER_OFFSETS, Segment};
use crate::storage::file::{pack, snapshot};
use crate::storage::layer::random_id;
use crate::storage::table::{LedgerRow, LedgerTable};

/// The maximum payload of a record with several entries. A read wastes part of one record at either end.
const RECORD_BYTES: usize = 4096;
/// The size at which a run is cut, which bounds the seek points that a read must decode.
const MAX_RUN_BYTES: u32 = 1 << 20;

/// Returns a number that tells a ledger from the others that have had its ID.
///
/// Each record of a sorted segment has it in place of the synced offset, in case the snapshot is damaged.
pub(crate) fn creation_tag(row: &LedgerRow) -> u32 {
    let (generation, offset) = row.created_at;
    crc32c::crc32c([generation.to_le_bytes(), offset.to_le_bytes()].as_flattened())
}

/// A sorted segment that is written and synced.
pub(super) struct SortedSegment {
    pub(super) file: Arc<Segment>,
    pub(super) generation: u64,
    /// Each run with its ledger.
    pub(super) runs: Vec<(i64, EntryRun)>,
}

/// Packs entries into records, and the records into as many segments as they need.
pub(super) struct SortedWriter<'a> {
    output: &'a Output<'a>,
    segment_bytes: u64,
    max_runs: usize,
    /// The ledger whose entries are being added.
    ledger: Option<(i64, LedgerRow)>,
    /// The first entry, the number of entries and the payload of the unwritten record.
    first_entry: i64,
    entry_count: u16,
    payload: Vec<u8>,
    open: Option<OpenSegment<'a>>,
    finished: Vec<SortedSegment>,
}

impl<'a> SortedWriter<'a> {
    pub(super) fn new(output: &'a Output<'a>, policy: &RewritePolicy) -> Self {
        Self {
            output,
            // The last record and the snapshot can exceed the size, and their offsets must fit in 32 bits.
            segment_bytes: policy.segment_bytes.min(1 << 31),
            max_runs: policy.memory.segment_runs(),
            ledger: None,
            first_entry: 0,
            entry_count: 0,
            payload: Vec::new(),
            open: None,
            finished: Vec::new(),
        }
    }

    pub(super) fn start_ledger(&mut self, ledger: i64, row: LedgerRow) -> Result<(), StoreError> {
        self.write_record()?;
        self.ledger = Some((ledger, row));
        Ok(())
    }

    /// Adds an entry of the current ledger. IDs must ascend, but may have gaps.
    pub(super) fn push(&mut self, id: i64, entry: &[u8]) -> Result<(), StoreError> {
        let is_consecutive = id == self.first_entry + i64::from(self.entry_count);
        if !is_consecutive || self.payload.len() + entry.len() > RECORD_BYTES {
            self.write_record()?;
            self.first_entry = id;
        }

        pack::push_entry(&mut self.payload, entry);
        self.entry_count += 1;
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Vec<SortedSegment>, StoreError> {
        self.write_record()?;
        if let Some(open) = self.open.take() {
            self.finished.push(open.finish()?);
        }
        Ok(self.finished)
    }

    fn write_record(&mut self) -> Result<(), StoreError> {
        if self.entry_count == 0 {
            return Ok(());
        }
        let (ledger, row) = self.ledger.as_ref().expect("entries follow the start of their ledger");
        let mut open = self.open.take().map_or_else(|| OpenSegment::create(self.output), Ok)?;

        let record = Record {
            kind: RecordKind::Moved,
            generation: open.generation,
            ledger: *ledger,
            entry: self.first_entry,
            entry_count: self.entry_count,
            epoch: row.epoch,
            synced_offset: creation_tag(row),
            payload: &self.payload,
        };
        open.add_entries(&record, row)?;
        self.entry_count = 0;
        self.payload.clear();

        if open.file.length() >= self.segment_bytes || open.runs.len() >= self.max_runs {
            self.finished.push(open.finish()?);
        } else {
            self.open = Some(open);
        }
        Ok(())
    }
}

struct OpenSegment<'a> {
    file: OutputFile<'a>,
    generation: u64,
    runs: Vec<(i64, EntryRun)>,
    rows: LedgerTable,
    encoded: Vec<u8>,
}

impl<'a> OpenSegment<'a> {
    fn create(output: &'a Output<'a>) -> Result<Self, StoreError> {
        let mut file = output.create(FileKind::Sorted)?;
        file.append(&[0; DATA_OFFSET as usize])?;

        let generation = random_id();
        Ok(Self { file, generation, runs: Vec::new(), rows: LedgerTable::default(), encoded: Vec::new() })
    }

    fn add_entries(&mut self, record: &Record<'_>, row: &LedgerRow) -> Result<(), StoreError> {
        let start = self.offset();
        self.append(record)?;
        let extent = record.extent(start, self.offset()).expect("the record has entries");

        match self.runs.last_mut().filter(|(ledger, _)| *ledger == record.ledger) {
            Some((_, run)) if run.next_entry == record.entry && run.record_bytes < MAX_RUN_BYTES => {
                run.push_with_seek_point(&extent);
            }
            _ => {
                self.runs.push((record.ledger, EntryRun::new(&extent)));
                self.rows.insert_missing(record.ledger, row);
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<SortedSegment, StoreError> {
        let rows = snapshot::encode(&self.rows);
        self.append(&Record::snapshot(self.generation, &rows))?;

        let header = segment::encode_header(self.generation, self.offset());
        for offset in HEADER_OFFSETS {
            self.file.overwrite(offset, &header)?;
        }
        Ok(SortedSegment { file: self.file.finish()?, generation: self.generation, runs: self.runs })
    }

    fn append(&mut self, record: &Record<'_>) -> Result<(), StoreError> {
        self.encoded.clear();
        record.encode(&mut self.encoded);
        self.file.append(&self.encoded)
    }

    fn offset(&self) -> u32 {
        u32::try_from(self.file.length()).expect("segment offsets fit in u32")
    }
}
