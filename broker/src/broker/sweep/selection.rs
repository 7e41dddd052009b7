//! Reads the records of stored topics, to find those that are due.

use std::collections::{BTreeSet, VecDeque};

use folio_ledger::{LedgerOpenError, StoredLedger};
use folio_sync::Mutex;

use super::calendar::Calendar;
use super::{DueTopic, SCAN_INTERVAL};
use crate::broker::Broker;
use crate::broker::catalog::is_topic;
use crate::util::time::millis;

/// The maximum number of names in the calendar, and in the queue of due topics.
const MAX_TRACKED_TOPICS: usize = 100_000;
/// With a memory budget, the calendar and the queue each have one name for this many bytes of it.
const BUDGET_BYTES_PER_TOPIC: u64 = 4 << 10;

/// The topics that a sweep reads.
pub(super) enum Candidates {
    All,
    /// The topics that have been open since the last sweep, and those that the calendar names.
    Opened(BTreeSet<String>),
    /// The topics from this name on, as far as the queue has room for them.
    From(String),
}

/// The part of a sweep that did not fit in the queue of due topics.
pub(super) struct Remainder {
    pub(super) first_name: String,
    pub(super) period_ms: (u64, u64),
}

/// One sweep, while it selects the topics to open.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) period_ms: (u64, u64),
    /// The number of stored names, if they have been listed.
    pub(super) listed_names: Option<u32>,
    pub(super) postponed: BTreeSet<String>,
    pub(super) calendar: Calendar,
    pub(super) due: VecDeque<DueTopic>,
    pub(super) remainder: Option<Remainder>,
    /// The names under which no topic was found. Their deletion may be unfinished.
    pub(super) absent: BTreeSet<String>,
}

impl Broker {
    fn max_tracked_topics(&self) -> usize {
        let budget = self.0.context.memory.as_ref().map_or(u64::MAX, |memory| memory.budget());
        usize::try_from(budget / BUDGET_BYTES_PER_TOPIC).unwrap_or(usize::MAX).clamp(1, MAX_TRACKED_TOPICS)
    }

    /// Reads the topics that may be due.
    pub(super) async fn select_due(
        &self,
        selection: &mut Selection,
        candidates: Candidates,
    ) -> Result<(), LedgerOpenError> {
        let opened = match candidates {
            Candidates::All => None,
            Candidates::Opened(names) => Some(names),
            Candidates::From(first_name) => return self.scan_from(selection, &first_name).await,
        };
        let factory = &self.0.context.factory;
        let (from_ms, now_ms) = selection.period_ms;

        // If the clock has been set back, the calendar lacks deadlines that now lie in the future.
        let due = selection.calendar.take_due(now_ms).filter(|_| from_ms <= now_ms);
        let Some((mut names, due)) = opened.zip(due) else {
            // Catch up on the deadlines that the calendar may have lacked.
            selection.period_ms.0 = from_ms.min(selection.calendar.scanned_at_ms);
            selection.calendar = Calendar::new(
                now_ms,
                now_ms.saturating_add(millis(SCAN_INTERVAL)),
                self.max_tracked_topics(),
            );
            return self.scan(selection).await;
        };

        names.extend(due);
        names.extend(selection.postponed.iter().cloned());
        for name in names.into_iter().filter(|name| self.is_assigned(name)) {
            if let Some(stored) = factory.find(&name).await? {
                self.consider(selection, stored);
            } else {
                selection.absent.insert(name);
            }
        }
        Ok(())
    }

    /// Considers all topics that are assigned to this broker.
    async fn scan(&self, selection: &mut Selection) -> Result<(), LedgerOpenError> {
        let mut listed_names = 0_u32;
        let absent = Mutex::new(BTreeSet::new());
        let is_wanted = |name: &str| {
            listed_names = listed_names.saturating_add(1);
            let is_assigned = self.is_assigned(name);
            if is_assigned {
                absent.lock().insert(name.to_owned());
            }
            is_assigned
        };
        let visit = |stored: StoredLedger| {
            absent.lock().remove(&stored.name);
            self.consider(selection, stored);
        };
        self.0.context.factory.visit_selected("", is_wanted, visit).await?;

        selection.listed_names = Some(listed_names);
        selection.absent = std::mem::take(&mut *absent.lock());
        Ok(())
    }

    /// Considers the assigned topics from `first_name` on, until the queue is full.
    async fn scan_from(&self, selection: &mut Selection, first_name: &str) -> Result<(), LedgerOpenError> {
        /// The number of names that are listed at once.
        const PAGE_NAMES: usize = 1_024;

        let factory = &self.0.context.factory;
        let mut next = Some(first_name.to_owned());
        while let Some(from) = next.take().filter(|_| selection.remainder.is_none()) {
            let mut names = factory.names_from(&from, PAGE_NAMES).await?;
            if names.len() == PAGE_NAMES {
                next = names.pop();
            }

            for name in names.iter().filter(|name| self.is_assigned(name)) {
                if let Some(stored) = factory.find(name).await? {
                    self.consider(selection, stored);
                }
            }
        }
        Ok(())
    }

    /// Selects a topic if it is due, and enters its next deadline in the calendar.
    fn consider(&self, selection: &mut Selection, stored: StoredLedger) {
        if !is_topic(&stored.name) {
            return;
        }
        let (from_ms, now_ms) = selection.period_ms;
        // The cursors are read only once the topic is due.
        let limits = self.limits_of(&stored, true);
        let is_due_since =
            |from_ms| limits.next_deadline(&stored, from_ms).is_some_and(|next| next <= now_ms);
        let is_overdue = is_due_since(1);
        let is_postponed = selection.postponed.contains(&stored.name);

        // After a crash, the age of the last ledger's messages is unknown until the topic is opened.
        let has_unknown_deadline = stored.has_open_ledger && limits.has_deadlines();
        let is_wanted = if self.shares_all_topics() {
            // Another broker can crash at any time, and so leave a ledger open.
            has_unknown_deadline || is_overdue && is_postponed
        } else {
            if let Some(deadline) = limits.next_deadline(&stored, now_ms) {
                selection.calendar.insert(deadline, &stored.name);
            }
            has_unknown_deadline && from_ms == 0 || is_postponed
        };

        if !is_wanted && !is_due_since(from_ms) {
            return;
        }

        // The remainder would not find a postponed topic again. Topics are considered in the order of their names.
        if is_postponed || selection.due.len() < self.max_tracked_topics() {
            selection.due.push_back(DueTopic { name: stored.name, is_overdue });
        } else if selection.remainder.is_none() {
            selection.remainder = Some(Remainder { first_name: stored.name, period_ms: selection.period_ms });
        }
    }
}
