//! Loom models of the scheduling of eviction passes.
#![allow(clippy::disallowed_types, reason = "implementing `Clock` needs `SystemTime`")]

use std::time::{Duration, SystemTime};

use folio_range_cache::EvictionQueue;
use folio_sync::atomic::{AtomicBool, AtomicU32, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::test_util::model;
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Executor, Job, Rejected, arc_dyn, thread, unwind};

use super::evictor::{Evictor, demand};
use super::options::CacheOptions;
use super::word::PRESSURE;

/// What the passes of an evictor have observed.
#[derive(Default)]
struct Observed {
    /// The number of requests. Accesses are `Relaxed`, like those of the charged weight.
    requested: AtomicU32,
    /// The number of requests that the latest pass saw. Loom reports passes that are not ordered.
    seen: UnsafeCell<u32>,
    /// Whether the executor drops the next job instead of running it.
    drops_job: AtomicBool,
    /// Whether the next pass panics.
    fails_pass: AtomicBool,
}

// SAFETY: while threads run, only the job that owns `QUEUED` accesses `seen`. The models verify this.
unsafe impl Sync for Observed {}

/// An inline executor, timers that never fire, and a clock that observes passes, each of which reads it once.
#[derive(Clone, Default)]
struct Runtime(Arc<Observed>);

impl Clock for Runtime {
    fn now(&self) -> Instant {
        // Relaxed: the evictor's state word provides the ordering.
        let requested = self.0.requested.load(Ordering::Relaxed);
        // SAFETY: the caller is a pass, whose job owns `QUEUED`.
        self.0.seen.with_mut(|seen| unsafe { *seen = requested });

        // Relaxed: the flag must not order the passes.
        if self.0.fails_pass.swap(false, Ordering::Relaxed) {
            unwind::expected_panic("the clock failed");
        }
        Instant::ORIGIN
    }

    fn coarse(&self) -> Instant {
        Instant::ORIGIN
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
}

impl Executor for Runtime {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        // Relaxed: the flag must not order the jobs.
        if !self.0.drops_job.swap(false, Ordering::Relaxed) {
            job.run();
        }
        Ok(())
    }
}

impl Timers for Runtime {
    fn once(&self, _delay: Duration, _job: Job) -> Result<TimerId, Rejected<Job>> {
        unreachable!("the models stop the ticks")
    }

    fn cancel(&self, _timer: TimerId) -> Option<Job> {
        None
    }
}

struct Shared {
    runtime: Runtime,
    evictor: Arc<Evictor>,
    queue: EvictionQueue<()>,
}

impl Shared {
    fn new() -> Arc<Self> {
        let runtime = Runtime::default();
        let evictor = Evictor::new(
            &CacheOptions::default(),
            arc_dyn!(runtime.clone() => dyn Executor),
            arc_dyn!(runtime.clone() => dyn Timers),
            arc_dyn!(runtime.clone() => dyn Clock),
        );
        evictor.stop_ticks();
        Arc::new(Self { runtime, evictor: Arc::new(evictor), queue: EvictionQueue::default() })
    }

    fn apply_pressure(&self) {
        // Relaxed: `demand` publishes the new value.
        self.runtime.0.requested.fetch_add(1, Ordering::Relaxed);
        demand(&self.evictor, &self.queue, PRESSURE);
    }

    /// Returns the number of requests that the latest pass saw.
    fn seen(&self) -> u32 {
        // SAFETY: the models call this after they have joined all threads.
        self.runtime.0.seen.with(|seen| unsafe { *seen })
    }
}

/// Applies pressure on a new thread, which returns its handle so that dropping it orders nothing.
fn spawn_pressure(shared: &Arc<Shared>) -> thread::JoinHandle<Arc<Shared>> {
    let shared = Arc::clone(shared);
    thread::spawn(move || {
        shared.apply_pressure();
        shared
    })
}

/// With pressure from three threads, passes never overlap and the last one sees every request.
#[test]
fn pressure_racing_passes() {
    model("pressure racing passes", || {
        let shared = Shared::new();
        let threads = [(); 2].map(|()| spawn_pressure(&shared));
        shared.apply_pressure();
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(shared.seen(), 3, "a request remains but no pass is scheduled");

        shared.apply_pressure();
        assert_eq!(shared.seen(), 4, "the last job did not end");
    });
}

/// A request made to an abandoned job is discarded with it. The next request must run a pass.
#[test]
fn pressure_racing_an_abandoned_job() {
    model("pressure racing an abandoned job", || {
        let shared = Shared::new();
        shared.runtime.0.drops_job.store(true, Ordering::Relaxed);
        let thread = spawn_pressure(&shared);
        shared.apply_pressure();
        thread.join().unwrap();

        shared.apply_pressure();
        assert_eq!(shared.seen(), 3);
    });
}

/// A pass that panics abandons its job. A pass on another thread must still be ordered after it.
#[test]
fn pressure_racing_a_failed_pass() {
    model("pressure racing a failed pass", || {
        let shared = Shared::new();
        shared.runtime.0.fails_pass.store(true, Ordering::Relaxed);
        let thread = spawn_pressure(&shared);
        shared.apply_pressure();
        thread.join().unwrap();
        assert_eq!(shared.evictor.refused(), 1, "a panic in an inline job counts as a refusal");

        shared.apply_pressure();
        assert_eq!(shared.seen(), 3);
    });
}

/// The running job ends and no new job starts.
#[test]
fn close_racing_pressure() {
    model("close racing pressure", || {
        let shared = Shared::new();
        let thread = spawn_pressure(&shared);
        shared.evictor.close();
        shared.apply_pressure();
        thread.join().unwrap();

        let passes = shared.evictor.passes();
        assert!(passes <= 1 && shared.evictor.is_closed());
        shared.apply_pressure();
        assert_eq!(shared.evictor.passes(), passes, "no pass may start after closing");
    });
}
