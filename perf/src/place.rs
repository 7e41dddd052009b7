//! Sets up and shuts down the thread pools, stores, cache and brokers of a run.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    Broker, BrokerOptions, BrokerParts, Deduplication, Dispatchers, PayloadFormat, RemoteOptions, Topic,
    TopicOptions,
};
use folio_executor::{OrderedExecutor, Worker};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Policy, Workers, wait,
};
use folio_sync::Executor;
use folio_sync::time::SystemClock;
use folio_sync::timers::ThreadTimers;
use tempfile::TempDir;

use crate::run::RunError;
use crate::settings::{Completion, ExtraSettings, Handover, Settings};
use crate::stored::{self, Stores};

/// The threads of one broker.
pub(crate) struct BrokerPools {
    pub(crate) ledger: OrderedExecutor,
    dispatch: OrderedExecutor,
}

/// The thread pools of a run.
pub(crate) struct Pools {
    pub(crate) broker: BrokerPools,
    /// The threads of the broker that the topics are replicated to.
    remote: Option<BrokerPools>,
    pub(crate) producers: OrderedExecutor,
    consumers: OrderedExecutor,
    /// A separate thread for slow consumers, so that they do not block the others.
    slow: Option<OrderedExecutor>,
    eviction: OrderedExecutor,
}

impl Pools {
    pub(crate) fn start(settings: &Settings, extra: ExtraSettings) -> Result<Self, RunError> {
        let pool = |name: &str, threads| OrderedExecutor::builder().name(name).threads(threads).build();
        let consumers = &settings.consumers;
        let has_slow = !consumers.slow_for.is_zero() && consumers.slow + consumers.slow_applications > 0;
        let broker = |ledger, dispatch| {
            let threads = settings.broker.threads;
            Ok::<_, RunError>(BrokerPools {
                ledger: pool(ledger, threads)?,
                dispatch: pool(dispatch, threads)?,
            })
        };
        Ok(Self {
            broker: broker("ledger", "dispatch")?,
            remote: extra.replicate.then(|| broker("remote-ledger", "remote-dispatch")).transpose()?,
            producers: pool("producer", settings.producers.threads)?,
            consumers: pool("consumer", consumers.threads)?,
            slow: if has_slow { Some(pool("consumer-slow", 1)?) } else { None },
            eviction: pool("eviction", 1)?,
        })
    }

    /// Returns the consumer workers. The last is for slow consumers, if there are any.
    pub(crate) fn consumer_workers(&self) -> impl Iterator<Item = &Worker> {
        let slow = self.slow.iter().flat_map(OrderedExecutor::workers);
        self.consumers.workers().iter().chain(slow)
    }

    pub(crate) fn has_slow(&self) -> bool {
        self.slow.is_some()
    }

    pub(crate) fn end(self) {
        let Self { broker, remote, producers, consumers, slow, eviction } = self;
        let brokers = [broker].into_iter().chain(remote).flat_map(|pools| [pools.ledger, pools.dispatch]);
        for pool in brokers.chain([producers, consumers, eviction]).chain(slow) {
            // No jobs remain, and the caller is not a pool thread.
            let _left = pool.join();
        }
    }
}

/// A broker with its topics and data directory.
pub(crate) struct Node {
    pub(crate) topics: Vec<Topic>,
    broker: Broker,
    pub(crate) folder: Option<TempDir>,
}

impl Node {
    /// Starts a broker on new stores and opens the topics.
    fn open(
        settings: &Settings,
        format: PayloadFormat,
        (pools, evicts): (&BrokerPools, &Worker),
        clock: &Arc<SystemClock>,
    ) -> Result<Self, RunError> {
        let cache = cache(clock, evicts.clone(), settings.broker.cache)?;
        // Bind `folder` first, so that an early return drops it after the stores.
        let Stores { folder, log, metadata } = stored::open(&settings.broker)?;
        let workers = Workers::ordered(&pools.ledger);
        let parts = FactoryParts::new(log, metadata, &cache, ThreadTimers::new(), workers);
        let refused = |error: &dyn fmt::Display| RunError::Settings(error.to_string());
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).map_err(|error| refused(&error))?;
        let mut options = BrokerOptions::default();
        options.topic = topic_options(settings, format);
        let dispatchers = Dispatchers::ordered(&pools.dispatch);
        let parts = BrokerParts::new(&factory, dispatchers, ThreadTimers::new(), Arc::clone(clock));
        let broker = Broker::new(options, parts).map_err(|error| refused(&error))?;
        let mut node = Self { topics: Vec::new(), broker, folder };
        for number in 0..settings.topics {
            let opened = wait(node.broker.topic(&format!("topic-{number}")));
            node.topics.push(opened.map_err(|error| RunError::Storage(error.to_string()))?);
        }
        Ok(node)
    }
}

/// The brokers of a run.
pub(crate) struct Place {
    /// The broker that the producers publish to.
    pub(crate) source: Node,
    /// The broker that its topics are replicated to.
    remote: Option<Node>,
}

impl Place {
    /// Starts the brokers, opens their topics, and starts replication if the scenario uses it.
    pub(crate) fn open(
        settings: &Settings,
        format: PayloadFormat,
        pools: &Pools,
        clock: &Arc<SystemClock>,
    ) -> Result<Self, RunError> {
        let open = |broker| Node::open(settings, format, (broker, &pools.eviction.workers()[0]), clock);
        let source = open(&pools.broker)?;
        let Some(remote_pools) = &pools.remote else { return Ok(Self { source, remote: None }) };
        let remote = open(remote_pools)?;
        source.broker.register_cluster("remote", remote.broker.connector());
        for topic in &source.topics {
            let added = wait(topic.add_remote(RemoteOptions::geo("source", "remote")));
            added.map_err(|error| RunError::Storage(error.to_string()))?;
        }
        Ok(Self { source, remote: Some(remote) })
    }

    /// Returns the topics that the consumers subscribe to.
    pub(crate) fn consumed_topics(&self) -> &[Topic] {
        &self.remote.as_ref().unwrap_or(&self.source).topics
    }

    /// Returns the number of entries that have yet to be replicated.
    pub(crate) fn replication_backlog(&self) -> u64 {
        self.source.topics.iter().flat_map(Topic::remotes).map(|remote| remote.backlog).sum()
    }

    /// Shuts down the brokers, joins the pools and removes the data directories.
    ///
    /// All producers, consumers and subscriptions must have been dropped.
    pub(crate) fn end(self, pools: Pools) -> Result<(), RunError> {
        let (mut closed, mut folders) = (Ok(()), Vec::new());
        for Node { topics, broker, folder } in [self.source].into_iter().chain(self.remote) {
            closed = closed.and(wait(broker.close()));
            drop((topics, broker));
            folders.push(folder);
        }
        pools.end();
        // The brokers and the pools held the last references to the stores, so the files are closed.
        drop(folders);
        closed.map_err(|error| RunError::Storage(error.to_string()))
    }
}

/// Returns the topic options for a run.
pub(crate) fn topic_options(settings: &Settings, format: PayloadFormat) -> TopicOptions {
    let mut options = TopicOptions::default();
    options.ledger = ledger_options(settings);
    options.contents = format;
    if settings.broker.deduplication {
        let mut deduplication = Deduplication::default();
        deduplication.max_names = deduplication.max_names.max(settings.producers.count as usize);
        options.deduplication = Some(deduplication);
    }
    // The producers limit their own in-flight messages.
    options.max_pending_messages = u64::MAX;
    options
}

fn ledger_options(settings: &Settings) -> LedgerOptions {
    let mut options = LedgerOptions {
        completion: match settings.broker.completion {
            Completion::Inline => Policy::Inline,
            Completion::Affine => Policy::Affine,
        },
        retention_bytes: Some(0),
        ..LedgerOptions::default()
    };
    if settings.broker.handover == Handover::Single {
        options.handover = folio_ledger::Handover::Single;
    }
    if let Some(most) = settings.broker.ledger_entries {
        (options.max_entries_per_ledger, options.min_roll_age) = (most, Duration::ZERO);
    }
    options
}

/// Creates a cache of `budget` bytes that runs eviction on `passes`.
pub(crate) fn cache(
    clock: &Arc<SystemClock>,
    passes: impl Executor + 'static,
    budget: u64,
) -> Result<CacheManager<Bytes>, RunError> {
    let mut options = CacheOptions::default();
    options.budget = budget;
    CacheManager::new(options, passes, ThreadTimers::new(), Arc::clone(clock))
        .map_err(|error| RunError::Settings(error.to_string()))
}
