//! The resources that a broker runs on.

use std::fmt;

use folio_ledger::LedgerFactory;
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, arc_dyn};

use crate::topic::Dispatchers;

#[cfg(not(any(loom, shuttle)))]
use crate::error::OptionsError;
#[cfg(not(any(loom, shuttle)))]
use folio_executor::OrderedExecutor;
#[cfg(not(any(loom, shuttle)))]
use folio_ledger::{
    CacheOptions, FactoryParts, LedgerOptions,
    storage::{LogStorage, MetadataStore},
};

/// The ledger factory, executors, timers and clock that a [`Broker`](super::Broker) runs on.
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
    /// [`Broker::open`](super::Broker::open) does that for you.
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
