//! Trimming, which deletes the oldest ledgers once neither a cursor nor the retention policy needs them.

use std::time::Duration;

use folio_sync::atomic::Ordering;
use folio_turn::Turn;

use super::LedgerWriter;
use super::commit::CommitFailure;
use super::delete::{MAX_GARBAGE, delete_ledger};
use super::metadata_op::MetadataOp;
use crate::done::Done;
use crate::managed::span::LedgerSpans;

/// The delay before a failed trim is retried.
const RETRY_DELAY: Duration = Duration::from_secs(10);

impl<T: Send + 'static> LedgerWriter<T> {
    /// Queues a trim after the pending metadata operations, unless one is already queued.
    pub(crate) fn request_trim(&mut self, turn: &Turn<Self>) {
        // Skip trims during a close, so that a stream of acks cannot delay it. The next open trims again.
        if self.accepts_changes() && !self.is_trim_queued {
            self.is_trim_queued = true;
            self.enqueue_metadata_op(turn, MetadataOp::Trim);
        }
    }

    /// Returns the number of ledgers to trim, or `None` if there are none.
    ///
    /// Advances `trim_offset`, so that no cursor can start in those ledgers.
    pub(super) fn begin_trim(&mut self, turn: &Turn<Self>) -> Option<usize> {
        self.is_trim_queued = false;
        let mut alarm = self.retention_timer.take();
        self.cancel_timer(&mut alarm);
        let now = self.wall_millis();
        // Publish `trim_at` before reading the cursor positions, so that no concurrent ack is missed.
        self.update_gauges_and_trim_at();
        if self.metadata_writer.record.rescued.is_some() {
            self.persist_cursors_blocking_trim(turn);
            if self.are_rescued_consumed() {
                self.metadata_writer.queued_ops.push_back(MetadataOp::ReleaseRescued(Done::new(|_| ())));
            }
            return None;
        }
        let mut cursors = self.core.cursors.lock();
        let slowest = cursors.min_first_needed();
        let segments = self.core.spans.lock();
        // Without cursors, all confirmed entries can be trimmed. A cursor may start after `confirmed`.
        let needed = slowest.unwrap_or(i64::MAX).min(self.confirmed);
        let plan = self.find_trimmable(&segments, needed, now);
        if plan.count > 0 {
            self.previous_trim_offset = cursors.trim_offset;
            let end = segments.iter().nth(plan.count - 1).map_or(0, |segment| segment.end());
            // Never move back: an earlier commit of unknown outcome may still trim more ledgers.
            cursors.trim_offset = cursors.trim_offset.max(end);
        }
        drop((segments, cursors));
        self.roll_if_consumed(slowest);
        self.persist_cursors_blocking_trim(turn);
        if let Some(wait) = plan.retained_for {
            self.set_retention_timer(turn, wait);
        }
        (plan.count > 0).then_some(plan.count)
    }

    /// Returns a plan to trim all ledgers before the first one that is needed by a cursor or retained.
    fn find_trimmable(&self, segments: &LedgerSpans, needed: i64, now: u64) -> TrimPlan {
        let mut left = segments.bytes();
        let limit = MAX_GARBAGE.saturating_sub(self.metadata_writer.record.garbage.len());
        let mut instead = None;
        let mut plan = TrimPlan { count: 0, retained_for: None };
        // Never trim the last ledger, which receives appends or holds the termination position.
        for segment in segments.iter().take(segments.len() - 1).take(limit) {
            if segment.end() > needed {
                break;
            }
            left = left.saturating_sub(segment.bytes());
            let closed_at = match segment.closed_at() {
                at if at <= now => {
                    instead = None;
                    at
                }
                // The close time is in the future, so the clock was ahead when it was recorded.
                _ => *instead.get_or_insert_with(|| next_valid_close_time(segments, segment.ledger, now)),
            };
            let age = Duration::from_millis(now.saturating_sub(closed_at));
            let is_too_much = self.options.retention_bytes.is_some_and(|most| left >= most);
            let kept_for = self.options.retention_time.map(|most| most.saturating_sub(age));
            if !is_too_much && kept_for.is_none_or(|left| !left.is_zero()) {
                // Stop even if a later ledger has expired, because the log must have no gaps.
                plan.retained_for = kept_for;
                break;
            }
            plan.count += 1;
        }
        plan
    }

    /// Deletes the trimmed ledgers if the commit succeeded, or schedules a retry if it failed.
    pub(super) fn finish_trim(&mut self, turn: &Turn<Self>, result: Result<(), CommitFailure>) {
        if let Err(not) = result {
            self.core.counters.failed_trims.add(1);
            if not.is_definite {
                // Roll back to match the stored list. Cursors created in the meantime keep their positions.
                self.core.cursors.lock().trim_offset = self.previous_trim_offset;
            }
            // After an unknown outcome the commit may still be applied, so `trim_offset` stays advanced.
            return self.schedule_trim_retry(turn);
        }
        let first =
            self.metadata_writer.record.ledgers.iter().next().map_or(i64::MIN, |listed| listed.ledger);
        let mut segments = self.core.spans.lock();
        let count = segments.iter().take_while(|segment| segment.ledger < first).count();
        let gone = segments.remove_oldest(count);
        drop(segments);
        self.core.counters.trimmed_ledgers.add(gone.len() as u64);
        for segment in gone {
            if let Some(entries) = self.core.entry_cache.get() {
                let _removed = entries.invalidate_all(segment.ledger);
            }
            // Delete only after the commit, because a reader of the previous list may need the ledger.
            delete_ledger(&self.core, self.metadata_writer.record.epoch, segment.ledger);
        }
        self.update_gauges_and_trim_at();
        // More ledgers may have become trimmable during the commit.
        self.request_trim(turn);
    }

    pub(super) fn schedule_trim_retry(&mut self, turn: &Turn<Self>) {
        self.set_retention_timer(turn, RETRY_DELAY);
    }

    fn set_retention_timer(&mut self, turn: &Turn<Self>, wait: Duration) {
        let mut alarm = self.retention_timer.take();
        self.cancel_timer(&mut alarm);
        self.retention_timer = self.set_timer(turn, wait, |owner, turn| {
            owner.retention_timer = None;
            owner.request_trim(turn);
        });
    }

    /// Updates the size gauges and `trim_at`, the offset at which an acknowledging cursor requests a trim.
    pub(crate) fn update_gauges_and_trim_at(&self) {
        let segments = self.core.spans.lock();
        let counts = &self.core.counters;
        counts.ledgers.set(segments.len() as u64);
        counts.entries.set((self.confirmed - segments.first().base).cast_unsigned());
        counts.bytes.set(segments.bytes());
        let rescued_end = self.rescued_end(&segments);
        counts
            .rescued_entries
            .set(rescued_end.map_or(0, |end| (end - segments.first().base).cast_unsigned()));
        let first_end = if segments.len() > 1 {
            Some(segments.first().end())
        } else {
            self.reclaim.as_ref().and_then(|reclaim| reclaim.roll_at)
        };
        let first_end = rescued_end.or(first_end).unwrap_or(i64::MAX);
        drop(segments);
        // AcqRel: pairs with the read-modify-write after a cursor's ack. Either the cursor sees this offset,
        // or the writer's next scan of the cursors sees the ack.
        self.core.trim_at.swap(first_end, Ordering::AcqRel);
    }
}

/// Returns the first close time after `ledger` that is not in the future, or `now` if there is none.
fn next_valid_close_time(segments: &LedgerSpans, ledger: i64, now: u64) -> u64 {
    let behind = segments.iter().skip_while(|segment| segment.ledger <= ledger);
    behind.map(|segment| segment.closed_at()).find(|at| (1..=now).contains(at)).unwrap_or(now)
}

struct TrimPlan {
    count: usize,
    /// The remaining retention time of the first retained ledger, if a time limit applies to it.
    retained_for: Option<Duration>,
}
