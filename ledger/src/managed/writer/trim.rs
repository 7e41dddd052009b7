//! Trimming: ledgers that no cursor needs, and that are not to be kept, go from the front.

use std::time::Duration;

use folio_sync::atomic::Ordering;
use folio_turn::Turn;

use super::LedgerWriter;
use super::commit::CommitFailure;
use super::delete::{MAX_GARBAGE, delete_ledger};
use super::metadata_op::MetadataOp;
use crate::done::Done;
use crate::managed::span::LedgerSpans;

/// How long after a trim that failed it is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(10);

impl<T: Send + 'static> LedgerWriter<T> {
    /// Looks whether something can go, after the changes that are on their way.
    pub(crate) fn request_trim(&mut self, turn: &Turn<Self>) {
        // Cursors that go on deleting do not hold up a close: the next owner looks again.
        if self.accepts_changes() && !self.is_trim_queued {
            self.is_trim_queued = true;
            self.enqueue_metadata_op(turn, MetadataOp::Trim);
        }
    }

    /// How many ledgers go now, if any: from then on no cursor begins in them.
    pub(super) fn begin_trim(&mut self, turn: &Turn<Self>) -> Option<usize> {
        self.is_trim_queued = false;
        let mut alarm = self.retention_timer.take();
        self.cancel_timer(&mut alarm);
        let now = self.wall_millis();
        // Before it is looked how far cursors are.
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
        // Without a cursor all that is confirmed may go. A cursor may begin beyond it.
        let needed = slowest.unwrap_or(i64::MAX).min(self.confirmed);
        let plan = self.find_trimmable(&segments, needed, now);
        if plan.count > 0 {
            self.previous_trim_offset = cursors.trim_offset;
            let end = segments.iter().nth(plan.count - 1).map_or(0, |segment| segment.end());
            // A list that has left out more may still be written.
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

    /// Which ledgers go: the first ones, up to the first that is needed or kept.
    fn find_trimmable(&self, segments: &LedgerSpans, needed: i64, now: u64) -> TrimPlan {
        let mut left = segments.bytes();
        let limit = MAX_GARBAGE.saturating_sub(self.metadata_writer.record.garbage.len());
        let mut instead = None;
        let mut plan = TrimPlan { count: 0, retained_for: None };
        // The last one is where entries go, or where the end is.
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
                // The clock was ahead then.
                _ => *instead.get_or_insert_with(|| next_valid_close_time(segments, segment.ledger, now)),
            };
            let age = Duration::from_millis(now.saturating_sub(closed_at));
            let is_too_much = self.options.retention_bytes.is_some_and(|most| left >= most);
            let kept_for = self.options.retention_time.map(|most| most.saturating_sub(age));
            if !is_too_much && kept_for.is_none_or(|left| !left.is_zero()) {
                // One that is kept ends it, though a later one might go: there are no holes.
                plan.retained_for = kept_for;
                break;
            }
            plan.count += 1;
        }
        plan
    }

    /// The list is without the ledgers that were to go, or is not.
    pub(super) fn finish_trim(&mut self, turn: &Turn<Self>, result: Result<(), CommitFailure>) {
        if let Err(not) = result {
            self.core.counters.failed_trims.add(1);
            if not.is_definite {
                // Memory is as the list is. A cursor that has begun behind them meanwhile stays there.
                self.core.cursors.lock().trim_offset = self.previous_trim_offset;
            }
            // Otherwise a list without them may come yet: no cursor begins in them until they are tried again.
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
            // Only now: who read the list before may still have read them.
            delete_ledger(&self.core, self.metadata_writer.record.epoch, segment.ledger);
        }
        self.update_gauges_and_trim_at();
        // What was let go meanwhile.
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

    /// Notes what there is, and where a cursor lets the next ledger go.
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
        // AcqRel: whoever came that far and has not seen this is seen by who looks at the cursors now; pairs with the same of a cursor's deletion.
        self.core.trim_at.swap(first_end, Ordering::AcqRel);
    }
}

/// When the first ledger behind this one was closed whose time has come; now if there is none.
fn next_valid_close_time(segments: &LedgerSpans, ledger: i64, now: u64) -> u64 {
    let behind = segments.iter().skip_while(|segment| segment.ledger <= ledger);
    behind.map(|segment| segment.closed_at()).find(|at| (1..=now).contains(at)).unwrap_or(now)
}

struct TrimPlan {
    count: usize,
    /// How long the next one is kept, if time is what keeps it.
    retained_for: Option<Duration>,
}
