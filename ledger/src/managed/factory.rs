//! Managed ledgers over one log store, one metadata store, one cache and one set of workers.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use folio_cache::CacheManager;
use folio_executor::OrderedExecutor;
use folio_sync::time::Instant;
use folio_sync::timers::Timers;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex, SerialExecutor, arc_dyn};

use super::core::{LedgerCore, WriterRequest};
use super::ids::LedgerIdAllocator;
use super::ledger::ManagedLedger;
use super::open::{LedgerContext, OpenOp};
use super::options::LedgerOptions;
use super::pairing::PairingCheck;
use crate::append::AppendSink;
use crate::done::Done;
use crate::error::{ConfigError, LedgerError, LedgerOpenError, MAX_NAME_BYTES};
use crate::storage::{LogStorage, MetadataStore};

#[cfg(not(any(loom, shuttle)))]
use folio_cache::{CacheOptions, CacheOptionsError};
#[cfg(not(any(loom, shuttle)))]
use folio_sync::{time::SystemClock, timers::ThreadTimers};

/// Where the appends of managed ledgers run: a serial executor for each, by its name; many may share one.
#[derive(Clone)]
pub struct Workers(Arc<WorkerSelector>);

type WorkerSelector = dyn Fn(&str) -> Arc<dyn SerialExecutor> + Send + Sync;

impl Workers {
    /// All on this one.
    pub fn one(worker: impl SerialExecutor + 'static) -> Self {
        let worker = arc_dyn!(worker => dyn SerialExecutor);
        Self::by(move |_| Arc::clone(&worker))
    }

    /// Each on the worker of this pool that its name falls to.
    ///
    /// The pool is the caller's to join, after the ledgers are closed.
    pub fn ordered(pool: &OrderedExecutor) -> Self {
        let workers = pool.workers().to_vec();
        Self::by(move |name| arc_dyn!(OrderedExecutor::choose(&workers, name).clone() => dyn SerialExecutor))
    }

    /// Each on the one that this finds.
    pub fn by(find: impl Fn(&str) -> Arc<dyn SerialExecutor> + Send + Sync + 'static) -> Self {
        Self(arc_dyn!(find => WorkerSelector))
    }
}

impl fmt::Debug for Workers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workers").finish_non_exhaustive()
    }
}

/// What managed ledgers share.
#[derive(Clone)]
pub struct FactoryParts {
    /// Keeps the entries.
    pub log: Arc<dyn LogStorage>,
    /// Keeps what ledgers there are.
    pub metadata: Arc<dyn MetadataStore>,
    /// Caches the entries of all of them within its budgets; times are by its clock.
    pub cache: CacheManager<Bytes>,
    /// Run the time-outs.
    pub timers: Arc<dyn Timers>,
    /// Run the appends.
    pub workers: Workers,
}

impl FactoryParts {
    /// These. The stores go with the last factory, ledger and cursor; give an `Arc` to keep a handle.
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

    /// All on the workers of this pool, over these stores, with a cache, timers and a clock of their own.
    ///
    /// The pool is the caller's to keep until the factory is shut, and then to join.
    ///
    /// # Errors
    /// [`CacheOptionsError`] when one of the cache's options cannot be.
    #[cfg(not(any(loom, shuttle)))]
    pub fn ordered(
        pool: &OrderedExecutor,
        log: impl LogStorage,
        metadata: impl MetadataStore,
        cache: CacheOptions,
    ) -> Result<Self, CacheOptionsError> {
        let (timers, evicts) = (Arc::new(ThreadTimers::new()), pool.worker("eviction").clone());
        let cache = CacheManager::new(cache, evicts, Arc::clone(&timers), SystemClock::new())?;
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

/// What the factory knows of a name.
enum LedgerSlot {
    Opening,
    Open(Arc<CloseFn>, Arc<LedgerCore>),
}

#[derive(Default)]
struct LedgerRegistry {
    slots: HashMap<Box<str>, LedgerSlot>,
    is_shut_down: bool,
    /// Who waits until all are closed.
    shutdown_waiters: Vec<Done<(), LedgerError>>,
    /// Why one of them was not closed well.
    close_error: Option<LedgerError>,
    /// When all open ledgers were last asked to reclaim space.
    reclaimed_at: Option<Instant>,
}

impl LedgerRegistry {
    /// Returns the open managed ledgers in a fixed order, which keeps simulations reproducible.
    fn open_ledgers(&self) -> Vec<(Arc<CloseFn>, Arc<LedgerCore>)> {
        let mut open = Vec::new();
        for known in self.slots.values() {
            if let LedgerSlot::Open(closer, core) = known {
                open.push((Arc::clone(closer), Arc::clone(core)));
            }
        }
        open.sort_unstable_by_key(|(_, core)| core.epoch);
        open
    }
}

struct Shared {
    parts: FactoryParts,
    ids: LedgerIdAllocator,
    pairing: PairingCheck,
    defaults: Mutex<Arc<LedgerOptions>>,
    registry: Mutex<LedgerRegistry>,
}

/// Opens managed ledgers over one log store, one metadata store, one cache and one set of workers.
///
/// It is cheap to clone. Ledgers that it has opened outlive it.
///
/// ```
/// use bytes::Bytes;
/// use folio_executor::OrderedExecutor;
/// use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
/// use folio_ledger::{CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Position, Promises, ask, wait};
///
/// let pool = OrderedExecutor::builder().threads(2).build()?;
/// let (log, metadata) = (MemoryStorage::new(), MemoryMetadata::new());
/// let parts = FactoryParts::ordered(&pool, log, metadata, CacheOptions::default())?;
/// let factory = LedgerFactory::new(LedgerOptions::default(), parts)?;
/// let ledger = wait(ask(|done| factory.open("orders", Promises, done)))?;
///
/// let cursor = ledger.cursor(Position::EARLIEST, || ());
/// assert_eq!(wait(ledger.append_future(Bytes::from_static(b"entry")))?.to_string(), "0:0");
/// let entries = wait(ask(|done| cursor.read(100, Vec::new(), |read| done.complete(read))))?;
/// assert_eq!(entries[0].payload, "entry");
///
/// // The end: what is left of the ledgers goes before the threads that they run on.
/// drop((entries, cursor, ledger));
/// wait(ask(|done| factory.shutdown(done)))?;
/// drop(factory);
/// let _left = pool.join();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct LedgerFactory(Arc<Shared>);

impl LedgerFactory {
    /// Over these; ledgers are opened with these options unless others are given.
    ///
    /// # Errors
    /// [`ConfigError`] when one of the options cannot be.
    pub fn new(defaults: LedgerOptions, parts: FactoryParts) -> Result<Self, ConfigError> {
        defaults.validate()?;
        let ids = LedgerIdAllocator::new(Arc::clone(&parts.metadata), Arc::clone(&parts.timers));
        let (defaults, names) = (Mutex::new(Arc::new(defaults)), Mutex::default());
        Ok(Self(Arc::new(Shared { parts, ids, pairing: PairingCheck::default(), defaults, registry: names })))
    }

    /// Opens ledgers with these options from now on; those that are open keep theirs.
    ///
    /// # Errors
    /// [`ConfigError`] when one of the options cannot be: the ones before stay.
    pub fn set_defaults(&self, defaults: LedgerOptions) -> Result<(), ConfigError> {
        defaults.validate()?;
        *self.0.defaults.lock() = Arc::new(defaults);
        Ok(())
    }

    /// The options that ledgers are opened with unless others are given.
    pub fn defaults(&self) -> LedgerOptions {
        (**self.0.defaults.lock()).clone()
    }

    /// Opens a managed ledger with the options of the factory; `sink` hears what becomes of its appends, `done` has it, or hears why there is none.
    ///
    /// Whoever had it open before, in whatever process, is fenced by that.
    ///
    /// The first opening checks that the log and the metadata belong together, and pairs them if they are new.
    /// If they do not, every opening fails with [`LedgerOpenError::Mismatch`].
    ///
    /// What is there goes now if no [cursor with a name](ManagedLedger::open_cursor) needs it and it is not to be [retained](LedgerOptions::retention_time). By default nothing is: to find
    /// entries again make such a cursor before the first of them, or set `retention_time` and `retention_bytes` to none.
    pub fn open<T: Send + 'static>(
        &self,
        name: &str,
        sink: impl AppendSink<T>,
        done: Done<ManagedLedger<T>, LedgerOpenError>,
    ) {
        let options = Arc::clone(&self.0.defaults.lock());
        self.open_with(name, options, sink, done);
    }

    /// Opens a managed ledger with options of its own, which it may share with others; otherwise as [`open`](Self::open).
    pub fn open_with<T: Send + 'static>(
        &self,
        name: &str,
        options: impl Into<Arc<LedgerOptions>>,
        sink: impl AppendSink<T>,
        done: Done<ManagedLedger<T>, LedgerOpenError>,
    ) {
        let options = options.into();
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return done.complete(Err(LedgerOpenError::Name { bytes: name.len() }));
        }
        if let Err(error) = options.validate() {
            return done.complete(Err(LedgerOpenError::Config(error)));
        }
        let registered = match self.register(name) {
            Ok(registered) => registered,
            Err(error) => return done.complete(Err(error)),
        };
        let FactoryParts { log, metadata, cache, timers, workers } = &self.0.parts;
        let around = LedgerContext {
            log: Arc::clone(log),
            metadata: Arc::clone(metadata),
            cache: cache.clone(),
            timers: Arc::clone(timers),
            ids: self.0.ids.clone(),
            worker: workers.0(name),
        };
        let sink = arc_dyn!(sink => dyn AppendSink<T>);
        OpenOp::new(around, name.to_owned(), options, sink, registered, done).start(self.0.pairing.clone());
    }

    fn register(&self, name: &str) -> Result<Registration, LedgerOpenError> {
        let mut names = self.0.registry.lock();
        if names.is_shut_down {
            return Err(LedgerOpenError::Shut);
        }
        if names.slots.contains_key(name) {
            return Err(LedgerOpenError::AlreadyOpen);
        }
        names.slots.insert(name.into(), LedgerSlot::Opening);
        Ok(Registration { factory: self.clone(), name: name.into(), is_released: Mutex::new(false) })
    }

    pub(super) fn ids(&self) -> &LedgerIdAllocator {
        &self.0.ids
    }

    /// Asks `requester`, which found the store full, to reclaim space. Asks the others at most once a second.
    pub(super) fn reclaim_space(&self, requester: &LedgerCore, now: Instant) {
        let mut names = self.0.registry.lock();
        if names.reclaimed_at.is_some_and(|at| now.since(at) < Duration::from_secs(1)) {
            drop(names);
            return requester.send_request(WriterRequest::Reclaim);
        }
        names.reclaimed_at = Some(now);
        let open = names.open_ledgers();
        drop(names);
        for (_, core) in open {
            core.send_request(WriterRequest::Reclaim);
        }
    }

    /// How many managed ledgers are open, or being opened.
    pub fn open_ledgers(&self) -> usize {
        self.0.registry.lock().slots.len()
    }

    /// Opens no more, and closes all that are open, each after what was appended before; `done` hears when that is so, with the last error if there was
    /// one.
    ///
    /// That includes those that are being opened, or closed; each has [its time](ManagedLedger::close). The workers are joined next. A store's own thread may let go of the last handle a
    /// moment after that, which whoever opens the same folder waits for. A ledger or a cursor that is kept keeps the stores.
    pub fn shutdown(&self, done: Done<(), LedgerError>) {
        let mut names = self.0.registry.lock();
        names.is_shut_down = true;
        names.shutdown_waiters.push(done);
        let open = names.open_ledgers();
        drop(names);
        for (closer, _) in open {
            Self::close_for_shutdown(&closer);
        }
        self.complete_shutdown_if_empty();
    }

    /// Closes one, since the factory is shut; what comes of it is noted as its name is left.
    fn close_for_shutdown(closer: &Arc<CloseFn>) {
        contained(|| closer(Done::new(|_| ())));
    }

    /// Tells those who wait for the end that it is there, if it is.
    fn complete_shutdown_if_empty(&self) {
        let mut names = self.0.registry.lock();
        if !names.is_shut_down || !names.slots.is_empty() {
            return;
        }
        let (waiting, result) =
            (std::mem::take(&mut names.shutdown_waiters), names.close_error.clone().map_or(Ok(()), Err));
        drop(names);
        for done in waiting {
            done.complete(result.clone());
        }
    }
}

impl fmt::Debug for LedgerFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerFactory").field("open_ledgers", &self.open_ledgers()).finish_non_exhaustive()
    }
}

/// A name that nobody else opens meanwhile, until this is dropped.
pub(super) struct Registration {
    factory: LedgerFactory,
    name: Box<str>,
    is_released: Mutex<bool>,
}

impl Registration {
    pub(super) fn factory(&self) -> LedgerFactory {
        self.factory.clone()
    }

    /// It is open, and closed by this; at once if the factory has been shut.
    pub(super) fn mark_open(&self, closer: &Arc<CloseFn>, core: &Arc<LedgerCore>) {
        let mut names = self.factory.0.registry.lock();
        names.slots.insert(self.name.clone(), LedgerSlot::Open(Arc::clone(closer), Arc::clone(core)));
        let is_shut = names.is_shut_down;
        drop(names);
        if is_shut {
            LedgerFactory::close_for_shutdown(closer);
        }
    }

    /// Lets others open it.
    pub(super) fn release(&self) {
        self.release_with_result(&Ok(()));
    }

    /// Lets others open it, now that it was closed so: who waits for the end of all hears of a failure.
    pub(super) fn release_with_result(&self, closed: &Result<(), LedgerError>) {
        if !std::mem::replace(&mut *self.is_released.lock(), true) {
            let mut names = self.factory.0.registry.lock();
            if let (true, Err(error)) = (names.is_shut_down, closed) {
                names.close_error = Some(error.clone());
            }
            let known = names.slots.remove(&self.name);
            drop(names);
            // Not under the lock: a closer may be the last that has a ledger.
            drop(known);
            self.factory.complete_shutdown_if_empty();
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.release();
    }
}
