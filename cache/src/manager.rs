//! Background eviction that keeps a set of caches within one budget.
//!
//! # Guarantees
//! *Budget.* An insert that raises the charged weight above the [high
//! watermark](CacheOptions::evict_above_permille) schedules an eviction pass, which evicts down to the [low
//! watermark](CacheOptions::evict_to_permille). A pass never blocks inserts, but an insert that would exceed
//! 1.25 times the budget is rejected.
//!
//! *Expiry.* A timer tick schedules a pass every [`pass_interval`](CacheOptions::pass_interval). That pass
//! evicts entries older than [`ttl`](CacheOptions::ttl).
//! Ticks slow down while there is little to expire, so that a quiet cache rarely wakes a thread.
//!
//! *One pass at a time.* A request for a pass is merged into the pass that is already queued, if there is
//! one. A request made during a pass causes another pass after it.
//!
//! *Shutdown.* After [`close`](CacheManager::close), no timer remains, no pass starts, inserts are rejected
//! and no read permit is granted. Dropping the last handle also closes the manager. Closing may run
//! concurrently with any other operation.
//!
//! *Memory.* Each queued pass and each tick allocates once. A queued pass keeps no entry alive.
//!
//! # Protocol
//! One atomic state word ensures that at most one eviction job exists. It holds `QUEUED`, `CLOSED`, and the
//! request flags `TICK` and `PRESSURE`.
//!
//! - `demand` sets `QUEUED` and a request flag. It is called by a tick, an insert above the high watermark,
//!   or a change of options. The caller submits the job if neither `QUEUED` nor `CLOSED` was set.
//! - `begin` takes the request flags. The job calls it before each pass.
//! - `end` clears `QUEUED` after a pass if no other flag is set. Otherwise the job continues, and resubmits
//!   itself after a fixed number of passes.
//! - `abandon` clears all flags except `CLOSED`. It is called if the job is rejected, is dropped without
//!   running, panics, or finds the manager closed.
//! - `close` sets `CLOSED` permanently.
//!
//! Each tick has a unique ID, and a timer does nothing unless its tick is the pending one. Timers are set
//! outside the lock, and cancelled if the manager was closed or reconfigured in the meantime.
//!
//! # Orderings
//! - `demand` (`Release`) pairs with `begin` (`Acquire`), so a pass sees the weight charged before the
//!   request.
//! - `end` and `abandon` (`Release`) pair with `begin`, so each pass happens before the next. A `demand` in
//!   between continues their release sequence.
//! - Counters and settings are `Relaxed` because they publish no other data.
//!
//! # Limits
//! - If the timer for a tick is rejected, ticks stop until the next pass, [`CacheManager::cache`] or
//!   [`CacheManager::set_options`].
//! - Weights are taken to be bytes. Beyond its first 4 MiB, the caches' own memory counts against the budget too.
//! - Passes measure age with the manager's clock, so inserts should take their time from the same clock.

use std::fmt;
use std::time::Duration;

use folio_range_cache::{EvictionOptions, EvictionQueue};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex, arc_dyn};

use crate::RangeCache;
use crate::permits::ReadPermits;

mod evictor;
#[cfg(all(test, loom))]
mod models;
mod options;
mod snapshot;
mod ticks;
mod word;

pub use options::{CacheOptions, CacheOptionsError};
pub use snapshot::CacheSnapshot;

use evictor::Evictor;
use word::PRESSURE;

/// Keeps a set of caches within one memory budget, and their reads within one budget of bytes in flight.
///
/// Clones share the same manager, which is [closed](Self::close) when the last one is dropped. See the
/// [module documentation](self) for its guarantees.
///
/// ```
/// use bytes::Bytes;
/// use folio_cache::{CacheManager, CacheOptions};
/// use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
/// use folio_sync::time::Instant;
///
/// let (executor, clock) = (ManualExecutor::new(), ManualClock::new());
/// let timers = ManualTimers::new(&clock);
/// let mut options = CacheOptions::default();
/// options.budget = 1000;
/// let manager = CacheManager::<Bytes>::new(options, executor.clone(), timers, clock)?;
///
/// let cache = manager.cache();
/// for entry in 0..99 {
///     cache.insert((1, entry), Bytes::from_static(b"ten bytes!"), 0, Instant::ORIGIN)?;
/// }
/// assert_eq!(executor.run_all(), 1, "exceeding 980 bytes schedules a pass");
/// assert_eq!(manager.snapshot().charged_weight, 900);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct CacheManager<V>(Arc<Inner<V>>);

/// State shared by the handles of a manager. Dropping it closes the manager.
struct Inner<V> {
    queue: EvictionQueue<V>,
    evictor: Arc<Evictor>,
    permits: ReadPermits,
    /// Locked throughout an update, so that updates do not interleave. No user code runs under the lock.
    options: Mutex<CacheOptions>,
}

impl<V> Inner<V> {
    fn close(&self) {
        // Each of these is permanent, so a concurrent `set_options` cannot undo it.
        self.evictor.close();
        self.queue.close();
        self.evictor.stop_ticks();
        self.permits.close();
        self.queue.clear();
    }
}

impl<V> Drop for Inner<V> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<V: Send + Sync + 'static> CacheManager<V> {
    /// Creates a manager that runs eviction passes on `executor`.
    ///
    /// `timers` schedules periodic passes and permit timeouts, and `clock` measures the age of entries. A
    /// pass runs the destructors of the values it evicts, which may be slow, so prefer a dedicated executor.
    ///
    /// # Errors
    /// Returns a [`CacheOptionsError`] if a setting is invalid.
    pub fn new(
        options: CacheOptions,
        executor: impl Executor + 'static,
        timers: impl Timers + 'static,
        clock: impl Clock + 'static,
    ) -> Result<Self, CacheOptionsError> {
        options.check()?;

        let executor = arc_dyn!(executor => dyn Executor);
        let timers: Arc<dyn Timers> = arc_dyn!(timers => dyn Timers);
        let clock = arc_dyn!(clock => dyn Clock);
        let evictor = Arc::new(Evictor::new(&options, executor, Arc::clone(&timers), clock));

        let pressed = Arc::clone(&evictor);
        let queue = EvictionQueue::with_pressure(options.eviction(), move |queue| {
            if queue.charged_weight() > pressed.above() {
                evictor::demand(&pressed, queue, PRESSURE);
            }
        })
        .in_bytes();
        evictor::arm(&evictor, &queue);

        let permits = ReadPermits::new(options.reads, timers);
        Ok(Self(Arc::new(Inner { queue, evictor, permits, options: Mutex::new(options) })))
    }

    /// Creates an empty cache, for one or more ledgers, that counts against the manager's budget.
    ///
    /// Its entries are removed and their weight is released when all its handles and inserters are dropped,
    /// or when the manager is closed. After the manager is closed, inserts fail with
    /// [`Reason::Closed`](folio_range_cache::Reason::Closed).
    pub fn cache(&self) -> RangeCache<V> {
        let Inner { queue, evictor, .. } = &*self.0;
        evictor::arm(evictor, queue);
        RangeCache::new(queue)
    }

    /// Returns the read permits, which limit the bytes in flight for all of the manager's caches.
    pub fn permits(&self) -> &ReadPermits {
        &self.0.permits
    }

    /// Returns the clock that eviction uses to measure the age of entries.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.evictor.clock
    }

    /// Returns the current time on the manager's clock, to pass to inserts.
    pub fn now(&self) -> Instant {
        self.0.evictor.clock.now()
    }

    /// Returns the current settings.
    pub fn options(&self) -> CacheOptions {
        *self.0.options.lock()
    }

    /// Replaces all settings, and schedules an eviction pass to enforce the new budget.
    ///
    /// # Errors
    /// Returns a [`CacheOptionsError`] if a setting is invalid or the manager is closed. The settings are
    /// then unchanged.
    pub fn set_options(&self, options: CacheOptions) -> Result<(), CacheOptionsError> {
        options.check()?;

        let inner = &*self.0;
        let (call_granted, timer) = {
            let mut current = inner.options.lock();
            if inner.evictor.is_closed() {
                return Err(CacheOptionsError::Closed);
            }

            *current = options;
            inner.evictor.set(&options);
            let EvictionOptions { max_requeues, extend_recently_accessed, budget } = options.eviction();
            inner.queue.set_max_requeues(max_requeues);
            inner.queue.set_extend_recently_accessed(extend_recently_accessed);
            inner.queue.set_budget(budget);

            (inner.permits.change(options.reads), inner.evictor.set_interval(&options))
        };

        // Callbacks and timers are user code, which must not run under the lock.
        call_granted();
        inner.evictor.cancel(timer);
        evictor::arm(&inner.evictor, &inner.queue);
        evictor::demand(&inner.evictor, &inner.queue, PRESSURE);
        Ok(())
    }

    /// Closes the manager and clears all its caches.
    ///
    /// Stops the eviction timer, fails the reads that wait for a permit, and rejects further inserts. A pass
    /// that is already running finishes. A concurrent insert may leave its entry cached until that cache is
    /// dropped.
    pub fn close(&self) {
        self.0.close();
    }
}

impl<V> CacheManager<V> {
    /// Returns the current statistics, without locking or traversing the caches.
    ///
    /// Each field is read separately, so the snapshot is not atomic.
    pub fn snapshot(&self) -> CacheSnapshot {
        let Inner { queue, evictor, permits, .. } = &*self.0;
        CacheSnapshot::of(queue, evictor, permits)
    }
}

impl<V> Clone for CacheManager<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V> fmt::Debug for CacheManager<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CacheManager").field(&self.snapshot()).finish()
    }
}

/// Returns `duration` in nanoseconds, saturating at `u64::MAX`.
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
