//! Opens the stored topics whose messages have passed their TTL or retention, so that those are deleted.
//!
//! A quota that evicts by age counts as a TTL here. The sweep also finishes the deletions that were interrupted.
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
mod held;
mod limits;
mod selection;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use folio_ledger::unstable::default_retention;
use folio_ledger::{StoredLedger, ask, detach};
use folio_sync::time::Instant;

use self::calendar::Calendar;
use self::held::HeldTopics;
use self::limits::Limits;
use self::selection::{Candidates, Remainder, Selection};
use super::{Broker, TopicChanges};
use crate::error::TopicError;
use crate::topic::TopicState;
use crate::util::time::unix_millis;

/// The minimum time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);
/// The time for which a store counts as full after it has refused a write. It includes a maintenance run.
const FULL_TIME: Duration = Duration::from_secs(90);
/// The maximum time between two scans, which also find the changes that were not made through this broker.
const SCAN_INTERVAL: Duration = Duration::from_hours(24);
/// With an assignment, the time between two scans for each stored name, because every broker lists all names.
const SCAN_TIME_PER_NAME: Duration = Duration::from_millis(10);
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
    /// The topics that the current sweep reads again once `due` is empty, because they did not fit in it.
    remainder: Option<Remainder>,
    held: HeldTopics,
}

struct DueTopic {
    name: String,
    /// Whether the topic has any deadline in the past.
    is_overdue: bool,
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

        let must_yield = self.must_yield_retention();

        // A handle may be the last of its topic, so it is dropped outside the lock.
        let released = housekeeping.sweep.lock().held.take_due(now);
        drop(released);

        let mut sweep = housekeeping.sweep.lock();
        let is_recent = sweep.started_at.is_some_and(|started_at| now.since(started_at) < SWEEP_INTERVAL);
        let is_recent = is_recent && !must_yield;
        if sweep.is_running || sweep.due.is_empty() && sweep.remainder.is_none() && is_recent {
            return;
        }
        sweep.is_running = true;

        let broker = self.clone();
        if !sweep.due.is_empty() {
            drop(sweep);
            return detach(async move { broker.maintain_due().await });
        }

        let mut selection =
            Selection { calendar: std::mem::take(&mut sweep.calendar), ..Selection::default() };
        let candidates = if let Some(Remainder { first_name, period_ms }) = sweep.remainder.take() {
            selection.period_ms = period_ms;
            Candidates::From(first_name)
        } else {
            // A sweep for a full store has other deadlines than those before and after it.
            sweep.must_restart |= must_yield;
            sweep.restart_if_due(generation, now);
            sweep.must_restart |= must_yield;
            sweep.started_at = Some(now);
            selection.period_ms = (std::mem::replace(&mut sweep.swept_until_ms, now_ms), now_ms);
            selection.postponed = std::mem::take(&mut sweep.postponed);
            self.recently_open_topics(&mut sweep).map_or(Candidates::All, Candidates::Opened)
        };
        drop(sweep);

        detach(async move {
            broker.begin_sweep(selection, candidates).await;
            broker.maintain_due().await;
        });
    }

    /// Fills the queue of due topics. If that fails, the next sweep scans all topics.
    async fn begin_sweep(&self, mut selection: Selection, candidates: Candidates) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        if let Err(error) = self.select_due(&mut selection, candidates).await {
            if !self.0.registry.lock().is_draining {
                tracing::warn!(%error, "failed to list the topics for expiry");
            }
            return housekeeping.sweep.lock().restart();
        }

        let unfinished = self.finish_deletions(selection.absent).await;

        let mut sweep = housekeeping.sweep.lock();
        sweep.postponed.extend(unfinished);
        sweep.remainder = selection.remainder;
        sweep.calendar = selection.calendar;
        sweep.due = selection.due;
        sweep.listed_names = selection.listed_names.unwrap_or(sweep.listed_names);
    }

    /// Frees what an interrupted deletion has left of any of `names`. Returns the names to try again.
    async fn finish_deletions(&self, names: BTreeSet<String>) -> Vec<String> {
        let mut unfinished = Vec::new();
        for name in names {
            if self.0.registry.lock().contains(&name) {
                unfinished.push(name);
                continue;
            }

            match self.0.context.factory.finish_deletion(&name).await {
                Ok(true) => tracing::info!(topic = name, "finished an interrupted deletion"),
                Ok(false) => {}
                Err(_) if self.0.registry.lock().is_draining => break,
                Err(error) => {
                    tracing::warn!(topic = name, %error, "cannot finish an interrupted deletion");
                    unfinished.push(name);
                }
            }
        }
        unfinished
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

    /// Returns `true` if the store is full, and a server's default retention yields to that.
    ///
    /// Only open topics hear of a full store, so a sweep must then open the closed ones that have consumed ledgers.
    fn must_yield_retention(&self) -> bool {
        let factory = self.ledger_factory();
        default_retention(factory).is_some_and(|default| default.yields_to_full_store)
            && factory.last_full_at().is_some_and(|time| self.clock().now().since(time) < FULL_TIME)
    }

    /// Returns the limits of a topic. A server's default retention is among them only if it `has_consumer`.
    fn limits_of(&self, stored: &StoredLedger, has_consumer: bool) -> Limits {
        let unset = default_retention(self.ledger_factory()).map(|default| {
            if !has_consumer {
                (Duration::MAX, u64::MAX)
            } else if self.must_yield_retention() {
                (Duration::ZERO, default.bytes)
            } else {
                (default.time, default.bytes)
            }
        });
        Limits::of(stored, &self.topic_defaults(&stored.name), unset)
    }

    /// Opens and maintains the next due topics, one at a time, and then ends the run.
    async fn maintain_due(&self) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        let mut due = std::mem::take(&mut housekeeping.sweep.lock().due);
        let mut postponed = Vec::new();
        let mut opened_count = 0;

        for _ in 0..MAX_CHECKS_PER_RUN {
            if !self.may_hold_more(&housekeeping.sweep) {
                break;
            }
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
                    topic.0.release_compacted();
                    opened_count += 1;
                    self.hold_through_grace(&housekeeping.sweep, topic);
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
        let has_consumer = !topic.subscriptions.is_empty() || !topic.remotes.is_empty() || topic.is_compacted;
        !self.limits_of(&stored, has_consumer).may_free(&stored, &topic, unix_millis(self.clock()))
    }
}
