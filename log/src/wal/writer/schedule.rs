//! When the writer's work between commits is due, and what it knows about the recent load.

use std::time::Duration;

use folio_sync::time::{Clock, Instant};

use super::backoff::Backoff;
use super::space::Demand;

/// The time from a commit to the next tick. Ticks stop after one without commits, unless work remains.
const TICK: Duration = Duration::from_secs(1);

/// The largest writes of a period.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) commit_bytes: u64,
    /// The size of the records between two syncs.
    pub(super) sync_bytes: u64,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Schedule {
    pub(super) tick_at: Option<Instant>,
    /// When the changes that have skipped their sync must be synced.
    pub(super) sync_at: Option<Instant>,
    pub(super) needs_tick: bool,
    pub(super) is_compacting: bool,
    /// Whether a sync may have followed the last tick that synced the head.
    pub(super) is_head_behind: bool,
    /// Whether a segment was started since the last tick.
    pub(super) has_rolled: bool,
    /// Whether the active segment is retired because its successor could not be started, and not for damage.
    pub(super) has_unfinished_roll: bool,
    /// The size of the commits since the last step of compaction.
    pub(super) committed_bytes: u64,
    /// Runs from a failure of the writer's own reads or of a merge for a full disk, until those are tried again.
    pub(super) backoff: Backoff,
    /// Runs from a failure of routine compaction, until that is tried again.
    pub(super) merge_backoff: Backoff,
    /// The load since the last tick.
    load: Load,
    /// The load between the last two ticks.
    previous_load: Load,
}

impl Schedule {
    pub(super) fn new() -> Self {
        Self { needs_tick: true, is_head_behind: true, ..Self::default() }
    }

    /// Starts the timers that are needed, and returns the first deadline.
    pub(super) fn next_deadline(
        &mut self,
        sync_delay: Option<Duration>,
        clock: &impl Clock,
    ) -> Option<Instant> {
        if self.needs_tick && self.tick_at.is_none() {
            self.tick_at = Some(clock.now() + TICK);
        }
        if self.sync_at.is_none() {
            self.sync_at = sync_delay.map(|delay| clock.now() + delay);
        }

        let compaction_at = self.is_compacting.then_some(Instant::ORIGIN);
        [compaction_at, self.tick_at, self.sync_at].into_iter().flatten().min()
    }

    pub(super) fn retry_later(&mut self) {
        self.backoff.start();
        self.needs_tick = true;
    }

    /// Counts a commit, after which `unsynced_bytes` of records wait for a sync.
    pub(super) fn note_commit(&mut self, demand: Demand, unsynced_bytes: u64) {
        self.needs_tick = true;
        self.load.commit_bytes = self.load.commit_bytes.max(demand.bytes);
        self.load.sync_bytes = self.load.sync_bytes.max(unsynced_bytes);
        self.committed_bytes = if self.is_compacting { self.committed_bytes + demand.bytes } else { 0 };
    }

    pub(super) fn note_sync(&mut self) {
        self.needs_tick = true;
        self.is_head_behind = true;
    }

    pub(super) fn note_roll(&mut self) {
        self.note_sync();
        self.has_rolled = true;
        self.has_unfinished_roll = false;
    }

    pub(super) fn recent_load(&self) -> Load {
        Load {
            commit_bytes: self.load.commit_bytes.max(self.previous_load.commit_bytes),
            sync_bytes: self.load.sync_bytes.max(self.previous_load.sync_bytes),
        }
    }

    /// Ends the period of a tick. Returns `true` if it had a commit.
    pub(super) fn end_period(&mut self) -> bool {
        self.previous_load = std::mem::take(&mut self.load);
        self.previous_load.commit_bytes > 0
    }

    pub(super) fn forget_load(&mut self) {
        self.load = Load::default();
        self.previous_load = Load::default();
    }
}
