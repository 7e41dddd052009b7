//! The broker's periodic work: maintaining open topics and unloading idle ones.

use std::time::Duration;

use folio_ledger::Done;
use folio_sync::time::Instant;

use super::Broker;
use crate::topic::{Topic, TopicState};
use crate::util::StdArc;
use crate::util::retry::schedule;

/// The interval between maintenance runs, unless idle topics are unloaded sooner than that.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);
const MIN_MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

/// A topic that nothing uses.
pub(super) struct IdleTopic {
    pub(super) topic: Topic,
    /// When it was first found idle, or `None` if that is now.
    pub(super) since: Option<Instant>,
    /// Whether it stays open for a first subscription, unless its memory is needed.
    pub(super) has_unretained_messages: bool,
}

impl Broker {
    /// Sets the maintenance timer, unless it is already set or the broker is shut down.
    pub(super) fn schedule_maintenance(&self) {
        let mut registry = self.0.registry.lock();
        if registry.is_maintenance_scheduled || registry.is_shut_down {
            return;
        }
        registry.is_maintenance_scheduled = true;
        drop(registry);
        let interval = self.unload_idle_after().unwrap_or(MAINTENANCE_INTERVAL);
        let interval = interval.clamp(MIN_MAINTENANCE_INTERVAL, MAINTENANCE_INTERVAL);
        let inner = StdArc::downgrade(&self.0);
        let timer = schedule(&*self.0.context.timers, interval, move || {
            if let Some(inner) = inner.upgrade() {
                Self(inner).run_maintenance();
            }
        });
        if timer.is_none() {
            // Try again when the next topic that needs maintenance is opened.
            self.0.registry.lock().is_maintenance_scheduled = false;
        }
    }

    fn unload_idle_after(&self) -> Option<Duration> {
        self.0.housekeeping.as_ref()?.unload_idle_after
    }

    /// Runs maintenance on every open topic, and schedules another run if one is needed.
    fn run_maintenance(&self) {
        self.0.registry.lock().is_maintenance_scheduled = false;
        if let Some(idle_limit) = self.unload_idle_after() {
            self.unload_idle_topics(|_| Some(idle_limit));
        }
        self.balance_memory();
        let topics = self.0.registry.lock().open();
        for topic in &topics {
            if self.ownership_check().is_some() && !topic.is_usable() {
                // A previous owner has fenced the topic with a late request. Its consumers must reconnect.
                self.unload_then(topic.name(), Done::new(drop));
            } else {
                TopicState::run_maintenance(&topic.0);
            }
        }
        self.sweep_if_due();
        let has_records = self.0.housekeeping.is_some() || self.records().needs_sweep();
        if has_records {
            self.sweep_transactions();
        }
        if has_records || topics.iter().any(|topic| topic.0.needs_maintenance()) {
            self.schedule_maintenance();
        }
    }

    /// Unloads the topics that have been idle, and not requested, for their `idle_limit`.
    pub(crate) fn unload_idle_topics(&self, idle_limit: impl Fn(&Topic) -> Option<Duration>) {
        let now = self.clock().now();
        for IdleTopic { topic, since, has_unretained_messages } in self.mark_idle_topics() {
            let Some(idle_limit) = idle_limit(&topic) else { continue };
            if !has_unretained_messages && since.is_some_and(|since| now.since(since) >= idle_limit) {
                self.unload_idle(&topic, since);
            }
        }
    }

    /// Records which topics are idle, and returns them. A request for a topic removes its mark.
    pub(super) fn mark_idle_topics(&self) -> Vec<IdleTopic> {
        let now = self.clock().now();
        let mut topics = self.0.registry.lock().open();
        topics.retain(|topic| topic.0.is_idle());

        let mut registry = self.0.registry.lock();
        let previous = std::mem::take(&mut registry.idle_since);
        let since = |topic: &Topic| previous.get(topic.name()).copied();
        registry.idle_since =
            topics.iter().map(|topic| (topic.name().to_owned(), since(topic).unwrap_or(now))).collect();
        drop(registry);

        let describe = |topic: Topic| IdleTopic {
            since: since(&topic),
            has_unretained_messages: topic.0.has_unretained_messages(|| self.topic_defaults(topic.name())),
            topic,
        };
        let idle: Vec<_> = topics.into_iter().map(describe).collect();

        for newly_idle in idle.iter().filter(|idle| idle.since.is_none() && !idle.has_unretained_messages) {
            // A closed topic frees nothing, so trim the consumed entries first.
            newly_idle.topic.ledger().reclaim();
        }
        idle
    }
}
