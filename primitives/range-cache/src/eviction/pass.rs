//! One pass of an eviction queue, which sweeps the pages of its caches from the front.

use folio_sync::time::Instant;

use super::sweep::{ANY_TIME, Due, PassTimes};
use super::{EvictError, Evicted, Shared};
use crate::core::Removed;
use crate::page::Reclaimed;

/// The target of an eviction pass.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// Evict the entries with this time or an earlier one.
    Until(Instant),
    /// Evict until at least this much weight is freed.
    Weight(u64),
}

impl<V> Shared<V> {
    /// Runs one pass and returns what it evicted. Fails if another pass is in progress.
    pub(super) fn pass(&self, goal: Goal, now: Instant) -> Result<Evicted, EvictError> {
        let mut running = self.first_pass.try_lock().ok_or(EvictError::Busy)?;
        let times = PassTimes { now, first: *running.get_or_insert(now) };
        let pass = Some(times);
        self.budget.set_latest_pass(now);

        let mut due = match goal {
            Goal::Until(latest) => Due { latest, weight: u64::MAX, spared: None, pass },
            Goal::Weight(weight) => Due { latest: ANY_TIME, weight, spared: None, pass },
        };
        let mut evicted = Removed::default();

        for _round in 0..=self.budget.max_requeues() {
            // The pages that this round moves to the back belong to the next.
            let mut ranks = 0..self.budget.ranking.end();
            let mut has_requeued = false;

            while let Some((rank, key)) =
                self.budget.ranking.search(ranks.clone(), |rank, key| Some((rank, key)))
            {
                ranks.start = rank + 1;
                let Some(core) = self.core(key.cache) else { continue };
                let Some(page) = core.find_ranked(rank, key) else { continue };

                let mut left = Reclaimed::new();
                let mut victims = Reclaimed::new();
                let overhead = matches!(goal, Goal::Weight(_)).then(|| self.budget.charged_overhead());
                let swept = core.sweep(&page, due, &mut left, &mut victims);
                evicted.add(swept.evicted);
                has_requeued |= swept.has_requeued;

                if let Some(overhead) = overhead {
                    let freed_overhead = overhead.saturating_sub(self.budget.charged_overhead());
                    due.weight =
                        due.weight.saturating_sub(swept.evicted.weight).saturating_sub(freed_overhead);
                }

                // An old page whose old entries were removed says nothing about the age of the pages behind it.
                let is_too_young = swept.is_too_young
                    && (times.resolve(key.time) > due.latest
                        || page.written() == page.page.list_present(u64::MAX));
                let is_finished = is_too_young || due.weight == 0;

                if swept.is_cut_short && !is_finished {
                    // Another thread has removed victims first, so more of this page must go.
                    ranks.start = rank;
                } else if swept.has_requeued || !(is_too_young || swept.is_cut_short) {
                    core.pass_over(&page, rank);
                }

                if is_finished {
                    drop(running);
                    return Ok(evicted.into());
                }

                // Destructors may evict, or block indefinitely.
                if !(left.is_empty() && victims.is_empty()) {
                    drop(running);
                    left.clear();
                    victims.clear();
                    let Some(again) = self.first_pass.try_lock() else { return Ok(evicted.into()) };
                    running = again;
                }
            }

            if !has_requeued {
                break;
            }
        }
        Ok(evicted.into())
    }
}
