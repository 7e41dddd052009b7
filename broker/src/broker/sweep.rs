//! Opens the stored topics whose messages have passed their TTL or retention time, so that those are deleted.
//!
//! A quota that evicts by age counts as a TTL here.
//!
//! Space is freed one ledger at a time, so a topic is due when the close time of one of its ledgers, plus the
//! TTL or the retention time, has passed since the previous sweep. After a start, after a change of policies and
//! once a day, all past deadlines count, so nearly every topic can be due at once. A due topic is therefore skipped
//! if its cursors show that nothing would expire or be trimmed, and each maintenance run opens a limited number.
//! An opened topic stays open until it is unloaded as idle.
//!
//! A scan of all topics fills a [`Calendar`] with the nearest deadlines. Until those are used up, a sweep reads
//! only the topics that are due or that have been open, so closed topics cost nothing.
//!
//! Brokers that share their stores each scan the topics that are assigned to them, and again when the assignment
//! changes. Without an assignment, each scans all topics in every sweep, and the ownership check lets one of them open
//! each. The others keep a due topic in mind until it has been dealt with, because they may become its owner.

mod calendar;
mod limits;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use folio_ledger::{LedgerOpenError, StoredLedger, ask, detach};
use folio_sync::time::Instant;

use self::calendar::Calendar;
use self::limits::Limits;
use super::catalog::is_topic;
use super::{Broker, TopicChanges};
use crate::error::TopicError;
use crate::topic::TopicState;
use crate::util::time::{millis, unix_millis};

/// The minimum time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The maximum time between two scans, which also find the changes that were not made through this broker.
const SCAN_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// With an assignment, the time between two scans for each stored name, because every broker lists all names.
const SCAN_TIME_PER_NAME: Duration = Duration::from_millis(10);
/// The maximum number of names in the calendar.
const MAX_TRACKED_TOPICS: usize = 100_000;
/// The number of due topics that one maintenance run reads, which bounds how long it delays other timers.
const MAX_CHECKS_PER_RUN: usize = 10_000;
/// The number of topics that one maintenance run opens, which bounds their memory until they are unloaded.
const MAX_OPENS_PER_RUN: usize = 1_000;

#[derive(Default)]
pub(super) struct Sweep {
    is_running: bool,
    started_at: Option<Instant>,
    /// The wall-clock time up to which deadlines have been handled, in milliseconds since the Unix epoch.
    swept_until_ms: u64,
    /// When the last sweep that considered all past deadlines started.
    restarted_at: Option<Instant>,
    /// Whether another such sweep is needed.
    must_restart: bool,
    /// The generation of the assignment at the last sweep.
    generation: Option<u64>,
    /// The number of names that the last scan has listed.
    listed_names: u32,
    /// The topics that were due, but were open or could not be opened.
    postponed: BTreeSet<String>,
    /// `None` if the next sweep must scan all topics.
    changes: Option<TopicChanges>,
    calendar: Calendar,
    /// The topics that the current sweep has yet to check. The next sweep waits for them.
    due: VecDeque<DueTopic>,
}

struct DueTopic {
    name: String,
    /// Whether the topic has any deadline in the past.
    is_overdue: bool,
}

/// One sweep, while it selects the topics to open.
struct Selection {
    period_ms: (u64, u64),
    /// The number of stored names, if they have been listed.
    listed_names: Option<u32>,
    postponed: BTreeSet<String>,
    calendar: Calendar,
    due: VecDeque<DueTopic>,
}

impl Sweep {
    /// Makes a sweep consider all past deadlines, which new options may have moved.
    pub(super) fn restart(&mut self) {
        self.must_restart = true;
    }

    /// Prepares the next sweep to scan all topics, if that is needed. `generation` is that of the assignment, if any.
    fn restart_if_due(&mut self, generation: Option<u64>, now: Instant) {
        let age = self.restarted_at.map_or(Duration::MAX, |restarted_at| now.since(restarted_at));
        let is_reassigned = std::mem::replace(&mut self.generation, generation) != generation;
        // A topic that is consumed after its deadline can be unloaded before it has been trimmed.
        self.must_restart |= is_reassigned || age >= SCAN_INTERVAL;

        let is_too_soon = generation.is_some() && age < SCAN_TIME_PER_NAME * self.listed_names;
        if self.must_restart && !is_too_soon {
            self.must_restart = false;
            self.restarted_at = Some(now);
            self.swept_until_ms = 0;
            self.changes = None;
        }
    }
}

impl Broker {
    /// Continues the current sweep in the background, or starts another if the last one is old enough.
    ///
    /// Does nothing unless the broker does housekeeping.
    pub(super) fn sweep_if_due(&self) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        let now = self.clock().now();
        let now_ms = unix_millis(self.clock());
        let generation = self.assignment().map(|assignment| (assignment.generation)());

        let mut sweep = housekeeping.sweep.lock();
        let is_recent = sweep.started_at.is_some_and(|started_at| now.since(started_at) < SWEEP_INTERVAL);
        if sweep.is_running || sweep.due.is_empty() && is_recent {
            return;
        }
        sweep.is_running = true;

        let broker = self.clone();
        if !sweep.due.is_empty() {
            drop(sweep);
            return detach(async move { broker.maintain_due().await });
        }

        sweep.restart_if_due(generation, now);
        sweep.started_at = Some(now);
        let from_ms = std::mem::replace(&mut sweep.swept_until_ms, now_ms);
        let selection = Selection {
            period_ms: (from_ms, now_ms),
            listed_names: None,
            postponed: std::mem::take(&mut sweep.postponed),
            calendar: std::mem::take(&mut sweep.calendar),
            due: VecDeque::new(),
        };
        let opened = self.recently_open_topics(&mut sweep);
        drop(sweep);

        detach(async move {
            broker.begin_sweep(selection, opened).await;
            broker.maintain_due().await;
        });
    }

    /// Fills the queue of due topics. If that fails, the next sweep scans all topics.
    async fn begin_sweep(&self, mut selection: Selection, opened: Option<BTreeSet<String>>) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        if let Err(error) = self.select_due(&mut selection, opened).await {
            if !self.0.registry.lock().is_draining {
                tracing::warn!(%error, "failed to list the topics for expiry");
            }
            return housekeeping.sweep.lock().restart();
        }

        let mut sweep = housekeeping.sweep.lock();
        sweep.calendar = selection.calendar;
        sweep.due = selection.due;
        sweep.listed_names = selection.listed_names.unwrap_or(sweep.listed_names);
    }

    /// Returns the topics that have been open since the last sweep, or `None` if any topic may have changed.
    fn recently_open_topics(&self, sweep: &mut Sweep) -> Option<BTreeSet<String>> {
        if self.shares_all_topics() {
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
            return self.scan(selection).await;
        };

        names.extend(due);
        names.extend(selection.postponed.iter().cloned());
        for name in names.into_iter().filter(|name| self.is_assigned(name)) {
            if let Some(stored) = factory.find(&name).await? {
                self.consider(selection, stored);
            }
        }
        Ok(())
    }

    /// Considers all topics that are assigned to this broker.
    async fn scan(&self, selection: &mut Selection) -> Result<(), LedgerOpenError> {
        let mut listed_names = 0_u32;
        let is_wanted = |name: &str| {
            listed_names = listed_names.saturating_add(1);
            self.is_assigned(name)
        };
        let factory = &self.0.context.factory;
        factory.visit_selected("", is_wanted, |stored| self.consider(selection, stored)).await?;

        selection.listed_names = Some(listed_names);
        Ok(())
    }

    /// Selects a topic if it is due, and enters its next deadline in the calendar.
    fn consider(&self, selection: &mut Selection, stored: StoredLedger) {
        if !is_topic(&stored.name) {
            return;
        }
        let (from_ms, now_ms) = selection.period_ms;
        let limits = self.limits_of(&stored);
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

        if is_wanted || is_due_since(from_ms) {
            selection.due.push_back(DueTopic { name: stored.name, is_overdue });
        }
    }

    fn limits_of(&self, stored: &StoredLedger) -> Limits {
        Limits::of(stored, &self.topic_defaults(&stored.name))
    }

    /// Opens and maintains the next due topics, one at a time, and then ends the run.
    async fn maintain_due(&self) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        let mut due = std::mem::take(&mut housekeeping.sweep.lock().due);
        let mut postponed = Vec::new();
        let mut opened_count = 0;

        for _ in 0..MAX_CHECKS_PER_RUN {
            let Some(DueTopic { name, is_overdue }) = due.pop_front() else { break };
            if self.0.registry.lock().contains(&name) {
                // The topic may be unloaded before its maintenance has caught up.
                if is_overdue {
                    postponed.push(name);
                }
                continue;
            }
            if is_overdue && self.has_nothing_to_free(&name).await {
                continue;
            }

            match ask(|done| self.get_topic(&name, false, done)).await {
                Ok(topic) => {
                    TopicState::run_maintenance(&topic.0);
                    opened_count += 1;
                }
                Err(TopicError::Shut) => due.clear(),
                Err(_) => postponed.push(name),
            }
            if opened_count == MAX_OPENS_PER_RUN {
                break;
            }
        }

        due.shrink_to_fit();
        let mut sweep = housekeeping.sweep.lock();
        sweep.due = due;
        sweep.postponed.extend(postponed);
        sweep.is_running = false;
    }

    /// Returns `true` if the metadata of a closed topic shows that nothing would expire or be trimmed.
    async fn has_nothing_to_free(&self, name: &str) -> bool {
        let Ok(Some(stored)) = self.0.context.factory.find(name).await else { return false };
        if stored.has_open_ledger || stored.error.is_some() {
            return false;
        }

        let Ok(Some(topic)) = self.stored_topic(name).await else { return false };
        !self.limits_of(&stored).may_free(&stored, &topic, unix_millis(self.clock()))
    }
}
