//! A manually driven executor for tests.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::ptr;

use super::blocking::{Blocked, watch_for_blocking};
#[cfg(not(any(loom, shuttle)))]
use super::watchdog::Watchdog;
use crate::{Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor, unwind};

crate::thread_local! {
    /// The manual executors that are running a job on this thread, innermost last.
    static CURRENT: RefCell<Vec<*const ()>> = RefCell::new(Vec::new());
}

/// A serial executor that queues jobs until the test runs them.
///
/// It can inject rejections, counts submissions and reports jobs that block. Clones share the same queue.
/// Serial execution is not enforced, so the test must run jobs from only one thread at a time.
///
/// ```
/// use folio_sync::test_util::ManualExecutor;
/// use folio_sync::{Executor, Job};
///
/// let executor = ManualExecutor::new();
/// executor.submit(Job::new(|| ())).unwrap();
/// assert_eq!(executor.queued(), 1);
/// assert!(executor.run_next());
/// assert!(!executor.run_next(), "the queue is empty");
///
/// executor.refuse_next(1);
/// assert!(executor.submit(Job::new(|| ())).is_err());
/// ```
#[derive(Clone)]
pub struct ManualExecutor {
    shared: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    capacity: Option<usize>,
    refuse_next: usize,
    refuse_every: usize,
    closed: bool,
    offered: usize,
    submissions: usize,
    handovers: usize,
    blocked: Vec<Blocked>,
    #[cfg(not(any(loom, shuttle)))]
    watchdog: Option<Arc<Watchdog>>,
}

impl ManualExecutor {
    /// Creates an executor with an empty, unbounded queue.
    pub fn new() -> Self {
        Self { shared: Arc::new(Mutex::new(State::default())) }
    }

    /// Creates an executor that rejects submissions while `capacity` jobs are queued.
    ///
    /// The running job can still [`resubmit`](SerialExecutor::resubmit) a continuation.
    pub fn bounded(capacity: usize) -> Self {
        let executor = Self::new();
        executor.shared.lock().capacity = Some(capacity);
        executor
    }

    /// Runs the oldest job on the current thread. Returns `false` if the queue was empty.
    ///
    /// # Panics
    /// Panics if the job panics. The executor remains usable.
    pub fn run_next(&self) -> bool {
        let Some(job) = self.take_next() else { return false };
        #[cfg(not(any(loom, shuttle)))]
        let watchdog = self.shared.lock().watchdog.clone();
        #[cfg(not(any(loom, shuttle)))]
        let watch = watchdog.as_deref().map(|watchdog| {
            let shared = Arc::clone(&self.shared);
            watchdog.begin(move |overdue| shared.lock().blocked.push(overdue))
        });
        let inside = Inside::enter(self.identity());
        let (result, mut blocked) = watch_for_blocking(|| unwind::catch(|| job.run()));
        drop(inside);
        #[cfg(not(any(loom, shuttle)))]
        drop(watch);
        // Lock only if there are reports. Models produce none, and locking would add synchronization that the
        // code under test does not have.
        if !blocked.is_empty() {
            self.shared.lock().blocked.append(&mut blocked);
        }
        if let Err(payload) = result {
            std::panic::resume_unwind(payload);
        }
        true
    }

    /// Runs jobs, including newly submitted ones, until the queue is empty. Returns the number of jobs run.
    ///
    /// # Panics
    /// Panics if a job panics.
    pub fn run_all(&self) -> usize {
        let mut count = 0;
        while self.run_next() {
            count += 1;
        }
        count
    }

    /// Removes and returns the oldest job, if any, without running it.
    pub fn take_next(&self) -> Option<Job> {
        self.shared.lock().queue.pop_front()
    }

    /// Rejects the next `count` submissions with [`RejectReason::Refused`].
    pub fn refuse_next(&self, count: usize) {
        self.shared.lock().refuse_next = count;
    }

    /// Rejects every `k`-th subsequent submission with [`RejectReason::Refused`]. Pass 0 to disable.
    pub fn refuse_every(&self, k: usize) {
        let mut state = self.shared.lock();
        state.refuse_every = k;
        state.offered = 0;
    }

    /// Rejects all further submissions with [`RejectReason::Closed`]. Queued jobs can still be run.
    pub fn close(&self) {
        self.shared.lock().closed = true;
    }

    /// Returns the number of queued jobs.
    pub fn queued(&self) -> usize {
        self.shared.lock().queue.len()
    }

    /// Returns the total number of accepted jobs.
    pub fn submissions(&self) -> usize {
        self.shared.lock().submissions
    }

    /// Returns the number of accepted jobs that were submitted from outside this executor's jobs.
    ///
    /// On a real executor, each would be a handoff between threads.
    pub fn handovers(&self) -> usize {
        self.shared.lock().handovers
    }

    /// Reports each job that is still running after `limit`, without waiting for it to return.
    ///
    /// This catches blocking that [`watch_for_blocking`] cannot detect. To test for a report without
    /// depending on timing, keep the job blocked until [`wait_for_blocked`](Self::wait_for_blocked) returns.
    /// Not available under loom or shuttle, which do not model time.
    ///
    /// ```
    /// use std::sync::mpsc;
    /// use std::time::Duration;
    ///
    /// use folio_sync::test_util::{Blocked, ManualExecutor};
    /// use folio_sync::{Executor, Job};
    ///
    /// let executor = ManualExecutor::new();
    /// executor.report_after(Duration::from_millis(5));
    /// let (release, released) = mpsc::channel();
    /// executor.submit(Job::new(move || released.recv().unwrap())).unwrap();
    /// std::thread::scope(|scope| {
    ///     scope.spawn(|| executor.run_next());
    ///     assert_eq!(executor.wait_for_blocked(), [Blocked { call: Blocked::OVERDUE }]);
    ///     release.send(()).unwrap();
    /// });
    /// ```
    #[cfg(not(any(loom, shuttle)))]
    pub fn report_after(&self, limit: std::time::Duration) {
        let watchdog = Arc::new(Watchdog::new(limit));
        let earlier = self.shared.lock().watchdog.replace(watchdog);
        drop(earlier);
    }

    /// Waits until a job is reported as blocking, then removes and returns all reports.
    #[cfg(not(any(loom, shuttle)))]
    pub fn wait_for_blocked(&self) -> Vec<Blocked> {
        loop {
            let blocked = self.take_blocked();
            if !blocked.is_empty() {
                return blocked;
            }
            std::thread::sleep(std::time::Duration::from_micros(100));
        }
    }

    /// Removes and returns all reports of jobs that blocked.
    pub fn take_blocked(&self) -> Vec<Blocked> {
        std::mem::take(&mut self.shared.lock().blocked)
    }

    fn identity(&self) -> *const () {
        ptr::from_ref::<Mutex<State>>(&self.shared).cast()
    }

    fn take(&self, job: Job, continues: bool) -> Result<(), Rejected<Job>> {
        let current = self.is_current();
        let mut state = self.shared.lock();
        state.offered += 1;
        let reason = if state.closed {
            Some(RejectReason::Closed)
        } else if state.refuse_next > 0 {
            state.refuse_next -= 1;
            Some(RejectReason::Refused)
        } else if state.refuse_every > 0 && state.offered.is_multiple_of(state.refuse_every) {
            Some(RejectReason::Refused)
        } else if state.capacity.is_some_and(|most| state.queue.len() >= most) && !(continues && current) {
            Some(RejectReason::Full)
        } else {
            None
        };
        if let Some(reason) = reason {
            return Err(Rejected::new(job, reason));
        }
        state.submissions += 1;
        state.handovers += usize::from(!current);
        state.queue.push_back(job);
        Ok(())
    }
}

impl Default for ManualExecutor {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for ManualExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.shared.lock();
        f.debug_struct("ManualExecutor")
            .field("queued", &state.queue.len())
            .field("submissions", &state.submissions)
            .finish_non_exhaustive()
    }
}

impl Executor for ManualExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.take(job, false)
    }
}

impl SerialExecutor for ManualExecutor {
    fn is_current(&self) -> bool {
        let identity = self.identity();
        // The thread-local may already be destroyed during thread exit, when no job is running.
        CURRENT.try_with(|current| current.borrow().contains(&identity)).unwrap_or(false)
    }

    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.take(job, true)
    }
}

/// A guard that marks the current thread as running a job.
struct Inside(());

impl Inside {
    fn enter(executor: *const ()) -> Self {
        CURRENT.with(|current| current.borrow_mut().push(executor));
        Self(())
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        CURRENT.with(|current| current.borrow_mut().pop());
    }
}
