//! In-memory factories that run on the caller's executor.

use folio_cache::CacheManager;
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, SerialExecutor};

use super::{FactoryBuilder, StartError};
use crate::managed::{FactoryParts, LedgerFactory, Workers};
use crate::storage::{MemoryMetadata, MemoryStorage};

impl FactoryBuilder {
    /// Like [`in_memory`](Self::in_memory), but starts no thread. Unstable: any release may change or remove this.
    ///
    /// # Errors
    /// Fails if an option is invalid.
    #[doc(hidden)]
    pub fn in_memory_on(
        self,
        worker: impl SerialExecutor + 'static,
        timers: impl Timers + 'static,
        clock: impl Clock + 'static,
    ) -> Result<LedgerFactory, StartError> {
        let worker = Arc::new(worker);
        let timers = Arc::new(timers);
        let cache = CacheManager::new(self.cache, Arc::clone(&worker), Arc::clone(&timers), clock)?;

        let log = self.in_memory_bytes.map_or_else(MemoryStorage::new, MemoryStorage::with_max_bytes);
        let log = log.allowing_entry_bytes(self.allowed_entry_bytes);
        let parts = FactoryParts::new(log, MemoryMetadata::new(), &cache, timers, Workers::one(worker));
        Ok(LedgerFactory::new(self.options.tuned_for_memory(), parts)?)
    }
}
