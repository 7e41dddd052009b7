//! Starting the jobs of the [archive](super::archive), one at a time, and installing their results.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use folio_sync::thread::{Builder, JoinHandle};
use folio_sync::time::Instant;
use folio_sync::{Arc, unwind};

use super::archive::{
    Archive, ArchiveReader, Job, JobControl, JobFailure, JobOutput, RecentSegment, RewritePolicy,
};
use super::record::RecordKind;
use super::request::Effect;
use super::segment::FileKind;
use super::segment_pool::{RESERVED_SEGMENTS, Reserve};
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;
use crate::storage::table::LedgerTable;

/// A job takes no further segment once it has this many segments.
const MAX_JOB_SEGMENTS: usize = 64;
/// How long jobs save space after one has filled the disk.
const SHORTAGE_PERIOD: Duration = Duration::from_secs(60);
/// How long merges are left out after a job has filled the disk. They need the most space.
const NO_MERGE_PERIOD: Duration = Duration::from_secs(3600);
/// How long a segment that could not be read is left in place.
const UNREADABLE_PERIOD: Duration = Duration::from_secs(3600);

/// The writer thread's state of the archive.
pub(super) struct Archiver {
    pub(super) current: Arc<Archive>,
    /// The table that the last job stored. The archive has everything in it.
    pub(super) stored: Arc<LedgerTable>,
    /// Ledgers that were created before this position of the log may be archived, or be in the pending job.
    pub(super) log_end: (u64, u64),
    pub(super) control: Arc<JobControl>,
    pending: Option<PendingJob>,
    /// When a job last failed for lack of space.
    full_at: Option<Instant>,
    /// Whether the next job needs the space of a reserved segment.
    must_borrow_space: bool,
    /// Whether the [ballast](super::ballast) may exist. An earlier process may have left it beside any archive.
    pub(super) may_have_ballast: bool,
    /// The maximum total size of the tables that one job merges. It is halved if a merge may have filled the disk.
    max_merge_bytes: u64,
    /// The generations of the segments that could not be read, and when to try each again.
    unreadable: HashMap<u64, Instant>,
}

struct PendingJob {
    job: Arc<Job>,
    progress: Progress,
}

enum Progress {
    Running(JoinHandle<Result<JobOutput, JobFailure>>),
    Finished(Result<JobOutput, JobFailure>),
}

/// How a job ended.
pub(super) enum JobEnd {
    Installed,
    /// The job has done only a part of its work, or has failed for a reason that the next one avoids.
    MustRepeat,
}

impl Progress {
    fn wait(self) -> Result<JobOutput, JobFailure> {
        match self {
            Self::Finished(result) => result,
            Self::Running(thread) => thread.join().unwrap_or_else(|payload| {
                unwind::discard(payload);
                Err(StoreError::Failed("archiving panicked".to_owned()).into())
            }),
        }
    }
}

impl Archiver {
    pub(super) fn new(current: Arc<Archive>, last_file: u32) -> Self {
        Self {
            log_end: current.log_end,
            may_have_ballast: current.exists(),
            current,
            stored: Arc::default(),
            control: Arc::new(JobControl::new(last_file)),
            pending: None,
            full_at: None,
            must_borrow_space: false,
            max_merge_bytes: u64::MAX,
            unreadable: HashMap::new(),
        }
    }

    /// Returns the job that has been started, and whose result is not installed yet.
    pub(super) fn pending_job(&self) -> Option<&Job> {
        self.pending.as_ref().map(|pending| &*pending.job)
    }

    pub(super) fn pending_table(&self) -> Option<&Arc<LedgerTable>> {
        self.pending_job().map(|job| &job.table)
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(&self.pending, Some(PendingJob { progress: Progress::Running(thread), .. }) if !thread.is_finished())
    }

    /// Returns `true` while a job writes to the space of a reserved segment.
    pub(super) fn is_borrowing_space(&self) -> bool {
        self.must_borrow_space && self.is_running()
    }

    /// Returns `true` if the pending job archives this segment, which must then be neither compacted nor freed.
    pub(super) fn is_archiving(&self, generation: u64) -> bool {
        self.pending_job()
            .is_some_and(|job| job.segments.iter().any(|source| source.generation == generation))
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.control.cancel();
        // The next open removes the files of a job that was not installed.
        drop(self.pending.take().map(|pending| pending.progress.wait()));
    }
}

impl<D: Directory> LogWriter<D> {
    pub(super) fn archive(&self) -> ArchiveReader<'_> {
        self.archiver.current.reader(&self.shared.files)
    }

    pub(super) fn is_short_of_space(&self) -> bool {
        self.segment_pool.is_exhausted || self.was_full_within(SHORTAGE_PERIOD)
    }

    pub(super) fn may_merge(&self) -> bool {
        !self.segment_pool.is_exhausted && !self.was_full_within(NO_MERGE_PERIOD) && !self.is_behind()
    }

    fn was_full_within(&self, period: Duration) -> bool {
        self.archiver.full_at.is_some_and(|at| self.schedule.now.since(at) < period)
    }

    pub(super) fn rewrite_policy(&mut self) -> RewritePolicy {
        self.archiver.unreadable.retain(|_, until| *until > self.schedule.now);
        if !self.was_full_within(NO_MERGE_PERIOD) {
            self.archiver.max_merge_bytes = u64::MAX;
        }

        RewritePolicy {
            memory: self.memory,
            max_merge_bytes: self.archiver.max_merge_bytes,
            segment_bytes: self.shared.options.segment_bytes.into(),
            is_short_of_space: self.is_short_of_space(),
            may_merge: self.may_merge(),
            unreadable: self.archiver.unreadable.keys().copied().collect(),
        }
    }

    /// Archives the rows, and the segments up to `last_generation`, and blocks until that is done.
    pub(super) fn archive_now(&mut self, last_generation: u64) -> Result<(), StoreError> {
        if self.archiver.pending.is_some() {
            self.finish_job()?;
        }

        loop {
            self.start_job(last_generation, false)?;
            let end = self.finish_job()?;
            let has_more = self.shared.state.lock().index.segments.range(..=last_generation).next().is_some();
            if matches!(end, JobEnd::Installed) && !has_more {
                return Ok(());
            }
        }
    }

    /// Starts a job for the rows and the oldest segments up to `last_generation`. Nothing may be staged.
    pub(super) fn start_job(&mut self, last_generation: u64, may_rewrite: bool) -> Result<(), StoreError> {
        assert!(self.archiver.pending.is_none(), "jobs run one at a time");
        if !self.archiver.current.exists() {
            // Without a reserve, nothing could be removed from the archive on a full disk.
            self.ensure_free_segments(RESERVED_SEGMENTS)?;
        } else if self.archiver.must_borrow_space {
            self.lend_reserve();
        }

        let mut policy = self.rewrite_policy();
        policy.may_merge &= may_rewrite;
        let segments = self.oldest_segments(last_generation);
        self.archiver.log_end = (self.active.generation, self.active.write_offset.into());
        let job = Arc::new(Job {
            base: Arc::clone(&self.archiver.current),
            table: Arc::new(self.table_to_archive(segments.last().map_or(0, |last| last.generation))),
            stored: Arc::clone(&self.archiver.stored),
            log_end: self.archiver.log_end,
            segments,
            policy,
            may_rewrite,
        });

        let run = {
            let job = Arc::clone(&job);
            let shared = Arc::clone(&self.shared);
            let control = Arc::clone(&self.archiver.control);
            move || job.run(&shared.files, &control)
        };
        let progress = if self.segment_pool.allocator.is_some() {
            let thread = Builder::new().name("folio-archive".to_owned()).spawn(run);
            Progress::Running(
                thread.map_err(|error| StoreError::read_failed("could not start a thread", &error))?,
            )
        } else {
            // A stepped store has no threads.
            Progress::Finished(run())
        };

        self.archiver.pending = Some(PendingJob { job, progress });
        self.compaction.is_queue_stale = true;
        Ok(())
    }

    /// Returns the oldest sealed segments, of which at most the last is sorted.
    fn oldest_segments(&self, last_generation: u64) -> Vec<RecentSegment> {
        let state = self.shared.state.lock();
        let sealed = state.index.segments.range(..=last_generation.min(self.active.generation - 1));
        let mut segments = Vec::new();
        let mut run_count = 0;

        for (&generation, usage) in sealed.take(MAX_JOB_SEGMENTS) {
            let is_sparse = usage.live_bytes < self.sparse_threshold(usage.segment.size);
            let must_sort =
                (is_sparse || usage.is_scattered()) && !self.archiver.unreadable.contains_key(&generation);
            let runs: Vec<_> =
                state.index.segment_runs(generation).map(|(ledger, run)| (ledger, run.clone())).collect();

            run_count += runs.len();
            segments.push(RecentSegment { file: Arc::clone(&usage.segment), generation, runs, must_sort });
            if must_sort || run_count >= 2 * self.memory.segment_runs() {
                break;
            }
        }
        segments
    }

    /// Waits for the pending job, and installs its result. Nothing may be staged.
    pub(super) fn finish_job(&mut self) -> Result<JobEnd, StoreError> {
        let PendingJob { job, progress } = self.archiver.pending.take().expect("a job is pending");
        self.compaction.is_queue_stale = true;
        self.schedule.is_stale = true;
        let output = match progress.wait() {
            Ok(output) => output,
            Err(failure) => return self.on_job_failure(&job, failure),
        };

        // A failed write of the record may still reach the disk. The job then stays pending, with all its files.
        self.archiver.pending =
            Some(PendingJob { job: Arc::clone(&job), progress: Progress::Finished(Ok(output.clone())) });
        self.write_checkpoint(output.archive.checkpoint)?;

        self.archiver.pending = None;
        self.install(&job, &output);
        if output.stored.tombstones.len() < job.table.tombstones.len() {
            self.schedule.purge_now();
            return Ok(JobEnd::MustRepeat);
        }
        Ok(JobEnd::Installed)
    }

    fn write_checkpoint(&mut self, checkpoint: u64) -> Result<(), StoreError> {
        self.with_reserve(Reserve::All, |writer| {
            writer.stage_control_record(RecordKind::Checkpoint, 0, 0, checkpoint, &[])
        })?;
        self.table.checkpoint = checkpoint;
        self.stage_effect(Effect::Checkpoint(checkpoint));
        self.commit()
    }

    /// Switches readers to a new version, and frees the files that it replaces. Its checkpoint must be durable.
    fn install(&mut self, job: &Job, JobOutput { archive, stored }: &JobOutput) {
        let mut state = self.shared.state.lock();
        state.archive = Arc::clone(archive);
        for source in &job.segments {
            state.index.remove_segment(source.generation);
        }
        drop(state);

        self.archiver.current = Arc::clone(archive);
        self.archiver.stored = Arc::clone(stored);
        let has_borrowed = std::mem::take(&mut self.archiver.must_borrow_space);

        for source in job.segments.iter().filter(|source| source.must_sort) {
            self.add_free_segment(source.generation, Arc::clone(&source.file));
        }
        for (id, segment) in &job.base.segments {
            if segment.file.kind == FileKind::Log && !archive.segments.contains_key(id) {
                self.add_free_segment(segment.generation, Arc::clone(&segment.file));
            }
        }

        let retained: HashSet<_> = archive.files().map(|file| file.id()).collect();
        for file in
            job.base.files().filter(|file| file.kind != FileKind::Log && !retained.contains(&file.id()))
        {
            if self.withhold_if_pinned(0, &file) {
                continue;
            }
            if has_borrowed {
                // The reserve needs this space now.
                self.shared.files.remove(&file);
            } else {
                self.remove_file(file);
            }
        }

        if has_borrowed {
            self.retake_reserve();
        }
    }

    fn on_job_failure(&mut self, job: &Job, failure: JobFailure) -> Result<JobEnd, StoreError> {
        self.schedule.has_tombstones |=
            job.table.tombstones.iter().any(|&ledger| !job.stored.is_deleted(ledger));

        // Deletions may have emptied segments while the job held them.
        for source in &job.segments {
            if !self.shared.state.lock().index.segments.contains_key(&source.generation) {
                self.add_free_segment(source.generation, Arc::clone(&source.file));
            }
        }

        // The next job first tries without borrowing, because appends cannot allocate while it borrows.
        let has_borrowed = std::mem::take(&mut self.archiver.must_borrow_space);
        if has_borrowed {
            self.retake_reserve();
        }

        let JobFailure { error, unreadable } = failure;
        let archiver = &mut self.archiver;
        if let Some(generation) = unreadable {
            tracing::warn!(%error, "leaving a segment in place, because it cannot be read");
            archiver.unreadable.insert(generation, self.schedule.now + UNREADABLE_PERIOD);
            return Ok(JobEnd::MustRepeat);
        }

        if error != StoreError::Full {
            return Err(error);
        }
        archiver.full_at = Some(self.schedule.now);
        if !job.policy.is_short_of_space {
            let table_bytes =
                job.base.files().filter(|file| file.kind == FileKind::Table).map(|file| file.size);
            archiver.max_merge_bytes = archiver.max_merge_bytes.min(table_bytes.sum()) / 2;
        }
        if has_borrowed || !archiver.current.exists() {
            return Err(error);
        }

        // The next job first saves space, and the one after it borrows some.
        archiver.must_borrow_space = job.policy.is_short_of_space;
        Ok(JobEnd::MustRepeat)
    }
}
