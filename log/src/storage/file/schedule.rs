//! Deciding when to archive.
//!
//! A small store has no archive. A job runs when:
//!
//! - a sealed segment is scattered, so that reading it would take a seek for every few entries;
//! - too many segments, or too many closed and deleted ledgers, are in memory;
//! - archived ledgers have been deleted;
//! - archived segments are [worth rewriting](super::archive::RewritePolicy).

use std::time::Duration;

use folio_sync::time::Instant;

use super::archiver::JobEnd;
use super::locations::SegmentUsage;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// With more sealed segments than this in memory, the older half is archived.
const MAX_RECENT_SEGMENTS: usize = 32;
/// How long a scattered segment is left alone. If its ledgers are deleted sooner, nothing is copied.
const SORT_DELAY: Duration = Duration::from_secs(5);
/// With more scattered segments than this, sorting starts without the delay.
const MAX_DELAYED_SEGMENTS: usize = 2;
/// How long deletions are collected before a job applies them.
const PURGE_DELAY: Duration = Duration::from_secs(2);
/// Each job writes the list of segments. This further delay for each keeps the rate of those writes constant.
const PURGE_DELAY_PER_SEGMENT: Duration = Duration::from_millis(10);
/// Likewise, starting a job visits each resident row.
const PURGE_DELAY_PER_ROW: Duration = Duration::from_micros(200);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A job that fails on a damaged table is likely to fail again, possibly after much work.
const DAMAGE_RETRY_DELAY: Duration = Duration::from_secs(600);
/// How often an idle writer checks whether the job has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Schedule {
    /// The time of the last call of [`LogWriter::archive_if_due`].
    pub(super) now: Instant,
    /// Set when a roll, a deletion or a job may have changed what is due.
    pub(super) is_stale: bool,
    /// Set by each roll.
    pub(super) has_rolled: bool,
    /// Whether there are tombstones that no job has taken.
    pub(super) has_tombstones: bool,
    /// The number of closes and deletions since the retired rows were last counted.
    pub(super) recently_retired: usize,
    /// The segments up to this generation are about to be archived, so compacting them would be wasted.
    pub(super) wanted_generation: u64,
    /// If the rows must be archived, the generation of the last segment with their entries.
    crowded_generation: Option<u64>,
    sort_at: Option<Instant>,
    purge_at: Option<Instant>,
    /// The earliest time for another job after a failure.
    pub(super) retry_at: Instant,
    /// When to decide again, even if nothing has changed.
    check_at: Option<Instant>,
    /// The checkpoint, and the two conditions of the policy, with which no segment was worth rewriting.
    settled: Option<(u64, bool, bool)>,
    has_started: bool,
}

impl Schedule {
    pub(super) fn new(has_tombstones: bool, rows: usize) -> Self {
        Self {
            now: Instant::ORIGIN,
            is_stale: true,
            has_rolled: false,
            has_tombstones,
            recently_retired: rows,
            wanted_generation: 0,
            crowded_generation: None,
            // The segments that recovery has found are old enough.
            sort_at: Some(Instant::ORIGIN),
            purge_at: None,
            retry_at: Instant::ORIGIN,
            check_at: None,
            settled: None,
            has_started: false,
        }
    }

    /// Makes a job due for the tombstones that the last one has left.
    pub(super) fn purge_now(&mut self) {
        self.has_tombstones = true;
        self.purge_at = Some(self.now);
    }
}

impl<D: Directory> LogWriter<D> {
    /// Installs a finished job, and starts the next if one is due. Returns the time until the next call, if any.
    pub(super) fn archive_if_due(&mut self, now: Instant) -> Option<Duration> {
        self.schedule.now = now;
        if self.failure.is_some() {
            return None;
        }

        if now >= self.schedule.retry_at
            && let Err(error) = self.advance_archive()
        {
            self.back_off(&error);
        }

        if self.archiver.pending_job().is_some() {
            return Some(POLL_INTERVAL.max(self.schedule.retry_at.since(now)));
        }
        self.schedule.check_at.map(|at| at.since(now))
    }

    /// Logs why archiving has failed, and delays the next attempt.
    pub(super) fn back_off(&mut self, error: &StoreError) {
        let mut delay = RETRY_DELAY;
        match error {
            // Appends report a full disk.
            StoreError::Full => {}
            StoreError::Damaged(_) => {
                tracing::error!(
                    %error,
                    "cannot free space or archive; run `folio inspect` and `folio repair`"
                );
                delay = DAMAGE_RETRY_DELAY;
            }
            _ => tracing::warn!(%error, "cannot archive now"),
        }

        self.schedule.retry_at = self.schedule.now + delay;
        self.schedule.check_at = Some(self.schedule.retry_at);
        self.want_segments(0);
    }

    /// Returns `true` if several segments wait to be sorted.
    pub(super) fn is_behind(&self) -> bool {
        self.scattered_segments().len() > MAX_DELAYED_SEGMENTS + 1
    }

    fn advance_archive(&mut self) -> Result<(), StoreError> {
        let has_rolled = std::mem::take(&mut self.schedule.has_rolled);
        if self.archiver.pending_job().is_some() {
            // On a full disk, jobs evict no rows, and deletions must not wait.
            let has_room_for_rows =
                self.schedule.recently_retired < self.memory.waiting_rows() || self.is_short_of_space();
            if self.archiver.is_running() && has_room_for_rows && !(has_rolled && self.must_wait_for_job()) {
                return Ok(());
            }
            self.finish_scheduled_job()?;
        }

        if !std::mem::replace(&mut self.schedule.has_started, true) {
            self.seal_if_scattered()?;
        }
        self.seal_if_crowded()?;

        let Schedule { now, is_stale, check_at, .. } = &mut self.schedule;
        if std::mem::take(is_stale) || check_at.is_some_and(|at| at <= *now) {
            self.start_due_job()?;
        }
        Ok(())
    }

    /// Returns `true` if appends have filled segments much faster than jobs have archived them.
    fn must_wait_for_job(&mut self) -> bool {
        let scattered = self.scattered_segments();
        self.want_segments(scattered.last().copied().unwrap_or(0).max(self.schedule.wanted_generation));
        scattered.len() > self.memory.scattered_segments()
    }

    fn finish_scheduled_job(&mut self) -> Result<(), StoreError> {
        let log_end = self.archiver.log_end;
        if matches!(self.finish_job()?, JobEnd::Installed) {
            let state = self.shared.state.lock();
            let is_archived =
                |last: u64| last < log_end.0 && state.index.segments.range(..=last).next().is_none();
            self.schedule.crowded_generation.take_if(|last| is_archived(*last));
        }
        Ok(())
    }

    /// Seals the active segment of a newly opened store, so that its entries are sorted too.
    ///
    /// Consumers are about to read their backlogs, and none of those entries is cached.
    fn seal_if_scattered(&mut self) -> Result<(), StoreError> {
        let will_archive = self.archiver.current.exists() || !self.scattered_segments().is_empty();
        let state = self.shared.state.lock();
        let active = state.index.segments.get(&self.active.generation);
        let is_scattered = active.is_some_and(|usage| is_worth_sorting(usage, will_archive));
        drop(state);
        if is_scattered {
            self.try_roll()?;
        }
        Ok(())
    }

    /// Rolls and returns `true`, unless the disk is full. That must not delay the jobs that free space.
    fn try_roll(&mut self) -> Result<bool, StoreError> {
        match self.roll() {
            Err(StoreError::Full) => Ok(false),
            rolled => rolled.map(|()| true),
        }
    }

    /// Seals the active segment if the table has too many closed and deleted ledgers.
    ///
    /// The roll evicts the rows that are already archived, and lets a job archive the entries of the others.
    fn seal_if_crowded(&mut self) -> Result<(), StoreError> {
        let limit = self.max_retired_rows();
        if self.schedule.recently_retired < limit / 4 || self.schedule.crowded_generation.is_some() {
            return Ok(());
        }
        self.schedule.recently_retired = 0;

        let stored = &self.archiver.stored;
        let is_archived = |ledger| stored.ledgers.get(ledger).is_some_and(|row| row.closed);
        let closed = self.table.ledgers.iter().filter(|(ledger, row)| row.closed && !is_archived(ledger));
        let retired =
            self.table.ledgers.values().filter(|row| row.closed).count() + self.table.tombstones.len();
        if closed.count() >= limit || retired >= 2 * limit {
            let sealed = self.active.generation;
            self.schedule.crowded_generation = self.try_roll()?.then_some(sealed);
        }
        Ok(())
    }

    fn start_due_job(&mut self) -> Result<(), StoreError> {
        let is_short_of_space = self.is_short_of_space();
        let last_generation = if is_short_of_space { None } else { self.due_segments() };
        let must_purge = self.is_purge_due(is_short_of_space);

        let Schedule { now, sort_at, purge_at, .. } = self.schedule;
        self.schedule.check_at = sort_at.into_iter().chain(purge_at).min();
        if is_short_of_space {
            // Compaction needs no new file.
            self.want_segments(0);
            self.schedule.check_at = Some(now + RETRY_DELAY);
        }

        if last_generation.is_some() || must_purge || self.has_segments_to_rewrite() {
            // Deletions can free whole segments, so a rewrite that does not fit must not delay them.
            self.start_job(last_generation.unwrap_or(0), !(is_short_of_space && must_purge))?;
            self.schedule.has_tombstones = false;
            self.schedule.purge_at = None;
        } else {
            // A stop may have interrupted a borrowing job, or the disk may have gained some space.
            self.retake_reserve();
        }
        Ok(())
    }

    /// Returns the generation up to which segments must be archived now, if any must.
    fn due_segments(&mut self) -> Option<u64> {
        let state = self.shared.state.lock();
        let newest_first =
            state.index.segments.range(..self.active.generation).rev().map(|(&generation, _)| generation);
        let surplus = newest_first
            .clone()
            .nth(MAX_RECENT_SEGMENTS)
            .and(newest_first.clone().nth(MAX_RECENT_SEGMENTS / 2));
        drop(state);

        let urgent = surplus.max(self.schedule.crowded_generation);
        let scattered = self.scattered_segments();
        let wanted = urgent.max(scattered.last().copied());
        self.want_segments(wanted.unwrap_or(0));

        let Schedule { now, sort_at, .. } = &mut self.schedule;
        if scattered.is_empty() {
            *sort_at = None;
            return urgent;
        }
        let is_due =
            *sort_at.get_or_insert(*now + SORT_DELAY) <= *now || scattered.len() > MAX_DELAYED_SEGMENTS;
        if is_due { wanted } else { urgent }
    }

    fn want_segments(&mut self, last_generation: u64) {
        self.compaction.is_queue_stale |= self.schedule.wanted_generation != last_generation;
        self.schedule.wanted_generation = last_generation;
    }

    /// Returns the generations of the sealed segments that are worth sorting, in order.
    fn scattered_segments(&self) -> Vec<u64> {
        let state = self.shared.state.lock();
        let mut scattered = Vec::new();
        for (&generation, usage) in state.index.segments.range(..self.active.generation) {
            if is_worth_sorting(usage, self.archiver.current.exists() || !scattered.is_empty()) {
                scattered.push(generation);
            }
        }
        scattered
    }

    fn is_purge_due(&mut self, is_short_of_space: bool) -> bool {
        // If the first job has failed, the tombstones hide nothing.
        if !self.schedule.has_tombstones || !self.archiver.current.exists() {
            return false;
        }

        let segments = u32::try_from(self.archiver.current.segments.len()).unwrap_or(u32::MAX);
        let rows = u32::try_from(self.table.ledgers.len()).unwrap_or(u32::MAX);
        let delay = PURGE_DELAY + PURGE_DELAY_PER_SEGMENT * segments + PURGE_DELAY_PER_ROW * rows;

        let Schedule { now, purge_at, .. } = &mut self.schedule;
        *purge_at.get_or_insert(*now + delay) <= *now || is_short_of_space
    }

    fn has_segments_to_rewrite(&mut self) -> bool {
        // Choosing examines every archived segment, so it is done once for each version.
        let state = Some((self.archiver.current.checkpoint, self.is_short_of_space(), self.may_merge()));
        if self.schedule.settled != state && self.rewrite_policy().choose(&self.archiver.current).is_empty() {
            self.schedule.settled = state;
        }
        self.schedule.settled != state
    }
}

/// Returns `true` if a segment has enough scattered entries for a job. Compaction collects smaller amounts.
fn is_worth_sorting(usage: &SegmentUsage, has_archive: bool) -> bool {
    // An archive reserves disk space, so a few entries do not justify starting one.
    let min_bytes = usage.segment.size / if has_archive { 64 } else { 8 };
    usage.is_scattered() && usage.live_bytes as u64 >= min_bytes
}
