//! Trimming: ledgers that no cursor needs, and that are not to be kept, go from the front.

use std::time::Duration;

use folio_sync::atomic::Ordering;
use folio_turn::Turn;

use super::Owner;
use super::change::Change;
use super::commit::NotWritten;
use super::delete::{MAX_GARBAGE, delete_ledger};
use crate::done::Done;
use crate::managed::segment::Segments;

/// How long after a trim that failed it is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(10);

impl<T: Send + 'static> Owner<T> {
    /// Looks whether something can go, after the changes that are on their way.
    pub(crate) fn trim(&mut self, turn: &Turn<Self>) {
        // Cursors that go on deleting do not hold up a close: the next owner looks again.
        if self.takes_changes() && !self.trim_is_wanted {
            self.trim_is_wanted = true;
            self.change(turn, Change::Trim);
        }
    }

    /// How many ledgers go now, if any: from then on no cursor begins in them.
    pub(super) fn plan_trim(&mut self, turn: &Turn<Self>) -> Option<usize> {
        self.trim_is_wanted = false;
        let mut alarm = self.retention_alarm.take();
        self.cancel(&mut alarm);
        let now = self.wall();
        // Before it is looked how far cursors are.
        self.count_ledgers();
        if self.register.record.rescued.is_some() {
            self.write_what_holds(turn);
            if self.are_rescued_consumed() {
                self.register.changes.push_back(Change::ReleaseRescued(Done::new(|_| ())));
            }
            return None;
        }
        let mut cursors = self.core.cursors.lock();
        let slowest = cursors.slowest();
        let segments = self.core.segments.lock();
        // Without a cursor all that is confirmed may go. A cursor may begin beyond it.
        let needed = slowest.unwrap_or(i64::MAX).min(self.confirmed);
        let plan = self.expendable(&segments, needed, now);
        if plan.count > 0 {
            self.trimmed_before = cursors.trimmed;
            let end = segments.iter().nth(plan.count - 1).map_or(0, |segment| segment.end());
            // A list that has left out more may still be written.
            cursors.trimmed = cursors.trimmed.max(end);
        }
        drop((segments, cursors));
        self.roll_if_consumed(slowest);
        self.write_what_holds(turn);
        if let Some(wait) = plan.retained_for {
            self.set_retention_alarm(turn, wait);
        }
        (plan.count > 0).then_some(plan.count)
    }

    /// Which ledgers go: the first ones, up to the first that is needed or kept.
    fn expendable(&self, segments: &Segments, needed: i64, now: u64) -> Plan {
        let mut left = segments.bytes();
        let limit = MAX_GARBAGE.saturating_sub(self.register.record.garbage.len());
        let mut instead = None;
        let mut plan = Plan { count: 0, retained_for: None };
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
                _ => *instead.get_or_insert_with(|| closed_behind(segments, segment.ledger, now)),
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
    pub(super) fn trimmed(&mut self, turn: &Turn<Self>, result: Result<(), NotWritten>) {
        if let Err(not) = result {
            self.core.counts.failed_trims.add(1);
            if not.is_certain {
                // Memory is as the list is. A cursor that has begun behind them meanwhile stays there.
                self.core.cursors.lock().trimmed = self.trimmed_before;
            }
            // Otherwise a list without them may come yet: no cursor begins in them until they are tried again.
            return self.trim_later(turn);
        }
        let first = self.register.record.ledgers.iter().next().map_or(i64::MIN, |listed| listed.ledger);
        let mut segments = self.core.segments.lock();
        let count = segments.iter().take_while(|segment| segment.ledger < first).count();
        let gone = segments.take_first(count);
        drop(segments);
        self.core.counts.trimmed_ledgers.add(gone.len() as u64);
        for segment in gone {
            if let Some(entries) = self.core.entries.get() {
                let _removed = entries.invalidate_all(segment.ledger);
            }
            // Only now: who read the list before may still have read them.
            delete_ledger(&self.core, self.register.record.epoch, segment.ledger);
        }
        self.count_ledgers();
        // What was let go meanwhile.
        self.trim(turn);
    }

    pub(super) fn trim_later(&mut self, turn: &Turn<Self>) {
        self.set_retention_alarm(turn, TRY_AGAIN);
    }

    fn set_retention_alarm(&mut self, turn: &Turn<Self>, wait: Duration) {
        let mut alarm = self.retention_alarm.take();
        self.cancel(&mut alarm);
        self.retention_alarm = self.alarm(turn, wait, |owner, turn| {
            owner.retention_alarm = None;
            owner.trim(turn);
        });
    }

    /// Notes what there is, and where a cursor lets the next ledger go.
    pub(crate) fn count_ledgers(&self) {
        let segments = self.core.segments.lock();
        let counts = &self.core.counts;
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
            self.reclaim.as_ref().and_then(|reclaim| reclaim.at)
        };
        let first_end = rescued_end.or(first_end).unwrap_or(i64::MAX);
        drop(segments);
        // AcqRel: whoever came that far and has not seen this is seen by who looks at the cursors now; pairs with the same of a cursor's deletion.
        self.core.trim_at.swap(first_end, Ordering::AcqRel);
    }
}

/// When the first ledger behind this one was closed whose time has come; now if there is none.
fn closed_behind(segments: &Segments, ledger: i64, now: u64) -> u64 {
    let behind = segments.iter().skip_while(|segment| segment.ledger <= ledger);
    behind.map(|segment| segment.closed_at()).find(|at| (1..=now).contains(at)).unwrap_or(now)
}

struct Plan {
    count: usize,
    /// How long the next one is kept, if time is what keeps it.
    retained_for: Option<Duration>,
}
