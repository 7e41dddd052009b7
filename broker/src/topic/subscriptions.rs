//! The subscriptions of a topic.

mod unused;

use std::collections::BTreeMap;

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{
    Answer, CursorError, CursorInfo, CursorOptions, Done, LedgerError, ManagedCursor, Position, Properties,
    ask, detach,
};
use folio_sync::Arc;

use crate::backlog;
use crate::dispatch::{
    DispatchContext, ENTRIES, Notifier, ParsedEntries, SubscriptionReplication, start_property,
    stored_position,
};
use crate::error::{CloseReason, SubscribeError};
use crate::memory::{Charge, Purpose, SUBSCRIPTION_BYTES};
use crate::options::{PayloadFormat, SubscriptionOptions, SubscriptionType};
use crate::subscription::{Subscription, SubscriptionStatistics, find_time, from_cursor, to_cursor};
use crate::topic::{Topic, TopicState};
use crate::util::StdArc;

/// The options of a subscription, and its start and its cursor's properties if it is new.
type Creation = (SubscriptionOptions, Position, Properties);

/// A request for a durable subscription. Maintenance passes no options, so that it neither creates nor
/// reconfigures the subscription.
type SubscribeRequest = (Option<Creation>, Done<Subscription, SubscribeError>);

/// A weak reference to a non-durable subscription. Returns `None` once the subscription is dropped.
type WeakSubscription = Box<dyn Fn() -> Option<Subscription> + Send + Sync>;

enum SubscriptionSlot {
    Opening(Vec<SubscribeRequest>),
    Open(Subscription),
}

/// The subscriptions of a topic that are open or being opened.
#[derive(Default)]
pub(crate) struct SubscriptionRegistry {
    durable: BTreeMap<String, SubscriptionSlot>,
    /// Non-durable subscriptions, which cannot be looked up by name.
    non_durable: Vec<WeakSubscription>,
    close_reason: Option<CloseReason>,
}

impl SubscriptionRegistry {
    /// Returns all open subscriptions, durable and non-durable.
    pub(super) fn all_open(&self) -> Vec<Subscription> {
        let durable = self.durable.values().filter_map(|slot| match slot {
            SubscriptionSlot::Open(subscription) => Some(subscription.clone()),
            SubscriptionSlot::Opening(_) => None,
        });
        durable.chain(self.non_durable()).collect()
    }

    /// Returns the non-durable subscriptions that have not ended.
    pub(super) fn non_durable(&self) -> Vec<Subscription> {
        self.non_durable.iter().filter_map(|upgrade| upgrade()).collect()
    }
}

/// A summary of a durable subscription, returned by [`Topic::subscriptions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct SubscriptionInfo {
    /// The subscription's name.
    pub name: String,
    /// Number of unacknowledged entries.
    pub backlog: u64,
    /// The subscription's statistics, or `None` if it has not been opened since the topic was.
    pub statistics: Option<SubscriptionStatistics>,
    /// The subscription's [properties](Subscription::properties).
    pub properties: Properties,
    /// Whether the subscription is [replicated](Subscription::set_replicated).
    pub is_replicated: bool,
}

impl Topic {
    /// Opens or creates the subscription `name`.
    ///
    /// A request for a non-durable subscription always creates a new one, regardless of `name`.
    pub fn subscribe(
        &self,
        name: &str,
        options: SubscriptionOptions,
    ) -> Answer<Subscription, SubscribeError> {
        self.subscribe_at(name, options, options.start.position())
    }

    /// [Subscribes](Self::subscribe), but starts a new subscription at `start` instead of `options.start`.
    ///
    /// The first message is the oldest retained one at or after `start`, or else the next to be published.
    pub fn subscribe_at(
        &self,
        name: &str,
        options: SubscriptionOptions,
        start: Position,
    ) -> Answer<Subscription, SubscribeError> {
        ask(|done| self.subscribe_at_then(name, options, start, done))
    }

    pub(crate) fn subscribe_at_then(
        &self,
        name: &str,
        options: SubscriptionOptions,
        start: Position,
        done: Done<Subscription, SubscribeError>,
    ) {
        self.subscribe_with_properties_then(name, options, start, &Properties::new(), done);
    }

    /// [Subscribes](Self::subscribe_at), and gives a new subscription [properties](Subscription::properties).
    ///
    /// They are stored in the same write as the subscription. An existing one keeps its own.
    pub fn subscribe_with_properties(
        &self,
        name: &str,
        options: SubscriptionOptions,
        start: Position,
        properties: &Properties,
    ) -> Answer<Subscription, SubscribeError> {
        ask(|done| self.subscribe_with_properties_then(name, options, start, properties, done))
    }

    pub(crate) fn subscribe_with_properties_then(
        &self,
        name: &str,
        options: SubscriptionOptions,
        start: Position,
        properties: &Properties,
        done: Done<Subscription, SubscribeError>,
    ) {
        let this = &self.0;
        if let Err(error) = options.validate() {
            return done.complete(Err(error));
        }
        if backlog::is_reserved(&this.ledger, name) {
            return done.complete(Err(SubscribeError::Cursor(CursorError::AlreadyOpen)));
        }
        let registry = this.subscriptions.lock();
        if let Some(reason) = registry.close_reason {
            drop(registry);
            return done.complete(Err(SubscribeError::Closed(reason)));
        }
        let is_open = options.is_durable && registry.durable.contains_key(name);
        drop(registry);
        if !is_open && let Err(budget) = this.context.check_memory(SUBSCRIPTION_BYTES) {
            return done.complete(Err(SubscribeError::MemoryBudget { budget }));
        }

        let start = stored_position(start);
        let mut properties = to_cursor(properties);
        // The snapshot may have entries at `start`, although the cursor cannot start there.
        properties.extend(this.features.compactor().and_then(|_| start_property(start)));
        if !options.is_durable {
            return done.complete(self.subscribe_non_durable(name, &options, start, properties));
        }
        TopicState::subscription(this, name, (Some((options, start, properties)), done));
    }

    /// Opens the durable subscription `name` without changing its options, whatever consumers it has.
    ///
    /// Fails with [`CursorError::NotFound`] if it does not exist.
    pub fn existing_subscription(&self, name: &str) -> Answer<Subscription, SubscribeError> {
        ask(|done| {
            let close_reason = self.0.subscriptions.lock().close_reason;
            match close_reason {
                Some(reason) => done.complete(Err(SubscribeError::Closed(reason))),
                None if backlog::subscription_cursors(&self.0.ledger).any(|cursor| cursor.name == name) => {
                    TopicState::subscription(&self.0, name, (None, done));
                }
                None => done.complete(Err(SubscribeError::Cursor(CursorError::NotFound))),
            }
        })
    }

    /// [Subscribes](Self::subscribe) to a durable subscription, but fails if it no longer exists.
    pub(crate) fn resubscribe(
        &self,
        name: &str,
        options: SubscriptionOptions,
        done: Done<Subscription, SubscribeError>,
    ) {
        let on_opened = Done::new(move |opened: Result<Subscription, _>| {
            done.complete(match opened {
                Err(SubscribeError::Cursor(CursorError::NotFound | CursorError::Deleted)) => {
                    Err(SubscribeError::Closed(CloseReason::Deleted))
                }
                opened => opened.and_then(|subscription| subscription.with_options(Some(options))),
            });
        });
        let close_reason = self.0.subscriptions.lock().close_reason;
        match close_reason {
            Some(reason) => on_opened.complete(Err(SubscribeError::Closed(reason))),
            None => TopicState::subscription(&self.0, name, (None, on_opened)),
        }
    }

    /// Returns the position of the first message published at or after `publish_time_ms`.
    ///
    /// If there is none, that is the position after the last message. The search is that of
    /// [`Subscription::seek_to_time`], and also fails on a raw topic. On a compacted topic, the message
    /// may be one that only the snapshot retains.
    pub fn position_at_time(&self, publish_time_ms: u64) -> Answer<Position, SubscribeError> {
        ask(|done| self.position_at_time_then(publish_time_ms, done))
    }

    pub(crate) fn position_at_time_then(&self, publish_time_ms: u64, done: Done<Position, SubscribeError>) {
        if self.0.publisher.options.contents == PayloadFormat::Raw {
            return done.complete(Err(SubscribeError::RawTopic));
        }
        let cursor = self.0.ledger.cursor(Position::LATEST, || ());
        let snapshots = self.0.publisher.delivery_limits.snapshots();
        let clock = Arc::clone(&self.0.context.clock);
        detach(async move {
            let found = find_time(&cursor, snapshots, &*clock, publish_time_ms).await;
            done.complete(found.map_err(|error| SubscribeError::Cursor(error.into())));
        });
    }

    fn subscribe_non_durable(
        &self,
        name: &str,
        options: &SubscriptionOptions,
        start: Position,
        properties: Properties,
    ) -> Result<Subscription, SubscribeError> {
        let this = &self.0;
        let (notifier, on_entries) = new_notifier();
        let cursor = this.ledger.cursor(start, on_entries);
        if !properties.is_empty() {
            cursor.set_properties(properties).map_err(SubscribeError::Cursor)?;
        }
        let subscription = Subscription::new(this.dispatch_context(name), *options, notifier, cursor);
        let weak = StdArc::downgrade(&subscription.0);
        let upgrade: WeakSubscription = Box::new(move || weak.upgrade().map(Subscription::from_inner));
        // An upgraded reference may be the last one, so keep them all until the lock is released.
        let mut strong_refs = Vec::new();
        let mut registry = this.subscriptions.lock();
        // Ended subscriptions are removed only when the list would grow, which keeps the total cost linear.
        if registry.non_durable.len() == registry.non_durable.capacity() {
            strong_refs.extend(registry.non_durable.iter().map(|upgrade| upgrade()));
            let mut is_alive = strong_refs.iter().map(Option::is_some);
            registry.non_durable.retain(|_| is_alive.next().unwrap_or(true));

            let alive = registry.non_durable.len();
            registry.non_durable.shrink_to(2 * alive);
            registry.non_durable.reserve(alive);
        }
        registry.non_durable.push(upgrade);
        let close_reason = registry.close_reason;
        drop(registry);
        close_reason.map_or(Ok(subscription), |reason| Err(SubscribeError::Closed(reason)))
    }

    /// Deletes the durable subscription `name`.
    ///
    /// Open transactions that hold its messages are aborted. Fails with [`SubscribeError::Busy`] if the subscription
    /// has consumers or is being opened.
    pub fn unsubscribe(&self, name: &str) -> Answer<(), SubscribeError> {
        ask(|done| self.delete_subscription(name, false, done))
    }

    /// Closes the consumers of the durable subscription `name` with [`CloseReason::Deleted`], deletes the
    /// subscription.
    pub fn force_unsubscribe(&self, name: &str) -> Answer<(), SubscribeError> {
        ask(|done| self.delete_subscription(name, true, done))
    }

    fn delete_subscription(&self, name: &str, force: bool, done: Done<(), SubscribeError>) {
        if backlog::is_reserved(&self.0.ledger, name) {
            return done.complete(Err(SubscribeError::Cursor(CursorError::AlreadyOpen)));
        }
        let mut registry = self.0.subscriptions.lock();
        let removed = match registry.durable.get_mut(name) {
            Some(SubscriptionSlot::Open(subscription)) if force || !subscription.is_in_use() => {
                registry.durable.remove(name)
            }
            // Wait for the open, unless it is for a consumer that would make the deletion fail.
            Some(SubscriptionSlot::Opening(requests))
                if force || requests.iter().all(|(creation, _)| creation.is_none()) =>
            {
                let (topic, name) = (self.clone(), name.to_owned());
                let retry = Done::new(move |_| topic.delete_subscription(&name, force, done));
                return requests.push((None, retry));
            }
            Some(_) => {
                drop(registry);
                return done.complete(Err(SubscribeError::Busy));
            }
            None => None,
        };
        drop(registry);
        if let Some(SubscriptionSlot::Open(subscription)) = removed {
            subscription.close(CloseReason::Deleted);
        }
        let (topic, subscription) = (self.name().to_owned(), name.to_owned());
        let done = Done::new(move |result: Result<(), CursorError>| {
            match &result {
                Ok(()) => tracing::info!(topic, subscription, "subscription deleted"),
                Err(error) => tracing::warn!(topic, subscription, %error, "failed to delete subscription"),
            }
            done.complete(result.map_err(SubscribeError::Cursor));
        });
        let deleted = self.0.ledger.delete_cursor(name);
        self.0.abort_transactions(Some(name), || detach(async { done.complete(deleted.await) }));
    }

    /// Returns `true` if a durable subscription is open, or is being opened.
    pub(crate) fn has_open_subscription(&self) -> bool {
        !self.0.subscriptions.lock().durable.is_empty()
    }

    /// Returns a summary of every durable subscription, whether or not it is open.
    pub fn subscriptions(&self) -> Vec<SubscriptionInfo> {
        let mut open: BTreeMap<_, _> = {
            let registry = self.0.subscriptions.lock();
            let open = registry.durable.iter().filter_map(|(name, slot)| match slot {
                SubscriptionSlot::Open(subscription) => Some((name.clone(), subscription.clone())),
                SubscriptionSlot::Opening(_) => None,
            });
            open.collect()
        };
        let cursors = backlog::subscription_cursors(&self.0.ledger);
        let info = |cursor: CursorInfo| {
            let statistics = open.remove(&cursor.name).map(|subscription| subscription.statistics());
            let properties = from_cursor(&cursor.properties);
            let is_replicated = SubscriptionReplication::is_enabled_in(&cursor.properties);
            SubscriptionInfo {
                name: cursor.name,
                backlog: cursor.backlog,
                statistics,
                properties,
                is_replicated,
            }
        };
        cursors.map(info).collect()
    }

    /// Returns the sum of the backlogs of the durable subscriptions, in entries.
    pub fn backlog(&self) -> u64 {
        backlog::subscription_cursors(&self.0.ledger).map(|cursor| cursor.backlog).sum()
    }

    /// Withholds the entries after `position` from all subscriptions and remotes until the limit is raised.
    ///
    /// Open transactions withhold entries regardless of this limit. [`Position::LATEST`] removes the limit.
    /// The limit is not stored, so it ends when the topic is unloaded. A topic with a limit is never idle.
    pub fn set_max_read_position(&self, position: Position) {
        self.0.publisher.delivery_limits.set_max_position(position);
        self.0.wake_readers();
    }
}

/// Returns a notifier for a dispatcher, and a cursor listener that signals new entries through it.
fn new_notifier() -> (Arc<Notifier>, impl Fn() + Send + Sync) {
    let notifier = Arc::new(Notifier::new());
    let listener = Arc::clone(&notifier);
    (notifier, move || listener.notify(ENTRIES))
}

impl TopicState {
    /// Completes `done` with the durable subscription `name`, opening it if necessary.
    pub(super) fn subscription(this: &StdArc<Self>, name: &str, (options, done): SubscribeRequest) {
        let mut registry = this.subscriptions.lock();
        match registry.durable.get_mut(name) {
            Some(SubscriptionSlot::Opening(requests)) => requests.push((options, done)),
            Some(SubscriptionSlot::Open(subscription)) => {
                let subscription = subscription.clone();
                drop(registry);
                done.complete(subscription.with_options(options.map(|(options, ..)| options)));
            }
            None => {
                registry
                    .durable
                    .insert(name.to_owned(), SubscriptionSlot::Opening(vec![(options.clone(), done)]));
                drop(registry);
                Self::open_subscription(this, name, options);
            }
        }
    }

    /// Opens the cursor of a durable subscription. A missing cursor is created only if options are given.
    fn open_subscription(this: &StdArc<Self>, name: &str, requested: Option<Creation>) {
        let (notifier, on_entries) = new_notifier();
        let (topic, owned_name) = (StdArc::clone(this), name.to_owned());
        let create = requested.is_some();
        let (options, first, properties) = requested.unwrap_or_else(|| {
            (SubscriptionOptions::new(SubscriptionType::Exclusive), Position::EARLIEST, Properties::new())
        });
        let done = Done::new(move |cursor: Result<ManagedCursor, CursorError>| {
            let is_missing = matches!(cursor, Err(CursorError::Deleted | CursorError::NotFound));
            if is_missing && let Some(options) = topic.requested_options(&owned_name) {
                return Self::open_after_deletion(&topic, &owned_name, options);
            }
            let opened = cursor
                .and_then(|cursor| {
                    // Replication may have taken the name since it was checked.
                    if backlog::has_kind(&cursor.properties()) {
                        Err(CursorError::AlreadyOpen)
                    } else {
                        Ok(cursor)
                    }
                })
                .map(|cursor| {
                    Subscription::new(topic.dispatch_context(&owned_name), options, notifier, cursor)
                })
                .map_err(|error| match error {
                    // Mark the topic as fenced, so that the next request for it reopens it.
                    CursorError::Ledger(LedgerError::Fenced) => {
                        SubscribeError::Closed(topic.publisher.close(CloseReason::Fenced))
                    }
                    error => SubscribeError::Cursor(error),
                });
            topic.on_subscription_opened(owned_name, opened);
        });
        let cursor_options = CursorOptions { first, properties, create, ..CursorOptions::default() };
        this.ledger.open_cursor_then(name, cursor_options, on_entries, done);
    }

    /// Returns the options of the first pending request that may create the subscription `name`.
    fn requested_options(&self, name: &str) -> Option<Creation> {
        match self.subscriptions.lock().durable.get(name)? {
            SubscriptionSlot::Opening(requests) => requests.iter().find_map(|(options, _)| options.clone()),
            SubscriptionSlot::Open(_) => None,
        }
    }

    /// Finishes deleting the previous cursor called `name`, then creates the subscription again.
    ///
    /// The slot stays `Opening` throughout, so no other request can create a cursor that this would delete.
    fn open_after_deletion(this: &StdArc<Self>, name: &str, options: Creation) {
        let (topic, owned_name) = (StdArc::clone(this), name.to_owned());
        let done = Done::new(move |result: Result<(), CursorError>| match result {
            Ok(()) | Err(CursorError::NotFound) => {
                Self::open_subscription(&topic, &owned_name, Some(options));
            }
            Err(error) => topic.on_subscription_opened(owned_name, Err(SubscribeError::Cursor(error))),
        });
        this.ledger.delete_cursor_then(name, done);
    }

    fn on_subscription_opened(&self, name: String, opened: Result<Subscription, SubscribeError>) {
        if let Err(error) = &opened {
            tracing::warn!(topic = self.ledger.name(), subscription = name, %error, "failed to open subscription");
        }
        let mut registry = self.subscriptions.lock();
        let Some(SubscriptionSlot::Opening(requests)) = registry.durable.remove(&name) else { return };
        let close_reason = registry.close_reason;
        if let (Ok(subscription), None) = (&opened, close_reason) {
            registry.durable.insert(name, SubscriptionSlot::Open(subscription.clone()));
        }
        drop(registry);
        let opened = close_reason.map_or(opened, |reason| Err(SubscribeError::Closed(reason)));
        if let Some(enforcer) = self.publisher.quota.get() {
            enforcer.invalidate();
        }
        for (creation, done) in requests {
            let options = creation.map(|(options, ..)| options);
            done.complete(opened.clone().and_then(|subscription| subscription.with_options(options)));
        }
    }

    fn dispatch_context(&self, subscription: &str) -> DispatchContext {
        let memory = self.context.memory.as_ref();
        let parsed_entries =
            self.parsed_entries.get_or_init(|| ParsedEntries::new(&self.context.parse_cache));
        DispatchContext {
            charge: memory.map(|memory| Charge::new(memory, Purpose::Topics, SUBSCRIPTION_BYTES)),
            topic: self.ledger.name().to_owned(),
            subscription: subscription.to_owned(),
            format: self.publisher.options.contents,
            delivery_limits: Arc::clone(&self.publisher.delivery_limits),
            executor: Arc::clone(&self.executor),
            timers: Arc::clone(&self.context.timers),
            clock: Arc::clone(&self.context.clock),
            unacked_limiter: self.context.unacked_limiter.clone(),
            settings: Arc::clone(&self.context.dispatch),
            parsed_entries: parsed_entries.clone(),
        }
    }

    /// Closes all subscriptions, and fails pending and future subscribe requests with `reason`.
    pub(crate) fn close_subscriptions(&self, reason: CloseReason) {
        let mut registry = self.subscriptions.lock();
        registry.close_reason.get_or_insert(reason);
        let open = registry.all_open();
        let (durable, non_durable) =
            (std::mem::take(&mut registry.durable), std::mem::take(&mut registry.non_durable));
        drop(registry);
        for subscription in &open {
            subscription.close(reason);
        }
        drop((open, non_durable));
        for slot in durable.into_values() {
            if let SubscriptionSlot::Opening(requests) = slot {
                for (_, done) in requests {
                    done.complete(Err(SubscribeError::Closed(reason)));
                }
            }
        }
    }

    /// Makes the subscriptions and remotes check for entries that are no longer withheld.
    pub(super) fn wake_readers(&self) {
        let open = self.subscriptions.lock().all_open();
        open.iter().for_each(Subscription::wake);
        if let Some(remotes) = self.features.remotes() {
            remotes.wake();
        }
    }

    /// Returns `true` once the topic is being closed or deleted.
    pub(super) fn is_closing(&self) -> bool {
        self.subscriptions.lock().close_reason.is_some()
    }

    /// Returns the number of entries that the slowest open subscription has not read yet.
    pub(super) fn unread_by_subscriptions(&self) -> u64 {
        let open = self.subscriptions.lock().all_open();
        open.iter().map(Subscription::unread).max().unwrap_or(0)
    }

    /// Returns `true` if a subscription has a consumer, is being opened, or is non-durable.
    pub(super) fn has_readers(&self) -> bool {
        let registry = self.subscriptions.lock();
        let is_opening = registry.durable.values().any(|slot| matches!(slot, SubscriptionSlot::Opening(_)));
        let (open, durable) = (registry.all_open(), registry.durable.len());
        drop(registry);
        is_opening || open.len() > durable || open.iter().any(Subscription::is_in_use)
    }

    /// Returns `true` if any subscription has a consumer.
    pub(crate) fn has_consumers(&self) -> bool {
        let open = self.subscriptions.lock().all_open();
        open.iter().any(Subscription::is_in_use)
    }
}
