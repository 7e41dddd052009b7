//! Opens the stored topics whose messages have passed their TTL or retention time, so that those are deleted.
//!
//! Space is freed one ledger at a time, so a topic is due when the close time of one of its ledgers, plus the
//! TTL or the retention time, has passed since the previous sweep. The topic then stays open until it is
//! unloaded as idle.
//!
//! A scan of all topics fills a [`Calendar`] with the nearest deadlines. Until those are used up, a sweep reads
//! only the topics that are due or that have been open, so closed topics cost nothing.
//!
//! Brokers that share their stores each scan all topics, and the ownership check lets one of them open each.
//! The others keep a due topic in mind until it has been dealt with, because they may become its owner.

mod calendar;

use std::collections::BTreeSet;
use std::time::Duration;

use folio_ledger::{LedgerOpenError, StoredLedger, ask, detach};
use folio_sync::time::Instant;

use self::calendar::Calendar;
use super::catalog::is_topic;
use super::{Broker, TopicChanges};
use crate::error::TopicError;
use crate::options::{TopicOptions, TopicPolicies};
use crate::topic::TopicState;
use crate::util::time::{millis, unix_millis};

/// The minimum time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The maximum time between two scans, which also find the changes that were not made through this broker.
const SCAN_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of names in the calendar.
const MAX_TRACKED_TOPICS: usize = 100_000;

#[derive(Default)]
pub(super) struct Sweep {
    is_running: bool,
    started_at: Option<Instant>,
    /// The wall-clock time up to which deadlines have been handled, in milliseconds since the Unix epoch.
    swept_until_ms: u64,
    /// The topics that were due, but were open or could not be opened.
    postponed: BTreeSet<String>,
    /// `None` if the next sweep must scan all topics.
    changes: Option<TopicChanges>,
    calendar: Calendar,
}

/// One sweep, while it selects the topics to open.
struct Selection {
    period_ms: (u64, u64),
    postponed: BTreeSet<String>,
    calendar: Calendar,
    /// Each selected topic, and whether it has any deadline in the past.
    due: Vec<(String, bool)>,
}

impl Sweep {
    /// Makes the next sweep consider all past deadlines, which new options may have moved.
    pub(super) fn restart(&mut self) {
        self.swept_until_ms = 0;
        self.changes = None;
    }
}

/// Returns the topic's TTL and retention time in milliseconds, where they apply.
fn expiry_periods(stored: &StoredLedger, defaults: &TopicOptions) -> Vec<u64> {
    let options = TopicPolicies::stored(&stored.name, &stored.properties).apply_to(defaults);
    let is_retained = |time: &Duration| !time.is_zero() && options.ledger.retention_bytes != Some(0);
    let periods = [options.message_ttl, options.ledger.retention_time.filter(is_retained)];
    periods.into_iter().flatten().map(millis).collect()
}

/// Returns the topic's first deadline after `from_ms`.
fn next_deadline(stored: &StoredLedger, periods: &[u64], from_ms: u64) -> Option<u64> {
    let deadlines =
        |period| stored.closed_at_ms.iter().map(move |closed_at| closed_at.saturating_add(period));
    periods.iter().copied().flat_map(deadlines).filter(|&deadline| deadline > from_ms).min()
}

impl Broker {
    /// Starts a sweep in the background if the broker does housekeeping and the last one is old enough.
    pub(super) fn sweep_if_due(&self) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        let (now, now_ms) = (self.clock().now(), unix_millis(self.clock()));
        let mut sweep = housekeeping.sweep.lock();
        if sweep.is_running
            || sweep.started_at.is_some_and(|started_at| now.since(started_at) < SWEEP_INTERVAL)
        {
            return;
        }
        (sweep.is_running, sweep.started_at) = (true, Some(now));
        let from_ms = std::mem::replace(&mut sweep.swept_until_ms, now_ms);
        let mut selection = Selection {
            period_ms: (from_ms, now_ms),
            postponed: std::mem::take(&mut sweep.postponed),
            calendar: std::mem::take(&mut sweep.calendar),
            due: Vec::new(),
        };
        let opened = self.recently_open_topics(&mut sweep);
        drop(sweep);

        let broker = self.clone();
        detach(async move {
            let result = match broker.select_due(&mut selection, opened).await {
                Ok(()) => Ok(broker.maintain_due(selection.due).await),
                Err(error) => Err(error),
            };
            let Some(housekeeping) = &broker.0.housekeeping else { return };
            if let (Err(error), false) = (&result, broker.0.registry.lock().is_draining) {
                tracing::warn!(%error, "failed to list the topics for expiry");
            }
            let mut sweep = housekeeping.sweep.lock();
            sweep.is_running = false;
            sweep.calendar = selection.calendar;
            match result {
                Ok(postponed) => sweep.postponed = postponed,
                Err(_) => sweep.restart(),
            }
        });
    }

    /// Returns the topics that have been open since the last sweep, or `None` if any topic may have changed.
    fn recently_open_topics(&self, sweep: &mut Sweep) -> Option<BTreeSet<String>> {
        if self.ownership_check().is_some() {
            return None;
        }

        // In this order, a topic that closes between the two steps is in both results.
        let open = self.0.registry.lock().names("");
        let mut names = sweep.changes.get_or_insert_with(|| self.track_topics()).take()?;
        names.extend(open);
        Some(names)
    }

    /// Reads the topics that may be due: the `opened` ones and those in the calendar, or else all.
    async fn select_due(
        &self,
        selection: &mut Selection,
        opened: Option<BTreeSet<String>>,
    ) -> Result<(), LedgerOpenError> {
        let factory = &self.0.context.factory;
        let (from_ms, now_ms) = selection.period_ms;

        // If the clock has been set back, the calendar lacks deadlines that now lie in the future.
        let due = selection.calendar.take_due(now_ms).filter(|_| from_ms <= now_ms);
        let Some((mut names, due)) = opened.zip(due) else {
            // Catch up on the deadlines that the calendar may have lacked.
            selection.period_ms.0 = from_ms.min(selection.calendar.scanned_at_ms);
            selection.calendar =
                Calendar::new(now_ms, now_ms.saturating_add(millis(SCAN_INTERVAL)), MAX_TRACKED_TOPICS);
            return factory.visit_stored("", |stored| self.consider(selection, stored)).await;
        };

        names.extend(due);
        names.extend(selection.postponed.iter().cloned());
        for name in names {
            if let Some(stored) = factory.find(&name).await? {
                self.consider(selection, stored);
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
        let periods = expiry_periods(&stored, &self.topic_defaults(&stored.name).topic);
        let is_due_since =
            |from_ms| next_deadline(&stored, &periods, from_ms).is_some_and(|next| next <= now_ms);
        let is_overdue = is_due_since(1);
        let is_postponed = selection.postponed.contains(&stored.name);

        // After a crash, the age of the last ledger's messages is unknown until the topic is opened.
        let has_unknown_deadline = stored.has_open_ledger && !periods.is_empty();
        let is_wanted = if self.ownership_check().is_some() {
            // Another broker can crash at any time, and so leave a ledger open.
            has_unknown_deadline || is_overdue && is_postponed
        } else {
            if let Some(deadline) = next_deadline(&stored, &periods, now_ms) {
                selection.calendar.insert(deadline, &stored.name);
            }
            has_unknown_deadline && from_ms == 0 || is_postponed
        };

        if is_wanted || is_due_since(from_ms) {
            selection.due.push((stored.name, is_overdue));
        }
    }

    /// Opens and maintains the due topics, one at a time. Returns those that must be considered again.
    async fn maintain_due(&self, due: Vec<(String, bool)>) -> BTreeSet<String> {
        let mut remaining = BTreeSet::new();
        for (name, is_overdue) in due {
            if self.0.registry.lock().contains(&name) {
                // The topic may be unloaded before its maintenance has caught up.
                if is_overdue {
                    remaining.insert(name);
                }
                continue;
            }

            match ask(|done| self.get_topic(&name, false, done)).await {
                Ok(topic) => TopicState::run_maintenance(&topic.0),
                Err(TopicError::Shut) => break,
                Err(_) => drop(remaining.insert(name)),
            }
        }
        remaining
    }
}
