//! Opens and tracks managed ledgers that share stores, a cache and workers.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use folio_cache::CacheManager;
use folio_executor::OrderedExecutor;
use folio_log::Answer;
use folio_log::storage::ask;
use folio_log::storage::callback::Done;
use folio_sync::time::Instant;
use folio_sync::timers::Timers;
use folio_sync::unwind::{contained, for_each_contained};
use folio_sync::{Arc, Job, Mutex, OnceLock, SerialExecutor, arc_dyn};

use super::budget::WriteBudget;
use super::core::{LedgerCore, WriterRequest};
use super::finish_open::OpenedLedger;
use super::ids::LedgerIdAllocator;
use super::ledger::ManagedLedger;
use super::open::{LedgerContext, OpenOp};
use super::options::LedgerOptions;
use super::pairing::PairingCheck;
use super::retention::DefaultRetention;
use super::server_store::Guest;
use super::stores::Stores;
use crate::append::{AppendSink, Promises};
use crate::error::{ConfigError, LedgerError, LedgerOpenError, MAX_NAME_BYTES};
use crate::managed::callbacks::FactoryCallbacks;
use crate::storage::{Capabilities, LogStorage, MetadataStore};

#[cfg(not(any(loom, shuttle)))]
use super::embedded::OwnedResources;
#[cfg(not(any(loom, shuttle)))]
use folio_cache::{CacheOptions, CacheOptionsError};
#[cfg(not(any(loom, shuttle)))]
use folio_sync::{time::SystemClock, timers::ThreadTimers};

/// Maps each managed ledger's name to its worker, the serial executor that runs its appends.
///
/// Several managed ledgers may share a worker.
#[derive(Clone)]
pub struct Workers(Arc<WorkerSelector>);

type WorkerSelector = dyn Fn(&str) -> Arc<dyn SerialExecutor> + Send + Sync;

impl Workers {
    /// Returns a mapping that runs all managed ledgers on `worker`.
    pub fn one(worker: impl SerialExecutor + 'static) -> Self {
        let worker = arc_dyn!(worker => dyn SerialExecutor);
        Self::by(move |_| Arc::clone(&worker))
    }

    /// Returns a mapping that picks one of the workers of `pool` by hashing the managed ledger's name.
    ///
    /// The caller must join the pool after closing the managed ledgers.
    pub fn ordered(pool: &OrderedExecutor) -> Self {
        let workers = pool.workers().to_vec();
        Self::by(move |name| arc_dyn!(OrderedExecutor::choose(&workers, name).clone() => dyn SerialExecutor))
    }

    /// Returns a mapping that calls `select` with the managed ledger's name.
    pub fn by(select: impl Fn(&str) -> Arc<dyn SerialExecutor> + Send + Sync + 'static) -> Self {
        Self(arc_dyn!(select => WorkerSelector))
    }
}

impl fmt::Debug for Workers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workers").finish_non_exhaustive()
    }
}

/// The resources shared by all managed ledgers of a [`LedgerFactory`].
#[derive(Clone)]
pub struct FactoryParts {
    /// The store for entries.
    pub log: Arc<dyn LogStorage>,
    /// The store for ledger lists and durable cursors.
    pub metadata: Arc<dyn MetadataStore>,
    /// The cache, whose memory limits apply to all managed ledgers together. It also provides their clock.
    pub cache: CacheManager<Bytes>,
    /// The timers that run timeouts and other delayed work.
    ///
    /// If you close them while they are in use, run the jobs that were pending, because retries wait for those.
    pub timers: Arc<dyn Timers>,
    /// The workers that run appends.
    pub workers: Workers,
}

impl FactoryParts {
    /// Creates the parts from existing resources.
    ///
    /// The stores are dropped with the last factory, managed ledger or cursor that uses them. Pass a store in
    /// an `Arc` to keep your own handle to it.
    pub fn new(
        log: impl LogStorage,
        metadata: impl MetadataStore,
        cache: &CacheManager<Bytes>,
        timers: impl Timers + 'static,
        workers: Workers,
    ) -> Self {
        Self {
            log: arc_dyn!(log => dyn LogStorage),
            metadata: arc_dyn!(metadata => dyn MetadataStore),
            cache: cache.clone(),
            timers: arc_dyn!(timers => dyn Timers),
            workers,
        }
    }

    /// Creates parts that use the workers of `pool` and the given stores, with a new cache, new timers and
    /// the system clock.
    ///
    /// The caller must keep the pool until the factory has shut down, and then join it.
    ///
    /// # Errors
    /// Returns [`CacheOptionsError`] if a cache option is invalid.
    #[cfg(not(any(loom, shuttle)))]
    pub fn ordered(
        pool: &OrderedExecutor,
        log: impl LogStorage,
        metadata: impl MetadataStore,
        cache: CacheOptions,
    ) -> Result<Self, CacheOptionsError> {
        let timers = Arc::new(ThreadTimers::new());
        let eviction_worker = pool.worker("eviction").clone();
        let cache = CacheManager::new(cache, eviction_worker, Arc::clone(&timers), SystemClock::uncached())?;
        Ok(Self::new(log, metadata, &cache, timers, Workers::ordered(pool)))
    }
}

impl fmt::Debug for FactoryParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FactoryParts").finish_non_exhaustive()
    }
}

/// Closes one managed ledger.
pub(super) type CloseFn = dyn Fn(Done<(), LedgerError>) + Send + Sync;

/// The state of a registered managed ledger name.
enum LedgerSlot {
    Opening,
    Open(Arc<CloseFn>, Arc<LedgerCore>),
}

#[derive(Default)]
struct LedgerRegistry {
    slots: HashMap<Box<str>, LedgerSlot>,
    /// For each name in `slots` whose managed ledger is closing, the opens that wait for it.
    closing: HashMap<Box<str>, Vec<Job>>,
    is_shut_down: bool,
    /// The callbacks to complete once shutdown has closed all managed ledgers.
    shutdown_waiters: Vec<Done<(), LedgerError>>,
    /// The last error from closing a managed ledger during shutdown.
    close_error: Option<LedgerError>,
    /// When all open ledgers were last asked to reclaim space.
    reclaimed_at: Option<Instant>,
}

impl LedgerRegistry {
    /// Reserves `name` in the registry of `factory`.
    fn reserve(&mut self, factory: &LedgerFactory, name: &str) -> Result<Registration, LedgerOpenError> {
        if self.is_shut_down {
            return Err(LedgerOpenError::Shut);
        }
        if self.slots.contains_key(name) {
            return Err(LedgerOpenError::AlreadyOpen);
        }

        self.slots.insert(name.into(), LedgerSlot::Opening);
        Ok(Registration { factory: factory.clone(), name: name.into(), is_released: Mutex::new(false) })
    }

    /// Returns the open managed ledgers in a fixed order, which keeps simulations reproducible.
    fn open_ledgers(&self) -> Vec<(Arc<CloseFn>, Arc<LedgerCore>)> {
        let mut open = Vec::new();
        for slot in self.slots.values() {
            if let LedgerSlot::Open(closer, core) = slot {
                open.push((Arc::clone(closer), Arc::clone(core)));
            }
        }

        open.sort_unstable_by_key(|(_, core)| core.epoch);
        open
    }
}

struct Shared {
    parts: FactoryParts,
    capabilities: Capabilities,
    ids: LedgerIdAllocator,
    cursor_budget: Option<Arc<WriteBudget>>,
    pairing: PairingCheck,
    guest: Guest,
    defaults: Mutex<Arc<LedgerOptions>>,
    reopen_grace: Mutex<Duration>,
    default_retention: OnceLock<DefaultRetention>,
    registry: Mutex<LedgerRegistry>,
    #[cfg(not(any(loom, shuttle)))]
    owned: Option<OwnedResources>,
}

impl Shared {
    fn new(defaults: LedgerOptions, parts: FactoryParts) -> Self {
        Self {
            ids: LedgerIdAllocator::new(
                Arc::clone(&parts.metadata),
                Arc::clone(&parts.timers),
                Arc::clone(parts.cache.clock()),
            ),
            cursor_budget: parts.metadata.limits().cursor_budget.map(WriteBudget::new).map(Arc::new),
            capabilities: parts.log.capabilities(),
            parts,
            pairing: PairingCheck::default(),
            guest: Guest::default(),
            defaults: Mutex::new(Arc::new(defaults)),
            reopen_grace: Mutex::default(),
            default_retention: OnceLock::new(),
            registry: Mutex::default(),
            #[cfg(not(any(loom, shuttle)))]
            owned: None,
        }
    }
}

/// Opens managed ledgers over one log store, one metadata store, one cache and one set of workers.
///
/// The factory is cheap to clone. Dropping it does not close the managed ledgers that it opened.
///
/// ```
/// use folio_ledger::{LedgerFactory, Position, wait};
///
/// let factory = LedgerFactory::in_memory()?;
/// let ledger = wait(factory.ledger("orders"))?;
///
/// let cursor = ledger.cursor(Position::EARLIEST, || ());
/// assert_eq!(wait(ledger.append_future("entry".into()))?.to_string(), "0:0");
/// let entries = wait(cursor.next_entries(100))?;
/// assert_eq!(entries[0].payload, "entry");
/// wait(factory.close())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct LedgerFactory(Arc<Shared>);

impl LedgerFactory {
    /// Creates a factory that opens managed ledgers with `defaults` unless other options are given.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if an option is invalid.
    pub fn new(defaults: LedgerOptions, parts: FactoryParts) -> Result<Self, ConfigError> {
        defaults.validate()?;
        Ok(Self(Arc::new(Shared::new(defaults, parts))))
    }

    /// Creates a factory that keeps `owned` alive. `defaults` must be valid.
    #[cfg(not(any(loom, shuttle)))]
    pub(super) fn with_owned(defaults: LedgerOptions, parts: FactoryParts, owned: OwnedResources) -> Self {
        Self(Arc::new(Shared { owned: Some(owned), ..Shared::new(defaults, parts) }))
    }

    #[cfg(not(any(loom, shuttle)))]
    pub(super) fn owned(&self) -> Option<&OwnedResources> {
        self.0.owned.as_ref()
    }

    /// Returns a random ID that tells this store from others and survives restarts.
    ///
    /// May be `None` until a managed ledger has been opened, and is always `None` for a custom log that
    /// does not support [pairing](LogStorage::pair).
    pub fn store_id(&self) -> Option<u64> {
        #[cfg(not(any(loom, shuttle)))]
        if let Some(id) = self.owned().and_then(|owned| owned.memory_store_id) {
            return Some(id);
        }
        self.0.pairing.store_id()
    }

    /// Returns the stores, cache, timers and workers that the factory uses.
    pub fn parts(&self) -> &FactoryParts {
        &self.0.parts
    }

    /// Replaces the default options. Managed ledgers that are already open are not affected.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if an option is invalid. The defaults are then unchanged.
    pub fn set_defaults(&self, defaults: LedgerOptions) -> Result<(), ConfigError> {
        defaults.validate()?;
        *self.0.defaults.lock() = Arc::new(defaults);
        Ok(())
    }

    /// Returns the default options, which [`open`](Self::open) uses.
    pub fn defaults(&self) -> LedgerOptions {
        (**self.0.defaults.lock()).clone()
    }

    /// Sets how long after an open the newest entries are exempt from the retention limits. Defaults to 0.
    ///
    /// Non-durable cursors do not survive a close, so this gives their readers time to return. It covers the last
    /// ledger with entries, and the ledgers that were closed less than `period` before it. A full store or a
    /// [truncation](ManagedLedger::truncate) overrides it. Managed ledgers that are already open are not affected.
    pub fn set_reopen_grace(&self, period: Duration) {
        *self.0.reopen_grace.lock() = period;
    }

    /// Returns the period that [`set_reopen_grace`](Self::set_reopen_grace) has set.
    pub fn reopen_grace(&self) -> Duration {
        *self.0.reopen_grace.lock()
    }

    /// Opens the managed ledger `name` with the default options.
    ///
    /// `sink` receives the result of each append. Opening fences the previous owner, even one in another
    /// process. If the managed ledger is closing in this factory, or its handle has been dropped, the open waits
    /// for the close.
    ///
    /// The first open checks that the log and the metadata belong together, and pairs them if they are new.
    /// If they do not match, every open fails with [`LedgerOpenError::Mismatch`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the managed ledger is still opened, and then closed.
    pub fn open<T: Send + 'static>(
        &self,
        name: &str,
        sink: impl AppendSink<T>,
    ) -> Answer<ManagedLedger<T>, LedgerOpenError> {
        let options = Arc::clone(&self.0.defaults.lock());
        self.open_with(name, options, sink)
    }

    /// [Opens](Self::open) the managed ledger `name` for use with [`ManagedLedger::append_future`].
    pub fn ledger(&self, name: &str) -> Answer<ManagedLedger, LedgerOpenError> {
        self.open(name, Promises)
    }

    /// Opens a managed ledger like [`open`](Self::open), but with `options` instead of the defaults.
    ///
    /// Pass an `Arc` to share the options between managed ledgers, and [`Promises`] to append with futures.
    pub fn open_with<T: Send + 'static>(
        &self,
        name: &str,
        options: impl Into<Arc<LedgerOptions>>,
        sink: impl AppendSink<T>,
    ) -> Answer<ManagedLedger<T>, LedgerOpenError> {
        ask(|done| self.start_open(name, options.into(), false, attach_sink(sink, done)))
    }

    /// Like [`open_with`](Self::open_with), but a new managed ledger records its
    /// [creation time](ManagedLedger::created_at_ms). That takes no additional write.
    pub fn open_dated<T: Send + 'static>(
        &self,
        name: &str,
        options: impl Into<Arc<LedgerOptions>>,
        sink: impl AppendSink<T>,
    ) -> Answer<ManagedLedger<T>, LedgerOpenError> {
        ask(|done| self.open_dated_then(name, options.into(), sink, done))
    }

    fn start_open(
        &self,
        name: &str,
        options: Arc<LedgerOptions>,
        is_dated: bool,
        done: Done<OpenedLedger, LedgerOpenError>,
    ) {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return done.complete(Err(LedgerOpenError::Name { bytes: name.len() }));
        }
        if let Err(error) = options.validate() {
            return done.complete(Err(LedgerOpenError::Config(error)));
        }

        let mut registry = self.0.registry.lock();
        if let Some(opens) = registry.closing.get_mut(name) {
            let factory = self.clone();
            let name = name.to_owned();
            return opens.push(Job::new(move || factory.start_open(&name, options, is_dated, done)));
        }

        let reserved = registry.reserve(self, name);
        drop(registry);
        let registration = match reserved {
            Ok(registration) => registration,
            Err(error) => return done.complete(Err(error)),
        };

        let FactoryParts { log, metadata, cache, timers, workers } = &self.0.parts;
        let context = LedgerContext {
            log: Arc::clone(log),
            metadata: Arc::clone(metadata),
            cache: cache.clone(),
            timers: Arc::clone(timers),
            ids: self.0.ids.clone(),
            cursor_budget: self.0.cursor_budget.clone(),
            worker: workers.0(name),
        };

        let mut op = OpenOp::new(context, name.to_owned(), options, registration, done);
        op.is_dated = is_dated;
        op.start(self.clone());
    }

    pub(super) fn register(&self, name: &str) -> Result<Registration, LedgerOpenError> {
        self.0.registry.lock().reserve(self, name)
    }

    pub(super) fn stores(&self) -> Stores {
        Stores { log: Arc::clone(&self.0.parts.log), metadata: Arc::clone(&self.0.parts.metadata) }
    }

    pub(super) fn capabilities(&self) -> &Capabilities {
        &self.0.capabilities
    }

    pub(super) fn pairing(&self) -> &PairingCheck {
        &self.0.pairing
    }

    pub(super) fn guest(&self) -> &Guest {
        &self.0.guest
    }

    pub(super) fn default_retention(&self) -> &OnceLock<DefaultRetention> {
        &self.0.default_retention
    }

    pub(super) fn ids(&self) -> &LedgerIdAllocator {
        &self.0.ids
    }

    /// Asks `requester`, which found the store full, to reclaim space. Asks the other managed ledgers too, at
    /// most once a second.
    pub(super) fn reclaim_space(&self, requester: &LedgerCore, now: Instant) {
        let mut registry = self.0.registry.lock();
        if registry.reclaimed_at.is_some_and(|at| now.since(at) < Duration::from_secs(1)) {
            drop(registry);
            return requester.send_request(WriterRequest::StoreFull);
        }

        registry.reclaimed_at = Some(now);
        let open = registry.open_ledgers();
        drop(registry);

        for (_, core) in open {
            core.send_request(WriterRequest::StoreFull);
        }
    }

    /// Returns about the last time at which the store has refused a write because it was full.
    #[doc(hidden)]
    pub fn last_full_at(&self) -> Option<Instant> {
        self.0.registry.lock().reclaimed_at
    }

    /// Returns the number of managed ledgers that are open or being opened.
    pub fn open_ledgers(&self) -> usize {
        self.0.registry.lock().slots.len()
    }

    /// Rejects further opens, and closes all managed ledgers, each after its pending appends.
    ///
    /// This includes managed ledgers that are still opening or closing. Each close has a
    /// [timeout](ManagedLedger::close).
    ///
    /// The factory then closes the stores and stops the threads that it owns. Once the future has completed, the store
    /// can be opened again, even if handles of this factory or its managed ledgers still exist. Their operations fail,
    /// and timers that are still pending fire early.
    ///
    /// A factory from [`new`](Self::new) owns neither. Join its workers afterwards. Any remaining managed ledger or
    /// cursor handle keeps its stores alive. A store's own thread may also drop the last reference shortly after the
    /// workers are joined, in which case reopening the same directory waits for it.
    ///
    /// # Errors
    /// Returns the last error of a close. Everything is closed anyway.
    ///
    /// # Cancel safety
    /// Closing continues if the future is dropped. Call this again to wait for it.
    pub fn close(&self) -> Answer<(), LedgerError> {
        let factory = self.clone();
        ask(|done| self.shut_down(Done::new(move |result| factory.release_owned(result, done))))
    }

    /// Models have no factory that owns its stores.
    #[cfg(any(loom, shuttle))]
    fn release_owned(self, result: Result<(), LedgerError>, done: Done<(), LedgerError>) {
        drop(self);
        done.complete(result);
    }

    fn shut_down(&self, done: Done<(), LedgerError>) {
        let mut registry = self.0.registry.lock();
        registry.is_shut_down = true;
        registry.shutdown_waiters.push(done);
        let open = registry.open_ledgers();
        drop(registry);

        for (closer, _) in open {
            Self::close_for_shutdown(&closer);
        }
        self.complete_shutdown_if_empty();
    }

    /// Leaves an error that has no other receiver to the shutdown.
    pub(super) fn report_at_shutdown(&self, error: LedgerError) {
        self.0.registry.lock().close_error = Some(error);
    }

    /// Starts closing one managed ledger. [`Registration::release_with_result`] records the result.
    fn close_for_shutdown(closer: &Arc<CloseFn>) {
        contained(|| closer(Done::new(|_| ())));
    }

    /// Completes the shutdown waiters if shutdown has begun and no managed ledger remains.
    fn complete_shutdown_if_empty(&self) {
        let mut registry = self.0.registry.lock();
        if !registry.is_shut_down || !registry.slots.is_empty() {
            return;
        }

        let waiters = std::mem::take(&mut registry.shutdown_waiters);
        let result = registry.close_error.clone().map_or(Ok(()), Err);
        drop(registry);

        for done in waiters {
            done.complete(result.clone());
        }
    }
}

impl FactoryCallbacks for LedgerFactory {
    fn open_dated_then<T: Send + 'static>(
        &self,
        name: &str,
        options: Arc<LedgerOptions>,
        sink: impl AppendSink<T>,
        done: Done<ManagedLedger<T>, LedgerOpenError>,
    ) {
        self.start_open(name, options, true, attach_sink(sink, done));
    }
}

/// Returns a callback that connects an opened managed ledger to `sink`, and passes it to `done`.
///
/// This is the only step of an open that is compiled for each token type.
fn attach_sink<T: Send + 'static>(
    sink: impl AppendSink<T>,
    done: Done<ManagedLedger<T>, LedgerOpenError>,
) -> Done<OpenedLedger, LedgerOpenError> {
    let sink = arc_dyn!(sink => dyn AppendSink<T>);
    Done::new(move |result| match result {
        Ok(opened) => done.complete(Ok(ManagedLedger::new(opened, sink))),
        Err(error) => done.complete(Err(error)),
    })
}

impl fmt::Debug for LedgerFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerFactory").field("open_ledgers", &self.open_ledgers()).finish_non_exhaustive()
    }
}

/// Reserves a managed ledger's name in the factory until it is released or dropped.
pub(super) struct Registration {
    factory: LedgerFactory,
    name: Box<str>,
    is_released: Mutex<bool>,
}

impl Registration {
    pub(super) fn factory(&self) -> LedgerFactory {
        self.factory.clone()
    }

    /// Marks the managed ledger as open and stores `closer` for shutdown. Calls `closer` immediately if
    /// shutdown has already begun.
    pub(super) fn mark_open(&self, closer: &Arc<CloseFn>, core: &Arc<LedgerCore>) {
        let mut registry = self.factory.0.registry.lock();
        registry.slots.insert(self.name.clone(), LedgerSlot::Open(Arc::clone(closer), Arc::clone(core)));
        let is_shut_down = registry.is_shut_down;
        drop(registry);

        if is_shut_down {
            LedgerFactory::close_for_shutdown(closer);
        }
    }

    /// Makes later opens of the name wait for its release, instead of failing.
    pub(super) fn mark_closing(&self) {
        // Held throughout, because a released name may belong to another handle.
        let is_released = self.is_released.lock();
        if !*is_released {
            self.factory.0.registry.lock().closing.entry(self.name.clone()).or_default();
        }
    }

    /// Releases the name so that it can be opened again.
    pub(super) fn release(&self) {
        self.release_with_result(&Ok(()));
    }

    /// Releases the name after a close. During shutdown, records a close error for the shutdown waiters.
    pub(super) fn release_with_result(&self, result: &Result<(), LedgerError>) {
        if !std::mem::replace(&mut *self.is_released.lock(), true) {
            let mut registry = self.factory.0.registry.lock();
            if registry.is_shut_down
                && let Err(error) = result
            {
                registry.close_error = Some(error.clone());
            }
            let slot = registry.slots.remove(&self.name);
            let opens = registry.closing.remove(&self.name).unwrap_or_default();
            drop(registry);

            // Drop the slot outside the lock, because it may hold the last reference to the managed ledger.
            drop(slot);
            for_each_contained(opens, Job::run);
            self.factory.complete_shutdown_if_empty();
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.release();
    }
}
