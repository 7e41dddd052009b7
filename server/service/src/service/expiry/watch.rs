//! Tracks for how long a topic and each of its subscriptions have been inactive.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_broker::ledger::{CursorInfo, HELD_PROPERTY};
use folio_broker::{Position, StoredTopic, SubscriptionReplication, Topic};
use tokio::time::Instant;

use crate::names::TopicName;
use crate::policy::table::expiry::DeleteMode;
use crate::service::Service;

/// How long what is known of a closed topic is reused. It may have been opened briefly between two sweeps.
const REUSE_TIME: Duration = Duration::from_hours(1);
/// Stands for an infinite retention, which cannot be added to an [`Instant`].
const NEVER: Duration = Duration::from_hours(30 * 365 * 24);

/// The ledger epoch of an open topic, and a counter that starts at 0 when it is opened.
///
/// Counters reveal the clients of a program that embeds the server, which leave no other trace.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Count(u64, u64);

impl Count {
    fn has_grown_since(self, earlier: Self) -> bool {
        self.1 > 0 && self != earlier
    }
}

#[derive(Default)]
struct SubscriptionState {
    name: String,
    consumers: usize,
    /// An unreadable cursor may be that of a remote.
    is_unreadable: bool,
    /// The consumers of a replicated subscription may be in another cluster.
    is_replicated: bool,
    has_backlog: bool,
    delivered: Count,
    /// Since when the subscription has been without consumers. A [`Watch`] sets this, if it can expire.
    inactive_since: Option<Instant>,
}

/// The subscriptions of a topic, sorted by name. A map would allocate a kilobyte for each closed topic.
#[derive(Default)]
struct Subscriptions(Box<[SubscriptionState]>);

impl Subscriptions {
    fn new(states: impl Iterator<Item = SubscriptionState>) -> Self {
        let mut states: Box<[_]> = states.collect();
        states.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Self(states)
    }

    fn get(&self, name: &str) -> Option<&SubscriptionState> {
        let index = self.0.binary_search_by_key(&name, |state| &state.name).ok()?;
        Some(&self.0[index])
    }

    fn iter(&self) -> impl Iterator<Item = &SubscriptionState> {
        self.0.iter()
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut SubscriptionState> {
        self.0.iter_mut()
    }
}

/// The state of a topic at one time. The default is that of a topic with nothing stored.
#[derive(Default)]
pub(super) struct Observed {
    /// Whether it has remotes, open transactions, or clients other than pattern consumers.
    is_used: bool,
    bytes: u64,
    appended: Count,
    subscriptions: Subscriptions,
    /// `None` if the topic is closed.
    own: Option<Own>,
}

/// What only an open topic shows.
#[derive(Clone, Copy, Default)]
struct Own {
    retention: Option<Duration>,
    /// Whether a repair has lost its policies or rescued its messages, or it has unreadable ledgers.
    is_protected: bool,
    /// Whether it has compacted values, or entries that wait for compaction. These outlive its retention.
    is_compacted: bool,
    /// Whether deleting it would delete [settings that protect later messages](super::safeguards).
    has_safeguards: bool,
}

impl Observed {
    pub(super) fn open(service: &Service, name: &TopicName, topic: &Topic) -> Self {
        let (ledger, statistics) = (topic.ledger(), topic.ledger().statistics());
        let compaction = topic.compaction_status();
        let uncompacted =
            || ledger.entries_between(compaction.horizon.unwrap_or(Position::EARLIEST), Position::LATEST);
        let unreadable = ledger.cursors().into_iter().filter(|cursor| cursor.error.is_some());
        let unreadable: BTreeSet<_> = unreadable.map(|cursor| cursor.name).collect();
        let subscriptions = topic.subscriptions().into_iter().map(|info| {
            let (consumers, delivered) =
                info.statistics.map_or((0, 0), |open| (open.consumers.len(), open.delivered));
            SubscriptionState {
                consumers,
                is_unreadable: unreadable.contains(&info.name),
                is_replicated: info.is_replicated,
                has_backlog: info.backlog > 0,
                delivered: Count(ledger.epoch(), delivered),
                inactive_since: None,
                name: info.name,
            }
        });
        let subscriptions = Subscriptions::new(subscriptions);

        // The statistics do not list the consumers of a program that embeds the server.
        let consumers: usize = subscriptions.iter().map(|state| state.consumers).sum();
        let has_only_pattern_consumers = consumers > 0
            && service.stats.only_pattern_consumers(topic.name()) == Some(consumers)
            && topic.statistics().producers.is_empty();

        Self {
            is_used: topic.is_in_use() && !has_only_pattern_consumers
                || !topic.remotes().is_empty()
                || !topic.transactions().open.is_empty(),
            bytes: statistics.bytes,
            appended: Count(ledger.epoch(), statistics.appended_entries),
            subscriptions,
            own: Some(Own {
                retention: topic.policies().retention.map(|(time, _)| time),
                is_protected: ledger.properties().contains_key(HELD_PROPERTY)
                    || statistics.rescued_entries > 0
                    || statistics.unlisted_ledgers > 0,
                is_compacted: compaction.is_enabled && (compaction.entries > 0 || uncompacted() > 0),
                has_safeguards: service.topic_has_safeguards(name, topic),
            }),
        }
    }

    pub(super) fn closed(stored: StoredTopic) -> Self {
        let state = |(cursor, _): (CursorInfo, u64)| SubscriptionState {
            name: cursor.name,
            is_unreadable: cursor.error.is_some(),
            is_replicated: SubscriptionReplication::is_enabled_in(&cursor.properties),
            has_backlog: cursor.backlog > 0,
            ..SubscriptionState::default()
        };
        Self {
            is_used: !stored.remotes.is_empty(),
            bytes: stored.bytes,
            subscriptions: Subscriptions::new(stored.subscriptions.into_iter().map(state)),
            ..Self::default()
        }
    }
}

/// A topic's last observed state, and the times since which it and its subscriptions have been inactive.
#[derive(Default)]
pub(super) struct Watch {
    last: Observed,
    /// From the last time that the topic was open, and that time.
    own: Option<(Own, Instant)>,
    /// When `last` was read from the metadata of the closed topic, unless it has been used since.
    read_at: Option<Instant>,
    inactive_since: Option<Instant>,
}

/// Returns `true` if `limit` had passed at `time`. A time that started in the same sweep never has.
fn has_passed(since: Instant, limit: Duration, time: Instant) -> bool {
    since < time && time - since >= limit
}

impl Watch {
    /// Records that the topic has been used, and the subscriptions that `is_used` selects by name.
    pub(super) fn restart(&mut self, is_used: impl Fn(&str) -> bool) {
        (self.inactive_since, self.read_at) = (None, None);
        for state in self.last.subscriptions.iter_mut().filter(|state| is_used(&state.name)) {
            state.inactive_since = None;
        }
    }

    /// Returns `true` if the metadata need not be read again while the topic is closed.
    pub(super) fn is_reusable(&self) -> bool {
        self.read_at.is_some_and(|time| time.elapsed() < REUSE_TIME)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.last.own.is_none()
    }

    /// Returns the memory of the subscriptions' states.
    pub(super) fn subscription_bytes(&self) -> usize {
        self.last.subscriptions.iter().map(|state| size_of_val(state) + state.name.capacity()).sum()
    }

    pub(super) fn update(&mut self, mut observed: Observed) {
        let now = Instant::now();
        let last = &self.last;

        let is_subscribed =
            observed.subscriptions.iter().any(|state| last.subscriptions.get(&state.name).is_none());
        if is_subscribed || observed.appended.has_grown_since(last.appended) || observed.bytes > last.bytes {
            self.inactive_since = None;
        }

        for state in observed.subscriptions.iter_mut() {
            if state.consumers > 0 || state.is_unreadable || state.is_replicated {
                continue;
            }
            let previous = last.subscriptions.get(&state.name);
            let unused = previous.filter(|previous| !state.delivered.has_grown_since(previous.delivered));
            state.inactive_since = Some(unused.and_then(|previous| previous.inactive_since).unwrap_or(now));
        }

        let earlier_own = self.own.filter(|(_, time)| time.elapsed() < REUSE_TIME);
        self.own = observed.own.map(|own| (own, now)).or(earlier_own);
        self.read_at = observed.own.is_none().then_some(now);
        self.last = observed;
    }

    /// Starts, continues or stops the inactive times. `mode` is `None` if no policy deletes the topic.
    pub(super) fn run_clocks(&mut self, mode: Option<DeleteMode>, has_subscription_limit: bool) {
        if !has_subscription_limit {
            let now = Instant::now();
            for state in self.last.subscriptions.iter_mut().filter(|state| state.inactive_since.is_some()) {
                state.inactive_since = Some(now);
            }
        }
        let is_inactive = mode.is_some_and(|mode| self.is_inactive(mode));
        self.inactive_since = is_inactive.then(|| self.inactive_since.unwrap_or_else(Instant::now));
    }

    /// Prepares the watch to miss sweeps. Returns the time at which it needs one even if nothing is due.
    ///
    /// The watch must be [updated](Self::update) before it is used again.
    pub(super) fn suspend(&mut self, has_subscription_limit: bool) -> Option<Instant> {
        // Without a limit, each sweep restarts these times. A later policy must not count the missed sweeps.
        if !has_subscription_limit {
            self.last.subscriptions.iter_mut().for_each(|state| state.inactive_since = None);
        }
        self.own.map(|(_, since)| since + REUSE_TIME)
    }

    /// Returns the first time at which the topic or one of its subscriptions is due, if nothing changes.
    pub(super) fn due_time(
        &self,
        topic_limit: Option<Duration>,
        inherited_retention: impl FnOnce() -> Duration,
        subscription_limit: Option<Duration>,
    ) -> Option<Instant> {
        let inactive = self.inactive_since.zip(topic_limit).filter(|_| self.is_deletable());
        let topic = inactive.map(|(since, limit)| (since, limit.max(self.retention(inherited_retention))));

        let oldest = self.last.subscriptions.iter().filter_map(|state| state.inactive_since).min();
        let subscription = oldest.zip(subscription_limit).filter(|_| !self.own().is_protected);

        [topic, subscription].into_iter().flatten().map(|(since, time)| since + time.min(NEVER)).min()
    }

    fn is_deletable(&self) -> bool {
        !self.own().is_protected && !self.own().is_compacted && !self.own().has_safeguards
    }

    /// Returns the retention time, or zero if the topic has no messages.
    fn retention(&self, inherited: impl FnOnce() -> Duration) -> Duration {
        if self.last.bytes == 0 { Duration::ZERO } else { self.own().retention.unwrap_or_else(inherited) }
    }

    fn is_inactive(&self, mode: DeleteMode) -> bool {
        let is_caught_up = |state: &SubscriptionState| !state.is_unreadable && !state.has_backlog;
        let mut subscriptions = self.last.subscriptions.iter();
        !self.last.is_used && subscriptions.all(|state| mode == DeleteMode::CaughtUp && is_caught_up(state))
    }

    /// Returns `true` if a durable subscription has consumers. On a topic that is due, they follow a pattern.
    pub(super) fn has_consumers(&self) -> bool {
        self.last.subscriptions.iter().any(|state| state.consumers > 0)
    }

    fn own(&self) -> Own {
        self.own.map_or_default(|(own, _)| own)
    }

    /// Returns `true` if the topic was due for deletion at `time`.
    ///
    /// As in Pulsar, a topic with messages must also have been inactive for its retention time, which is
    /// `inherited_retention` unless it has its own.
    pub(super) fn is_due(
        &self,
        (mode, limit): (DeleteMode, Duration),
        inherited_retention: impl FnOnce() -> Duration,
        time: Instant,
    ) -> bool {
        let has_passed = |limit| self.inactive_since.is_some_and(|since| has_passed(since, limit, time));
        has_passed(limit)
            && self.is_inactive(mode)
            && self.is_deletable()
            && has_passed(self.retention(inherited_retention))
    }

    /// Returns the subscriptions that had been without a consumer for `limit` at `time`.
    pub(super) fn due_subscriptions(&self, limit: Duration, time: Instant) -> Vec<String> {
        let is_due = |since: Instant| has_passed(since, limit, time) && !self.own().is_protected;
        let due = self.last.subscriptions.iter().filter(|state| state.inactive_since.is_some_and(is_due));
        due.map(|state| state.name.clone()).collect()
    }
}
