//! Brokers that own their stores and threads.

#[cfg(feature = "tokio")]
mod on_tokio;

use std::path::Path;
use std::time::Duration;

use folio_ledger::storage::{FileOptions, LogStorage, MetadataStore, RedbOptions};
use folio_ledger::{CacheOptions, FactoryBuilder, LedgerFactory, StartError};
use folio_sync::{Arc, Mutex};

use super::{Assignment, Broker, BrokerParts, Budget, Housekeeping, InheritedPolicies, OwnershipCheck};
use crate::dispatch::ConsumerSelection;
use crate::error::Error;
use crate::options::{
    BrokerOptions, CompactionOptions, Deduplication, TopicOptions, TopicPolicies, TransactionOptions,
};
use crate::topic::Dispatchers;

/// Configures and starts a [`Broker`].
///
/// The broker must be the only user of its stores, unless it has an [ownership check](Self::ownership_check).
/// In the background, it unloads idle topics, and opens the topics whose messages have passed their TTL or
/// retention time in order to delete those.
///
/// ```
/// use folio_broker::{Broker, TopicPolicies, wait};
///
/// let defaults = TopicPolicies::new().deduplication(true);
/// let broker = Broker::builder().threads(2).default_policies(defaults).in_memory()?;
/// wait(broker.close())?;
/// # Ok::<(), folio_broker::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "a builder does nothing until `open`, `in_memory` or a `with_` method is called"]
pub struct BrokerBuilder {
    factory: FactoryBuilder,
    options: BrokerOptions,
    policies: TopicPolicies,
    deduplication: Option<Deduplication>,
    compaction: Option<CompactionOptions>,
    transactions: TransactionOptions,
    inherited: Option<InheritedPolicies>,
    ownership: Option<OwnershipCheck>,
    assignment: Option<Assignment>,
    unload_idle_after: Option<Duration>,
    delete_on_unload: bool,
    memory_budget: Option<u64>,
    in_memory_bytes: Option<usize>,
    selection: ConsumerSelection,
}

impl BrokerBuilder {
    /// Sets the number of worker threads. Must be greater than 0. Defaults to the number of CPUs.
    pub fn threads(mut self, threads: usize) -> Self {
        self.factory = self.factory.threads(threads);
        self
    }

    /// Sets whether the thread that has work for an idle worker may do it, instead of waking the worker.
    ///
    /// This saves CPU time and latency at low load, but a slow callback then delays the writes of all topics.
    /// See [`FactoryBuilder::allow_inline`]. Defaults to `false`.
    pub fn allow_inline(mut self, allow_inline: bool) -> Self {
        self.factory = self.factory.allow_inline(allow_inline);
        self
    }

    /// Sets the options of the broker and its topics.
    pub fn options(self, options: BrokerOptions) -> Self {
        Self { options, ..self }
    }

    /// Sets the policies of the topics that have none of their own. They override [`options`](Self::options).
    ///
    /// Unlike [a topic's policies](Broker::set_policies), they are not stored, so set them at each start.
    pub fn default_policies(self, policies: TopicPolicies) -> Self {
        Self { policies, ..self }
    }

    /// Sets the settings of the topics that have deduplication, without enabling it for any.
    ///
    /// Defaults to those in the [options](Self::options), or else to [`Deduplication::default`].
    pub fn deduplication_settings(self, settings: Deduplication) -> Self {
        Self { deduplication: Some(settings), ..self }
    }

    /// Sets the settings of the topics that are compacted, without enabling that for any.
    pub fn compaction(self, compaction: CompactionOptions) -> Self {
        Self { compaction: Some(compaction), ..self }
    }

    /// Sets the limits on transactions.
    pub fn transactions(self, transactions: TransactionOptions) -> Self {
        Self { transactions, ..self }
    }

    /// Sets whether `Key_Shared` subscriptions split hash ranges, instead of using consistent hashing.
    ///
    /// Each consumer then has one range. A new consumer takes the lower half of the largest, and the range of
    /// one that leaves passes to a neighbour. Sticky subscriptions are not affected. Defaults to `false`.
    pub fn split_hash_ranges(mut self, splits_ranges: bool) -> Self {
        self.selection.splits_ranges = splits_ranges;
        self
    }

    /// Sets whether Failover subscriptions select the active consumer of a partition by consistent hashing.
    ///
    /// By default the partition's index selects it, so one consumer gets the first partition of every topic.
    pub fn hash_failover_partitions(mut self, hashes_partitions: bool) -> Self {
        self.selection.hashes_partitions = hashes_partitions;
        self
    }

    /// Sets a function that returns the policies that a topic inherits, for example from its namespace.
    ///
    /// They override the [default policies](Self::default_policies), and a topic's own policies override
    /// them. The broker calls `inherit` with the name of a topic whenever it needs its policies. Call
    /// [`Broker::refresh_policies`] to apply a change to open topics. The function must not block.
    pub fn inherited_policies(self, inherit: impl Fn(&str) -> TopicPolicies + Send + Sync + 'static) -> Self {
        Self { inherited: Some(InheritedPolicies(Box::new(inherit))), ..self }
    }

    /// Sets a function that decides whether this broker may open a topic, so that brokers can share stores.
    ///
    /// The broker awaits `may_open` each time before it opens a topic, whether for a request, a reconnecting
    /// client or the expiry of messages. If the result is `false`, the request fails with
    /// [`TopicError::NotOwned`](crate::TopicError::NotOwned), and client producers and consumers retry as
    /// they do after a storage error. A topic that is already open is not checked again: see
    /// [`Broker::loaded_topics`].
    ///
    /// Neither the function nor its future may block, or wait until the topic has been unloaded.
    pub fn ownership_check<F>(self, may_open: impl Fn(&str) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = bool> + Send + 'static,
    {
        Self { ownership: Some(OwnershipCheck(Box::new(move |topic| Box::pin(may_open(topic))))), ..self }
    }

    /// Divides the background work on stored topics among the brokers that share the stores.
    ///
    /// Without this, each broker with an [ownership check](Self::ownership_check) reads all topics every five minutes
    /// to expire their messages. With it, a broker reads only those that `is_assigned` accepts, and then follows
    /// its own changes until `generation` returns another number. Every name, even one that is not a topic's, must be
    /// assigned to some broker, and no other may open it before the generation changes. Neither function may block.
    pub fn assigned_topics(
        self,
        is_assigned: impl Fn(&str) -> bool + Send + Sync + 'static,
        generation: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        let assignment = Assignment { is_assigned: Box::new(is_assigned), generation: Box::new(generation) };
        Self { assignment: Some(assignment), ..self }
    }

    /// Sets the memory that the broker stays within, in bytes. Defaults to no budget.
    ///
    /// As topics, subscriptions and [reservations](Broker::reserve_memory) grow towards 5/8 of the budget, the broker:
    ///
    /// 1. shrinks the [cache](Self::cache) and its limit on reads, and queues entries for Shared and `Key_Shared`
    ///    consumers by position, to read them again;
    /// 2. unloads idle topics early, unless they are [never unloaded](Self::unload_idle_after) or
    ///    [would be deleted](Self::delete_on_unload);
    /// 3. pauses the reading of the subscriptions that have many delayed messages;
    /// 4. refuses new producers and subscriptions with [`LimitExceeded`](crate::ErrorKind::LimitExceeded).
    ///
    /// No message is lost that a subscription or a retention policy needs, and acknowledgements and deletions still
    /// work. The budget also limits the metadata cache, the [log's tables](FactoryBuilder::log_memory_bytes),
    /// the keys of a compaction run unless its [options](Self::compaction) are set, and the default of
    /// [`BrokerOptions::max_publish_bytes`] unless that is [tuned for the log](BrokerOptions::tuned_for_log). The
    /// queues of client [consumers](crate::client::ConsumerBuilder::queue_bytes) and
    /// [producers](crate::client::ProducerBuilder::max_pending_bytes) share a part of it. An
    /// [in-memory](Self::in_memory) store takes up to [half as much again](Self::in_memory_bytes). Below about
    /// 128 MiB, the buffers that have a minimum size can exceed it.
    ///
    /// ```
    /// let broker = folio_broker::Broker::builder().memory_budget(256 << 20).in_memory()?;
    /// assert_eq!(broker.memory_usage().map(|usage| usage.topics), Some(0));
    /// # Ok::<(), folio_broker::Error>(())
    /// ```
    pub fn memory_budget(self, bytes: u64) -> Self {
        Self { memory_budget: Some(bytes), ..self }
    }

    /// Sets the size at which the store of [`in_memory`](Self::in_memory) is full, as a disk can be.
    ///
    /// Defaults to half of the [memory budget](Self::memory_budget), or to 1 GiB without one.
    pub fn in_memory_bytes(self, bytes: usize) -> Self {
        Self { in_memory_bytes: Some(bytes), ..self }
    }

    /// Sets the options of the cache that all topics share.
    pub fn cache(mut self, cache: CacheOptions) -> Self {
        self.factory = self.factory.cache(cache);
        self
    }

    /// Sets the options, such as the durability, of the store that [`open`](Self::open) opens.
    pub fn files(mut self, files: FileOptions) -> Self {
        self.factory = self.factory.files(files);
        self
    }

    /// Raises the store's limit on the size of an entry to at least `bytes`.
    ///
    /// A [`TopicOptions::max_message_bytes`] above 5 MiB needs this. See [`FactoryBuilder::allow_entry_bytes`].
    pub fn allow_entry_bytes(mut self, bytes: usize) -> Self {
        self.factory = self.factory.allow_entry_bytes(bytes);
        self
    }

    /// Sets how long a topic stays open while nothing uses it, or `None` for no limit. Defaults to 10
    /// minutes.
    ///
    /// A topic is in use while it has producers, consumers, readers, remotes or a [`Topic`](crate::Topic)
    /// handle. An unloaded topic takes no memory, and is opened again on demand.
    pub fn unload_idle_after(self, time: impl Into<Option<Duration>>) -> Self {
        Self { unload_idle_after: time.into(), ..self }
    }

    /// Sets whether [unloading](Broker::unload_topic) a topic, on request or because it is idle, deletes it.
    ///
    /// Its messages, subscriptions and policies are then lost, and its clients are closed as they are by
    /// [`Broker::force_delete_topic`]. This keeps an in-memory broker from accumulating the topics that were
    /// once used. Defaults to `false`.
    pub fn delete_on_unload(self, delete_on_unload: bool) -> Self {
        Self { delete_on_unload, ..self }
    }

    /// Starts a broker that stores its data in the directory `path`, which is created if necessary.
    ///
    /// Blocks while the store is recovered.
    ///
    /// # Errors
    /// Fails with [`InUse`](crate::ErrorKind::InUse) if another broker has the directory open. Also fails if
    /// an option is invalid, if the store is damaged or inaccessible, or if the directory has unrelated files
    /// and no store.
    pub fn open(self, path: impl AsRef<Path>) -> Result<Broker, Error> {
        self.open_path(path.as_ref())
    }

    /// Not generic, so that it is compiled once instead of in each calling crate.
    fn open_path(self, path: &Path) -> Result<Broker, Error> {
        self.start(|factory| factory.open(path))
    }

    /// Starts a broker that stores everything in memory. Its ledger options are [tuned for
    /// that](folio_ledger::LedgerOptions::tuned_for_memory). It refuses messages
    /// [at a limit](Self::in_memory_bytes).
    ///
    /// # Errors
    /// Fails if an option is invalid or a thread cannot be started.
    pub fn in_memory(self) -> Result<Broker, Error> {
        self.tuned_for_memory().start(FactoryBuilder::in_memory)
    }

    fn tuned_for_memory(mut self) -> Self {
        self.options.topic.ledger = self.options.topic.ledger.tuned_for_memory();
        if let Some(bytes) = self.in_memory_bytes.or(self.memory_budget.map(|budget| to_usize(budget / 2))) {
            self.factory = self.factory.in_memory_bytes(bytes);
        }
        self
    }

    /// Starts a broker on custom stores. Its options are [tuned for the log](BrokerOptions::tuned_for_log).
    ///
    /// # Errors
    /// Fails if an option is invalid or a thread cannot be started.
    pub fn with_stores(
        mut self,
        log: impl LogStorage,
        metadata: impl MetadataStore,
    ) -> Result<Broker, Error> {
        self.options = self.options.tuned_for_log(&log.capabilities());
        self.start(|factory| factory.with_stores(log, metadata))
    }

    /// Starts a broker on the caller's stores, threads, timers and clock.
    ///
    /// The settings for threads, the cache and files do not apply. A [budget](Self::memory_budget) resizes the
    /// factory's cache.
    ///
    /// # Errors
    /// Fails if an option is invalid.
    pub fn with_parts(mut self, parts: BrokerParts) -> Result<Broker, Error> {
        self.options = self.options.tuned_for_log(&parts.factory.parts().log.capabilities());
        let options = self.validated_options()?;
        self.start_on(options, parts, None)
    }

    fn validated_options(&self) -> Result<BrokerOptions, Error> {
        self.policies.validate(self.options.topic.contents)?;
        TopicOptions { deduplication: self.deduplication, ..TopicOptions::default() }.validate()?;
        let mut topic = self.policies.apply_to(&self.options.topic);
        topic.deduplication = topic.deduplication.map(|settings| self.deduplication.unwrap_or(settings));
        topic.validate()?;
        let max_publish_bytes = self.options.max_publish_bytes.or(self.memory_budget.map(|bytes| bytes / 32));
        Ok(BrokerOptions { topic, max_publish_bytes, ..self.options.clone() })
    }

    fn start(
        mut self,
        build: impl FnOnce(FactoryBuilder) -> Result<LedgerFactory, StartError>,
    ) -> Result<Broker, Error> {
        let options = self.validated_options()?;
        let mut factory = std::mem::replace(&mut self.factory, LedgerFactory::builder());
        if let Some(budget) = self.memory_budget {
            let cache_bytes = RedbOptions::default().cache_bytes.min(to_usize(budget / 32));
            factory = factory.metadata_cache_bytes(cache_bytes).log_memory_bytes(to_usize(budget / 4));
        }
        let factory = build(factory)?;
        // Spread a topic's work over the threads, so that its producers do not slow down its consumers.
        let [dispatchers, producers] =
            [1, 2].map(|offset| Dispatchers::after_ledgers(factory.owned_workers(), offset));
        let parts = BrokerParts {
            dispatchers,
            timers: Arc::clone(&factory.parts().timers),
            clock: Arc::clone(factory.parts().cache.clock()),
            factory,
        };
        self.start_on(options, parts, Some(producers))
    }

    fn start_on(
        self,
        options: BrokerOptions,
        parts: BrokerParts,
        producer_executors: Option<Dispatchers>,
    ) -> Result<Broker, Error> {
        let compaction = self.compaction.unwrap_or_else(|| {
            let defaults = CompactionOptions::default();
            let share = self.memory_budget.map_or(usize::MAX, |budget| to_usize(budget / 16));
            CompactionOptions { max_key_bytes: defaults.max_key_bytes.min(share), ..defaults }
        });

        let configured_cache = Mutex::new(parts.factory.parts().cache.options());
        let housekeeping = Housekeeping {
            budget: self.memory_budget.map(|bytes| Budget { bytes, configured_cache }),
            producer_executors,
            unload_idle_after: self.unload_idle_after,
            delete_on_unload: self.delete_on_unload,
            selection: self.selection,
            inherited: self.inherited,
            ownership: self.ownership,
            assignment: self.assignment,
            policies: self.policies,
            deduplication: self.deduplication,
            compaction,
            transactions: self.transactions,
            sweep: Mutex::default(),
        };
        let broker = Broker::with_housekeeping(options, parts, Some(housekeeping))?;
        broker.start_balancing();
        broker.schedule_maintenance();
        Ok(broker)
    }
}

fn to_usize(bytes: u64) -> usize {
    bytes.try_into().unwrap_or(usize::MAX)
}

impl Broker {
    /// Starts a broker with default settings that stores its data in the directory `path`.
    ///
    /// The directory is created if necessary. A send completes once its message is synced to disk. The broker
    /// owns its threads, and needs no async runtime.
    ///
    /// # Errors
    /// See [`BrokerBuilder::open`].
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::builder().open(path)
    }

    /// Starts a broker with default settings that stores everything in memory.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn in_memory() -> Result<Self, Error> {
        Self::builder().in_memory()
    }

    /// Returns a builder for a broker with other settings.
    pub fn builder() -> BrokerBuilder {
        BrokerBuilder {
            factory: LedgerFactory::builder(),
            options: BrokerOptions::default(),
            policies: TopicPolicies::new(),
            deduplication: None,
            compaction: None,
            transactions: TransactionOptions::default(),
            inherited: None,
            ownership: None,
            assignment: None,
            unload_idle_after: Some(Duration::from_mins(10)),
            delete_on_unload: false,
            memory_budget: None,
            in_memory_bytes: None,
            selection: ConsumerSelection::default(),
        }
    }
}
