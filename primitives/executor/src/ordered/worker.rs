//! A worker's queue, run loop and statistics.

use std::cell::Cell;
use std::fmt;
use std::ptr;
use std::time::Duration;

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, Mutex, Rejected, SerialExecutor, hint, step, thread, unwind};

use super::JobPanic;
use crate::batching::Frame;
use crate::inline;
use crate::queue::word::{CLOSED, MOST, QUEUED, SHUT, Word};
use crate::queue::{Ended, Next, Pushed, Queue, Turn};

/// The number of jobs per queue block.
const BLOCK: usize = 64;

/// The maximum number of jobs that an unbounded worker runs before updating the queue's pending count.
const BATCH: u32 = 64;

/// After this many unsuccessful spins in a row, a worker spins only once per this many parks.
const SPIN_PERIOD: u32 = 8;

folio_sync::thread_local! {
    /// The identity of the worker whose jobs this thread runs, or null.
    static CURRENT: Cell<*const ()> = Cell::new(ptr::null());
}

/// State shared between a worker thread and its handles.
pub(super) struct Shared {
    queue: Queue<Job, BLOCK>,
    name: String,
    /// The maximum number of queued jobs, or `None` if unbounded.
    capacity: Option<u32>,
    /// The number of times the worker polls its queue before parking.
    spins: u32,
    allow_inline: bool,
    clock: Option<Arc<dyn Clock>>,
    panicked: Arc<dyn Fn(JobPanic) + Send + Sync>,
    /// A hint that stops a running batch early. Set before the queue's `SHUT` flag, which is authoritative.
    stop: AtomicBool,
    figures: CachePadded<Figures>,
    /// The jobs cancelled by a shutdown. `None` once the executor has been joined or dropped.
    unrun: Mutex<Option<Vec<Job>>>,
}

/// Statistics that any thread may read. The queue's consumer writes the counts, and the worker's thread the times.
///
/// All accesses are Relaxed, because the values publish no other data.
#[derive(Default)]
struct Figures {
    jobs: AtomicU64,
    batches: AtomicU64,
    busy_nanos: AtomicU64,
    /// The start of the current busy period in clock nanoseconds, or 0 while the worker is parked.
    busy_since: AtomicU64,
}

impl Figures {
    /// Adds `more` to a counter that no other thread writes concurrently.
    fn add(number: &AtomicU64, more: u64) {
        // Relaxed: see `Figures`.
        number.store(number.load(Ordering::Relaxed).wrapping_add(more), Ordering::Relaxed);
    }
}

impl Shared {
    pub(super) fn new(
        name: String,
        capacity: Option<u32>,
        spins: u32,
        allow_inline: bool,
        clock: Option<Arc<dyn Clock>>,
        panicked: Arc<dyn Fn(JobPanic) + Send + Sync>,
    ) -> Self {
        Self {
            queue: Queue::new(),
            name,
            capacity,
            spins,
            allow_inline,
            clock,
            panicked,
            stop: AtomicBool::new(false),
            figures: CachePadded::new(Figures::default()),
            unrun: Mutex::new(Some(Vec::new())),
        }
    }

    fn identity(&self) -> *const () {
        ptr::from_ref(self).cast()
    }

    fn now(&self) -> Instant {
        let Some(clock) = &self.clock else { return Instant::ORIGIN };
        // A panic in the clock must not kill the worker.
        unwind::catch(|| clock.now()).unwrap_or_else(|payload| {
            self.report(payload);
            Instant::ORIGIN
        })
    }

    /// Runs jobs on the worker thread until the queue is closed and empty.
    pub(super) fn work(&self) {
        CURRENT.with(|current| current.set(self.identity()));
        self.begin_busy();
        // The number of times that the worker has parked since a spin last found work.
        let mut parks = 0_u32;
        loop {
            if let Some(turn) = self.queue.begin() {
                // A bounded worker ends the turn after each job, to free capacity immediately. If jobs remain,
                // either `QUEUED` is set, or the producer of the awaited slot will set it and schedule.
                let _next = self.run(turn, if self.capacity.is_some() { 1 } else { BATCH });
            } else if self.is_over() {
                break;
            } else if (parks < SPIN_PERIOD || parks.is_multiple_of(SPIN_PERIOD)) && self.spin() {
                parks = 0;
            } else {
                parks = parks.wrapping_add(1);
                self.park();
            }
        }
        // Thread-local destructors must not count as jobs, because their continuations would never run.
        CURRENT.with(|current| current.set(ptr::null()));
        self.end_busy();
    }

    /// Returns `true` if the queue is closed and empty.
    fn is_over(&self) -> bool {
        let word = self.queue.word();
        word.has(CLOSED) && word.pending() == 0
    }

    /// Polls the queue up to `spins` times and returns `true` if work is available.
    fn spin(&self) -> bool {
        for _ in 0..self.spins {
            if self.queue.word().has(QUEUED) {
                return true;
            }
            hint::spin_loop();
        }
        false
    }

    /// Parks the worker. Any other thread that sets `QUEUED` or `CLOSED` unparks it afterwards, or runs the jobs.
    fn park(&self) {
        self.end_busy();
        step!("worker.park", thread::park());
        self.begin_busy();
    }

    fn begin_busy(&self) {
        // Relaxed: see `Figures`.
        self.figures.busy_since.store(self.now().as_nanos().max(1), Ordering::Relaxed);
    }

    fn end_busy(&self) {
        // Relaxed: see `Figures`.
        let since = Instant::from_nanos(self.figures.busy_since.load(Ordering::Relaxed));
        let busy = self.now().since(since).as_nanos();
        // Relaxed: see `Figures`.
        self.figures.busy_since.store(0, Ordering::Relaxed);
        Figures::add(&self.figures.busy_nanos, u64::try_from(busy).unwrap_or(u64::MAX));
    }

    /// Runs up to `most` of the jobs that were pending when the turn began, and ends the turn.
    fn run(&self, mut turn: Turn<'_, Job, BLOCK>, most: u32) -> (Ended, Word) {
        let mut count = 0;
        // Relaxed: `stop` is only a hint. The queue's `SHUT` flag is authoritative.
        while count < most && !turn.is_shut() && !self.stop.load(Ordering::Relaxed) {
            let Next::Item(job, _) = turn.next() else { break };
            count += 1;
            if let Err(payload) = unwind::catch(|| job.run()) {
                self.report(payload);
            }
        }
        // A turn runs no job if it begins before the first one has been written.
        if count > 0 {
            Figures::add(&self.figures.jobs, u64::from(count));
            Figures::add(&self.figures.batches, 1);
        }
        let mut unrun = Vec::new();
        // Relaxed: as above.
        if turn.is_shut() || self.stop.load(Ordering::Relaxed) {
            while let Next::Item(job, _) = turn.next() {
                unrun.push(job);
            }
            if let Some(kept) = self.unrun.lock().as_mut() {
                kept.append(&mut unrun);
            }
        }
        let ended = turn.end();
        drop_each(unrun);
        ended
    }

    /// Removes and returns the cancelled jobs. Jobs cancelled after this call are dropped.
    pub(super) fn take_unrun(&self) -> Vec<Job> {
        self.unrun.lock().take().unwrap_or_default()
    }

    fn report(&self, payload: unwind::Payload) {
        let panic = JobPanic { worker: self.name.clone(), payload };
        unwind::contained(|| (self.panicked)(panic));
    }
}

/// Drops each job, catching panics so that one destructor cannot affect the remaining jobs.
pub(super) fn drop_each(jobs: Vec<Job>) {
    for job in jobs {
        unwind::contained(|| drop(job));
    }
}

/// A cheaply cloneable handle to one serial worker of an [`OrderedExecutor`](super::OrderedExecutor).
///
/// A handle can outlive the executor, and then rejects new jobs as closed.
#[derive(Clone)]
pub struct Worker {
    pub(super) shared: Arc<Shared>,
    pub(super) thread: thread::Thread,
}

impl Worker {
    /// Returns the worker's name, which is also its thread's name.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns the number of queued jobs, including those in the running batch.
    pub fn depth(&self) -> usize {
        self.shared.queue.word().pending() as usize
    }

    /// Returns the number of jobs run, updated at the end of each batch.
    pub fn jobs(&self) -> u64 {
        // Relaxed: see `Figures`.
        self.shared.figures.jobs.load(Ordering::Relaxed)
    }

    /// Returns the number of batches of jobs that the worker has run.
    pub fn batches(&self) -> u64 {
        // Relaxed: see `Figures`.
        self.shared.figures.batches.load(Ordering::Relaxed)
    }

    /// Returns the total time that the worker's own thread has spent unparked.
    ///
    /// The worker reads the clock only when it parks or wakes. A call that races with either can be off by
    /// the length of the busy period that is ending or starting.
    pub fn busy(&self) -> Duration {
        let figures = &self.shared.figures;
        // Relaxed: see `Figures`.
        let nanos = figures.busy_nanos.load(Ordering::Relaxed);
        let since = figures.busy_since.load(Ordering::Relaxed);
        let now =
            if since == 0 { Duration::ZERO } else { self.shared.now().since(Instant::from_nanos(since)) };
        Duration::from_nanos(nanos) + now
    }

    pub(super) fn close(&self) {
        self.shared.queue.set(CLOSED);
        self.thread.unpark();
    }

    pub(super) fn shut(&self) {
        // Relaxed: only a hint. The queue's `SHUT` flag is authoritative.
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.queue.set(CLOSED | SHUT);
        self.thread.unpark();
    }

    pub(crate) fn unpark(&self) {
        step!("worker.unpark", self.thread.unpark());
    }

    /// Runs the next job on this thread, unless another thread is the consumer, and schedules the rest.
    pub(crate) fn run_next_job(&self) {
        let Some(turn) = self.shared.queue.begin() else { return };
        let outer = CURRENT.try_with(|current| current.replace(self.shared.identity()));
        let (ended, word) = match outer {
            // The host cannot run its next job until this one returns, so blocking calls must still find it.
            Ok(host) if !host.is_null() => Frame::within(host, false, |_| self.shared.run(turn, 1)),
            _ => self.shared.run(turn, 1),
        };
        let _restored = outer.and_then(|outer| CURRENT.try_with(|current| current.set(outer)));
        if word.has(CLOSED) {
            // The worker may have parked to wait for this job.
            self.unpark();
        } else if ended == Ended::Again {
            inline::schedule(self);
        }
    }

    /// Schedules a consumer if the push requires one.
    fn see_to(&self, pushed: Pushed) {
        match pushed {
            Pushed::MustSchedule(_) if self.shared.allow_inline => inline::schedule(self),
            Pushed::MustSchedule(_) => self.unpark(),
            Pushed::Joined => {}
        }
    }
}

impl Executor for Worker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let pushed = self.shared.queue.push(job, 0, self.shared.capacity.unwrap_or(MOST))?;
        self.see_to(pushed);
        Ok(())
    }
}

impl SerialExecutor for Worker {
    fn is_current(&self) -> bool {
        // The thread-local is unavailable during thread exit, when the thread is no longer a worker.
        CURRENT.try_with(Cell::get).is_ok_and(|current| current == self.shared.identity())
            || Frame::is_hosting(self.shared.identity())
    }

    /// Queues a continuation of the running job, even if the worker is full or closed.
    ///
    /// A graceful shutdown still runs the continuation. From any other thread, this is the same as `submit`.
    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        if !self.is_current() {
            return self.submit(job);
        }
        // The running job counts as pending until its batch ends, so the worker will check the queue again.
        let pushed = self.shared.queue.push_continuation(job)?;
        self.see_to(pushed);
        Ok(())
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("name", &self.name())
            .field("depth", &self.depth())
            .finish_non_exhaustive()
    }
}
