//! A namespace of topics.

mod senders;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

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
use crate::util::retry::schedule;

#[cfg(not(any(loom, shuttle)))]
use folio_ledger::{
    CacheOptions, FactoryParts,
    storage::{LogStorage, MetadataStore},
};

pub(crate) use self::senders::{ActiveSenders, SenderGuard};

/// How often topics are looked after.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);

/// What a broker works with.
#[derive(Clone)]
pub struct BrokerParts {
    /// Opens the ledgers of topics.
    pub factory: LedgerFactory,
    /// Run the dispatchers.
    pub dispatchers: Dispatchers,
    /// Run what is to be done later.
    pub timers: Arc<dyn Timers>,
    /// Tells the time; the same that the ledgers go by.
    pub clock: Arc<dyn Clock>,
}

impl BrokerParts {
    /// These.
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

    /// All on the workers of this pool, over these stores, with a cache, timers and a clock of their own.
    ///
    /// The pool is the caller's to keep until the broker is shut, and then to join.
    ///
    /// # Errors
    /// [`OptionsError::Cache`] when one of the cache's options cannot be.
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

/// What there is of a name.
enum TopicSlot {
    Opening(Vec<OpenCallback>),
    Open(Topic),
    /// Who asks for it meanwhile has it opened again.
    Closing {
        asked: Vec<OpenCallback>,
        closes: Vec<Done<(), TopicError>>,
    },
}

#[derive(Default)]
struct TopicRegistry {
    by_name: BTreeMap<String, TopicSlot>,
    /// Only clients that have something to send get topics.
    is_draining: bool,
    is_shut_down: bool,
    /// A timer is set to look after those that need it.
    is_maintenance_scheduled: bool,
}

struct Inner {
    context: TopicContext,
    options: Mutex<Options>,
    registry: Mutex<TopicRegistry>,
    senders: Arc<ActiveSenders>,
    /// How many clients have come to publish.
    last_client_id: AtomicU64,
}

struct Options {
    configured: BrokerOptions,
    topics: SharedOptions,
}

impl Options {
    fn new(given: BrokerOptions) -> Self {
        let ledger = LedgerOptions { stop_after_failure: true, ..given.topic.ledger.clone() };
        let topics = SharedOptions { topic: Arc::new(given.topic.clone()), ledger: Arc::new(ledger) };
        Self { configured: given, topics }
    }
}

/// Opens topics by their names, each once, and closes them.
///
/// It is cheap to clone. Topics are open until they are [unloaded](Self::unload), or the broker is [shut](Self::shutdown).
#[derive(Clone)]
pub struct Broker(Arc<Inner>);

impl Broker {
    /// Over these parts.
    ///
    /// # Errors
    /// [`OptionsError`] when one of the options cannot be.
    pub fn new(options: BrokerOptions, parts: BrokerParts) -> Result<Self, OptionsError> {
        options.topic.validate()?;
        let BrokerParts { factory, dispatchers, timers, clock } = parts;
        let budget = options.max_publish_bytes.map(|most| Arc::new(PublishBufferLimiter::new(most)));
        let pace = RateLimiter::new(options.publish_rate, &clock, &timers);
        let load = options.max_unacked.map(|most| Arc::new(UnackedLimiter::new(most)));
        let around = TopicContext {
            factory,
            dispatchers,
            timers,
            clock,
            buffer_limiter: budget,
            rate_limiter: pace,
            unacked_limiter: load,
        };
        Ok(Self(Arc::new(Inner {
            context: around,
            options: Mutex::new(Options::new(options)),
            registry: Mutex::default(),
            senders: Arc::default(),
            last_client_id: AtomicU64::new(0),
        })))
    }

    /// Where the dispatcher of a topic runs.
    pub(crate) fn dispatcher(&self, topic: &str) -> Arc<dyn Executor> {
        self.0.context.dispatchers.executor_for(topic)
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.0.context.clock
    }

    pub(crate) fn timers(&self) -> &dyn Timers {
        &*self.0.context.timers
    }

    /// Clients with messages on their way, behind which this is shut.
    pub(crate) fn senders(&self) -> &Arc<ActiveSenders> {
        &self.0.senders
    }

    /// A number for another client, greater than those before.
    pub(crate) fn next_client_id(&self) -> u64 {
        // Relaxed: a number.
        self.0.last_client_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Opens topics with these options from now on; those that are open keep theirs.
    ///
    /// # Errors
    /// [`OptionsError`] when one of them cannot be, or does not change: all stay as they were.
    pub fn set_options(&self, options: BrokerOptions) -> Result<(), OptionsError> {
        options.topic.validate()?;
        let mut now = self.0.options.lock();
        if options.max_publish_bytes != now.configured.max_publish_bytes {
            return Err(OptionsError::Fixed("max_publish_bytes"));
        }
        if options.max_unacked != now.configured.max_unacked {
            return Err(OptionsError::Fixed("max_unacked"));
        }
        if options.publish_rate != now.configured.publish_rate {
            return Err(OptionsError::Fixed("publish_rate"));
        }
        *now = Options::new(options);
        Ok(())
    }

    /// The options that topics are opened with.
    pub fn options(&self) -> BrokerOptions {
        self.0.options.lock().configured.clone()
    }

    /// The topic of this name; it is opened if it is not. Whoever else had it open, in whatever process, is fenced by that.
    pub fn topic(&self, name: &str, done: Done<Topic, TopicError>) {
        if self.0.registry.lock().is_draining {
            return done.complete(Err(TopicError::Shut));
        }
        self.topic_while_draining(name, done);
    }

    /// The same for a client that may have something to send, which is waited for before the broker is shut.
    pub(crate) fn topic_while_draining(&self, name: &str, done: Done<Topic, TopicError>) {
        let mut places = self.0.registry.lock();
        if places.is_shut_down {
            drop(places);
            return done.complete(Err(TopicError::Shut));
        }
        match places.by_name.get_mut(name) {
            None => {
                places.by_name.insert(name.to_owned(), TopicSlot::Opening(vec![done]));
                drop(places);
                self.open(name.to_owned());
            }
            Some(TopicSlot::Opening(asked) | TopicSlot::Closing { asked, .. }) => asked.push(done),
            Some(TopicSlot::Open(topic)) if topic.is_usable() => {
                let topic = topic.clone();
                drop(places);
                done.complete(Ok(topic));
            }
            Some(place) => {
                // It has had another owner, or its ledger was closed: it is opened again.
                let closing = TopicSlot::Closing { asked: vec![done], closes: Vec::new() };
                let ended = std::mem::replace(place, closing);
                drop(places);
                if let TopicSlot::Open(topic) = ended {
                    self.close(&topic);
                }
            }
        }
    }

    fn open(&self, name: String) {
        let (broker, options) = (self.clone(), self.0.options.lock().topics.clone());
        let opens = name.clone();
        let done = Done::new(move |opened: Result<Topic, _>| broker.on_opened(&name, &opened));
        Topic::open(&self.0.context, &opens, options, done);
    }

    fn on_opened(&self, name: &str, opened: &Result<Topic, TopicError>) {
        match opened {
            Ok(topic) => tracing::info!(topic = name, epoch = topic.ledger().epoch(), "topic opened"),
            Err(error) => tracing::warn!(topic = name, %error, "topic could not be opened"),
        }
        let mut places = self.0.registry.lock();
        let asked = match places.by_name.remove(name) {
            Some(TopicSlot::Opening(asked)) => asked,
            _ => Vec::new(),
        };
        let is_shut = places.is_shut_down;
        if let (Ok(topic), false) = (opened, is_shut) {
            places.by_name.insert(name.to_owned(), TopicSlot::Open(topic.clone()));
        }
        drop(places);
        if opened.as_ref().is_ok_and(|topic| topic.0.needs_maintenance()) {
            self.schedule_maintenance();
        }
        for done in asked {
            done.complete(if is_shut { Err(TopicError::Shut) } else { opened.clone() });
        }
    }

    /// Closes the topic of this name, if it is open, after what was published before: producers and consumers are told, and may come again. `done` hears when all is kept.
    pub fn unload(&self, name: &str, done: Done<(), TopicError>) {
        let mut places = self.0.registry.lock();
        let Some(place) = places.by_name.get_mut(name) else {
            drop(places);
            return done.complete(Ok(()));
        };
        match place {
            TopicSlot::Opening(asked) => {
                let (broker, name) = (self.clone(), name.to_owned());
                asked.push(Done::new(move |_| broker.unload(&name, done)));
            }
            TopicSlot::Closing { closes, .. } => closes.push(done),
            TopicSlot::Open(_) => {
                let closing = TopicSlot::Closing { asked: Vec::new(), closes: vec![done] };
                let open = std::mem::replace(place, closing);
                drop(places);
                if let TopicSlot::Open(topic) = open {
                    self.close(&topic);
                }
            }
        }
    }

    fn close(&self, topic: &Topic) {
        let (broker, name) = (self.clone(), topic.name().to_owned());
        topic.close(Done::new(move |closed| broker.on_closed(&name, &closed)));
    }

    /// A topic is closed, or gone: who has asked for it since has it opened.
    fn on_closed(&self, name: &str, closed: &Result<(), TopicError>) {
        let mut places = self.0.registry.lock();
        let Some(TopicSlot::Closing { asked, closes }) = places.by_name.remove(name) else { return };
        let is_wanted = !asked.is_empty() && !places.is_shut_down;
        let mut refused = Vec::new();
        if is_wanted {
            places.by_name.insert(name.to_owned(), TopicSlot::Opening(asked));
        } else {
            refused = asked;
        }
        drop(places);
        for done in closes {
            done.complete(closed.clone());
        }
        for done in refused {
            done.complete(Err(TopicError::Shut));
        }
        if is_wanted {
            self.open(name.to_owned());
        }
    }

    /// Deletes the topic of this name with all its messages, if nobody uses it. It is opened for that if it is not, or made if there is none.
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
        // Who comes after this is closed with the topic.
        let is_in_use = topic.0.is_in_use();
        let mut places = self.0.registry.lock();
        let place = places.by_name.get_mut(topic.name());
        let is_this =
            |place: &TopicSlot| matches!(place, TopicSlot::Open(open) if Arc::ptr_eq(&open.0, &topic.0));
        let Some(place) = place.filter(|place| is_this(place) && !is_in_use) else {
            drop(places);
            return done.complete(Err(TopicError::InUse));
        };
        let before = std::mem::replace(place, TopicSlot::Closing { asked: Vec::new(), closes: vec![done] });
        drop(places);
        drop(before);
        let (broker, deleted) = (self.clone(), topic.clone());
        topic.delete(Done::new(move |gone: Result<(), TopicError>| {
            let name = deleted.name().to_owned();
            if gone.is_ok() {
                return broker.on_closed(&name, &gone);
            }
            // Who opens it next deletes the rest; it must be closed for that.
            deleted.close(Done::new(move |_| broker.on_closed(&name, &gone)));
        }));
    }

    /// The names of the topics that are open.
    pub fn open_topics(&self) -> Vec<String> {
        let places = self.0.registry.lock();
        let open = places.by_name.iter().filter(|(_, place)| matches!(place, TopicSlot::Open(_)));
        open.map(|(name, _)| name.clone()).collect()
    }

    /// Opens no more topics, and closes all that are open, after what was published before; `done` hears when that is so. The ledgers' factory is shut with it.
    ///
    /// What [clients](crate::client::Producer) have sent before is published first, also of those that are dropped. While it cannot be stored that takes as long as their
    /// [patience](crate::client::ProducerSettings::patience); then they are told that it has failed.
    pub fn shutdown(&self, done: Done<(), LedgerError>) {
        self.0.registry.lock().is_draining = true;
        let broker = self.clone();
        self.0.senders.close(move || broker.finish_shutdown(done));
    }

    fn finish_shutdown(&self, done: Done<(), LedgerError>) {
        let mut places = self.0.registry.lock();
        places.is_shut_down = true;
        let all = std::mem::take(&mut places.by_name);
        let (mut open, mut others) = (Vec::new(), BTreeMap::new());
        for (name, place) in all {
            match place {
                TopicSlot::Open(topic) => open.push(topic),
                place => drop(others.insert(name, place)),
            }
        }
        places.by_name = others;
        drop(places);
        for topic in open {
            topic.close(Done::new(|_| ()));
        }
        self.0.context.factory.shutdown(done);
    }

    /// Sets a timer for the next look after topics, if none is set.
    fn schedule_maintenance(&self) {
        let mut places = self.0.registry.lock();
        if places.is_maintenance_scheduled || places.is_shut_down {
            return;
        }
        places.is_maintenance_scheduled = true;
        drop(places);
        let inner = Arc::downgrade(&self.0);
        let timer = schedule(&*self.0.context.timers, MAINTENANCE_INTERVAL, move || {
            if let Some(inner) = inner.upgrade() {
                Self(inner).run_maintenance();
            }
        });
        if timer.is_none() {
            // With the next topic that is opened.
            self.0.registry.lock().is_maintenance_scheduled = false;
        }
    }

    /// Does for each topic what is to be done now and then.
    fn run_maintenance(&self) {
        let mut places = self.0.registry.lock();
        places.is_maintenance_scheduled = false;
        let topics: Vec<_> = places
            .by_name
            .values()
            .filter_map(|place| if let TopicSlot::Open(topic) = place { Some(topic.clone()) } else { None })
            .collect();
        drop(places);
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
