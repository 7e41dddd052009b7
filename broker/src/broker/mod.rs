//! The broker: the registry of open topics, periodic maintenance and shutdown.

mod connector;
mod senders;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

#[cfg(not(any(loom, shuttle)))]
use folio_executor::OrderedExecutor;
use folio_ledger::{Done, LedgerError, LedgerFactory, LedgerOptions};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex, arc_dyn};

use crate::dispatch::UnackedLimiter;
use crate::error::{OptionsError, TopicError};
use crate::options::BrokerOptions;
use crate::publish::{PublishBufferLimiter, RateLimiter};
use crate::topic::{Dispatchers, SharedOptions, Topic, TopicContext, TopicState};
use crate::util::StdArc;
use crate::util::retry::schedule;

#[cfg(not(any(loom, shuttle)))]
use folio_ledger::{
    CacheOptions, FactoryParts,
    storage::{LogStorage, MetadataStore},
};

pub(crate) use self::senders::{ActiveSenders, SenderGuard};

/// Interval between maintenance runs (message expiry, backlog quotas and deduplication snapshots).
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);

/// The ledger factory, executors, timers and clock that a [`Broker`] runs on.
#[derive(Clone)]
pub struct BrokerParts {
    /// The factory that opens each topic's managed ledger.
    pub factory: LedgerFactory,
    /// The executors that run the subscription dispatchers.
    pub dispatchers: Dispatchers,
    /// The timers for retries, delayed delivery, rate limits and periodic maintenance.
    pub timers: Arc<dyn Timers>,
    /// The time source. Must be the clock that the ledgers use.
    pub clock: Arc<dyn Clock>,
}

impl BrokerParts {
    /// Creates the parts from an existing ledger factory, executors, timers and clock.
    pub fn new(
        factory: &LedgerFactory,
        dispatchers: Dispatchers,
        timers: impl Timers + 'static,
        clock: impl Clock + 'static,
    ) -> Self {
        Self {
            factory: factory.clone(),
            dispatchers,
            timers: arc_dyn!(timers => dyn Timers),
            clock: arc_dyn!(clock => dyn Clock),
        }
    }

    /// Creates parts that run on `pool` and use the given stores, with a new cache, timers and clock.
    ///
    /// Keep the pool alive until the broker has shut down, then join it.
    ///
    /// # Errors
    /// Returns [`OptionsError::Cache`] if `cache` is invalid.
    #[cfg(not(any(loom, shuttle)))]
    pub fn ordered(
        pool: &OrderedExecutor,
        log: impl LogStorage,
        metadata: impl MetadataStore,
        cache: CacheOptions,
    ) -> Result<Self, OptionsError> {
        let parts = FactoryParts::ordered(pool, log, metadata, cache).map_err(OptionsError::Cache)?;
        let (timers, clock) = (Arc::clone(&parts.timers), Arc::clone(parts.cache.clock()));
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).map_err(OptionsError::Ledger)?;
        Ok(Self { factory, dispatchers: Dispatchers::ordered(pool), timers, clock })
    }
}

impl fmt::Debug for BrokerParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BrokerParts").finish_non_exhaustive()
    }
}

type OpenCallback = Done<Topic, TopicError>;

/// The state of a topic in the registry, with the callbacks that wait for it to open or close.
enum TopicSlot {
    Opening(Vec<OpenCallback>),
    Open(Topic),
    /// The topic is being closed or deleted. It is reopened afterwards if there are `open_waiters`.
    Closing {
        open_waiters: Vec<OpenCallback>,
        close_waiters: Vec<Done<(), TopicError>>,
    },
}

#[derive(Default)]
struct TopicRegistry {
    by_name: BTreeMap<String, TopicSlot>,
    /// Whether shutdown has begun. Only client producers can still get topics, to finish their sends.
    is_draining: bool,
    is_shut_down: bool,
    /// Whether the maintenance timer is set.
    is_maintenance_scheduled: bool,
}

impl TopicRegistry {
    /// Returns the open topics.
    fn open(&self) -> Vec<Topic> {
        let open =
            |slot: &TopicSlot| if let TopicSlot::Open(topic) = slot { Some(topic.clone()) } else { None };
        self.by_name.values().filter_map(open).collect()
    }
}

struct Inner {
    context: TopicContext,
    options: Mutex<Options>,
    registry: Mutex<TopicRegistry>,
    senders: Arc<ActiveSenders>,
    /// The ID of the most recently created client producer.
    last_client_id: AtomicU64,
}

struct Options {
    configured: BrokerOptions,
    topics: SharedOptions,
}

impl Options {
    fn new(configured: BrokerOptions) -> Self {
        let ledger = LedgerOptions { stop_after_failure: true, ..configured.topic.ledger.clone() };
        let topics = SharedOptions { topic: Arc::new(configured.topic.clone()), ledger: Arc::new(ledger) };
        Self { configured, topics }
    }
}

/// A message broker, which opens topics by name and keeps one open instance of each.
///
/// Topics stay open until they are [unloaded](Self::unload) or the broker is [shut down](Self::shutdown).
/// Cloning is cheap, and clones refer to the same broker.
#[derive(Clone)]
pub struct Broker(StdArc<Inner>);

impl Broker {
    /// Creates a broker with no open topics.
    ///
    /// # Errors
    /// Returns an [`OptionsError`] if `options` is invalid.
    pub fn new(options: BrokerOptions, parts: BrokerParts) -> Result<Self, OptionsError> {
        options.topic.validate()?;
        let BrokerParts { factory, dispatchers, timers, clock } = parts;
        let buffer_limiter =
            options.max_publish_bytes.map(|limit| Arc::new(PublishBufferLimiter::new(limit)));
        let rate_limiter = RateLimiter::new(options.publish_rate, &clock, &timers);
        let unacked_limiter = options.max_unacked.map(|limit| Arc::new(UnackedLimiter::new(limit)));
        let context = TopicContext {
            factory,
            dispatchers,
            timers,
            clock,
            buffer_limiter,
            rate_limiter,
            unacked_limiter,
            clusters: Arc::default(),
        };
        Ok(Self(StdArc::new(Inner {
            context,
            options: Mutex::new(Options::new(options)),
            registry: Mutex::default(),
            senders: Arc::default(),
            last_client_id: AtomicU64::new(0),
        })))
    }

    /// Returns the executor that runs the dispatchers of `topic`.
    pub(crate) fn dispatch_executor(&self, topic: &str) -> Arc<dyn Executor> {
        self.0.context.dispatchers.executor_for(topic)
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.0.context.clock
    }

    pub(crate) fn timers(&self) -> &dyn Timers {
        &*self.0.context.timers
    }

    /// Returns the tracker of client producers with messages in flight, which shutdown waits for.
    pub(crate) fn senders(&self) -> &Arc<ActiveSenders> {
        &self.0.senders
    }

    /// Returns a new client producer ID, greater than all previous ones.
    pub(crate) fn next_client_id(&self) -> u64 {
        // Relaxed: the counter publishes no other data.
        self.0.last_client_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sets the options for topics that are opened later. Topics that are already open keep their options.
    ///
    /// # Errors
    /// Returns an [`OptionsError`] and changes nothing if `options` is invalid, or if it changes
    /// `max_publish_bytes`, `max_unacked` or the broker-wide `publish_rate`.
    pub fn set_options(&self, options: BrokerOptions) -> Result<(), OptionsError> {
        options.topic.validate()?;
        let mut current = self.0.options.lock();
        if options.max_publish_bytes != current.configured.max_publish_bytes {
            return Err(OptionsError::Fixed("max_publish_bytes"));
        }
        if options.max_unacked != current.configured.max_unacked {
            return Err(OptionsError::Fixed("max_unacked"));
        }
        if options.publish_rate != current.configured.publish_rate {
            return Err(OptionsError::Fixed("publish_rate"));
        }
        *current = Options::new(options);
        Ok(())
    }

    /// Returns a copy of the current options.
    pub fn options(&self) -> BrokerOptions {
        self.0.options.lock().configured.clone()
    }

    /// Completes `done` with the topic `name`, opening it if necessary.
    ///
    /// Opening a topic fences any other broker that has it open, in any process. Fails with
    /// [`TopicError::Shut`] once shutdown has begun.
    pub fn topic(&self, name: &str, done: Done<Topic, TopicError>) {
        if self.0.registry.lock().is_draining {
            return done.complete(Err(TopicError::Shut));
        }
        self.topic_while_draining(name, done);
    }

    /// Gets a topic like [`topic`](Self::topic), but also while shutdown waits for in-flight messages.
    ///
    /// Client producers use this to reconnect and finish their sends.
    pub(crate) fn topic_while_draining(&self, name: &str, done: Done<Topic, TopicError>) {
        let mut registry = self.0.registry.lock();
        if registry.is_shut_down {
            drop(registry);
            return done.complete(Err(TopicError::Shut));
        }
        match registry.by_name.get_mut(name) {
            None => {
                registry.by_name.insert(name.to_owned(), TopicSlot::Opening(vec![done]));
                drop(registry);
                self.open(name.to_owned());
            }
            Some(TopicSlot::Opening(waiters) | TopicSlot::Closing { open_waiters: waiters, .. }) => {
                waiters.push(done);
            }
            Some(TopicSlot::Open(topic)) if topic.is_usable() => {
                let topic = topic.clone();
                drop(registry);
                done.complete(Ok(topic));
            }
            Some(slot) => {
                // The topic was fenced or its ledger was closed, so close it and then reopen it.
                let closing = TopicSlot::Closing { open_waiters: vec![done], close_waiters: Vec::new() };
                let previous = std::mem::replace(slot, closing);
                drop(registry);
                if let TopicSlot::Open(topic) = previous {
                    self.close(&topic);
                }
            }
        }
    }

    fn open(&self, name: String) {
        let (broker, options) = (self.clone(), self.0.options.lock().topics.clone());
        let topic_name = name.clone();
        let done = Done::new(move |result: Result<Topic, _>| broker.on_opened(&name, &result));
        Topic::open(&self.0.context, &topic_name, options, done);
    }

    fn on_opened(&self, name: &str, result: &Result<Topic, TopicError>) {
        match result {
            Ok(topic) => tracing::info!(topic = name, epoch = topic.ledger().epoch(), "topic opened"),
            Err(error) => tracing::warn!(topic = name, %error, "topic could not be opened"),
        }
        let mut registry = self.0.registry.lock();
        let waiters = match registry.by_name.remove(name) {
            Some(TopicSlot::Opening(waiters)) => waiters,
            _ => Vec::new(),
        };
        let is_shut_down = registry.is_shut_down;
        if let (Ok(topic), false) = (result, is_shut_down) {
            registry.by_name.insert(name.to_owned(), TopicSlot::Open(topic.clone()));
        }
        drop(registry);
        if result.as_ref().is_ok_and(|topic| topic.0.needs_maintenance()) {
            self.schedule_maintenance();
        }
        for done in waiters {
            done.complete(if is_shut_down { Err(TopicError::Shut) } else { result.clone() });
        }
    }

    /// Closes the topic `name`, if it is open, after its in-flight publishes complete.
    ///
    /// Its producers and consumers are notified and may reconnect, which reopens the topic. `done` completes
    /// when the topic's state is persisted.
    pub fn unload(&self, name: &str, done: Done<(), TopicError>) {
        let mut registry = self.0.registry.lock();
        let Some(slot) = registry.by_name.get_mut(name) else {
            drop(registry);
            return done.complete(Ok(()));
        };
        match slot {
            TopicSlot::Opening(waiters) => {
                let (broker, name) = (self.clone(), name.to_owned());
                waiters.push(Done::new(move |_| broker.unload(&name, done)));
            }
            TopicSlot::Closing { close_waiters, .. } => close_waiters.push(done),
            TopicSlot::Open(_) => {
                let closing = TopicSlot::Closing { open_waiters: Vec::new(), close_waiters: vec![done] };
                let previous = std::mem::replace(slot, closing);
                drop(registry);
                if let TopicSlot::Open(topic) = previous {
                    self.close(&topic);
                }
            }
        }
    }

    fn close(&self, topic: &Topic) {
        let (broker, name) = (self.clone(), topic.name().to_owned());
        topic.close(Done::new(move |result| broker.on_closed(&name, &result)));
    }

    /// Completes the callbacks that wait for a close or deletion, and reopens the topic if it was requested
    /// meanwhile.
    fn on_closed(&self, name: &str, result: &Result<(), TopicError>) {
        let mut registry = self.0.registry.lock();
        let Some(TopicSlot::Closing { open_waiters: waiters, close_waiters }) = registry.by_name.remove(name)
        else {
            return;
        };
        let should_reopen = !waiters.is_empty() && !registry.is_shut_down;
        let mut rejected = Vec::new();
        if should_reopen {
            registry.by_name.insert(name.to_owned(), TopicSlot::Opening(waiters));
        } else {
            rejected = waiters;
        }
        drop(registry);
        for done in close_waiters {
            done.complete(result.clone());
        }
        for done in rejected {
            done.complete(Err(TopicError::Shut));
        }
        if should_reopen {
            self.open(name.to_owned());
        }
    }

    /// Deletes the topic `name` and all its messages, then completes `done`.
    ///
    /// The topic is opened first, which creates it if it does not exist. Fails with [`TopicError::InUse`] if
    /// it has producers or consumers.
    pub fn delete(&self, name: &str, done: Done<(), TopicError>) {
        let broker = self.clone();
        self.topic(
            name,
            Done::new(move |topic: Result<Topic, _>| match topic {
                Ok(topic) => broker.delete_open(&topic, done),
                Err(error) => done.complete(Err(error)),
            }),
        );
    }

    fn delete_open(&self, topic: &Topic, done: Done<(), TopicError>) {
        // A producer or consumer that connects after this check is closed with the topic.
        let is_in_use = topic.0.is_in_use();
        let mut registry = self.0.registry.lock();
        let slot = registry.by_name.get_mut(topic.name());
        let is_same_topic =
            |slot: &TopicSlot| matches!(slot, TopicSlot::Open(open) if Arc::ptr_eq(&open.0, &topic.0));
        let Some(slot) = slot.filter(|slot| is_same_topic(slot) && !is_in_use) else {
            drop(registry);
            return done.complete(Err(TopicError::InUse));
        };
        let previous = std::mem::replace(
            slot,
            TopicSlot::Closing { open_waiters: Vec::new(), close_waiters: vec![done] },
        );
        drop(registry);
        drop(previous);
        let (broker, closing_topic) = (self.clone(), topic.clone());
        topic.delete(Done::new(move |result: Result<(), TopicError>| {
            let name = closing_topic.name().to_owned();
            if result.is_ok() {
                return broker.on_closed(&name, &result);
            }
            // The next open finishes the deletion, which requires this instance to be closed.
            closing_topic.close(Done::new(move |_| broker.on_closed(&name, &result)));
        }));
    }

    /// Returns the names of the open topics.
    pub fn open_topics(&self) -> Vec<String> {
        let registry = self.0.registry.lock();
        let open = registry.by_name.iter().filter(|(_, slot)| matches!(slot, TopicSlot::Open(_)));
        open.map(|(name, _)| name.clone()).collect()
    }

    /// Shuts down the broker and its ledger factory, then completes `done`.
    ///
    /// New requests for topics fail, and each open topic is closed after its in-flight publishes complete.
    ///
    /// Messages already sent through a [client producer](crate::client::Producer) are published first, even
    /// if that producer has been dropped. If they cannot be stored, shutdown waits until the producer's
    /// [retry timeout](crate::client::ProducerSettings::patience) fails them.
    pub fn shutdown(&self, done: Done<(), LedgerError>) {
        self.0.registry.lock().is_draining = true;
        let broker = self.clone();
        self.0.senders.close(move || broker.finish_shutdown(done));
    }

    fn finish_shutdown(&self, done: Done<(), LedgerError>) {
        let mut registry = self.0.registry.lock();
        registry.is_shut_down = true;
        let slots = std::mem::take(&mut registry.by_name);
        let (mut open, mut in_transition) = (Vec::new(), BTreeMap::new());
        for (name, slot) in slots {
            match slot {
                TopicSlot::Open(topic) => open.push(topic),
                slot => drop(in_transition.insert(name, slot)),
            }
        }
        registry.by_name = in_transition;
        drop(registry);
        for topic in open {
            topic.close(Done::new(|_| ()));
        }
        self.0.context.factory.shutdown(done);
    }

    /// Sets the maintenance timer, unless it is already set or the broker is shut down.
    fn schedule_maintenance(&self) {
        let mut registry = self.0.registry.lock();
        if registry.is_maintenance_scheduled || registry.is_shut_down {
            return;
        }
        registry.is_maintenance_scheduled = true;
        drop(registry);
        let inner = StdArc::downgrade(&self.0);
        let timer = schedule(&*self.0.context.timers, MAINTENANCE_INTERVAL, move || {
            if let Some(inner) = inner.upgrade() {
                Self(inner).run_maintenance();
            }
        });
        if timer.is_none() {
            // Try again when the next topic that needs maintenance is opened.
            self.0.registry.lock().is_maintenance_scheduled = false;
        }
    }

    /// Runs maintenance on every open topic, and schedules another run if any topic needs one.
    fn run_maintenance(&self) {
        let mut registry = self.0.registry.lock();
        registry.is_maintenance_scheduled = false;
        let topics = registry.open();
        drop(registry);
        for topic in &topics {
            TopicState::run_maintenance(&topic.0);
        }
        if topics.iter().any(|topic| topic.0.needs_maintenance()) {
            self.schedule_maintenance();
        }
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").field("open_topics", &self.open_topics()).finish_non_exhaustive()
    }
}
