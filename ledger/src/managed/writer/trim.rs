//! Trimming, which deletes the oldest ledgers once neither a cursor nor the retention policy needs them.

use std::time::Duration;

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::atomic::Ordering;
use folio_sync::unwind::for_each_contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::commit::CommitFailure;
use super::delete::{MAX_GARBAGE, delete_ledger};
use super::metadata_op::MetadataOp;
use super::reopen::ReopenGrace;
use crate::error::LedgerError;
use crate::managed::retention::Retention;
use crate::managed::server_store::is_guest_of_server;
use crate::managed::span::LedgerSpans;

/// The delay before a failed trim is retried.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The longest wait for a retention deadline. Timers do not follow changes of the wall clock.
const MAX_RETENTION_WAIT: Duration = Duration::from_mins(10);
/// How long after its close a ledger waits for the cursors that do not retain their entries.
const READER_GRACE: Duration = Duration::from_secs(2);

/// The ledgers that are trimmed earlier or later than the retention policy says.
#[derive(Default)]
pub(super) struct RetentionExceptions {
    /// Retention does not apply to the ledgers with a lower ID.
    pub(super) truncated_below: i64,
    /// The same for the default retention, which has yielded to a full store.
    pub(super) yielded_below: i64,
    pub(super) reopen_grace: Option<ReopenGrace>,
}

impl RetentionExceptions {
    /// Returns the ID of the first ledger to which `retention` applies.
    fn exempt_below(&self, retention: Retention) -> i64 {
        let is_default = retention.is_unset() && !retention.awaits_consumer();
        if is_default { self.truncated_below.max(self.yielded_below) } else { self.truncated_below }
    }
}

impl LedgerWriter {
    pub(crate) fn set_retention(&mut self, turn: &Turn<Self>, time: Option<Duration>, bytes: Option<u64>) {
        if is_guest_of_server(&self.factory) {
            return;
        }

        self.retention = Retention::new(&self.factory, time, bytes);
        self.schedule_reclaim(turn);
        self.request_trim(turn);
    }

    /// Queues a trim after the pending metadata operations, unless one is already queued.
    pub(crate) fn request_trim(&mut self, turn: &Turn<Self>) {
        // Skip trims during a close, so that a stream of acks cannot delay it. The next open trims again.
        if self.accepts_changes() && !self.is_trim_queued {
            self.is_trim_queued = true;
            self.enqueue_metadata_op(turn, MetadataOp::Trim);
        }
    }

    /// Exempts the ledgers before the current one from retention, and trims those that no cursor needs.
    pub(crate) fn truncate(&mut self, turn: &Turn<Self>, done: Done<(), LedgerError>) {
        if !self.accepts_changes() {
            return done.complete(Err(self.rejection_error()));
        }

        self.exceptions.get_or_insert_default().truncated_below = self.rollover.span.ledger;
        self.enqueue_metadata_op(turn, MetadataOp::Truncate(done));
    }

    /// Requests a trim if the `added` bytes have taken the oldest ledger out of the retained size.
    pub(super) fn trim_if_outgrown(&mut self, turn: &Turn<Self>, added: u64) {
        let Some(limit @ 1..) = self.retention.bytes() else { return };
        if self.core.counters.ledgers.get() <= 1 {
            return;
        }

        let spans = self.core.spans.lock();
        let later_bytes = spans.bytes() - spans.first().bytes();
        drop(spans);

        if later_bytes >= limit && later_bytes.saturating_sub(added) < limit {
            self.request_trim(turn);
        }
    }

    /// Returns the number of ledgers to trim, or `None` if there are none.
    ///
    /// Advances `trim_offset`, so that no cursor can start in those ledgers.
    pub(super) fn begin_trim(&mut self, turn: &Turn<Self>) -> Option<usize> {
        self.is_trim_queued = false;
        let mut timer = self.retention_timer.take();
        self.cancel_timer(&mut timer);

        let now = self.wall_millis();
        self.previous_trim_offset = self.core.cursors.lock().trim_offset;
        // Publish `trim_at` before reading the cursor positions, so that no concurrent ack is missed.
        self.update_gauges_and_trim_at();

        // Nothing is trimmed until the rescued entries are released.
        if self.metadata_writer.record.rescued.is_some() {
            self.persist_cursors_blocking_trim(turn);
            if self.are_rescued_consumed() {
                self.metadata_writer.queued_ops.push_back(MetadataOp::ReleaseRescued(Done::new(|_| ())));
            }
            return None;
        }

        let mut cursors = self.core.cursors.lock();
        let slowest = cursors.min_first_needed();
        let slowest_reader = cursors.non_retaining().map(|cursor| cursor.ack_state.first_unacked()).min();
        let retention = self.retention.in_effect(&self.factory, &cursors);
        let spans = self.core.spans.lock();

        // Without cursors, only the retention protects entries. A cursor may start after `confirmed`.
        let first_needed = slowest.unwrap_or(i64::MAX).min(self.confirmed);
        let plan = self.find_trimmable(&spans, retention, first_needed, slowest_reader, now);
        if plan.count > 0 {
            let end = spans.iter().nth(plan.count - 1).map_or(0, |span| span.end());
            // Never move back: an earlier commit of unknown outcome may still trim more ledgers.
            cursors.trim_offset = cursors.trim_offset.max(end);
        }
        drop((spans, cursors));

        if !retention.awaits_consumer() {
            // A cursor that does not retain its entries counts as having consumed them.
            self.roll_if_consumed(slowest.or(slowest_reader.map(|_| i64::MAX)));
        }
        self.persist_cursors_blocking_trim(turn);

        if let Some(delay) = plan.retained_for {
            self.set_retention_timer(turn, delay.min(MAX_RETENTION_WAIT));
        }
        (plan.count > 0).then_some(plan.count)
    }

    /// Returns the start of the first ledger that would remain after a trim, if there were no cursors.
    pub(crate) fn retention_start(&mut self) -> Position {
        let retention = self.retention.in_effect(&self.factory, &self.core.cursors.lock());
        if retention.awaits_consumer() || self.metadata_writer.record.rescued.is_some() {
            return Position::EARLIEST;
        }

        // The grace after an open is left out, because the managed ledger may be closed again before it ends.
        let exceptions = self.exceptions.take();
        let spans = self.core.spans.lock();
        let plan = self.find_trimmable(&spans, retention, self.confirmed, None, self.wall_millis());
        let first = spans.iter().nth(plan.count).expect("the last ledger is never trimmed");
        let start = first.position(first.base);
        drop(spans);

        self.exceptions = exceptions;
        start
    }

    /// Returns a plan to trim all ledgers before the first one that is needed by a cursor or retained.
    ///
    /// `slowest_reader` is the first unacknowledged offset of the cursors that do not retain their entries.
    fn find_trimmable(
        &self,
        spans: &LedgerSpans,
        retention: Retention,
        first_needed: i64,
        slowest_reader: Option<i64>,
        now: u64,
    ) -> TrimPlan {
        let mut remaining_bytes = spans.bytes();
        let limit = MAX_GARBAGE.saturating_sub(self.metadata_writer.record.garbage.len());
        let mut fallback_time = None;
        let mut plan = TrimPlan { count: 0, retained_for: None };
        let exceptions = self.exceptions.as_deref();
        let exempt_below = exceptions.map_or(i64::MIN, |exceptions| exceptions.exempt_below(retention));

        // Never trim the last ledger, which receives appends or holds the termination position.
        for span in spans.iter().take(spans.len() - 1).take(limit) {
            if span.end() > first_needed {
                break;
            }

            remaining_bytes = remaining_bytes.saturating_sub(span.bytes());
            let closed_at = match span.closed_at() {
                time if time <= now => {
                    fallback_time = None;
                    time
                }
                // The close time is in the future, so the clock was ahead when it was recorded.
                _ => *fallback_time.get_or_insert_with(|| next_valid_close_time(spans, span.ledger, now)),
            };

            let age = Duration::from_millis(now.saturating_sub(closed_at));
            let exceeds_size = retention.bytes().is_some_and(|max_bytes| remaining_bytes >= max_bytes);
            let retained_for = retention.time().map(|max_age| max_age.saturating_sub(age));
            let is_truncated = span.ledger < exempt_below;
            if !is_truncated && !exceeds_size && retained_for.is_none_or(|time| !time.is_zero()) {
                // Stop even if a later ledger has expired, because the log must have no gaps.
                plan.retained_for = retained_for;
                break;
            }

            if !is_truncated
                && let Some(grace) = exceptions.and_then(|exceptions| exceptions.reopen_grace.as_ref())
                && let Some(remaining) = grace.remaining(span.ledger, self.now())
            {
                plan.retained_for = Some(remaining);
                break;
            }

            // Close times can be in the future, and must not extend the wait.
            let is_recent = span.closed_at() <= now && age < READER_GRACE;
            if is_recent && slowest_reader.is_some_and(|reader| reader < span.end()) {
                plan.retained_for = READER_GRACE.checked_sub(age);
                break;
            }

            plan.count += 1;
        }
        plan
    }

    /// Deletes the trimmed ledgers if the commit succeeded, or schedules a retry if it failed.
    pub(super) fn finish_trim(&mut self, turn: &Turn<Self>, result: Result<(), CommitFailure>) {
        if let Err(failure) = result {
            self.core.counters.failed_trims.add(1);
            if failure.is_definite {
                // Roll back to match the stored list. Cursors created in the meantime keep their positions.
                self.core.cursors.lock().trim_offset = self.previous_trim_offset;
            }
            // After an unknown outcome the commit may still be applied, so `trim_offset` stays advanced.
            return self.schedule_trim_retry(turn);
        }

        let first =
            self.metadata_writer.record.ledgers.iter().next().map_or(i64::MIN, |listed| listed.ledger);
        let mut spans = self.core.spans.lock();
        let count = spans.iter().take_while(|span| span.ledger < first).count();
        let removed = spans.remove_oldest(count);
        let retained_from = spans.first().base;
        drop(spans);

        self.skip_trimmed(retained_from);
        self.core.counters.trimmed_ledgers.add(removed.len() as u64);
        for span in removed {
            if let Some(cache) = self.core.cache_slot.get() {
                let _removed = cache.invalidate_all(span.ledger);
            }
            // Delete only after the commit, because a reader of the previous list may need the ledger.
            delete_ledger(&self.core, self.metadata_writer.record.epoch, span.ledger);
        }

        self.update_gauges_and_trim_at();
        // More ledgers may have become trimmable during the commit.
        self.request_trim(turn);
    }

    /// Moves the cursors that do not retain their entries to the offset `end`, if they are before it.
    ///
    /// This precedes the deletion of the earlier ledgers, so a read that fails for it continues after them.
    fn skip_trimmed(&self, end: i64) {
        let readers: Vec<_> = self.core.cursors.lock().non_retaining().cloned().collect();
        for_each_contained(readers, |cursor| cursor.skip_trimmed(end));
    }

    pub(super) fn schedule_trim_retry(&mut self, turn: &Turn<Self>) {
        self.set_retention_timer(turn, RETRY_DELAY);
    }

    fn set_retention_timer(&mut self, turn: &Turn<Self>, delay: Duration) {
        let mut timer = self.retention_timer.take();
        self.cancel_timer(&mut timer);
        self.retention_timer = self.set_timer(turn, delay, |writer, turn| {
            writer.retention_timer = None;
            writer.request_trim(turn);
        });
    }

    /// Updates the size gauges and `trim_at`, the offset at which an acknowledging cursor requests a trim.
    pub(crate) fn update_gauges_and_trim_at(&self) {
        let spans = self.core.spans.lock();
        let counters = &self.core.counters;
        counters.ledgers.set(spans.len() as u64);
        counters.entries.set((self.confirmed - spans.first().base).cast_unsigned());
        counters.bytes.set(spans.bytes());

        let rescued_end = self.rescued_end(&spans);
        counters.rescued_entries.set(rescued_end.map_or(0, |end| (end - spans.first().base).cast_unsigned()));

        let first_end = if spans.len() > 1 {
            Some(spans.first().end())
        } else {
            self.reclaim.as_ref().and_then(|reclaim| reclaim.roll_at)
        };
        let first_end = rescued_end.or(first_end).unwrap_or(i64::MAX);
        drop(spans);

        // AcqRel: pairs with the read-modify-write after a cursor's ack. Either the cursor sees this offset,
        // or the writer's next scan of the cursors sees the ack.
        self.core.trim_at.swap(first_end, Ordering::AcqRel);
    }
}

/// Returns the first close time after `ledger` that is not in the future, or `now` if there is none.
fn next_valid_close_time(spans: &LedgerSpans, ledger: i64, now: u64) -> u64 {
    let later = spans.iter().skip_while(|span| span.ledger <= ledger);
    later.map(|span| span.closed_at()).find(|time| (1..=now).contains(time)).unwrap_or(now)
}

struct TrimPlan {
    count: usize,
    /// The remaining retention time of the first retained ledger, if a time limit applies to it.
    retained_for: Option<Duration>,
}
