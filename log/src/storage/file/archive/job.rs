//! A job, which derives the next version of the archive without touching the running store.

use std::collections::{BTreeMap, HashSet};

use folio_sync::Arc;

use super::merge::{Changes, apply_changes};
use super::output::{JobControl, Output};
use super::policy::{self, RewritePolicy};
use super::reader::{ArchiveReader, inconsistent};
use super::schema::{self, ArchivedLedger, ArchivedRun};
use super::sorted::{SortedSegment, SortedWriter};
use super::{Archive, ArchiveFiles, ArchivedSegment, rewrite};
use crate::storage::error::StoreError;
use crate::storage::file::index::EntryRun;
use crate::storage::file::segment::{FileKind, Segment};
use crate::storage::table::LedgerTable;

pub(crate) struct Job {
    pub(crate) base: Arc<Archive>,
    /// The rows, groups and tombstones to store. It has the row of every run in `segments`.
    pub(crate) table: Arc<LedgerTable>,
    /// The table of the job that produced `base`. What is equal in both needs no lookup.
    pub(crate) stored: Arc<LedgerTable>,
    /// The end of the log, as a generation and an offset.
    pub(crate) log_end: (u64, u64),
    /// The oldest segments of the log, in order.
    pub(crate) segments: Vec<RecentSegment>,
    pub(crate) policy: RewritePolicy,
    /// Whether the job also rewrites the archived segments that the policy chooses.
    pub(crate) may_rewrite: bool,
}

/// A sealed segment of the log that a job archives.
pub(crate) struct RecentSegment {
    pub(crate) file: Arc<Segment>,
    pub(crate) generation: u64,
    /// The live runs with their ledgers, ordered by ledger and entry.
    pub(crate) runs: Vec<(i64, EntryRun)>,
    /// Whether the entries are copied to a sorted segment. Otherwise the file is adopted.
    pub(crate) must_sort: bool,
}

#[derive(Clone)]
pub(crate) struct JobOutput {
    pub(crate) archive: Arc<Archive>,
    /// The job's table, without the tombstones that it has left for the next job.
    pub(crate) stored: Arc<LedgerTable>,
}

pub(crate) struct JobFailure {
    pub(crate) error: StoreError,
    /// The generation of the segment that could not be read. Another job can succeed if it leaves that in place.
    pub(crate) unreadable: Option<u64>,
}

impl JobFailure {
    pub(super) fn of_source(generation: u64, error: StoreError) -> Self {
        Self { unreadable: (error != StoreError::TooManyFiles).then_some(generation), error }
    }
}

impl From<StoreError> for JobFailure {
    fn from(error: StoreError) -> Self {
        Self { error, unreadable: None }
    }
}

impl Job {
    /// Returns the next version, whose files are durable. After a failure, removes the files that it wrote.
    pub(crate) fn run(
        &self,
        files: &dyn ArchiveFiles,
        control: &JobControl,
    ) -> Result<JobOutput, JobFailure> {
        let output = Output::new(files, control);
        let draft = Draft {
            job: self,
            base: self.base.reader(files),
            output: &output,
            next: Archive { log_end: self.log_end, ..Archive::clone(&self.base) },
            changes: Changes::new(),
            purged: HashSet::new(),
        };
        draft.build().inspect_err(|_| output.discard())
    }
}

/// The next version while it is being built. Lookups see only the base, not `changes`.
struct Draft<'a> {
    job: &'a Job,
    base: ArchiveReader<'a>,
    output: &'a Output<'a>,
    next: Archive,
    changes: Changes,
    /// The ledgers of the base that have been removed.
    purged: HashSet<i64>,
}

impl Draft<'_> {
    fn build(mut self) -> Result<JobOutput, JobFailure> {
        // Removals come first, because a recreated ledger has the same keys as the deleted one.
        let stored = self.purge_deleted_ledgers()?;

        // A rewrite would copy the entries that are still to be purged.
        if self.job.may_rewrite && stored.tombstones.len() == self.job.table.tombstones.len() {
            self.rewrite_archived_segments()?;
        }
        self.store_rows()?;
        self.store_groups();
        for segment in &self.job.segments {
            self.archive_segment(segment)?;
        }

        let max_merge_bytes = self.job.policy.max_table_merge_bytes(&self.job.base);
        self.next.tables = apply_changes(self.base, &self.changes, max_merge_bytes, self.output)?;
        self.next.write_manifest(self.output)?;
        self.output.sync_names()?;
        Ok(JobOutput { archive: Arc::new(self.next), stored })
    }

    /// Removes a bounded number of deleted ledgers. Returns the job's table without the other tombstones.
    fn purge_deleted_ledgers(&mut self) -> Result<Arc<LedgerTable>, StoreError> {
        let Job { table, stored, policy, .. } = self.job;
        let mut postponed = Vec::new();
        for &ledger in table.tombstones.iter().filter(|&&ledger| !stored.is_deleted(ledger)) {
            // A recreated ledger cannot wait, because this job stores its new row.
            if self.changes.len() as u64 >= policy.max_purged_keys() && table.is_deleted(ledger) {
                postponed.push(ledger);
                continue;
            }

            let Some(archived) = self.base.ledger(ledger)? else { continue };
            // The archive may already have a later ledger with this ID.
            if table.ledgers.get(&ledger).is_some_and(|row| row.created_at == archived.row.created_at) {
                continue;
            }

            self.changes.insert(schema::ledger_key(ledger), None);
            self.changes.insert(schema::member_key(&archived.row.group, ledger), None);
            for run in self.base.runs(ledger)? {
                self.remove_run(ledger, &run)?;
            }
            self.purged.insert(ledger);
        }

        if postponed.is_empty() {
            return Ok(Arc::clone(table));
        }
        let mut applied = LedgerTable::clone(table);
        applied.tombstones.retain(|ledger| postponed.binary_search(ledger).is_err());
        Ok(Arc::new(applied))
    }

    fn rewrite_archived_segments(&mut self) -> Result<(), JobFailure> {
        let mut contents = Vec::new();
        for segment in self.job.policy.choose(&self.next) {
            contents.extend(self.base.contents(segment)?);
        }
        contents.retain(|(ledger, _)| !self.purged.contains(ledger));
        contents.sort_unstable();

        let mut writer = SortedWriter::new(self.output, &self.job.policy);
        for runs in contents.chunk_by(|(ledger, _), (next, _)| ledger == next) {
            let (ledger, _) = runs[0];
            writer.start_ledger(ledger, self.base.ledger(ledger)?.ok_or_else(inconsistent)?.row)?;

            for &(_, next_entry) in runs {
                let run = self.base.get(&schema::run_key(ledger, next_entry), ArchivedRun::decode)?;
                let run = run.ok_or_else(inconsistent)?;
                self.remove_run(ledger, &run)?;

                let location = self.base.location(run).ok_or_else(inconsistent)?;
                rewrite::copy_run(ledger, &location, self.base.files, &mut writer)?;
            }
        }

        for SortedSegment { file, generation, runs } in writer.finish()? {
            self.add_segment(file, generation, runs, false);
        }
        Ok(())
    }

    /// Stores the rows that have changed or that gain runs.
    fn store_rows(&mut self) -> Result<(), StoreError> {
        let Job { table, stored, segments, .. } = self.job;
        let mut new_runs = BTreeMap::<i64, Vec<&EntryRun>>::new();
        for (ledger, run) in segments.iter().flat_map(|segment| &segment.runs) {
            new_runs.entry(*ledger).or_default().push(run);
        }

        for (&ledger, row) in &table.ledgers {
            let runs = new_runs.remove(&ledger).unwrap_or_default();
            if runs.is_empty() && stored.ledgers.get(&ledger) == Some(row) {
                continue;
            }

            let mut updated = match self.base.ledger_created_at(ledger, row.created_at)? {
                Some(archived) => ArchivedLedger { row: row.clone(), ..archived },
                None => ArchivedLedger { row: row.clone(), entries: 0, payload_bytes: 0 },
            };
            for run in runs {
                updated.entries += run.next_entry - run.first_entry;
                updated.payload_bytes += u64::from(run.payload_bytes);
            }

            self.changes.insert(schema::ledger_key(ledger), Some(updated.encode()));
            self.changes.insert(schema::member_key(&row.group, ledger), Some(schema::encode_member(row)));
            self.next.next_ledger = self.next.next_ledger.max(ledger.cast_unsigned() + 1);
        }

        assert!(new_runs.is_empty(), "the job's table has the row of every run");
        Ok(())
    }

    fn store_groups(&mut self) {
        for (name, group) in &self.job.table.groups {
            if !self.job.stored.has_equal_group(name, group) {
                let value = (group.ledger_count() > 0).then(|| schema::encode_group(group));
                self.changes.insert(schema::group_key(name), value);
            }
        }
    }

    fn archive_segment(&mut self, source: &RecentSegment) -> Result<(), JobFailure> {
        self.next.last_generation = source.generation;
        if !source.must_sort {
            self.add_segment(Arc::clone(&source.file), source.generation, source.runs.clone(), false);
            return Ok(());
        }

        let mut writer = SortedWriter::new(self.output, &self.job.policy);
        rewrite::sort_segment(source, self.job, self.base.files, self.output, &mut writer)?;
        let sorted = writer.finish()?;

        // The parts of one segment have different ledgers, so merging them would join no runs.
        let is_fragmented = matches!(&sorted[..], [only] if policy::is_fragmented(&only.runs));
        for SortedSegment { file, generation, runs } in sorted {
            self.add_segment(file, generation, runs, is_fragmented);
        }

        // The source has been read whole, and will be reused for small writes.
        self.base.files.drop_cache(&source.file);
        Ok(())
    }

    fn add_segment(
        &mut self,
        file: Arc<Segment>,
        generation: u64,
        runs: Vec<(i64, EntryRun)>,
        is_fragmented: bool,
    ) {
        let segment = self.next.next_segment;
        self.next.next_segment += 1;

        // A rewrite would not shrink the header and the snapshot of a sorted segment.
        let live_bytes = runs.iter().map(|(_, run)| u64::from(run.record_bytes)).sum();
        let garbage_bytes = if file.kind == FileKind::Log { file.size.saturating_sub(live_bytes) } else { 0 };
        let added = ArchivedSegment {
            file,
            generation,
            live_bytes,
            garbage_bytes,
            runs: runs.len() as u64,
            is_fragmented,
        };
        self.next.segments.insert(segment, added);

        for (ledger, run) in runs {
            self.changes.insert(schema::contents_key(segment, ledger, run.next_entry), Some(Vec::new()));
            self.changes
                .insert(schema::run_key(ledger, run.next_entry), Some(ArchivedRun { segment, run }.encode()));
        }
    }

    /// Removes a run, and its segment if that was the last one.
    fn remove_run(
        &mut self,
        ledger: i64,
        ArchivedRun { segment, run }: &ArchivedRun,
    ) -> Result<(), StoreError> {
        self.changes.insert(schema::run_key(ledger, run.next_entry), None);
        self.changes.insert(schema::contents_key(*segment, ledger, run.next_entry), None);

        let usage = self.next.segments.get_mut(segment).ok_or_else(inconsistent)?;
        usage.live_bytes = usage.live_bytes.checked_sub(run.record_bytes.into()).ok_or_else(inconsistent)?;
        usage.garbage_bytes += u64::from(run.record_bytes);
        usage.runs -= 1;
        if usage.runs == 0 {
            self.next.segments.remove(segment);
        }
        Ok(())
    }
}
