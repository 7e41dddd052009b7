//! Deletes the subscriptions and topics that have been inactive for longer than their policies allow.
//!
//! A periodic *sweep* updates a [`Watch`] for each topic that has such a policy and is assigned to this
//! broker. It reads a closed topic's metadata without opening it, and reuses the result. A client that comes
//! and goes between two sweeps is found in the [`Activity`](crate::stats::Stats::activity). A single server
//! knows which topics change, so its sweeps [skip](dormant) the others.
//!
//! The times are only in memory, so they start again after a restart, when topics may have moved between
//! brokers, after a change of the settings, after an error, and when they exceed their [memory]. What a sweep finds
//! due is checked again as it is [deleted](delete).
//!
//! With `brokerCloseInactiveTopicsEnabled`, sweeps delete only subscriptions, and topics are [closed](close).

mod close;
mod delete;
mod dormant;
mod memory;
mod patterns;
mod safeguards;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use folio_broker::StoredTopic;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use self::dormant::Dormant;
use self::watch::{Observed, Watch};
use super::Service;
use crate::catalog::{Key, Kind};
use crate::config::ExpirySettings;
use crate::names::{Prefix, TopicName};
use crate::policy::table::expiry::{DeleteMode, INACTIVE_TOPICS, InactiveTopics, SUBSCRIPTION_EXPIRY};
use crate::refusal::Refusal;
use crate::stats::Used;

/// In a cluster, the time between two sweeps for each stored topic, because every broker lists all names.
const SWEEP_TIME_PER_NAME: Duration = Duration::from_millis(10);

/// What a sweep may delete.
#[derive(Clone, Copy)]
struct Checks {
    topics: bool,
    subscriptions: bool,
}

impl Service {
    fn subscription_limit(&self, name: &TopicName) -> Option<Duration> {
        let minutes = self.policies.get(&SUBSCRIPTION_EXPIRY, name);
        let minutes = minutes.filter(|minutes| *minutes > 0 && name.is_persistent)?;
        Some(Duration::from_secs(u64::from(minutes) * 60))
    }

    /// Returns the mode and the time after which the topic `name` is deleted, or `None` if it never is.
    pub(super) fn topic_limit(&self, name: &TopicName) -> Option<(DeleteMode, Duration)> {
        let limit = self.policies.get(&INACTIVE_TOPICS, name)?.limit();
        limit.filter(|_| !self.live.current().expiry.closes_topics)
    }

    fn inherited_retention(&self, name: &TopicName) -> Duration {
        if !name.is_persistent {
            return Duration::ZERO;
        }
        let inherited = self.policies.inherited(name).or(self.topics.default_policies());
        inherited.retention.map_or(Duration::MAX, |(time, _)| time)
    }

    /// Returns the limit of the subscriptions of `name`, unless their check is disabled.
    fn checked_subscription_limit(&self, name: &TopicName) -> Option<Duration> {
        self.live.current().expiry.subscription_interval.and(self.subscription_limit(name))
    }

    /// Returns the first time at which a sweep may delete the topic `name` or a subscription, if nothing changes.
    fn due_time(&self, name: &TopicName, watch: &Watch) -> Option<Instant> {
        // A limit whose check is disabled would leave the watch overdue, and wake it for every sweep.
        let topic_limit = self.live.current().expiry.topic_interval.and(self.topic_limit(name));
        let retention = || self.inherited_retention(name);
        watch.due_time(topic_limit.map(|(_, limit)| limit), retention, self.checked_subscription_limit(name))
    }

    fn run_clocks(&self, name: &TopicName, watch: &mut Watch) {
        watch.run_clocks(
            self.topic_limit(name).map(|(mode, _)| mode),
            self.subscription_limit(name).is_some(),
        );
    }

    pub(super) async fn has_stored_partition(&self, name: &TopicName) -> Result<bool, Refusal> {
        let prefix = Prefix::partitions(name);
        let stored = if name.is_persistent {
            self.topics.persistent_topics(&prefix).await?
        } else {
            self.non_persistent_topics(&prefix).await?
        };

        // The prefix also selects topics such as `NAME-partition-0-DLQ`.
        Ok(stored.iter().any(|topic| topic.parent().is_some_and(|(parent, _)| parent == *name)))
    }

    /// Returns `true` if this broker must track the inactive times of `name`.
    fn is_watched(&self, name: &TopicName) -> bool {
        (self.topic_limit(name).is_some() || self.subscription_limit(name).is_some())
            && self.member.is_assigned(&name.stored())
    }

    /// Returns `true` if a setting or a stored policy deletes inactive topics or subscriptions.
    fn has_expiry_policy(&self) -> bool {
        let ExpirySettings { deletes_topics, closes_topics, .. } = self.live.current().expiry;
        let default_minutes = self.settings.policy_defaults.get(&SUBSCRIPTION_EXPIRY);
        let has_policy = |key: Key| {
            self.policies.own(&SUBSCRIPTION_EXPIRY, &key).is_some_and(|minutes| minutes > 0)
                || !closes_topics
                    && self.policies.own(&INACTIVE_TOPICS, &key).and_then(InactiveTopics::limit).is_some()
        };
        let any_record_has_policy =
            |kind| self.catalog.names(kind, "").iter().any(|name| has_policy(Key::new(kind, name)));
        deletes_topics && !closes_topics
            || default_minutes.is_some_and(|minutes| minutes != 0)
            || [Kind::Namespace, Kind::Topic].into_iter().any(any_record_has_policy)
    }
}

/// Sweeps at the configured intervals, until the server stops. Without a policy, it does not use the store.
pub fn expire(service: Arc<Service>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            // A sweep can wait for the store, or for a policy to be set, which must not delay the closing.
            tokio::select! {
                () = sweep_until_settings_change(&service) => service.stats.activity.stop(),
                never = close::close_inactive_topics(&service) => match never {},
            }
        }
    })
}

/// Sweeps under the current settings. A change takes effect between two sweeps, so that no deletion is interrupted.
async fn sweep_until_settings_change(service: &Arc<Service>) {
    let mut new_settings = service.catalog.changes_where(ExpirySettings::is_changed_by);
    let settings = service.live.current().expiry;
    settings.warn();

    let intervals = [settings.topic_interval, settings.subscription_interval];
    let mut due = intervals.map(|interval| interval.map(|_| Instant::now()));
    let mut sweeper = Sweeper::new(Arc::clone(service));
    let mut changes = service.catalog.changes();
    while let Some(next) = due.into_iter().flatten().min() {
        if timeout_at(next, new_settings.changed()).await.is_ok() {
            return;
        }

        let is_due = due.map(|time| time.is_some_and(|time| time <= Instant::now()));
        changes.mark_unchanged();
        if service.has_expiry_policy() {
            let checks = Checks { topics: is_due[0], subscriptions: is_due[1] };
            if let Err(refusal) = sweeper.sweep(checks).await {
                tracing::warn!(error = refusal.message, "cannot check for inactive topics and subscriptions");
            }
        } else {
            sweeper = Sweeper::new(Arc::clone(service));
            service.stats.activity.stop();
            // This fails only if the catalogue is dropped.
            drop(changes.changed().await);
        }

        let pause = SWEEP_TIME_PER_NAME * sweeper.listed_names;
        for index in (0..due.len()).filter(|index| is_due[*index]) {
            due[index] = intervals[index].map(|interval| Instant::now() + interval.max(pause));
        }
    }

    // Both checks are disabled.
    drop(new_settings.changed().await);
}

type Watches = BTreeMap<TopicName, Watch>;

struct Sweeper {
    service: Arc<Service>,
    /// The [ownership generation](crate::cluster::Member::ownership_generation) that `watches` belong to.
    generation: u64,
    watches: Watches,
    /// The other watches. `None` in a cluster, before the first sweep, and after an error.
    dormant: Option<Dormant>,
    /// The number of names in the last listing of a cluster's topics.
    listed_names: u32,
    /// The stored name from which a cluster's next listing reads topics that have no watch.
    unread_from: String,
    is_single: bool,
    max_watch_bytes: usize,
    max_activity_bytes: usize,
}

/// The stored persistent topics.
#[derive(Default)]
struct Listing {
    /// The watched ones that are not dormant, each with its metadata if that was read.
    watched: BTreeMap<TopicName, Option<StoredTopic>>,
    /// The partitioned topics that have a stored partition, on any broker.
    with_partitions: BTreeSet<TopicName>,
}

impl Sweeper {
    fn new(service: Arc<Service>) -> Self {
        Self {
            generation: 0,
            watches: Watches::new(),
            dormant: None,
            listed_names: 0,
            unread_from: String::new(),
            is_single: service.member.is_single(),
            max_watch_bytes: service.settings.budget_share(memory::WATCHES_DIVISOR),
            max_activity_bytes: service.settings.budget_share(memory::ACTIVITY_DIVISOR),
            service,
        }
    }

    /// Returns `false` if another broker may have served a watched topic.
    fn is_current(&self) -> bool {
        self.service.member.has_lease() && self.service.member.ownership_generation() == self.generation
    }

    async fn sweep(&mut self, checks: Checks) -> Result<(), Refusal> {
        let started = Instant::now();
        self.observe().await?;
        if checks.topics {
            self.delete_under_patterns(started).await;
        }

        for (name, mut watch) in std::mem::take(&mut self.watches) {
            match self.delete_due(&name, &mut watch, checks, started).await {
                Ok(true) => {}
                Ok(false) => self.keep(name, watch),
                Err(refusal) => {
                    tracing::warn!(topic = %name, error = refusal.message, "cannot delete what is inactive");
                }
            }
        }

        if let Some(dormant) = &mut self.dormant {
            // A watch may have become dormant under a policy that was set during this sweep, and is gone by the next.
            dormant.follow_policies(&self.service, &mut self.watches);
        } else {
            let closed = self.watches.iter().filter(|(_, watch)| watch.is_closed());
            for name in memory::excess(&self.service, closed, self.max_watch_bytes).names {
                self.watches.remove(&name);
            }
        }
        Ok(())
    }

    /// Keeps a watch for later sweeps.
    fn keep(&mut self, name: TopicName, watch: Watch) {
        let is_closed_topic = watch.is_reusable() && self.service.topics.partitions(&name) == 0;
        match &mut self.dormant {
            Some(dormant) if is_closed_topic => dormant.insert(&self.service, name, watch),
            _ => drop(self.watches.insert(name, watch)),
        }
    }

    /// Updates the watches. Removes all of them if it fails.
    async fn observe(&mut self) -> Result<(), Refusal> {
        let (service, mut previous) = (Arc::clone(&self.service), std::mem::take(&mut self.watches));
        let generation = service.member.ownership_generation();
        if !self.is_current() {
            previous.clear();
        }
        self.generation = generation;

        let new_dormant = || self.is_single.then(|| Dormant::new(&service, self.max_watch_bytes));
        let mut dormant = self.dormant.take().or_else(new_dormant);
        restart_used(&service.stats.activity.take(self.max_activity_bytes), &mut previous, dormant.as_mut());

        let mut open = BTreeMap::new();
        for broker in service.topics.brokers() {
            broker.visit_open_topics(|topic| {
                if let Some(name) =
                    TopicName::from_stored(topic.name()).filter(|name| service.is_watched(name))
                {
                    let observed = Observed::open(&service, &name, topic);
                    open.insert(name, observed);
                }
            });
        }

        let listing = if let Some(dormant) = &mut dormant {
            dormant.list(&service, open.keys().cloned().collect(), &mut previous).await?
        } else {
            self.list(&open, &previous).await?
        };
        self.dormant = dormant;

        let closed = listing.watched.into_iter().map(|(name, stored)| (name, stored.map(Observed::closed)));
        let mut found: BTreeMap<_, _> = closed.collect();
        found.extend(open.into_iter().map(|(name, observed)| (name, Some(observed))));
        if service.live.current().expiry.deletes_partitioned {
            let names = service.catalog.names(Kind::Topic, "persistent://");
            let empty = names.iter().filter_map(|name| TopicName::parse(name).ok()).filter(|name| {
                service.topics.partitions(name) > 0
                    && !listing.with_partitions.contains(name)
                    && service.is_watched(name)
            });
            found.extend(empty.map(|name| (name, Some(Observed::default()))));
        }
        for (name, observed) in found {
            let mut watch = previous.remove(&name).unwrap_or_default();
            if let Some(observed) = observed {
                watch.update(observed);
            }
            service.run_clocks(&name, &mut watch);
            self.watches.insert(name, watch);
        }
        Ok(())
    }

    /// Lists the stored topics of a cluster. Reads the watched ones, unless they are `open` or have a reusable watch.
    ///
    /// Omits a topic whose metadata cannot be read. If the topics without a watch exceed the memory for watches,
    /// successive listings read them in turn.
    async fn list(
        &mut self,
        open: &BTreeMap<TopicName, Observed>,
        watches: &Watches,
    ) -> Result<Listing, Refusal> {
        let service = &*self.service;
        let mut listing = Listing::default();
        self.listed_names = 0;

        let from = std::mem::take(&mut self.unread_from);
        let mut capacity = (self.max_watch_bytes / memory::BYTES_PER_WATCH).max(1);
        let is_wanted = |stored: &str| {
            self.listed_names = self.listed_names.saturating_add(1);
            let Some(name) = TopicName::from_stored(stored).filter(|name| name.is_persistent) else {
                return false;
            };
            listing.with_partitions.extend(name.parent().map(|(parent, _)| parent));
            if !service.is_watched(&name) {
                return false;
            }

            let watch = watches.get(&name);
            if open.contains_key(&name) || watch.is_some_and(Watch::is_reusable) {
                listing.watched.insert(name, None);
                return false;
            }
            if watch.is_some() {
                return true;
            }

            // The names are listed in ascending order.
            if stored < from.as_str() || !self.unread_from.is_empty() {
                return false;
            }
            if capacity == 0 {
                stored.clone_into(&mut self.unread_from);
                return false;
            }
            capacity -= 1;
            true
        };
        for (stored, topic) in service.topics.broker.stored_topics(is_wanted).await? {
            listing.watched.extend(TopicName::from_stored(&stored).zip(topic.ok().map(Some)));
        }
        Ok(listing)
    }
}

/// Restarts the inactive times of what has been `used`, and moves those watches to `active` if they are dormant.
fn restart_used(used: &Used, active: &mut Watches, mut dormant: Option<&mut Dormant>) {
    let names: Vec<_> = if used.has_overflowed() {
        let watched = active.keys().chain(dormant.as_deref().into_iter().flat_map(Dormant::names));
        watched.filter(|name| used.includes(&name.stored(), None)).cloned().collect()
    } else {
        used.listed().filter_map(TopicName::from_stored).collect()
    };

    for name in names {
        if let Some(dormant) = dormant.as_mut().filter(|dormant| dormant.contains(&name)) {
            dormant.wake(name.clone(), active);
        }
        if let Some(watch) = active.get_mut(&name) {
            let stored = name.stored();
            watch.restart(|subscription| used.includes(&stored, Some(subscription)));
        }
    }
}
