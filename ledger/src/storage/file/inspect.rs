//! Verifying a store's records for an inspection.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use folio_sync::Arc;

use super::archive::ArchiveReader;
use super::locations::SegmentUsage;
use super::record::Record;
use super::segment::{
    self, DATA_OFFSET, FileKind, SegmentHeader, find_record, find_record_synced_past, read_all,
};
use super::{FileStorage, VisibleState, pack};
use crate::position::Position;
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::log::LedgerInfo;
use crate::storage::table::LedgerRow;

/// The scan results for one ledger.
pub(crate) struct LedgerScan {
    pub(crate) group: String,
    pub(crate) info: LedgerInfo,
    /// The number of intact entries.
    pub(crate) entries: u64,
    /// The total payload size of the intact entries.
    pub(crate) bytes: u64,
    /// In file order, which differs from entry order after compaction.
    spans: Vec<EntrySpan>,
}

/// Consecutive entries that were found in one segment.
struct EntrySpan {
    entries: Range<i64>,
    file: String,
    generation: u64,
    /// The offsets of the first and the last record.
    offsets: (u64, u64),
}

/// The scan results for the whole log.
#[derive(Default)]
pub(crate) struct LogScan {
    pub(crate) ledgers: BTreeMap<i64, LedgerScan>,
    pub(crate) store_id: Option<u64>,
    pub(crate) intact_records: u64,
    /// The damage found, each with the generation of its segment.
    damages: Vec<(u64, Damage)>,
}

impl LogScan {
    /// Returns the damaged records and the gaps in ledgers. A gap is reported by its first entry.
    pub(crate) fn into_damages(self) -> impl Iterator<Item = Damage> {
        self.damages.into_iter().map(|(_, damage)| damage)
    }

    fn add_damage(
        &mut self,
        generation: u64,
        file: &str,
        offset: u64,
        position: Option<Position>,
        what: &'static str,
    ) {
        self.damages.push((generation, Damage { position, key: None, file: file.to_owned(), offset, what }));
    }

    /// Reports the first entry of each gap in a ledger.
    fn report_gaps(&mut self, info: LedgerInfo, mut spans: Vec<EntrySpan>) {
        spans.sort_by_key(|span| span.entries.start);
        let entries = info.last + 1..i64::MAX;
        spans.push(EntrySpan { entries, file: String::new(), generation: u64::MAX, offsets: (0, 0) });
        let (mut next, mut previous) = (0, (0, 0));
        for EntrySpan { entries, file, generation, offsets } in spans {
            if entries.start > next {
                let position = Some(Position { ledger: info.ledger, entry: next });
                // An unidentified bad record between the two spans explains the gap.
                let between = previous..(generation, offsets.0);
                let cause = self.damages.iter_mut().find(|(generation, damage)| {
                    damage.position.is_none() && between.contains(&(*generation, damage.offset))
                });
                match cause {
                    Some((_, damage)) => damage.position = position,
                    None => {
                        self.add_damage(
                            generation,
                            &file,
                            offsets.0,
                            position,
                            "entries are missing before the record",
                        );
                    }
                }
            }
            (next, previous) = (entries.end, (generation, offsets.1));
        }
    }

    fn add_entries(&mut self, generation: u64, file: &str, offset: u64, record: &Record<'_>) {
        let (Some(ledger_scan), Some(entries)) = (self.ledgers.get_mut(&record.ledger), record.entry_ids())
        else {
            return;
        };
        match ledger_scan.spans.last_mut() {
            Some(span) if span.generation == generation && span.entries.end == entries.start => {
                (span.entries.end, span.offsets.1) = (entries.end, offset);
            }
            _ => ledger_scan.spans.push(EntrySpan {
                entries,
                file: file.to_owned(),
                generation,
                offsets: (offset, offset),
            }),
        }
        for entry in pack::decode_entries(record.payload) {
            ledger_scan.entries += 1;
            ledger_scan.bytes += entry.len() as u64;
        }
    }
}

impl VisibleState {
    /// Adds the archived ledgers and their runs to the table and the index. After an error, adds what it can.
    fn load_archive(&mut self, archive: ArchiveReader<'_>) -> Result<(), StoreError> {
        let mut result = archive.verify();
        let visited = archive.visit_ledgers(0, &mut |ledger, row| {
            if self.table.is_deleted(ledger) {
                return;
            }
            self.table.insert_missing(ledger, &row);
            if self.table.ledgers[&ledger].created_at != row.created_at {
                return;
            }

            match archive.locations(ledger) {
                Ok(locations) => {
                    for location in locations {
                        self.index.insert(ledger, location);
                    }
                }
                Err(error) => result = Err(error),
            }
        });
        result.and(visited)
    }
}

impl<D: Directory> FileStorage<D> {
    /// Checks the archive's tables, and every record of the segments that hold entries.
    ///
    /// The store must be read-only.
    pub(crate) fn check_records(self) -> io::Result<LogScan> {
        let mut scan = LogScan::default();
        let mut state = self.shared.state.lock();
        let newest = state.index.segments.last_key_value().map_or(0, |(&generation, _)| generation);

        let archive = Arc::clone(&state.archive);
        match state.load_archive(archive.reader(&self.shared.files)) {
            Ok(()) => {}
            Err(StoreError::Damaged(damage)) => scan.damages.push((0, damage)),
            Err(error) => return Err(io::Error::other(error)),
        }

        scan.store_id = state.table.store_id;
        for (&ledger, LedgerRow { group, epoch, next_entry, closed, .. }) in &state.table.ledgers {
            let info = LedgerInfo::new(ledger, *epoch, next_entry - 1, *closed);
            let group = group.to_string();
            let ledger_scan = LedgerScan { group, info, entries: 0, bytes: 0, spans: Vec::new() };
            scan.ledgers.insert(ledger, ledger_scan);
        }
        for (&generation, SegmentUsage { segment, .. }) in &state.index.segments {
            let end = state
                .index
                .segment_runs(generation)
                .map(|(_, run)| run.end_offset)
                .max()
                .unwrap_or(DATA_OFFSET);
            let file = match self.shared.files.get_or_open(segment) {
                // Opening the store has reported the file, and its entries appear as gaps.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            let size = u32::try_from(file.size()?).unwrap_or(u32::MAX);
            let bytes = read_all(&*file, size)?;
            // A crash can tear one header copy of the newest segment. Opening the store rewrites it.
            if generation != newest && segment::read_header_copies(&*file)?.contains(&SegmentHeader::Damaged)
            {
                scan.add_damage(generation, &segment.name, 0, None, "corrupt segment header (one copy)");
            }
            let mut at = DATA_OFFSET as usize;
            // A sorted segment has records up to its end.
            let is_sorted = segment.kind == FileKind::Sorted;
            // Whether a later record proves that this offset was synced.
            let was_synced = |at: usize| {
                let offset = u32::try_from(at).expect("segment offsets fit in u32");
                find_record_synced_past(&bytes, generation, at, offset).is_some()
            };
            // A record is not live if it was moved, or if its ledger was deleted, even if the ID was reused.
            let is_live = |at: usize, record: &Record<'_>| {
                let offset = u32::try_from(at).expect("segment offsets fit in u32");
                state.index.run_containing(record, offset).is_some()
            };
            loop {
                match Record::decode(bytes.get(at..).unwrap_or_default(), generation) {
                    Ok((record, size)) => {
                        scan.intact_records += 1;
                        if is_live(at, &record) {
                            scan.add_entries(generation, &segment.name, at as u64, &record);
                        }
                        at += size;
                    }
                    Err(error) if at < end as usize || was_synced(at) || is_sorted && at < bytes.len() => {
                        let lost = error
                            .lost_record()
                            .map(|(record, _)| record)
                            .filter(|record| is_live(at, record));
                        if let Some(record) = &lost {
                            scan.add_entries(generation, &segment.name, at as u64, record);
                        }
                        let position = lost.map(|Record { ledger, entry, .. }| Position { ledger, entry });
                        let what = "checksum mismatch";
                        scan.add_damage(generation, &segment.name, at as u64, position, what);
                        let Some(next) = find_record(&bytes, generation, at + 1, |_| true) else { break };
                        at = next;
                    }
                    Err(_) => break,
                }
            }
        }
        let ledger_scans = scan.ledgers.values_mut();
        let found: Vec<_> = ledger_scans
            .map(|ledger_scan| (ledger_scan.info, std::mem::take(&mut ledger_scan.spans)))
            .collect();
        for (info, spans) in found {
            scan.report_gaps(info, spans);
        }
        Ok(scan)
    }
}
