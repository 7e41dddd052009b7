//! The writer's work between commits: syncing changes and the head, and giving back the space of removed entries.

use std::io;

use folio_sync::Arc;
use folio_sync::time::{Clock, Instant};

use super::merge::STEP_BYTES;
use super::roll::Losses;
use super::schedule::Schedule;
use super::space::Demand;
use super::{FreeFile, Writer};
use crate::storage::StoreError;
use crate::wal::fetch::measure;
use crate::wal::format::head::State;
use crate::wal::format::segment::Segment;
use crate::wal::format::snapshot::UsedSegment;
use crate::wal::registry::SharedLog;
use crate::wal::spans::Locations;

/// The number of spare files that a store retains while it starts a segment in each tick.
const MAX_SPARE_FILES: usize = 8;

impl Writer {
    /// Returns when [`maintain`](Self::maintain) is next due.
    pub(crate) fn next_maintenance(&mut self, clock: &impl Clock) -> Option<Instant> {
        if self.files.is_read_only {
            return None;
        }
        let sync_delay = self.has_unsynced_changes.then_some(self.sync_interval);
        self.schedule.next_deadline(sync_delay, clock)
    }

    pub(crate) fn maintain(&mut self, now: Instant) -> Result<(), StoreError> {
        if self.schedule.sync_at.take_if(|at| *at <= now).is_some() {
            self.sync_changes()?;
        }

        // The files of a damaged store stay as they are until it is changed.
        if self.active.is_retired && !self.schedule.has_unfinished_roll {
            self.schedule = Schedule::default();
            return Ok(());
        }

        if self.schedule.tick_at.take_if(|at| *at <= now).is_some() {
            self.tick()?;
        }
        if self.schedule.is_compacting {
            // Copying more than was committed meanwhile lets compaction keep up with any load.
            let bytes = STEP_BYTES.max(2 * std::mem::take(&mut self.schedule.committed_bytes));
            let has_more = self.compact(bytes);
            self.schedule.is_compacting = has_more == Ok(true);
            if has_more.is_err() {
                self.schedule.merge_backoff.start();
                self.schedule.needs_tick = true;
            }
            has_more?;
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), StoreError> {
        let is_busy = self.schedule.end_period();
        self.finish_roll()?;
        if self.schedule.backoff.tick() {
            self.reconsider_segments();
        }

        self.schedule.merge_backoff.tick();

        self.active.ensure_end_marks()?;
        if self.schedule.is_head_behind || !self.is_head_current {
            self.persist_head(self.head_state)?;
            self.schedule.is_head_behind = false;
        }
        self.release_unused_segments()?;
        self.restore_reserves()?;

        // A busy store is about to fill another segment.
        let expected_bytes = if is_busy { self.desired_segment_bytes(Demand::NOTHING) } else { 0 };
        self.free.shrink_oversized(self.reserves_with(0, expected_bytes))?;
        let has_rolled = std::mem::take(&mut self.schedule.has_rolled);
        self.trim_spare_files(
            if is_busy && has_rolled { MAX_SPARE_FILES } else { is_busy.into() },
            Demand::NOTHING,
        );

        // A read or a backup may still retain a segment without live entries.
        let is_retained = self.sealed.iter().any(|used| used.segment.live_bytes() == 0);
        let schedule = &self.schedule;
        self.schedule.needs_tick =
            is_busy || is_retained || schedule.is_head_behind || schedule.backoff.is_running();
        self.resume_compaction(Demand::NOTHING);
        Ok(())
    }

    /// Starts the successor of a segment that is retired although it is not damaged.
    fn finish_roll(&mut self) -> Result<(), StoreError> {
        if self.schedule.has_unfinished_roll { self.roll(Demand::NOTHING, Losses::Retain) } else { Ok(()) }
    }

    pub(super) fn after_roll(&mut self, demand: Demand) -> Result<(), StoreError> {
        self.release_unused_segments()?;
        self.trim_spare_files(MAX_SPARE_FILES, demand);
        self.resume_compaction(demand);
        Ok(())
    }

    fn resume_compaction(&mut self, demand: Demand) {
        if self.schedule.merge_backoff.is_running() {
            self.schedule.needs_tick = true;
        } else {
            self.schedule.is_compacting |= self.has_merge() || self.is_compaction_due(demand);
        }
    }

    /// Syncs all changes, gives back the space that takes little work, and records that no record follows.
    pub(crate) fn close(&mut self) -> Result<(), StoreError> {
        if self.files.is_read_only {
            return Ok(());
        }
        self.check_not_removed()?;
        self.sync_changes()?;
        self.schedule.forget_load();
        ignore_lack_of_space(self.finish_roll())?;
        if self.active.is_retired {
            return Ok(());
        }

        // This comes first, because the rest can fail on a full disk. A new segment marks the head as open again.
        self.head_state = State::Open;
        self.persist_head(State::Closed)?;
        let closed_salt = self.active.used.segment.salt;
        ignore_lack_of_space(self.shrink_for_close())?;

        if self.active.used.segment.salt != closed_salt {
            self.persist_head(State::Closed)?;
        }
        Ok(())
    }

    fn shrink_for_close(&mut self) -> Result<(), StoreError> {
        self.release_unused_segments()?;
        self.finish_routine_merge()?;
        self.restore_reserves()?;
        self.free.minimize(self.reserves(0))
    }

    fn trim_spare_files(&self, count: usize, demand: Demand) {
        let desired = self.desired_segment_bytes(demand);
        self.free.trim(count, desired / 2..=2 * desired, self.reserves(demand.snapshot_growth));
    }

    /// Updates the live bytes of the sealed segments, and frees those that no span and no read refers to.
    pub(super) fn release_unused_segments(&mut self) -> Result<(), StoreError> {
        // The state in memory may be ahead of the disk until the head names the next snapshot.
        if self.active.is_retired || !self.head.names(self.active.used.segment.salt) {
            return Ok(());
        }
        self.measure_truncated_logs();

        // A power loss could undo an unsynced removal. A read can end at any time, so decide once what is unused.
        let is_unused = |used: &mut UsedSegment| Arc::strong_count(&used.segment) == 1;
        let unused: Vec<_> = self.sealed.extract_if(.., is_unused).collect();
        if !unused.is_empty() {
            self.sync_changes()?;
        }

        for used in unused {
            let Segment { number, size, .. } = *used.segment;
            if used.is_suspect {
                self.free.discard(number);
            } else {
                self.free.add(FreeFile { number, size, is_written: true, is_synced: true });
            }
        }
        self.note_sealed_segments();
        Ok(())
    }

    /// Corrects the sizes of the spans that truncations have shortened.
    pub(super) fn measure_truncated_logs(&mut self) {
        while let Some((name, log)) = self.truncated.pop_first() {
            if !self.measure_spans(&log) {
                self.unmeasurable.insert(name, log);
                self.schedule.retry_later();
            }
        }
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

fn ignore_lack_of_space(result: Result<(), StoreError>) -> Result<(), StoreError> {
    match result {
        Err(error) if error.is_retryable() => {
            tracing::debug!(%error, "cannot free space now");
            Ok(())
        }
        result => result,
    }
}
