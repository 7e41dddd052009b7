//! Verifying a store's records for an inspection, in memory that grows only with the damage.
//!
//! The index says how many entries each segment should have. If a scan finds them all, the index also describes the
//! segment's ledgers. Otherwise those ledgers are *suspects*, and a second scan collects their entries.

mod findings;
mod live;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

use folio_sync::Arc;

use self::findings::{Findings, LedgerScan, Totals};
use self::live::{LiveData, damage_of, unless_damaged};
use super::files::SegmentFiles;
use super::locations::RunLocation;
use super::record::Record;
use super::record_reader::RecordReader;
use super::segment::{self, DATA_OFFSET, FileKind, Segment, SegmentHeader};
use super::{Cut, FileOptions, FileStorage, OpenError, OpenReport};
use crate::position::Position;
use crate::storage::error::Damage;
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::log::LedgerInfo;
use crate::storage::table::LedgerRow;

/// A summary of one ledger in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerReport {
    /// The name of the ledger's group.
    pub group: String,
    /// The ledger's ID, epoch, last entry ID and closed state.
    pub info: LedgerInfo,
    /// The number of intact entries.
    pub entries: u64,
    /// The total payload size of the intact entries, in bytes.
    pub bytes: u64,
}

impl LedgerReport {
    #[doc(hidden)]
    pub fn new(group: String, info: LedgerInfo, entries: u64, bytes: u64) -> Self {
        Self { group, info, entries, bytes }
    }
}

/// The result of checking a log. `folio_ledger::storage::Inspection` describes the fields.
#[derive(Debug)]
#[doc(hidden)]
pub struct LogFindings {
    pub segments: usize,
    pub records: u64,
    pub cut: Option<Cut>,
    pub damages: Vec<Damage>,
    pub store_id: Option<u64>,
}

/// A read-only log whose records have all been checked.
#[doc(hidden)]
pub struct CheckedLog<D: Directory> {
    store: FileStorage<D>,
    /// The intact entries of the suspects.
    suspects: BTreeMap<i64, Totals>,
}

impl<D: Directory> fmt::Debug for CheckedLog<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckedLog").finish_non_exhaustive()
    }
}

fn info_of(ledger: i64, row: &LedgerRow) -> LedgerInfo {
    LedgerInfo::new(ledger, row.epoch, row.next_entry - 1, row.closed)
}

#[doc(hidden)]
impl<D: Directory> CheckedLog<D> {
    /// Checks the archive's tables, and every record of the segments that hold entries.
    pub fn open(directory: D) -> Result<(Self, LogFindings), OpenError> {
        let options = FileOptions { read_only: true, ..FileOptions::default() };
        let (store, report) = FileStorage::open(directory, options)?;
        let OpenReport { cut, damages: open_damages, segments, .. } = report;

        let files = &store.shared.files;
        let state = store.shared.state.lock();
        let store_id = state.table.store_id;
        let mut findings = Findings::default();
        let mut checker = Checker { files, live: LiveData::new(&state, state.archive.reader(files)) };
        let suspects = checker.check(&mut findings)?;
        drop(state);

        // The scan finds most of the damage that opening has reported.
        let mut damages: Vec<_> = findings.damages.into_iter().map(|(_, damage)| damage).collect();
        let is_known = |other: &Damage| {
            damages.iter().any(|damage| {
                let same_location = damage.file == other.file && damage.offset == other.offset;
                same_location || other.position.is_some() && damage.position == other.position
            })
        };
        let additional: Vec<_> = open_damages.into_iter().filter(|other| !is_known(other)).collect();
        damages.extend(additional);

        let records = findings.intact_records;
        Ok((Self { store, suspects }, LogFindings { segments, records, cut, damages, store_id }))
    }

    /// Visits the ledgers in the order of their IDs, until `visit` fails. `visit` must not use this log.
    pub fn visit_ledgers(&self, visit: &mut dyn FnMut(LedgerReport) -> io::Result<()>) -> io::Result<()> {
        let state = self.store.shared.state.lock();
        let live = LiveData::new(&state, state.archive.reader(&self.store.shared.files));

        let mut result = Ok(());
        let visited = live.visit_ledgers(&mut |ledger, row, runs| {
            let mut indexed = Totals::default();
            for location in runs {
                indexed.add_run(&location.run);
            }

            let Totals { entries, bytes } = *self.suspects.get(&ledger).unwrap_or(&indexed);
            if result.is_ok() {
                result =
                    visit(LedgerReport::new(row.group.to_string(), info_of(ledger, row), entries, bytes));
            }
        });
        result.and(unless_damaged(visited))
    }

    /// Returns the ledgers of a group, in order.
    pub fn members(&self, group: &str) -> io::Result<Vec<LedgerInfo>> {
        unless_damaged(self.store.shared.list(group))
    }

    /// Returns the group and the state of a ledger.
    pub fn find(&self, ledger: i64) -> io::Result<Option<(Box<str>, LedgerInfo)>> {
        let state = self.store.shared.state.lock();
        let row = if state.table.overrides(ledger) {
            state.table.ledgers.get(&ledger).cloned()
        } else {
            unless_damaged(state.archive.reader(&self.store.shared.files).ledger(ledger))?
                .map(|archived| archived.row)
        };
        Ok(row.map(|row| (row.group.clone(), info_of(ledger, &row))))
    }
}

/// What the index says about a segment.
struct IndexedSegment {
    file: Arc<Segment>,
    generation: u64,
    /// The end of its last live record.
    end: u32,
    totals: Totals,
}

/// Returns `true` if `runs` are exactly the entries of `row`.
fn is_fully_indexed(row: &LedgerRow, runs: &[&RunLocation]) -> bool {
    let end = runs
        .iter()
        .try_fold(0, |next, RunLocation { run, .. }| (run.first_entry == next).then_some(run.next_entry));
    end == Some(row.next_entry)
}

struct Checker<'a, D: Directory> {
    files: &'a SegmentFiles<D>,
    live: LiveData<'a>,
}

impl<D: Directory> Checker<'_, D> {
    /// Adds all damage to `findings`, and returns the intact entries of the suspects.
    fn check(&mut self, findings: &mut Findings) -> io::Result<BTreeMap<i64, Totals>> {
        let mut segments = BTreeMap::new();
        let mut has_gaps = false;
        let visited = self.live.visit_ledgers(&mut |_, row, runs| {
            has_gaps |= !is_fully_indexed(row, runs);
            for &&RunLocation { ref segment, generation, ref run } in runs {
                let empty = || IndexedSegment {
                    file: Arc::clone(segment),
                    generation,
                    end: 0,
                    totals: Totals::default(),
                };
                let indexed = segments.entry(generation).or_insert_with(empty);
                indexed.end = indexed.end.max(run.end_offset);
                indexed.totals.add_run(run);
            }
        });
        if let Some(damage) = damage_of(visited.and(self.live.archive.verify()))? {
            findings.damages.push((0, damage));
        }

        let mut incomplete = BTreeSet::new();
        for segment in segments.values() {
            let mut found = Totals::default();
            self.scan(segment, findings, &mut |_, record| found.add_record(record))?;
            if found != segment.totals {
                incomplete.insert(segment.generation);
            }
        }

        let mut intact = BTreeMap::new();
        if has_gaps || !incomplete.is_empty() {
            for (ledger, scan) in self.scan_suspects(&segments, &incomplete)? {
                intact.insert(ledger, scan.intact);
                findings.report_gaps(scan);
            }
        }
        Ok(intact)
    }

    /// Collects the entries of the ledgers that have a gap in the index, or a run in an `incomplete` segment.
    fn scan_suspects(
        &mut self,
        segments: &BTreeMap<u64, IndexedSegment>,
        incomplete: &BTreeSet<u64>,
    ) -> io::Result<BTreeMap<i64, LedgerScan>> {
        let mut suspects = BTreeMap::new();
        let mut generations = BTreeSet::new();
        unless_damaged(self.live.visit_ledgers(&mut |ledger, row, runs| {
            if !is_fully_indexed(row, runs)
                || runs.iter().any(|location| incomplete.contains(&location.generation))
            {
                suspects.insert(ledger, LedgerScan::new(info_of(ledger, row)));
                generations.extend(runs.iter().map(|location| location.generation));
            }
        }))?;

        for segment in segments.values().filter(|segment| generations.contains(&segment.generation)) {
            // The first scan has reported the damaged records.
            self.scan(segment, &mut Findings::default(), &mut |offset, record| {
                if let Some(suspect) = suspects.get_mut(&record.ledger) {
                    suspect.add_entries(&segment.file.name, offset.into(), record);
                }
            })?;
        }
        Ok(suspects)
    }

    /// Checks every record of a segment, and visits the live ones. One with a damaged payload is visited without it.
    fn scan(
        &mut self,
        &IndexedSegment { file: ref segment, generation, end, .. }: &IndexedSegment,
        findings: &mut Findings,
        visit: &mut dyn FnMut(u32, &Record<'_>),
    ) -> io::Result<()> {
        let file = match self.files.get_or_open(segment) {
            // Opening the store has reported the file, and its entries appear as gaps.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };

        // A crash can tear one header copy of the newest segment. Opening the store rewrites it.
        let is_newest = self.live.state.index.segments.keys().next_back() == Some(&generation);
        if !is_newest && segment::read_header_copies(&*file)?.contains(&SegmentHeader::Damaged) {
            findings.add_damage(generation, &segment.name, 0, None, "corrupt segment header (one copy)");
        }

        // A sorted segment has records up to its end.
        let size = u32::try_from(file.size()?).unwrap_or(u32::MAX);
        let end = if segment.kind == FileKind::Sorted { end.max(size) } else { end };

        let mut reader = RecordReader::new(&*file, generation, size);
        let mut at = DATA_OFFSET as usize;
        loop {
            let offset = u32::try_from(at).expect("segment offsets fit in u32");
            let error = match reader.decode(at)? {
                Ok((record, size)) => {
                    findings.intact_records += 1;
                    if self.live.is_live(&record, offset)? {
                        visit(offset, &record);
                    }
                    at += size;
                    continue;
                }
                Err(error) => error,
            };
            if offset >= end && !reader.was_synced(at)? {
                return Ok(());
            }

            let mut position = None;
            if let Some((record, _)) = error.lost_record()
                && self.live.is_live(&record, offset)?
            {
                visit(offset, &record);
                position = Some(Position { ledger: record.ledger, entry: record.entry });
            }
            findings.add_damage(generation, &segment.name, offset.into(), position, "checksum mismatch");

            let Some(next) = reader.find(at + 1, |_| true)? else { return Ok(()) };
            at = next;
        }
    }
}
