//! The subscriptions of a topic.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use folio_ledger::{CursorError, CursorInfo, CursorOptions, Done, LedgerError, ManagedCursor, Position};
use folio_sync::{Arc, arc_dyn};

use crate::backlog::{self, DEDUP_CURSOR};
use crate::dispatch::{DispatchContext, ENTRIES, Notifier};
use crate::error::{CloseReason, SubscribeError};
use crate::options::{
    BacklogQuotaPolicy, InitialPosition, SubscriptionOptions, SubscriptionType, TopicOptions,
};
use crate::subscription::{BytesFrom, Subscription, SubscriptionStatistics};
use crate::topic::{Topic, TopicState};

/// Who asked for a subscription that is being opened, and with which options if they matter.
type SubscribeRequest = (Option<SubscriptionOptions>, Done<Subscription, SubscribeError>);

/// Finds a subscription that ends with those who have it, while somebody does.
type WeakSubscription = Box<dyn Fn() -> Option<Subscription> + Send + Sync>;

enum SubscriptionSlot {
    Opening(Vec<SubscribeRequest>),
    Open(Subscription),
}

/// Those that there are.
#[derive(Default)]
pub(crate) struct SubscriptionRegistry {
    durable: BTreeMap<String, SubscriptionSlot>,
    /// Those without a name.
    non_durable: Vec<WeakSubscription>,
    close_reason: Option<CloseReason>,
}

impl SubscriptionRegistry {
    /// Those that are open.
    fn all_open(&self) -> Vec<Subscription> {
        let durable = self.durable.values().filter_map(|place| match place {
            SubscriptionSlot::Open(subscription) => Some(subscription.clone()),
            SubscriptionSlot::Opening(_) => None,
        });
        durable.chain(self.non_durable.iter().filter_map(|find| find())).collect()
    }
}

/// A durable subscription, as seen from its topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriptionInfo {
    /// Its name.
    pub name: String,
    /// How many entries it has not acknowledged.
    pub backlog: u64,
    /// What it has done, if somebody has asked for it since the topic was opened.
    pub statistics: Option<SubscriptionStatistics>,
}

impl Topic {
    /// The subscription of this name; it is made if there is none. `done` has it, or hears why not.
    ///
    /// One that is not durable is always another one, whatever its name.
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
        if name == DEDUP_CURSOR {
            return done.complete(Err(SubscribeError::Cursor(CursorError::AlreadyOpen)));
        }
        let all = this.subscriptions.lock();
        if let Some(why) = all.close_reason {
            drop(all);
            return done.complete(Err(SubscribeError::Closed(why)));
        }
        if !options.is_durable {
            drop(all);
            return done.complete(self.subscribe_non_durable(name, &options));
        }
        drop(all);
        TopicState::subscription(this, name, (Some(options), done));
    }

    fn subscribe_non_durable(
        &self,
        name: &str,
        options: &SubscriptionOptions,
    ) -> Result<Subscription, SubscribeError> {
        let this = &self.0;
        let (notifier, more) = new_notifier();
        let cursor = this.ledger.cursor(initial_position(options), more);
        let subscription = Subscription::new(this.dispatch_context(name), *options, notifier, cursor);
        let weak = Arc::downgrade(&subscription.0);
        let find: WeakSubscription = Box::new(move || weak.upgrade().map(Subscription::from_inner));
        // What one of them may be the last to have is dropped when the lock is free.
        let mut all = this.subscriptions.lock();
        let found: Vec<_> = all.non_durable.iter().map(|find| find()).collect();
        let mut is_there = found.iter().map(Option::is_some);
        all.non_durable.retain(|_| is_there.next().unwrap_or(true));
        all.non_durable.push(find);
        let ended = all.close_reason;
        drop(all);
        ended.map_or(Ok(subscription), |why| Err(SubscribeError::Closed(why)))
    }

    /// Deletes the subscription of this name, if it has no consumers; `done` hears when it is gone.
    pub fn unsubscribe(&self, name: &str, done: Done<(), SubscribeError>) {
        if name == DEDUP_CURSOR {
            return done.complete(Err(SubscribeError::Cursor(CursorError::AlreadyOpen)));
        }
        let mut all = self.0.subscriptions.lock();
        let ended = match all.durable.get(name) {
            Some(SubscriptionSlot::Open(subscription)) if !subscription.is_in_use() => {
                all.durable.remove(name)
            }
            Some(_) => {
                drop(all);
                return done.complete(Err(SubscribeError::Busy));
            }
            None => None,
        };
        drop(all);
        if let Some(SubscriptionSlot::Open(subscription)) = ended {
            subscription.close(CloseReason::Deleted);
        }
        let done = Done::new(|gone: Result<_, _>| done.complete(gone.map_err(SubscribeError::Cursor)));
        self.0.ledger.delete_cursor(name, done);
    }

    /// The durable subscriptions that there are.
    pub fn subscriptions(&self) -> Vec<SubscriptionInfo> {
        let mut open: BTreeMap<_, _> = {
            let all = self.0.subscriptions.lock();
            let open = all.durable.iter().filter_map(|(name, place)| match place {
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

    /// Has nothing delivered behind this position, such as what belongs to something that is not decided yet, until it is set to a later one; [`Position::LATEST`] for all.
    pub fn set_max_read_position(&self, position: Position) {
        *self.0.max_read_position.lock() = position;
        let open = self.0.subscriptions.lock().all_open();
        open.iter().for_each(Subscription::wake);
    }
}

fn initial_position(options: &SubscriptionOptions) -> Position {
    match options.start {
        InitialPosition::Earliest => Position::EARLIEST,
        InitialPosition::Latest => Position::LATEST,
    }
}

/// What tells a dispatcher of entries.
fn new_notifier() -> (Arc<Notifier>, impl Fn() + Send + Sync) {
    let notifier = Arc::new(Notifier::new());
    let told = Arc::clone(&notifier);
    (notifier, move || told.notify(ENTRIES))
}

impl TopicState {
    /// The durable subscription of this name, opened if it is not.
    fn subscription(this: &Arc<Self>, name: &str, (options, done): SubscribeRequest) {
        let mut all = this.subscriptions.lock();
        match all.durable.get_mut(name) {
            Some(SubscriptionSlot::Opening(asked)) => asked.push((options, done)),
            Some(SubscriptionSlot::Open(subscription)) => {
                let subscription = subscription.clone();
                drop(all);
                done.complete(subscription.with_options(options));
            }
            None => {
                all.durable.insert(name.to_owned(), SubscriptionSlot::Opening(vec![(options, done)]));
                drop(all);
                Self::open_subscription(this, name, options);
            }
        }
    }

    /// Lets go of what is too old, or too much, for each durable subscription.
    pub(crate) fn expire_and_evict(this: &Arc<Self>) {
        let TopicOptions { message_ttl, backlog_quota, .. } = *this.options;
        let drops = backlog_quota.filter(|quota| quota.then == BacklogQuotaPolicy::DropOldest);
        if message_ttl.is_none() && drops.is_none() {
            return;
        }
        let wall = this.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        let before = message_ttl.map(|ttl| u64::try_from(wall.saturating_sub(ttl).as_millis()).unwrap_or(0));
        for cursor in backlog::subscription_cursors(&this.ledger) {
            let over = drops.filter(|quota| backlog::exceeds(&this.ledger, &cursor, *quota));
            let ledger = Arc::clone(&this.ledger);
            let bytes_from = move |position| ledger.bytes_from(position);
            let lets_go = Done::new(move |subscription: Result<Subscription, _>| {
                let Ok(subscription) = subscription else { return };
                if let Some(quota) = over {
                    subscription.drop_oldest(quota.bytes, arc_dyn!(bytes_from => BytesFrom));
                }
                if let Some(before) = before {
                    subscription.expire(before);
                }
            });
            Self::subscription(this, &cursor.name, (None, lets_go));
        }
    }

    /// Opens it, or makes it for who has options for it.
    fn open_subscription(this: &Arc<Self>, name: &str, wanted: Option<SubscriptionOptions>) {
        let (notifier, more) = new_notifier();
        let (topic, opens) = (Arc::clone(this), name.to_owned());
        let options = wanted.unwrap_or(SubscriptionOptions::new(SubscriptionType::Exclusive));
        let done = Done::new(move |cursor: Result<ManagedCursor, CursorError>| {
            let is_gone = matches!(cursor, Err(CursorError::Deleted | CursorError::NotFound));
            if is_gone && let Some(options) = topic.requested_options(&opens) {
                return Self::open_after_deletion(&topic, &opens, options);
            }
            let opened = cursor
                .map(|cursor| Subscription::new(topic.dispatch_context(&opens), options, notifier, cursor))
                .map_err(|error| match error {
                    // Who asks for the topic again has it opened again.
                    CursorError::Ledger(LedgerError::Fenced) => {
                        SubscribeError::Closed(topic.publisher.close(CloseReason::Fenced))
                    }
                    error => SubscribeError::Cursor(error),
                });
            topic.on_subscription_opened(opens, opened);
        });
        let cursor = CursorOptions {
            first: initial_position(&options),
            create: wanted.is_some(),
            ..CursorOptions::default()
        };
        this.ledger.open_cursor(name, cursor, more, done);
    }

    /// How somebody wants the subscription that is being opened, who would have it made.
    fn requested_options(&self, name: &str) -> Option<SubscriptionOptions> {
        match self.subscriptions.lock().durable.get(name)? {
            SubscriptionSlot::Opening(asked) => asked.iter().find_map(|(options, _)| *options),
            SubscriptionSlot::Open(_) => None,
        }
    }

    /// Makes it anew when the one before is gone. Nobody else makes one of this name meanwhile, which would be deleted by this.
    fn open_after_deletion(this: &Arc<Self>, name: &str, options: SubscriptionOptions) {
        let (topic, deleted) = (Arc::clone(this), name.to_owned());
        let done = Done::new(move |gone: Result<(), CursorError>| match gone {
            Ok(()) | Err(CursorError::NotFound) => Self::open_subscription(&topic, &deleted, Some(options)),
            Err(error) => topic.on_subscription_opened(deleted, Err(SubscribeError::Cursor(error))),
        });
        this.ledger.delete_cursor(name, done);
    }

    fn on_subscription_opened(&self, name: String, opened: Result<Subscription, SubscribeError>) {
        if let Err(error) = &opened {
            tracing::warn!(topic = self.name, subscription = name, %error, "failed to open subscription");
        }
        let mut all = self.subscriptions.lock();
        let Some(SubscriptionSlot::Opening(asked)) = all.durable.remove(&name) else { return };
        let ended = all.close_reason;
        if let (Ok(subscription), None) = (&opened, ended) {
            all.durable.insert(name, SubscriptionSlot::Open(subscription.clone()));
        }
        drop(all);
        let opened = ended.map_or(opened, |why| Err(SubscribeError::Closed(why)));
        for (options, done) in asked {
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

    /// Closes all subscriptions, for good.
    pub(crate) fn close_subscriptions(&self, why: CloseReason) {
        let mut all = self.subscriptions.lock();
        all.close_reason.get_or_insert(why);
        let open = all.all_open();
        let (durable, others) = (std::mem::take(&mut all.durable), std::mem::take(&mut all.non_durable));
        drop(all);
        for subscription in &open {
            subscription.close(why);
        }
        drop((open, others));
        for place in durable.into_values() {
            if let SubscriptionSlot::Opening(asked) = place {
                for (_, done) in asked {
                    done.complete(Err(SubscribeError::Closed(why)));
                }
            }
        }
    }

    /// Whether somebody consumes.
    pub(crate) fn has_consumers(&self) -> bool {
        let open = self.subscriptions.lock().all_open();
        open.iter().any(Subscription::is_in_use)
    }
}
