//! The in-memory index of the live entries that are not archived, by ledger and by segment.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;

use folio_sync::Arc;

use super::index::{EntryRun, RecordExtent, SegmentIndex};
use super::record::Record;
use super::segment::Segment;
use crate::storage::table::LedgerTable;

/// A segment is scattered if it has fewer live bytes than this for each seek that sorting would save.
const MIN_BYTES_PER_SEEK: usize = 8 << 10;
/// Fewer seeks than this cost too little to matter.
const MIN_SCATTERED_SEEKS: usize = 256;

/// A run and the segment that holds it.
pub(super) struct RunLocation {
    pub(super) segment: Arc<Segment>,
    pub(super) generation: u64,
    pub(super) run: EntryRun,
}

/// The live contents of one segment.
pub(super) struct SegmentUsage {
    pub(super) segment: Arc<Segment>,
    /// The total size of the live records.
    pub(super) live_bytes: usize,
    /// The ledger and the first entry of each run.
    runs: BTreeSet<(i64, i64)>,
    /// The total number of seek points in the runs.
    seek_points: usize,
}

impl SegmentUsage {
    /// Returns `true` if the records of each ledger are mostly small and apart.
    pub(super) fn is_scattered(&self) -> bool {
        let avoidable_seeks = self.seek_points - self.runs.len();
        avoidable_seeks >= MIN_SCATTERED_SEEKS.max(self.live_bytes / MIN_BYTES_PER_SEEK)
    }
}

/// A segment that lost its last live entry, with its generation.
type EmptiedSegment = (u64, Arc<Segment>);

#[derive(Default)]
pub(super) struct LocationIndex {
    /// Each ledger's runs, in entry order and without overlap.
    ledgers: HashMap<i64, VecDeque<RunLocation>>,
    /// The segments that hold live entries, by generation.
    pub(super) segments: BTreeMap<u64, SegmentUsage>,
}

/// Returns the index of the first run that ends after `entry`.
fn search_runs(runs: &VecDeque<RunLocation>, entry: i64) -> usize {
    runs.partition_point(|location| location.run.next_entry <= entry)
}

impl LocationIndex {
    /// Returns a ledger's runs in entry order.
    pub(super) fn ledger_runs(&self, ledger: i64) -> impl Iterator<Item = &RunLocation> {
        self.ledgers.get(&ledger).into_iter().flatten()
    }

    pub(super) fn has_runs(&self, ledger: i64) -> bool {
        self.ledger_runs(ledger).next().is_some()
    }

    /// Returns the run that holds `entry`, or else the next run.
    pub(super) fn run_at_or_after(&self, ledger: i64, entry: i64) -> Option<&RunLocation> {
        let runs = self.ledgers.get(&ledger)?;
        runs.get(search_runs(runs, entry))
    }

    /// Returns the run of the record at `offset`, or `None` if the record holds no live entries.
    pub(super) fn run_containing(&self, record: &Record<'_>, offset: u32) -> Option<&EntryRun> {
        let RunLocation { generation, run, .. } =
            self.run_at_or_after(record.ledger, record.entry_ids()?.start)?;
        (*generation == record.generation && run.contains(record.entry, offset)).then_some(run)
    }

    /// Returns the runs in a segment, each with its ledger.
    pub(super) fn segment_runs(&self, generation: u64) -> impl Iterator<Item = (i64, &EntryRun)> {
        let runs = self.segments.get(&generation).into_iter().flat_map(|usage| &usage.runs);
        runs.filter_map(|&(ledger, first)| Some((ledger, &self.run_at_or_after(ledger, first)?.run)))
    }

    /// Returns the parts of `entries` that no run holds.
    pub(super) fn gaps(&self, ledger: i64, entries: Range<i64>) -> Vec<Range<i64>> {
        let (mut next, mut gaps) = (entries.start, Vec::new());
        while next < entries.end {
            let run = self.run_at_or_after(ledger, next).map(|location| &location.run);
            let end = run.map_or(entries.end, |run| run.first_entry.min(entries.end));
            gaps.extend((next < end).then_some(next..end));
            next = run.map_or(entries.end, |run| run.next_entry);
        }
        gaps
    }

    /// Reduces the runs found in a segment to their live entries, given that all newer segments are indexed.
    pub(super) fn live_runs(
        &self,
        table: &LedgerTable,
        generation: u64,
        found: SegmentIndex,
    ) -> SegmentIndex {
        let mut live = SegmentIndex::default();
        for (ledger, runs) in found.0 {
            let Some(row) = table.ledgers.get(&ledger) else { continue };
            // Older runs belong to a deleted ledger with the same ID.
            for run in runs.iter().filter(|run| (generation, run.start_offset().into()) > row.created_at) {
                // Compaction has moved the entries that a newer segment holds too.
                let unmoved = self.gaps(ledger, run.first_entry..run.next_entry);
                live.0.entry(ledger).or_default().extend(unmoved.into_iter().map(|range| run.slice(range)));
            }
        }
        live
    }

    /// Records that `segment` stores the entry ranges in `runs`, as returned by [`Self::live_runs`].
    pub(super) fn add_runs(&mut self, segment: &Arc<Segment>, generation: u64, runs: SegmentIndex) {
        for (ledger, runs) in runs.0 {
            for run in runs {
                // Runs of one segment overlap only in a corrupt file.
                if self
                    .run_at_or_after(ledger, run.first_entry)
                    .is_none_or(|following| following.run.first_entry >= run.next_entry)
                {
                    self.insert(ledger, RunLocation { segment: Arc::clone(segment), generation, run });
                }
            }
        }
    }

    /// Adds a record that was just written to the active segment.
    pub(super) fn add_record(
        &mut self,
        ledger: i64,
        segment: &Arc<Segment>,
        generation: u64,
        record: &RecordExtent,
    ) {
        let first = record.entries.start;
        if let Some(runs) = self.ledgers.get_mut(&ledger)
            && let Some(previous) = runs.get_mut(search_runs(runs, first - 1))
            && (previous.generation, previous.run.next_entry) == (generation, first)
            && let Some(usage) = self.segments.get_mut(&generation)
        {
            usage.seek_points -= previous.run.seek_point_count();
            previous.run.push(record);
            usage.seek_points += previous.run.seek_point_count();
            usage.live_bytes += (record.end - record.offset) as usize;
        } else {
            self.insert(
                ledger,
                RunLocation { segment: Arc::clone(segment), generation, run: EntryRun::new(record) },
            );
        }
    }

    /// Removes the source of `copy`, which is the first record of its run and ends at `source_end`.
    ///
    /// Returns the source segment if it has no live entries left.
    pub(super) fn remove_record(
        &mut self,
        ledger: i64,
        copy: &RecordExtent,
        source_end: u32,
    ) -> Option<EmptiedSegment> {
        let runs = self.ledgers.get_mut(&ledger)?;
        let mut source = runs.remove(search_runs(runs, copy.entries.start))?;
        let emptied = self.subtract_usage(ledger, &source);
        source.run.pop_front(copy, source_end);
        if source.run.first_entry >= source.run.next_entry {
            return emptied;
        }
        self.insert(ledger, source);
        None
    }

    pub(super) fn remove_ledger(&mut self, ledger: i64) -> Vec<EmptiedSegment> {
        let runs = self.ledgers.remove(&ledger).unwrap_or_default();
        runs.iter().filter_map(|location| self.subtract_usage(ledger, location)).collect()
    }

    /// Removes all runs of a segment.
    pub(super) fn remove_segment(&mut self, generation: u64) {
        let Some(usage) = self.segments.remove(&generation) else { return };
        for (ledger, first_entry) in usage.runs {
            let runs = self.ledgers.get_mut(&ledger).expect("a segment lists only indexed runs");
            runs.remove(search_runs(runs, first_entry));
            if runs.is_empty() {
                self.ledgers.remove(&ledger);
            }
        }
    }

    /// Adds a run, which must not overlap another.
    pub(super) fn insert(&mut self, ledger: i64, location: RunLocation) {
        let empty = || SegmentUsage {
            segment: Arc::clone(&location.segment),
            live_bytes: 0,
            runs: BTreeSet::new(),
            seek_points: 0,
        };
        let usage = self.segments.entry(location.generation).or_insert_with(empty);
        usage.live_bytes += location.run.record_bytes as usize;
        usage.seek_points += location.run.seek_point_count();
        usage.runs.insert((ledger, location.run.first_entry));
        // Most ledgers have one run.
        let runs = self.ledgers.entry(ledger).or_insert_with(|| VecDeque::with_capacity(1));
        runs.insert(search_runs(runs, location.run.first_entry), location);
    }

    /// Removes a run from its segment's usage. Returns the segment if that was its last run.
    fn subtract_usage(
        &mut self,
        ledger: i64,
        RunLocation { generation, run, .. }: &RunLocation,
    ) -> Option<EmptiedSegment> {
        let usage = self.segments.get_mut(generation)?;
        usage.live_bytes -= run.record_bytes as usize;
        usage.seek_points -= run.seek_point_count();
        usage.runs.remove(&(ledger, run.first_entry));
        if !usage.runs.is_empty() {
            return None;
        }
        self.segments.remove(generation).map(|usage| (*generation, usage.segment))
    }
}
