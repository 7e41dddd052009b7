//! The writer's work between commits: syncing the head, and giving back the space of removed entries.

use std::io;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::{Clock, Instant};

use super::backoff::Backoff;
use super::compact::Urgency;
use super::roll::Losses;
use super::space::{Demand, Purpose};
use super::{FreeFile, Writer};
use crate::log::TARGET;
use crate::log::fetch::measure;
use crate::log::format::segment::Segment;
use crate::log::registry::SharedLog;
use crate::log::spans::Locations;
use crate::storage::StoreError;

/// The time from a commit to the next tick. Ticks stop after one without commits, unless work remains.
const TICK: Duration = Duration::from_secs(1);
/// The number of spare files that a store retains while it starts a segment in each tick.
const MAX_SPARE_FILES: usize = 8;
/// The active segment is replaced if it is this many times the live data and a new segment together.
const OVERSIZE_FACTOR: u64 = 4;
/// The bytes that compaction moves between two commits, unless those are larger, and while the store closes.
const STEP_BYTES: u64 = 1 << 20;

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Schedule {
    tick_at: Option<Instant>,
    pub(super) needs_tick: bool,
    is_compacting: bool,
    /// Whether a commit may have followed the last tick that synced the head.
    is_head_behind: bool,
    /// The size of the largest commit since the last tick.
    pub(super) largest_commit: u64,
    /// Whether a segment was started since the last tick.
    has_rolled: bool,
    /// Whether the active segment is retired because its successor could not be started, and not for damage.
    pub(super) has_unfinished_roll: bool,
    /// The size of the commits since the last step of compaction.
    committed_bytes: u64,
    /// Whether entries were removed since a full disk last made the writer look for space.
    pub(super) has_removals: bool,
    /// Runs from a failed read of entries to move, or of sizes to measure, until those are read again.
    read_backoff: Backoff,
}

impl Schedule {
    pub(super) fn new() -> Self {
        Self {
            tick_at: None,
            needs_tick: true,
            is_compacting: false,
            is_head_behind: true,
            largest_commit: 0,
            has_rolled: false,
            has_unfinished_roll: false,
            committed_bytes: 0,
            has_removals: true,
            read_backoff: Backoff::default(),
        }
    }

    pub(super) fn note_failed_read(&mut self) {
        self.read_backoff.start();
        self.needs_tick = true;
    }

    pub(super) fn note_commit(&mut self, demand: Demand) {
        self.needs_tick = true;
        self.is_head_behind = true;
        if demand.purpose != Purpose::Move {
            self.largest_commit = self.largest_commit.max(demand.bytes);
            self.committed_bytes = if self.is_compacting { self.committed_bytes + demand.bytes } else { 0 };
        }
    }
}

impl Writer {
    /// Returns when [`maintain`](Self::maintain) is next due.
    pub(crate) fn next_maintenance(&mut self, clock: &impl Clock) -> Option<Instant> {
        let schedule = &mut self.schedule;
        if schedule.needs_tick && schedule.tick_at.is_none() {
            schedule.tick_at = Some(clock.now() + TICK);
        }
        if schedule.is_compacting { Some(Instant::ORIGIN) } else { schedule.tick_at }
    }

    pub(crate) fn cancel_maintenance(&mut self) {
        self.schedule = Schedule { needs_tick: false, ..Schedule::new() };
    }

    pub(crate) fn maintain(&mut self, now: Instant) -> Result<(), StoreError> {
        // The files of a damaged store stay as they are until it is changed.
        if self.active.is_retired && !self.schedule.has_unfinished_roll {
            self.cancel_maintenance();
            return Ok(());
        }

        if self.schedule.tick_at.take_if(|at| *at <= now).is_some() {
            self.tick()?;
        }
        if self.schedule.is_compacting {
            // Moving more than was committed meanwhile lets compaction keep up with any load.
            let bytes = STEP_BYTES.max(2 * std::mem::take(&mut self.schedule.committed_bytes));
            let has_more = self.compact(bytes);
            self.schedule.is_compacting = has_more == Ok(true);
            self.schedule.needs_tick |= has_more.is_err();
            has_more?;
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), StoreError> {
        if self.schedule.has_unfinished_roll {
            self.replace_active_segment()?;
        }
        if self.schedule.read_backoff.tick() {
            self.reconsider_segments();
        }
        self.active.ensure_end_marks()?;
        if self.schedule.is_head_behind || !self.is_head_current {
            self.persist_head(false)?;
            self.schedule.is_head_behind = false;
        }
        self.shrink_active_segment()?;

        let is_busy = self.schedule.largest_commit > 0;
        let has_rolled = std::mem::take(&mut self.schedule.has_rolled);
        self.free.shrink_oversized(self.reserves(Purpose::Append, 0))?;
        self.trim_spare_files(
            if is_busy && has_rolled { MAX_SPARE_FILES } else { is_busy.into() },
            Demand::NOTHING,
        );

        // A read may still retain a segment without live entries.
        let is_retained = self.sealed.iter().any(|used| used.segment.live_bytes() == 0);
        self.schedule.needs_tick = is_busy || is_retained || self.schedule.read_backoff.is_running();
        self.schedule.largest_commit = 0;
        self.schedule.is_compacting |= self.is_compaction_due();
        Ok(())
    }

    pub(super) fn after_roll(&mut self, demand: Demand) {
        self.release_unused_segments();
        self.trim_spare_files(MAX_SPARE_FILES, demand);

        self.schedule.has_rolled = true;
        self.schedule.has_unfinished_roll = false;
        self.schedule.needs_tick = true;
        self.schedule.is_compacting |= self.is_compaction_due();
    }

    /// Gives back the space that takes little work, and records that no record follows.
    pub(crate) fn close(&mut self) -> Result<(), StoreError> {
        if self.active.is_retired {
            return Ok(());
        }

        // This comes first, because the rest can fail on a full disk. A commit marks the head as open again.
        self.persist_head(true)?;
        let closed = self.active.head();
        match self.shrink_for_close() {
            Err(error) if error.is_retryable() => {
                tracing::debug!(target: TARGET, %error, "cannot free space now");
            }
            shrunk => shrunk?,
        }

        if self.is_head_current || self.active.head().sequence != closed.sequence {
            self.persist_head(true)?;
        }
        Ok(())
    }

    fn shrink_for_close(&mut self) -> Result<(), StoreError> {
        self.schedule.largest_commit = 0;
        self.shrink_active_segment()?;
        self.compact(STEP_BYTES)?;

        let reserves = self.reserves(Purpose::Append, 0);
        self.free.shrink_oversized(reserves)?;
        self.free.remove_spares(reserves);
        Ok(())
    }

    /// Frees some space after a commit has found none. Returns `true` if the commit should be tried again.
    pub(super) fn reclaim_for_full_disk(&mut self) -> Result<bool, StoreError> {
        let has_removals = std::mem::take(&mut self.schedule.has_removals);
        let reclaimed = if has_removals {
            self.release_for_full_disk().map(|()| true)
        } else if self.compaction.is_stuck {
            Ok(false)
        } else {
            self.compact_one_segment()
        };

        let has_progress = match reclaimed {
            Err(error) if error.is_retryable() => has_removals,
            reclaimed => reclaimed?,
        };
        self.compaction.is_stuck = !has_progress;
        Ok(has_progress)
    }

    fn release_for_full_disk(&mut self) -> Result<(), StoreError> {
        self.release_unused_segments();

        let size = self.active.size();
        let is_sparse = Urgency::FullDisk.is_sparse(&self.active.used.segment);
        if is_sparse && size > 2 * self.state_reserve(0) { self.replace_active_segment() } else { Ok(()) }
    }

    /// Replaces an active segment that a burst has made far larger than the store needs.
    fn shrink_active_segment(&mut self) -> Result<(), StoreError> {
        self.release_unused_segments();

        let needed = self.live_bytes() + self.desired_segment_bytes(Demand::NOTHING);
        if self.active.size() > OVERSIZE_FACTOR * needed { self.replace_active_segment() } else { Ok(()) }
    }

    fn replace_active_segment(&mut self) -> Result<(), StoreError> {
        self.roll(Demand::NOTHING, Losses::Retain)
    }

    fn trim_spare_files(&self, count: usize, demand: Demand) {
        let desired = self.desired_segment_bytes(demand);
        self.free.trim(
            count,
            desired / 2..=2 * desired,
            self.reserves(Purpose::Append, demand.snapshot_growth),
        );
    }

    /// Updates the live bytes of the sealed segments, and frees those that no span and no read refers to.
    pub(super) fn release_unused_segments(&mut self) {
        // The state in memory may be ahead of the disk until the next snapshot.
        if self.active.is_retired {
            return;
        }
        for (name, log) in std::mem::take(&mut self.truncated) {
            if !self.measure_spans(&log) {
                self.unmeasurable.insert(name, log);
                self.schedule.note_failed_read();
            }
        }

        for used in self.sealed.extract_if(.., |used| Arc::strong_count(&used.segment) == 1) {
            let Segment { number, size, .. } = *used.segment;
            if used.is_suspect {
                self.free.discard(number);
            } else {
                self.free.add(FreeFile { number, size, is_written: true, is_synced: true });
            }
        }
        self.lower_compaction_reserve();
    }

    /// Reads the sizes of the spans that truncations have shortened. Returns `false` if it should be tried again.
    fn measure_spans(&self, log: &SharedLog) -> bool {
        let mut rows = Vec::new();
        for span in log.state.lock().contents.spans.iter() {
            if let Locations::Table { offset, is_measured: false } = span.locations {
                rows.push((Arc::clone(&span.segment), offset, span.count()));
            }
        }

        // Readers must not wait for the disk here, and only the writer changes the spans.
        let sizes: Vec<_> = rows
            .into_iter()
            .map(|(segment, offset, count)| measure(&self.files, &segment, offset, count))
            .collect();

        let mut is_finished = true;
        for (span, size) in
            log.state.lock().contents.spans.iter_mut().filter(|span| !span.is_measured()).zip(sizes)
        {
            match size {
                Ok(size) => span.set_measured(size),
                Err(error) => is_finished &= error.kind() == io::ErrorKind::NotFound,
            }
        }
        is_finished
    }
}
