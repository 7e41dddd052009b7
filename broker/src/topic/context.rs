//! The executors, clock, limiters and options that a broker shares with its topics.

use std::fmt;

use folio_executor::OrderedExecutor;
use folio_ledger::{LedgerFactory, LedgerOptions};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, arc_dyn};

use crate::dispatch::UnackedLimiter;
use crate::options::TopicOptions;
use crate::publish::{PublishBufferLimiter, RateLimiter};

/// Where the dispatchers of topics run: an executor for each, by its name; many may share one.
///
/// Consumers are called there. It need not be serial: each dispatcher is its own turn.
#[derive(Clone)]
pub struct Dispatchers(Arc<SelectExecutor>);

impl Dispatchers {
    /// All on this one.
    pub fn one(executor: impl Executor + 'static) -> Self {
        let executor = arc_dyn!(executor => dyn Executor);
        Self::by(move |_| Arc::clone(&executor))
    }

    /// Each on the worker of this pool that its name falls to.
    ///
    /// The pool is the caller's to keep until the broker is shut, and then to join: without it nothing goes on, and whoever waits for a message waits for ever.
    pub fn ordered(pool: &OrderedExecutor) -> Self {
        let workers = pool.workers().to_vec();
        Self::by(move |name| arc_dyn!(OrderedExecutor::choose(&workers, name).clone() => dyn Executor))
    }

    /// Each on the one that this finds.
    pub fn by(find: impl Fn(&str) -> Arc<dyn Executor> + Send + Sync + 'static) -> Self {
        Self(arc_dyn!(find => SelectExecutor))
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

/// What topics share.
#[derive(Clone)]
pub(crate) struct TopicContext {
    pub(crate) factory: LedgerFactory,
    pub(crate) dispatchers: Dispatchers,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) buffer_limiter: Option<Arc<PublishBufferLimiter>>,
    pub(crate) rate_limiter: Option<Arc<RateLimiter>>,
    pub(crate) unacked_limiter: Option<Arc<UnackedLimiter>>,
}

/// The options of topics, and of their ledgers, which share them.
#[derive(Clone)]
pub(crate) struct SharedOptions {
    pub(crate) topic: Arc<TopicOptions>,
    pub(crate) ledger: Arc<LedgerOptions>,
}
