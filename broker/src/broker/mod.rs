//! The broker: its settings, its topics and their maintenance.

#[cfg(not(any(loom, shuttle)))]
mod backup;
#[cfg(not(any(loom, shuttle)))]
mod builder;
mod catalog;
mod changes;
mod close;
mod connector;
mod inherited;
mod inspect;
mod maintenance;
mod memory;
mod ownership;
mod parts;
mod registry;
#[cfg(not(any(loom, shuttle)))]
mod salvage;
mod senders;
mod sweep;
mod transactions;
mod tuning;

use std::fmt;
use std::time::Duration;

use folio_ledger::LedgerFactory;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex, OnceLock};

use self::inherited::InheritedPolicies;
use self::memory::Budget;
use self::ownership::{Assignment, OwnershipCheck};
use self::registry::TopicRegistry;
use self::sweep::Sweep;
use self::transactions::Resolver;
use crate::compact;
use crate::dispatch::{ConsumerSelection, DispatchSettings, UnackedLimiter};
use crate::error::OptionsError;
use crate::memory::Memory;
use crate::options::{BrokerOptions, CompactionOptions, Deduplication, TopicPolicies, TransactionOptions};
use crate::publish::{PublishBuffers, RateLimiter};
use crate::topic::{Dispatchers, SharedOptions, TopicContext};
use crate::transaction::Records;
use crate::util::StdArc;
use crate::util::lock::AsyncLock;
use crate::util::serial::SerialQueue;

#[cfg(not(any(loom, shuttle)))]
pub use self::builder::BrokerBuilder;
pub use self::changes::TopicChanges;
pub use self::inspect::StoredTopic;
pub use self::parts::BrokerParts;
pub(crate) use self::senders::{ActiveSenders, FailedProducer, SenderGuard};
pub use self::transactions::TransactionCoordinator;

/// The background work of a broker that is the only user of its stores, or knows which topics are its own.
struct Housekeeping {
    /// The executors of the client producers. `None` unless the broker owns its threads.
    producer_executors: Option<Dispatchers>,
    unload_idle_after: Option<Duration>,
    delete_on_unload: bool,
    budget: Option<Budget>,
    selection: ConsumerSelection,
    inherited: Option<InheritedPolicies>,
    ownership: Option<OwnershipCheck>,
    assignment: Option<Assignment>,
    /// The default policies, for those that [`BrokerOptions`] has no fields for.
    policies: TopicPolicies,
    /// The settings that apply if a policy enables deduplication.
    deduplication: Option<Deduplication>,
    compaction: CompactionOptions,
    transactions: TransactionOptions,
    sweep: Mutex<Sweep>,
}

struct Inner {
    context: Arc<TopicContext>,
    housekeeping: Option<Housekeeping>,
    options: Mutex<Options>,
    registry: Mutex<TopicRegistry>,
    senders: Arc<ActiveSenders>,
    resolver: OnceLock<Resolver>,
    /// The ID of the most recently created client producer.
    last_client_id: AtomicU64,
}

struct Options {
    configured: BrokerOptions,
    topics: SharedOptions,
}

impl Options {
    fn new(configured: BrokerOptions) -> Self {
        Self { topics: SharedOptions::new(&configured.topic), configured }
    }
}

/// A message broker, which opens topics by name and keeps one open instance of each.
///
/// Start one with [`open`](Self::open), [`in_memory`](Self::in_memory) or [`builder`](Self::builder), and
/// stop it with [`close`](Self::close). Cloning is cheap, and clones refer to the same broker. Its producers
/// and consumers keep it running.
#[derive(Clone)]
pub struct Broker(StdArc<Inner>);

impl Broker {
    /// Creates a broker with no open topics that runs on the caller's threads and stores.
    ///
    /// Other brokers may share the stores, so this one opens and unloads topics only on request. To expire
    /// the messages of unopened topics too, use [`BrokerBuilder::with_parts`].
    ///
    /// # Errors
    /// Returns an [`OptionsError`] if `options` is invalid.
    pub fn new(options: BrokerOptions, parts: BrokerParts) -> Result<Self, OptionsError> {
        Self::with_housekeeping(options, parts, None)
    }

    fn with_housekeeping(
        options: BrokerOptions,
        parts: BrokerParts,
        housekeeping: Option<Housekeeping>,
    ) -> Result<Self, OptionsError> {
        options.topic.validate()?;
        let BrokerParts { factory, dispatchers, timers, clock } = parts;
        let rate_limiter = RateLimiter::new(options.publish_rate, &clock, &timers);
        let unacked_limiter = options.max_unacked.map(|limit| Arc::new(UnackedLimiter::new(limit)));
        let compaction = Arc::new(compact::Shared {
            options: housekeeping.as_ref().map_or_default(|housekeeping| housekeeping.compaction),
            clock: Arc::clone(&clock),
            timers: Arc::clone(&timers),
            is_store_remote: factory.parts().log.capabilities().max_in_flight_bytes != usize::MAX,
            turn: AsyncLock::default(),
        });
        let records = Arc::new(Records::new(
            &factory,
            Arc::clone(&clock),
            Arc::clone(&timers),
            housekeeping.as_ref().map_or_default(|housekeeping| housekeeping.transactions),
            housekeeping.as_ref().is_some_and(|housekeeping| housekeeping.ownership.is_none()),
        ));
        let budget = housekeeping.as_ref().and_then(|housekeeping| housekeeping.budget.as_ref());
        let memory = budget.map(|budget| Arc::new(Memory::new(budget.bytes, Arc::clone(&timers))));
        let queue_memory =
            memory.clone().unwrap_or_else(|| Arc::new(Memory::without_budget(Arc::clone(&timers))));
        let selection = housekeeping.as_ref().map_or_default(|housekeeping| housekeeping.selection);
        let context = TopicContext {
            memory,
            records,
            compaction,
            factory,
            dispatchers,
            timers,
            clock,
            publish_buffers: PublishBuffers::new(options.max_publish_bytes),
            rate_limiter,
            unacked_limiter,
            parse_cache: Arc::default(),
            clusters: Arc::default(),
            dispatch: Arc::new(DispatchSettings::new(selection, queue_memory)),
            policy_changes: SerialQueue::default(),
        };
        Ok(Self(StdArc::new(Inner {
            context: Arc::new(context),
            housekeeping,
            options: Mutex::new(Options::new(options)),
            registry: Mutex::default(),
            senders: Arc::default(),
            resolver: OnceLock::new(),
            last_client_id: AtomicU64::new(0),
        })))
    }

    /// Returns the executor that runs the dispatchers of `topic`.
    pub(crate) fn dispatch_executor(&self, topic: &str) -> Arc<dyn Executor> {
        self.0.context.dispatchers.executor_for(topic)
    }

    /// Returns the executor on which the client producers of `topic` handle their receipts.
    pub(crate) fn producer_executor(&self, topic: &str) -> Arc<dyn Executor> {
        let own =
            self.0.housekeeping.as_ref().and_then(|housekeeping| housekeeping.producer_executors.as_ref());
        own.unwrap_or(&self.0.context.dispatchers).executor_for(topic)
    }

    pub(crate) fn store_id(&self) -> Option<u64> {
        self.0.context.factory.store_id()
    }

    /// Returns `true` if the broker's threads run for as long as it does.
    pub(crate) fn owns_threads(&self) -> bool {
        self.0.housekeeping.as_ref().is_some_and(|housekeeping| housekeeping.producer_executors.is_some())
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
    /// To change the settings of one topic, open or not, use [`set_policies`](Self::set_policies). To apply
    /// the options that policies can override to open topics, call
    /// [`refresh_policies`](Self::refresh_policies).
    ///
    /// # Errors
    /// Returns an [`OptionsError`] and changes nothing if `options` is invalid, or if it changes
    /// `max_publish_bytes`, `max_unacked` or the broker-wide `publish_rate`. For the first and the last, use
    /// [`set_max_publish_bytes`](Self::set_max_publish_bytes) and [`set_publish_rate`](Self::set_publish_rate).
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
        drop(current);
        if let Some(housekeeping) = &self.0.housekeeping {
            housekeeping.sweep.lock().restart();
        }
        Ok(())
    }

    /// Returns the factory of the topics' ledgers, to list them or to store ledgers of your own.
    ///
    /// Topics and ledgers share one set of names. Do not open a topic's ledger through the factory.
    /// The broker takes your own ledgers for topics, unless they have a [reserved name](Self::topics).
    pub fn ledger_factory(&self) -> &LedgerFactory {
        &self.0.context.factory
    }

    /// Returns a copy of the current options.
    pub fn options(&self) -> BrokerOptions {
        self.0.options.lock().configured.clone()
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").field("open_topics", &self.open_topics()).finish_non_exhaustive()
    }
}
