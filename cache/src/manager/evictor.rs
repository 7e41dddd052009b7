//! Schedules and runs eviction passes.

use std::time::Duration;

use folio_range_cache::{EvictError, Evicted, EvictionQueue};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Executor, Job, step, unwind};

use super::options::CacheOptions;
use super::ticks::Ticks;
use super::word::{TICK, Word};

/// The maximum number of passes that a job runs before it yields to other jobs on its executor.
const MAX_PASSES_PER_JOB: u32 = 16;

/// The number of consecutive light passes after which ticks slow down. It is small enough for a model to reach.
const LIGHT_PASSES: u64 = if cfg!(loom) { 2 } else { 128 };

/// The factor by which ticks slow down.
const SLOWDOWN: u32 = 16;

/// A pass is light if it expires fewer entries than this.
const LIGHT_ENTRIES: u64 = 1024;

/// A light pass also expires at most the high watermark divided by this value.
const LIGHT_WEIGHT_SHARE: u64 = 64;

/// The settings, scheduling state and statistics of eviction passes.
///
/// It has no reference to the eviction queue, because the queue's pressure callback owns a reference to it.
/// All atomics except `word` are `Relaxed` because they publish no other data.
pub(super) struct Evictor {
    word: Word,
    /// The high watermark: a pass that finds more weight than this evicts down to `to`.
    above: AtomicU64,
    to: AtomicU64,
    /// The time to live, in nanoseconds.
    ttl: AtomicU64,
    /// The number of consecutive periodic passes that were light.
    light_passes: AtomicU64,
    ticks: Ticks,
    executor: Arc<dyn Executor>,
    timers: Arc<dyn Timers>,
    pub(super) clock: Arc<dyn Clock>,
    passes: AtomicU64,
    /// The number of jobs that the executor rejected.
    refused: AtomicU64,
    expired: Sum,
    pressed: Sum,
}

/// The total count and weight of entries evicted for one reason.
#[derive(Default)]
struct Sum {
    entries: AtomicU64,
    weight: AtomicU64,
}

impl Sum {
    fn add(&self, evicted: Result<Evicted, EvictError>) {
        // An error means that another pass is doing the work, or that there is no weight to evict.
        let Ok(Evicted { entries, weight }) = evicted else { return };
        // Relaxed (both): see `Evictor`.
        self.entries.fetch_add(entries, Ordering::Relaxed);
        self.weight.fetch_add(weight, Ordering::Relaxed);
    }

    fn get(&self) -> Evicted {
        // Relaxed (both): see `Evictor`.
        Evicted { entries: self.entries.load(Ordering::Relaxed), weight: self.weight.load(Ordering::Relaxed) }
    }
}

impl Evictor {
    pub(super) fn new(
        options: &CacheOptions,
        executor: Arc<dyn Executor>,
        timers: Arc<dyn Timers>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let evictor = Self {
            word: Word::new(),
            above: AtomicU64::new(0),
            to: AtomicU64::new(0),
            ttl: AtomicU64::new(0),
            light_passes: AtomicU64::new(0),
            ticks: Ticks::new(options.pass_interval),
            executor,
            timers,
            clock,
            passes: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            expired: Sum::default(),
            pressed: Sum::default(),
        };
        evictor.set(options);
        evictor
    }

    pub(super) fn set(&self, options: &CacheOptions) {
        // Relaxed (all): see `Evictor`.
        self.above.store(options.above(), Ordering::Relaxed);
        self.to.store(options.to(), Ordering::Relaxed);
        self.ttl.store(super::nanos(options.ttl), Ordering::Relaxed);
        self.light_passes.store(0, Ordering::Relaxed);
    }

    /// Returns the delay of the next tick, which exceeds `interval` while passes find little to expire.
    fn tick_delay(&self, interval: Duration) -> Duration {
        // Relaxed (both): see `Evictor`.
        if self.light_passes.load(Ordering::Relaxed) < LIGHT_PASSES {
            return interval;
        }

        let ttl = Duration::from_nanos(self.ttl.load(Ordering::Relaxed));
        interval.saturating_mul(SLOWDOWN).min(ttl / 4).max(interval)
    }

    /// Returns the weight above which a pass is needed.
    pub(super) fn above(&self) -> u64 {
        // Relaxed: see `Evictor`.
        self.above.load(Ordering::Relaxed)
    }

    /// Sets the tick interval and discards the pending tick. Returns the timer to cancel, if any.
    #[must_use = "the returned timer must be cancelled"]
    pub(super) fn set_interval(&self, options: &CacheOptions) -> Option<TimerId> {
        self.ticks.set_interval(options.pass_interval)
    }

    pub(super) fn cancel(&self, timer: Option<TimerId>) {
        if let Some(timer) = timer {
            drop(self.timers.cancel(timer));
        }
    }

    /// Prevents further passes from starting.
    pub(super) fn close(&self) {
        step!("manager.close", self.word.close());
    }

    /// Cancels the pending timer and prevents further ticks.
    pub(super) fn stop_ticks(&self) {
        self.cancel(self.ticks.close());
    }

    pub(super) fn is_closed(&self) -> bool {
        self.word.is_closed()
    }

    pub(super) fn passes(&self) -> u64 {
        // Relaxed: see `Evictor`.
        self.passes.load(Ordering::Relaxed)
    }

    pub(super) fn refused(&self) -> u64 {
        // Relaxed: see `Evictor`.
        self.refused.load(Ordering::Relaxed)
    }

    /// Returns the totals evicted by age.
    pub(super) fn expired(&self) -> Evicted {
        self.expired.get()
    }

    /// Returns the totals evicted by weight.
    pub(super) fn pressed(&self) -> Evicted {
        self.pressed.get()
    }

    fn pass<V>(&self, queue: &EvictionQueue<V>, demanded: u32) {
        // Relaxed (all): see `Evictor`.
        self.passes.fetch_add(1, Ordering::Relaxed);
        let now = self.clock.now();

        if demanded & TICK != 0 {
            let ttl = self.ttl.load(Ordering::Relaxed);
            let before = Instant::from_nanos(now.as_nanos().saturating_sub(ttl));
            let expired = queue.evict_before(before, now);

            let Evicted { entries, weight } = expired.unwrap_or_default();
            if entries < LIGHT_ENTRIES && weight <= self.above() / LIGHT_WEIGHT_SHARE {
                self.light_passes.fetch_add(1, Ordering::Relaxed);
            } else {
                self.light_passes.store(0, Ordering::Relaxed);
            }

            self.expired.add(expired);
        }

        let charged = queue.charged_weight();
        if charged > self.above() {
            let excess = charged.saturating_sub(self.to.load(Ordering::Relaxed));
            self.pressed.add(queue.evict_weight(excess, now));
        }
    }
}

/// Requests a pass, and submits a job unless one is already queued or running, or the manager is closed.
pub(super) fn demand<V: Send + Sync + 'static>(
    evictor: &Arc<Evictor>,
    queue: &EvictionQueue<V>,
    request: u32,
) {
    if step!("manager.demand", evictor.word.demand(request)) {
        Passes { evictor: Arc::clone(evictor), queue: queue.clone(), queued: true }.submit();
    }
}

/// Sets the timer for the next tick, unless one is pending or the manager is closed.
pub(super) fn arm<V: Send + Sync + 'static>(evictor: &Arc<Evictor>, queue: &EvictionQueue<V>) {
    let Some((tick, interval)) = evictor.ticks.begin() else { return };

    let pending_tick = PendingTick { evictor: Arc::clone(evictor), id: tick };
    let queue = queue.clone();
    if let Ok(timer) =
        evictor.timers.once(evictor.tick_delay(interval), Job::new(move || pending_tick.fire(&queue)))
    {
        evictor.cancel(evictor.ticks.set(tick, timer));
    }
}

/// The tick of a timer's job. If the job is rejected or dropped, the next call of [`arm`] sets another timer.
struct PendingTick {
    evictor: Arc<Evictor>,
    id: u64,
}

impl PendingTick {
    fn fire<V: Send + Sync + 'static>(&self, queue: &EvictionQueue<V>) {
        if self.evictor.ticks.fired(self.id) {
            demand(&self.evictor, queue, TICK);
            arm(&self.evictor, queue);
        }
    }
}

impl Drop for PendingTick {
    fn drop(&mut self) {
        self.evictor.ticks.abandon(self.id);
    }
}

/// The job that runs eviction passes. It owns the `QUEUED` flag of the state word.
struct Passes<V: Send + Sync + 'static> {
    evictor: Arc<Evictor>,
    queue: EvictionQueue<V>,
    /// Whether the job still owns `QUEUED`, and must clear it when dropped.
    queued: bool,
}

impl<V: Send + Sync + 'static> Passes<V> {
    fn submit(self) {
        let evictor = Arc::clone(&self.evictor);
        let submitted = unwind::catch(|| evictor.executor.submit(Job::new(move || self.run())));

        // Dropping a rejected job clears `QUEUED`, so the next request submits a new one.
        let refused = match submitted {
            Ok(Ok(())) => return,
            Ok(Err(rejected)) => unwind::catch(|| drop(rejected)).err(),
            Err(payload) => Some(payload),
        };

        // Relaxed: see `Evictor`.
        evictor.refused.fetch_add(1, Ordering::Relaxed);
        if let Some(payload) = refused {
            unwind::discard(payload);
        }
    }

    fn run(mut self) {
        for _ in 0..MAX_PASSES_PER_JOB {
            let Some(demanded) = step!("manager.begin", self.evictor.word.begin()) else { return };
            self.evictor.pass(&self.queue, demanded);
            arm(&self.evictor, &self.queue);

            if step!("manager.end", self.evictor.word.end()) {
                self.queued = false;
                return;
            }
        }

        // More passes are requested. Yield to the executor's other jobs, and keep `QUEUED` set.
        self.submit();
    }
}

impl<V: Send + Sync + 'static> Drop for Passes<V> {
    fn drop(&mut self) {
        if self.queued {
            self.evictor.word.abandon();
        }
    }
}
