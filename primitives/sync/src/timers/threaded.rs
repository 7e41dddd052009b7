//! Timers that run on a dedicated thread.
//!
//! # Guarantees
//! An accepted job is run, returned or dropped exactly once, by the thread that removes it from the schedule.
//! No user code (job, destructor, clock or panic handler) runs under the lock, and the timer thread catches
//! all panics from user code.
//!
//! # Protocol
//! | Event | Effect on a pending job |
//! |---|---|
//! | Its deadline passes | Runs on the timer thread |
//! | `cancel`, `close` or `shutdown` | Returned to the caller |
//! | `ThreadTimers` is dropped, or the clock panics on the timer thread | Dropped |
//!
//! The timer thread checks the schedule under the lock and parks after releasing it. A caller that adds an
//! earlier deadline or closes the timers updates the state first and then unparks the thread. An unpark
//! between the check and the park makes the park return immediately, so no wakeup is lost.
//!
//! # Orderings
//! All shared state is guarded by the mutex, so scheduling a job happens-before running it.
//!
//! # Limits
//! All timers share one lock and one thread, so a job that blocks delays the others. The clock must advance
//! in real time.

use std::fmt;
use std::time::Duration;

use super::schedule::Schedule;
use super::{TimerId, Timers};
use crate::thread::{self, JoinHandle};
use crate::time::{Clock, Instant, SystemClock};
use crate::{Arc, Job, Mutex, RejectReason, Rejected, unwind};

/// The maximum time the timer thread waits for a deadline before reading the clock again.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);

/// A [`Timers`] implementation that runs jobs on one lazily spawned thread.
///
/// A panicking job does not affect other jobs. Its payload is passed to the
/// [`on_panic`](ThreadTimersBuilder::on_panic) handler. Jobs are never run or dropped under the lock.
///
/// Dropping this value closes it and drops the pending jobs. The drop does not wait for a running job, so a
/// timer job can safely perform it. Use [`shutdown`](Self::shutdown) to wait.
///
/// ```
/// use std::time::Duration;
///
/// use folio_sync::Job;
/// use folio_sync::timers::{ThreadTimers, Timers};
///
/// let timers = ThreadTimers::new();
/// let (tx, rx) = std::sync::mpsc::channel();
/// timers.once(Duration::from_millis(1), Job::new(move || tx.send(7).unwrap())).unwrap();
/// assert_eq!(rx.recv(), Ok(7));
///
/// let timer = timers.once(Duration::from_secs(3600), Job::new(|| unreachable!())).unwrap();
/// assert!(timers.cancel(timer).is_some(), "a pending timer returns its job");
/// ```
///
/// # Memory
/// Each timer uses two map entries until it fires or is cancelled. The thread is spawned when the first timer
/// is scheduled.
///
/// # Progress
/// Scheduling and cancelling hold a lock while updating the maps. Scheduling the first timer also holds it
/// while spawning the thread.
pub struct ThreadTimers {
    shared: Arc<Shared>,
}

/// A handler for panic payloads.
type Sink = Box<dyn Fn(unwind::Payload) + Send + Sync>;

struct Shared {
    clock: Arc<dyn Clock>,
    thread_name: String,
    stack_bytes: Option<usize>,
    max_pending: usize,
    on_panic: Option<Sink>,
    /// Never locked while reading the clock, or while running or dropping a job.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    schedule: Schedule,
    /// The timer thread. `None` before the first timer and after `shutdown` takes the handle.
    thread: Option<JoinHandle<()>>,
    closed: bool,
}

/// A builder for [`ThreadTimers`].
#[must_use = "call `build` to create the timers"]
pub struct ThreadTimersBuilder {
    clock: Option<Arc<dyn Clock>>,
    thread_name: String,
    stack_bytes: Option<usize>,
    max_pending: usize,
    on_panic: Option<Sink>,
}

impl ThreadTimersBuilder {
    /// Sets the clock used for deadlines. Defaults to a [`SystemClock`].
    ///
    /// The clock must advance in real time, because the timer thread sleeps for the remaining delay before
    /// reading it again. If the clock panics on that thread, the timers are closed.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Sets the maximum number of pending timers. Defaults to no limit.
    ///
    /// At the limit, new timers are rejected with [`RejectReason::Full`].
    pub fn max_pending(mut self, timers: usize) -> Self {
        self.max_pending = timers;
        self
    }

    /// Sets the timer thread's name. Defaults to `folio-timers`.
    ///
    /// # Panics
    /// Panics if `name` contains a null byte.
    pub fn thread_name(mut self, name: impl Into<String>) -> Self {
        self.thread_name = name.into();
        assert!(!self.thread_name.contains('\0'), "thread name must not contain null bytes");
        self
    }

    /// Sets the timer thread's stack size in bytes. Defaults to the standard library's stack size.
    pub fn stack_bytes(mut self, bytes: usize) -> Self {
        self.stack_bytes = Some(bytes);
        self
    }

    /// Sets a handler that receives the payload of each panicking job on the timer thread.
    ///
    /// By default the payload is discarded. The panic hook runs in either case.
    pub fn on_panic(mut self, sink: impl Fn(unwind::Payload) + Send + Sync + 'static) -> Self {
        self.on_panic = Some(Box::new(sink));
        self
    }

    /// Builds the timers. The thread is not spawned until the first timer is scheduled.
    pub fn build(self) -> ThreadTimers {
        ThreadTimers {
            shared: Arc::new(Shared {
                clock: self.clock.unwrap_or_else(|| crate::arc_dyn!(SystemClock::new() => dyn Clock)),
                thread_name: self.thread_name,
                stack_bytes: self.stack_bytes,
                max_pending: self.max_pending,
                on_panic: self.on_panic,
                state: Mutex::new(State::default()),
            }),
        }
    }
}

impl fmt::Debug for ThreadTimersBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ThreadTimersBuilder")
            .field("thread_name", &self.thread_name)
            .field("stack_bytes", &self.stack_bytes)
            .field("max_pending", &self.max_pending)
            .finish_non_exhaustive()
    }
}

impl ThreadTimers {
    /// Creates timers that use the system clock and have no limit on pending jobs.
    pub fn new() -> Self {
        Self::builder().build()
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> ThreadTimersBuilder {
        ThreadTimersBuilder {
            clock: None,
            thread_name: "folio-timers".into(),
            stack_bytes: None,
            max_pending: usize::MAX,
            on_panic: None,
        }
    }

    /// Returns the number of scheduled jobs that have not started.
    pub fn pending(&self) -> usize {
        self.shared.state.lock().schedule.len()
    }

    /// Stops accepting timers and returns the pending jobs in deadline order.
    ///
    /// Does not wait. The timer thread exits after finishing its current job, if any.
    #[must_use = "the returned jobs have not been run"]
    pub fn close(&self) -> Vec<Job> {
        self.shared.close()
    }

    /// Closes the timers, waits for the timer thread to exit and returns the pending jobs.
    ///
    /// When called from a timer job, this does not wait, and that job is the last to run. If several threads
    /// call it, only one waits. The caller must not hold a lock or other resource that a timer job needs.
    #[must_use = "the returned jobs have not been run"]
    pub fn shutdown(&self) -> Vec<Job> {
        let pending = self.close();
        let own = thread::current().id();
        let running = self.shared.state.lock().thread.take_if(|running| running.thread().id() != own);
        if let Some(running) = running {
            // The thread catches all panics from user code, so there is none to propagate.
            let _ended = running.join();
        }
        pending
    }
}

impl Timers for ThreadTimers {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        let due = self.shared.clock.now() + delay;
        let mut state = self.shared.state.lock();
        if state.closed {
            return Err(Rejected::new(job, RejectReason::Closed));
        }
        if state.schedule.len() >= self.shared.max_pending {
            return Err(Rejected::new(job, RejectReason::Full));
        }
        if state.thread.is_none() {
            match Shared::start(&self.shared) {
                Ok(thread) => state.thread = Some(thread),
                Err(_no_thread) => return Err(Rejected::new(job, RejectReason::Refused)),
            }
        }
        let sooner = state.schedule.next_due().is_none_or(|next| due < next);
        let timer = state.schedule.insert(due, job);
        if sooner && let Some(running) = &state.thread {
            running.thread().unpark();
        }
        Ok(timer)
    }

    fn cancel(&self, timer: TimerId) -> Option<Job> {
        self.shared.state.lock().schedule.cancel(timer)
    }
}

impl Default for ThreadTimers {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for ThreadTimers {
    fn drop(&mut self) {
        self.shared.drop_pending();
    }
}

impl fmt::Debug for ThreadTimers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.shared.state.lock();
        f.debug_struct("ThreadTimers")
            .field("thread_name", &self.shared.thread_name)
            .field("pending", &state.schedule.len())
            .field("closed", &state.closed)
            .finish_non_exhaustive()
    }
}

/// The timer thread's next action.
enum Next {
    /// Run this job.
    Run(Job),
    /// Park until this deadline.
    Wait(Instant),
    /// Park until woken, because no timers are pending.
    Idle,
    /// Exit, because the timers are closed.
    Ended,
}

impl Shared {
    fn start(shared: &Arc<Self>) -> std::io::Result<JoinHandle<()>> {
        let mut builder = thread::Builder::new().name(shared.thread_name.clone());
        if let Some(bytes) = shared.stack_bytes {
            builder = builder.stack_size(bytes);
        }
        let shared = Arc::clone(shared);
        builder.spawn(move || {
            shared.contain(|| shared.serve());
            // Jobs remain only if the clock panicked. They can never fire, so drop them to notify their
            // owners.
            shared.drop_pending();
        })
    }

    fn close(&self) -> Vec<Job> {
        let mut state = self.state.lock();
        state.closed = true;
        if let Some(running) = &state.thread {
            running.thread().unpark();
        }
        state.schedule.take_all()
    }

    fn drop_pending(&self) {
        for job in self.close() {
            self.contain(|| drop(job));
        }
    }

    /// Runs jobs as they become due, until the timers are closed.
    fn serve(&self) {
        let mut now = Instant::ORIGIN;
        loop {
            match self.next(now) {
                Next::Run(job) => self.contain(|| job.run()),
                Next::Wait(due) => {
                    now = self.clock.now();
                    if now < due {
                        thread::park_timeout(due.since(now).min(LONGEST_SLEEP));
                        now = self.clock.now();
                    }
                }
                Next::Idle => {
                    thread::park();
                    now = self.clock.now();
                }
                Next::Ended => return,
            }
        }
    }

    fn next(&self, now: Instant) -> Next {
        let mut state = self.state.lock();
        if state.closed {
            return Next::Ended;
        }
        match state.schedule.pop_due(now) {
            Some(job) => Next::Run(job),
            None => state.schedule.next_due().map_or(Next::Idle, Next::Wait),
        }
    }

    /// Runs user code and passes any panic to the `on_panic` handler.
    ///
    /// A panic in the handler is discarded.
    fn contain(&self, user_code: impl FnOnce()) {
        let Err(payload) = unwind::catch(user_code) else { return };
        match &self.on_panic {
            Some(sink) => {
                unwind::contained(|| sink(payload));
            }
            None => unwind::discard(payload),
        }
    }
}
