//! The executors, clock, limiters and options that a broker shares with its topics.

use std::fmt;

use folio_executor::OrderedExecutor;
use folio_ledger::{LedgerFactory, LedgerOptions};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, arc_dyn};

use crate::compact;
use crate::dispatch::{DispatchSettings, ParseCache, UnackedLimiter};
use crate::memory::Memory;
use crate::options::{Deduplication, TopicOptions, TopicPolicies};
use crate::publish::{PublishBuffers, RateLimiter};
use crate::replicate::Clusters;
use crate::transaction::Records;
use crate::util::serial::SerialQueue;

/// Selects, by topic name, the executor that runs a topic's dispatchers and replicators.
///
/// Consumer callbacks run on that executor, and topics may share one. It need not be serial, because each
/// dispatcher serializes its own work.
#[derive(Clone)]
pub struct Dispatchers(Arc<SelectExecutor>);

impl Dispatchers {
    /// Creates a selector that runs all topics on `executor`.
    pub fn one(executor: impl Executor + 'static) -> Self {
        let executor = arc_dyn!(executor => dyn Executor);
        Self::by(move |_| Arc::clone(&executor))
    }

    /// Creates a selector that assigns each topic to a worker of `pool` by the hash of its name.
    ///
    /// Keep the pool alive until the broker has shut down, then join it. Without the pool, dispatch stops and
    /// consumers get an error.
    pub fn ordered(pool: &OrderedExecutor) -> Self {
        let workers = pool.workers().to_vec();
        Self::by(move |name| arc_dyn!(OrderedExecutor::choose(&workers, name).clone() => dyn Executor))
    }

    /// Creates a selector that runs each topic `offset` workers after the one that runs its ledger.
    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn after_ledgers(workers: &[folio_executor::Worker], offset: usize) -> Self {
        let workers: Vec<_> = workers.iter().cycle().skip(offset).take(workers.len()).cloned().collect();
        Self::by(move |name| arc_dyn!(OrderedExecutor::choose(&workers, name).clone() => dyn Executor))
    }

    /// Creates a selector that calls `select` with a topic's name to get its executor.
    pub fn by(select: impl Fn(&str) -> Arc<dyn Executor> + Send + Sync + 'static) -> Self {
        Self(arc_dyn!(select => SelectExecutor))
    }

    pub(crate) fn executor_for(&self, name: &str) -> Arc<dyn Executor> {
        (self.0)(name)
    }
}

impl fmt::Debug for Dispatchers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatchers").finish_non_exhaustive()
    }
}

type SelectExecutor = dyn Fn(&str) -> Arc<dyn Executor> + Send + Sync;

/// The resources that all topics of a broker share.
pub(crate) struct TopicContext {
    pub(crate) factory: LedgerFactory,
    pub(crate) dispatchers: Dispatchers,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) clock: Arc<dyn Clock>,
    /// `None` if the broker has no budget.
    pub(crate) memory: Option<Arc<Memory>>,
    pub(crate) publish_buffers: Arc<PublishBuffers>,
    pub(crate) rate_limiter: Arc<RateLimiter>,
    pub(crate) unacked_limiter: Option<Arc<UnackedLimiter>>,
    pub(crate) clusters: Arc<Clusters>,
    pub(crate) dispatch: Arc<DispatchSettings>,
    pub(crate) parse_cache: Arc<ParseCache>,
    /// Applies policy changes one at a time, so that the last of several concurrent changes takes effect.
    pub(crate) policy_changes: SerialQueue,
    pub(crate) compaction: Arc<compact::Shared>,
    pub(crate) records: Arc<Records>,
}

impl TopicContext {
    /// Fails with the size of the memory budget, unless that has room for `bytes` more.
    pub(super) fn check_memory(&self, bytes: u64) -> Result<(), u64> {
        match &self.memory {
            Some(memory) if !Memory::admits(memory, bytes) => Err(memory.budget()),
            _ => Ok(()),
        }
    }
}

/// Topic and ledger options, reference-counted so that topics can share them.
#[derive(Clone)]
pub(crate) struct SharedOptions {
    pub(crate) topic: Arc<TopicOptions>,
    /// The inherited and default policies, for those that `topic` has no fields for.
    pub(crate) policies: TopicPolicies,
    /// The settings that apply if a policy enables deduplication.
    pub(crate) deduplication: Deduplication,
    /// The options for opening an existing ledger, and those for creating one if necessary.
    ledger: [Arc<LedgerOptions>; 2],
}

impl SharedOptions {
    pub(crate) fn new(topic: &TopicOptions) -> Self {
        // Opening must trim nothing, because the topic's stored policies may retain more than the defaults.
        let retain_all =
            LedgerOptions { retention_time: None, retention_bytes: None, ..topic.ledger.clone() };
        let ledger =
            |create| Arc::new(LedgerOptions { stop_after_failure: true, create, ..retain_all.clone() });
        Self {
            topic: Arc::new(topic.clone()),
            policies: TopicPolicies::new(),
            deduplication: topic.deduplication.unwrap_or_default(),
            ledger: [false, true].map(ledger),
        }
    }

    /// Returns the topic options with `policies` applied.
    pub(crate) fn with_policies(&self, policies: &TopicPolicies) -> TopicOptions {
        let options = policies.apply_to(&self.topic);
        TopicOptions { deduplication: options.deduplication.map(|_| self.deduplication), ..options }
    }

    pub(super) fn ledger(&self, create: bool) -> Arc<LedgerOptions> {
        Arc::clone(&self.ledger[usize::from(create)])
    }
}
