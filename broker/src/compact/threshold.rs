//! Starts the runs that nobody has requested.
//!
//! A run is due when a topic's uncompacted entries exceed its threshold. A compacted topic without a threshold would
//! retain its log forever, so there a run *releases* the ledgers that neither retention nor a subscription needs.
//! It covers only those ledgers, so compacted reads lose no message earlier than other reads do.

use std::time::Duration;

use folio_ledger::{Done, Position, detach};
use folio_sync::time::Instant;

use super::Compactor;
use crate::util::StdArc;
use crate::util::retry::schedule;

/// The size of a snapshot up to which a run starts as soon as the threshold is exceeded.
///
/// Each run rewrites the whole snapshot. For a larger snapshot, a run therefore waits until the new entries
/// have a quarter of its size, or have exceeded the threshold for [`MAX_WAIT`].
const SMALL_SNAPSHOT_BYTES: u64 = 16 << 20;
const MAX_WAIT: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Threshold {
    /// The size of the uncompacted entries above which a run is due, or 0 if the topic has no threshold.
    bytes: u64,
    /// Without a threshold, the position before which only compaction retained the log at the last check.
    release_end: Option<Position>,
    is_timer_set: bool,
    /// When a check first found the threshold exceeded, if the run has been postponed since.
    exceeded_since: Option<Instant>,
}

impl Threshold {
    pub(super) fn is_set(&self) -> bool {
        self.bytes > 0
    }
}

impl Compactor {
    /// Sets the threshold, or removes it if `bytes` is 0.
    pub(crate) fn set_threshold(this: &StdArc<Self>, bytes: u64) {
        this.state.lock().threshold.bytes = bytes;
        Self::schedule_check(this);
    }

    /// Sets the timer for the next check, unless it is already set or no check is needed.
    pub(super) fn schedule_check(this: &StdArc<Self>) {
        let interval = this.shared.options.check_interval;
        let mut state = this.state.lock();
        let is_needed = state.threshold.is_set() || this.snapshots.is_enabled();
        if interval.is_zero() || state.is_closed || !is_needed || state.threshold.is_timer_set {
            return;
        }
        state.threshold.is_timer_set = true;
        drop(state);

        let compactor = StdArc::downgrade(this);
        let timer = schedule(&*this.shared.timers, interval, move || {
            if let Some(this) = compactor.upgrade() {
                this.state.lock().threshold.is_timer_set = false;
                Self::check(&this);
                Self::schedule_check(&this);
            }
        });

        if timer.is_none() {
            this.state.lock().threshold.is_timer_set = false;
        }
    }

    fn check(this: &StdArc<Self>) {
        let has_threshold = this.state.lock().threshold.is_set();
        if has_threshold { Self::check_threshold(this, false) } else { Self::check_retention(this) }
    }

    /// Finds the ledgers that only compaction retains, and starts a run that releases them if one is due.
    ///
    /// Does nothing if the topic has a threshold.
    pub(crate) fn check_retention(this: &StdArc<Self>) {
        let has_threshold = this.state.lock().threshold.is_set();
        if has_threshold || !this.snapshots.is_enabled() || this.shared.options.check_interval.is_zero() {
            return;
        }

        let this = StdArc::clone(this);
        detach(async move {
            let Ok(retention_start) = this.ledger.retention_start().await else { return };

            // Whole ledgers only, or each acknowledgement of a slow subscription would make another run due.
            let release_end = retention_start.min(Position { entry: 0, ..this.first_unacked() });

            this.state.lock().threshold.release_end = Some(release_end);
            Self::check_threshold(&this, false);
        });
    }

    /// Starts a run if one is due. If the topic `is_idle`, the run does not wait for more entries.
    fn check_threshold(this: &StdArc<Self>, is_idle: bool) {
        let (summary, snapshot) = this.snapshots.peek();
        let horizon = summary.map_or(Position::EARLIEST, |summary| summary.horizon);
        let snapshot_bytes = snapshot.map_or(0, |snapshot| snapshot.ledger.statistics().bytes);
        let now = this.shared.clock.now();

        let release_end = {
            let threshold = &this.state.lock().threshold;
            threshold.release_end.filter(|_| !threshold.is_set())
        };
        let is_releasable = this.snapshots.is_enabled()
            && release_end.is_some_and(|end| this.ledger.entries_between(horizon, end) > 0);
        let later_bytes = release_end.map_or(0, |end| this.ledger.bytes_from(end));
        let new_bytes = this.ledger.bytes_from(horizon).saturating_sub(later_bytes);

        let mut state = this.state.lock();
        let exceeded_since = state.threshold.exceeded_since.take();
        if state.is_closed {
            return;
        }

        let has_threshold = state.threshold.is_set();
        if is_releasable || has_threshold && new_bytes > state.threshold.bytes {
            let since = exceeded_since.unwrap_or(now);
            let is_worthwhile = snapshot_bytes <= SMALL_SNAPSHOT_BYTES || new_bytes > snapshot_bytes / 4;
            if is_idle || is_worthwhile || now.since(since) >= MAX_WAIT {
                drop(state);
                let _may_be_running = Self::start_run(this, release_end, Done::new(drop));
            } else {
                state.threshold.exceeded_since = Some(since);
            }
        } else if has_threshold && !state.has_cursor {
            drop(state);

            // Storing the cursor may have failed when the threshold was set.
            let this = StdArc::clone(this);
            detach(async move { drop(this.enable().await) });
        }
    }

    /// Starts a run if one is due on a topic without clients. Returns `true` if no run is in progress, so
    /// that the topic can be unloaded.
    pub(crate) fn prepare_unload(this: &StdArc<Self>) -> bool {
        // Retrying a run that keeps failing would keep the topic open forever.
        let has_failed = this.state.lock().status.last_error.is_some();
        if !has_failed && !this.shared.options.check_interval.is_zero() {
            Self::check_threshold(this, true);
        }

        !this.state.lock().status.is_running
    }
}
