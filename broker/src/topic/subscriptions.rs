//! The subscriptions of a topic.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use folio_ledger::{CursorError, CursorInfo, CursorOptions, Done, LedgerError, ManagedCursor, Position};
use folio_sync::{Arc, arc_dyn};

use crate::backlog;
use crate::dispatch::{DispatchContext, ENTRIES, Notifier};
use crate::error::{CloseReason, SubscribeError};
use crate::options::{BacklogQuotaPolicy, SubscriptionOptions, SubscriptionType, TopicOptions};
use crate::subscription::{BytesFrom, Subscription, SubscriptionStatistics};
use crate::topic::{Topic, TopicState};
use crate::util::StdArc;

/// A request for a durable subscription. Maintenance passes no options, so that it neither creates nor
/// reconfigures the subscription.
type SubscribeRequest = (Option<SubscriptionOptions>, Done<Subscription, SubscribeError>);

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
    fn all_open(&self) -> Vec<Subscription> {
        let durable = self.durable.values().filter_map(|slot| match slot {
            SubscriptionSlot::Open(subscription) => Some(subscription.clone()),
            SubscriptionSlot::Opening(_) => None,
        });
        durable.chain(self.non_durable.iter().filter_map(|upgrade| upgrade())).collect()
    }
}

/// A summary of a durable subscription, returned by [`Topic::subscriptions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriptionInfo {
    /// The subscription's name.
    pub name: String,
    /// Number of unacknowledged entries.
    pub backlog: u64,
    /// The subscription's statistics, or `None` if it has not been opened since the topic was.
    pub statistics: Option<SubscriptionStatistics>,
}

impl Topic {
    /// Opens or creates the subscription `name`, and completes `done` with it or with an error.
    ///
    /// A request for a non-durable subscription always creates a new one, regardless of `name`.
    pub fn subscribe(
        &self,
        name: &str,
        options: SubscriptionOptions,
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
        if !options.is_durable {
            drop(registry);
            return done.complete(self.subscribe_non_durable(name, &options));
        }
        drop(registry);
        TopicState::subscription(this, name, (Some(options), done));
    }

    fn subscribe_non_durable(
        &self,
        name: &str,
        options: &SubscriptionOptions,
    ) -> Result<Subscription, SubscribeError> {
        let this = &self.0;
        let (notifier, on_entries) = new_notifier();
        let cursor = this.ledger.cursor(options.start.position(), on_entries);
        let subscription = Subscription::new(this.dispatch_context(name), *options, notifier, cursor);
        let weak = StdArc::downgrade(&subscription.0);
        let upgrade: WeakSubscription = Box::new(move || weak.upgrade().map(Subscription::from_inner));
        // An upgraded reference may be the last one, so keep them all until the lock is released.
        let mut registry = this.subscriptions.lock();
        let strong_refs: Vec<_> = registry.non_durable.iter().map(|upgrade| upgrade()).collect();
        let mut is_alive = strong_refs.iter().map(Option::is_some);
        registry.non_durable.retain(|_| is_alive.next().unwrap_or(true));
        registry.non_durable.push(upgrade);
        let close_reason = registry.close_reason;
        drop(registry);
        close_reason.map_or(Ok(subscription), |reason| Err(SubscribeError::Closed(reason)))
    }

    /// Deletes the durable subscription `name`, then completes `done`.
    ///
    /// Fails with [`SubscribeError::Busy`] if the subscription has consumers or is being opened.
    pub fn unsubscribe(&self, name: &str, done: Done<(), SubscribeError>) {
        if backlog::is_reserved(&self.0.ledger, name) {
            return done.complete(Err(SubscribeError::Cursor(CursorError::AlreadyOpen)));
        }
        let mut registry = self.0.subscriptions.lock();
        let removed = match registry.durable.get(name) {
            Some(SubscriptionSlot::Open(subscription)) if !subscription.is_in_use() => {
                registry.durable.remove(name)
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
        let (topic, subscription) = (self.0.name.clone(), name.to_owned());
        let done = Done::new(move |result: Result<(), CursorError>| {
            match &result {
                Ok(()) => tracing::info!(topic, subscription, "subscription deleted"),
                Err(error) => tracing::warn!(topic, subscription, %error, "failed to delete subscription"),
            }
            done.complete(result.map_err(SubscribeError::Cursor));
        });
        self.0.ledger.delete_cursor(name, done);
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
            SubscriptionInfo { name: cursor.name, backlog: cursor.backlog, statistics }
        };
        cursors.map(info).collect()
    }

    /// Withholds the entries after `position` from all subscriptions and remotes until the limit is raised.
    ///
    /// This can hide entries that are not committed yet, for example. [`Position::LATEST`] removes the limit.
    pub fn set_max_read_position(&self, position: Position) {
        *self.0.max_read_position.lock() = position;
        let open = self.0.subscriptions.lock().all_open();
        open.iter().for_each(Subscription::wake);
        if let Some(remotes) = self.0.remotes.get() {
            remotes.wake();
        }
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
    fn subscription(this: &Arc<Self>, name: &str, (options, done): SubscribeRequest) {
        let mut registry = this.subscriptions.lock();
        match registry.durable.get_mut(name) {
            Some(SubscriptionSlot::Opening(requests)) => requests.push((options, done)),
            Some(SubscriptionSlot::Open(subscription)) => {
                let subscription = subscription.clone();
                drop(registry);
                done.complete(subscription.with_options(options));
            }
            None => {
                registry.durable.insert(name.to_owned(), SubscriptionSlot::Opening(vec![(options, done)]));
                drop(registry);
                Self::open_subscription(this, name, options);
            }
        }
    }

    /// Applies the message TTL and the `DropOldest` backlog quota to every durable subscription.
    pub(crate) fn expire_and_evict(this: &Arc<Self>) {
        let TopicOptions { message_ttl, backlog_quota, .. } = *this.options;
        let eviction_quota = backlog_quota.filter(|quota| quota.then == BacklogQuotaPolicy::DropOldest);
        if message_ttl.is_none() && eviction_quota.is_none() {
            return;
        }
        let since_epoch = this.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        let cutoff_ms =
            message_ttl.map(|ttl| u64::try_from(since_epoch.saturating_sub(ttl).as_millis()).unwrap_or(0));
        for cursor in backlog::subscription_cursors(&this.ledger) {
            let exceeded_quota =
                eviction_quota.filter(|quota| backlog::exceeds(&this.ledger, &cursor, *quota));
            let ledger = Arc::clone(&this.ledger);
            let bytes_from = move |position| ledger.bytes_from(position);
            let on_opened = Done::new(move |subscription: Result<Subscription, _>| {
                let Ok(subscription) = subscription else { return };
                if let Some(quota) = exceeded_quota {
                    subscription.drop_oldest(quota.bytes, arc_dyn!(bytes_from => BytesFrom));
                }
                if let Some(cutoff_ms) = cutoff_ms {
                    subscription.expire(cutoff_ms);
                }
            });
            Self::subscription(this, &cursor.name, (None, on_opened));
        }
    }

    /// Opens the cursor of a durable subscription. A missing cursor is created only if options are given.
    fn open_subscription(this: &Arc<Self>, name: &str, requested: Option<SubscriptionOptions>) {
        let (notifier, on_entries) = new_notifier();
        let (topic, owned_name) = (Arc::clone(this), name.to_owned());
        let options = requested.unwrap_or(SubscriptionOptions::new(SubscriptionType::Exclusive));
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
        let cursor_options = CursorOptions {
            first: options.start.position(),
            create: requested.is_some(),
            ..CursorOptions::default()
        };
        this.ledger.open_cursor(name, cursor_options, on_entries, done);
    }

    /// Returns the options of the first pending request that may create the subscription `name`.
    fn requested_options(&self, name: &str) -> Option<SubscriptionOptions> {
        match self.subscriptions.lock().durable.get(name)? {
            SubscriptionSlot::Opening(requests) => requests.iter().find_map(|(options, _)| *options),
            SubscriptionSlot::Open(_) => None,
        }
    }

    /// Finishes deleting the previous cursor called `name`, then creates the subscription again.
    ///
    /// The slot stays `Opening` throughout, so no other request can create a cursor that this would delete.
    fn open_after_deletion(this: &Arc<Self>, name: &str, options: SubscriptionOptions) {
        let (topic, owned_name) = (Arc::clone(this), name.to_owned());
        let done = Done::new(move |result: Result<(), CursorError>| match result {
            Ok(()) | Err(CursorError::NotFound) => {
                Self::open_subscription(&topic, &owned_name, Some(options));
            }
            Err(error) => topic.on_subscription_opened(owned_name, Err(SubscribeError::Cursor(error))),
        });
        this.ledger.delete_cursor(name, done);
    }

    fn on_subscription_opened(&self, name: String, opened: Result<Subscription, SubscribeError>) {
        if let Err(error) = &opened {
            tracing::warn!(topic = self.name, subscription = name, %error, "failed to open subscription");
        }
        let mut registry = self.subscriptions.lock();
        let Some(SubscriptionSlot::Opening(requests)) = registry.durable.remove(&name) else { return };
        let close_reason = registry.close_reason;
        if let (Ok(subscription), None) = (&opened, close_reason) {
            registry.durable.insert(name, SubscriptionSlot::Open(subscription.clone()));
        }
        drop(registry);
        let opened = close_reason.map_or(opened, |reason| Err(SubscribeError::Closed(reason)));
        for (options, done) in requests {
            done.complete(opened.clone().and_then(|subscription| subscription.with_options(options)));
        }
    }

    fn dispatch_context(&self, subscription: &str) -> DispatchContext {
        DispatchContext {
            topic: self.name.clone(),
            subscription: subscription.to_owned(),
            format: self.options.contents,
            max_read_position: Arc::clone(&self.max_read_position),
            executor: Arc::clone(&self.executor),
            timers: Arc::clone(&self.timers),
            clock: Arc::clone(&self.clock),
            unacked_limiter: self.unacked_limiter.as_ref().map(Arc::clone),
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

    /// Returns the number of entries that the slowest open subscription has not read yet.
    pub(super) fn unread_by_subscriptions(&self) -> u64 {
        let open = self.subscriptions.lock().all_open();
        open.iter().map(Subscription::unread).max().unwrap_or(0)
    }

    /// Returns `true` if any subscription has a consumer.
    pub(crate) fn has_consumers(&self) -> bool {
        let open = self.subscriptions.lock().all_open();
        open.iter().any(Subscription::is_in_use)
    }
}
