//! A worker's queue, run loop and statistics.

use std::cell::Cell;
use std::fmt;
use std::ptr;
use std::time::Duration;

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::{
    Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor, SharedJob, arc_dyn, step, thread,
    unwind,
};

use crate::frame::Frame;
use crate::inline;
use crate::pacing;
use crate::queue::word::{CLOSED, IDLE, MAX_USED, RUNNING, SHUT};
use crate::queue::{Claim, Ended, Limits, Queue, Turn};

/// The number of jobs per queue block.
const BLOCK: usize = 64;

/// The turn of an unbounded worker, after which it updates the queue's state.
const MANY_JOBS: Limits = Limits { max_items: 64, ..Limits::NONE };
/// The turn of a bounded worker, which frees capacity at once, and of an inline scope, which checks its time.
const ONE_JOB: Limits = Limits { max_items: 1, ..Limits::NONE };

folio_sync::thread_local! {
    /// The identity of the worker whose jobs this thread runs, or null.
    static CURRENT: Cell<*const ()> = Cell::new(ptr::null());
}

/// A panic that a worker caught in a job. The worker keeps running.
#[derive(Debug)]
#[non_exhaustive]
pub struct JobPanic {
    /// The name of the worker.
    pub worker: String,
    /// The panic payload.
    pub payload: unwind::Payload,
}

impl fmt::Display for JobPanic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a job on {} panicked: {}", self.worker, unwind::message(&*self.payload))
    }
}

/// State shared between a worker thread and its handles.
pub(super) struct Shared {
    queue: CachePadded<Queue<Job, BLOCK>>,
    name: String,
    /// The maximum number of queued jobs, or `None` if unbounded.
    capacity: Option<u32>,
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
        allow_inline: bool,
        clock: Option<Arc<dyn Clock>>,
        panicked: Arc<dyn Fn(JobPanic) + Send + Sync>,
    ) -> Self {
        Self {
            queue: CachePadded::new(Queue::new(true)),
            name,
            capacity,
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
    pub(super) fn work(&self, is_dedicated: bool) {
        CURRENT.with(|current| current.set(self.identity()));
        self.begin_busy();

        let limits = if self.capacity.is_some() { ONE_JOB } else { MANY_JOBS };
        let has_work = || !self.queue.state.load().has(IDLE | RUNNING);
        let wait_briefly =
            || if is_dedicated { pacing::yield_until(false, has_work) } else { pacing::spin_until(has_work) };
        loop {
            if let Some(turn) = self.queue.try_begin(limits) {
                if let (0, Ended::Again) = self.run(turn) {
                    pacing::wait_for_producer();
                }
            } else if self.is_over() {
                break;
            } else if !wait_briefly() {
                self.park();
            }
        }

        // Thread-local destructors must not count as jobs, because their continuations would never run.
        CURRENT.with(|current| current.set(ptr::null()));
        self.end_busy();
    }

    /// Returns `true` if the queue is closed and empty.
    fn is_over(&self) -> bool {
        let word = self.queue.state.load();
        word.has(CLOSED) && word.has(IDLE)
    }

    /// Parks the worker. Any other thread that leaves jobs or closes the queue unparks it afterwards, or runs the jobs.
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

    /// Runs or cancels the jobs of a turn and ends it. Returns their number, which is 0 if the first is not written.
    fn run(&self, mut turn: Turn<'_, Job, BLOCK>) -> (u32, Ended) {
        let was_shut = turn.word.has(SHUT);
        // Relaxed: `stop` is only a hint. The queue's `SHUT` flag is authoritative.
        let is_shut = || was_shut || self.stop.load(Ordering::Relaxed);

        turn.spin_for_head();
        while !is_shut()
            && let Some(job) = turn.next()
        {
            if let Err(payload) = unwind::catch(|| job.run()) {
                self.report(payload);
            }
        }
        if turn.len() > 0 {
            Figures::add(&self.figures.jobs, turn.len().into());
            Figures::add(&self.figures.batches, 1);
        }

        let mut unrun = Vec::new();
        if is_shut() {
            unrun.extend(std::iter::from_fn(|| turn.next()));
            if let Some(kept) = self.unrun.lock().as_mut() {
                kept.append(&mut unrun);
            }
        }

        let taken = turn.len();
        self.queue.state.release(taken);
        let ended = turn.end();
        unwind::drop_all(unrun);
        (taken, ended)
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

/// The job with which an [inline scope](inline) runs the next job of a worker. If it is dropped, it wakes the worker.
struct RunInline {
    shared: Arc<Shared>,
    thread: thread::Thread,
}

impl SharedJob for RunInline {
    fn run(&self, this: &Arc<dyn SharedJob>) {
        let shared = &*self.shared;
        let Some(turn) = shared.queue.try_begin(ONE_JOB) else { return };

        let outer = CURRENT.try_with(|current| current.replace(shared.identity()));
        let (taken, ended) = match outer {
            // The host cannot run its next job until this one returns, so blocking calls must still find it.
            Ok(host) if !host.is_null() => Frame::within(host, false, |_| shared.run(turn)),
            _ => shared.run(turn),
        };
        let _restored = outer.and_then(|outer| CURRENT.try_with(|current| current.set(outer)));

        // The worker of a closed queue may have parked to wait for this job. Only it can wait for an unwritten slot.
        if shared.queue.state.load().has(CLOSED) || (taken == 0 && ended == Ended::Again) {
            unpark(&self.thread);
        } else if ended == Ended::Again {
            inline::defer_worker(Job::shared(Arc::clone(this)));
        }
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        unpark(&self.thread);
    }
}

fn unpark(worker: &thread::Thread) {
    step!("worker.unpark", worker.unpark());
}

/// A cheaply cloneable handle to one serial worker of an [`OrderedExecutor`](super::OrderedExecutor).
///
/// A handle can outlive the executor, and then rejects new jobs as closed.
#[derive(Clone)]
pub struct Worker {
    pub(super) shared: Arc<Shared>,
    pub(super) thread: thread::Thread,
    /// Set if the pool allows inline scopes.
    run_inline: Option<Arc<dyn SharedJob>>,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, thread: thread::Thread) -> Self {
        let job =
            || arc_dyn!(RunInline { shared: Arc::clone(&shared), thread: thread.clone() } => dyn SharedJob);
        Self { run_inline: shared.allow_inline.then(job), shared, thread }
    }

    /// Returns the worker's name, which is also its thread's name.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns the number of queued jobs, including those in the running batch.
    pub fn depth(&self) -> usize {
        self.shared.queue.state.load().used() as usize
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
        self.shared.queue.state.set(CLOSED);
        self.thread.unpark();
    }

    pub(super) fn shut(&self) {
        // Relaxed: only a hint. The queue's `SHUT` flag is authoritative.
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.queue.state.set(CLOSED | SHUT);
        self.thread.unpark();
    }

    /// Queues a job if it has a claim on this worker's queue, and otherwise returns it.
    #[inline]
    fn push(&self, claim: Result<Claim, RejectReason>, job: Job) -> Result<(), Rejected<Job>> {
        let claim = match claim {
            Ok(claim) => claim,
            Err(reason) => return Err(Rejected::new(job, reason)),
        };

        let is_elected = claim.is_elected();
        // SAFETY: the claim is for one ticket of this queue.
        unsafe { self.shared.queue.publish(claim, || job, 0) };

        if is_elected {
            match &self.run_inline {
                Some(job) if inline::is_active() => inline::defer_worker(Job::shared(Arc::clone(job))),
                _ => unpark(&self.thread),
            }
        }
        Ok(())
    }
}

impl Executor for Worker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.push(self.shared.queue.state.claim(1, self.shared.capacity.unwrap_or(MAX_USED)), job)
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
        // The running job's turn has not ended, so the worker will check the queue again.
        self.push(self.shared.queue.state.claim_continuation(), job)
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
