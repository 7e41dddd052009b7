//! Manually driven timers for tests.

use std::fmt;
use std::time::Duration;

use super::ManualClock;
use super::blocking::{Blocked, watch_for_blocking};
#[cfg(not(any(loom, shuttle)))]
use super::watchdog::Watchdog;
use crate::time::{Clock, Instant};
use crate::timers::schedule::Schedule;
use crate::timers::{TimerId, Timers};
use crate::{Arc, Job, Mutex, RejectReason, Rejected, unwind};

/// A [`Timers`] implementation that runs jobs on the calling thread when the test advances time.
///
/// It can inject rejections, counts timers and reports jobs that block. Clones share the same state.
///
/// ```
/// use std::time::Duration;
///
/// use folio_sync::Job;
/// use folio_sync::test_util::{ManualClock, ManualTimers};
/// use folio_sync::time::Clock;
/// use folio_sync::timers::Timers;
///
/// let clock = ManualClock::new();
/// let timers = ManualTimers::new(&clock);
/// timers.once(Duration::from_secs(5), Job::new(|| ())).unwrap();
/// let cancelled = timers.once(Duration::from_secs(1), Job::new(|| unreachable!())).unwrap();
/// assert!(timers.cancel(cancelled).is_some());
///
/// assert_eq!(timers.advance(Duration::from_secs(4)), 0, "not due yet");
/// assert_eq!(timers.advance(Duration::from_secs(4)), 1);
/// assert_eq!(clock.now().as_nanos(), 8_000_000_000);
///
/// timers.refuse_next(1);
/// assert!(timers.once(Duration::ZERO, Job::new(|| ())).is_err());
/// ```
#[derive(Clone)]
pub struct ManualTimers {
    clock: ManualClock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    schedule: Schedule,
    capacity: Option<usize>,
    refuse_next: usize,
    refuse_every: usize,
    offered: usize,
    closed: bool,
    set: usize,
    cancelled: usize,
    fired: usize,
    blocked: Vec<Blocked>,
    #[cfg(not(any(loom, shuttle)))]
    watchdog: Option<Arc<Watchdog>>,
}

impl ManualTimers {
    /// Creates timers that use `clock` and have no limit on pending jobs.
    pub fn new(clock: &ManualClock) -> Self {
        Self { clock: clock.clone(), state: Arc::new(Mutex::new(State::default())) }
    }

    /// Creates timers that use `clock` and reject new jobs while `capacity` jobs are pending.
    pub fn bounded(clock: &ManualClock, capacity: usize) -> Self {
        let timers = Self::new(clock);
        timers.state.lock().capacity = Some(capacity);
        timers
    }

    /// Advances the clock, running each job at its deadline, and returns the number of jobs run.
    ///
    /// Jobs with the same deadline run in the order they were scheduled. Timers scheduled by those jobs also
    /// fire if they become due within the interval.
    ///
    /// # Panics
    /// Panics if a job panics. The clock then stays at the time that job ran.
    pub fn advance(&self, by: Duration) -> usize {
        let end = self.clock.now() + by;
        let mut count = self.fire_due();
        while let Some(due) = self.next_due().filter(|&due| due <= end) {
            self.clock.advance_to(due);
            count += self.fire_due();
        }
        self.clock.advance_to(end);
        count
    }

    /// Runs all due jobs without advancing the clock, and returns the number of jobs run.
    ///
    /// # Panics
    /// Panics if a job panics.
    pub fn fire_due(&self) -> usize {
        let mut count = 0;
        while self.fire_next() {
            count += 1;
        }
        count
    }

    /// Runs the due job with the earliest deadline. Returns `false` if no job is due.
    ///
    /// # Panics
    /// Panics if the job panics.
    pub fn fire_next(&self) -> bool {
        let now = self.clock.now();
        let job = {
            let mut state = self.state.lock();
            let Some(job) = state.schedule.pop_due(now) else { return false };
            state.fired += 1;
            job
        };
        #[cfg(not(any(loom, shuttle)))]
        let watchdog = self.state.lock().watchdog.clone();
        #[cfg(not(any(loom, shuttle)))]
        let watch = watchdog.as_deref().map(|watchdog| {
            let state = Arc::clone(&self.state);
            watchdog.begin(move |overdue| state.lock().blocked.push(overdue))
        });
        let (result, mut blocked) = watch_for_blocking(|| unwind::catch(|| job.run()));
        #[cfg(not(any(loom, shuttle)))]
        drop(watch);
        // Lock only if there are reports. Models produce none, and locking would add synchronization that the
        // code under test does not have.
        if !blocked.is_empty() {
            self.state.lock().blocked.append(&mut blocked);
        }
        if let Err(payload) = result {
            std::panic::resume_unwind(payload);
        }
        true
    }

    /// Rejects the next `count` timers with [`RejectReason::Refused`].
    pub fn refuse_next(&self, count: usize) {
        self.state.lock().refuse_next = count;
    }

    /// Rejects every `k`-th subsequent timer with [`RejectReason::Refused`]. Pass 0 to disable.
    pub fn refuse_every(&self, k: usize) {
        let mut state = self.state.lock();
        state.refuse_every = k;
        state.offered = 0;
    }

    /// Closes the timers and returns the pending jobs in deadline order.
    ///
    /// Further timers are rejected with [`RejectReason::Closed`].
    #[must_use = "the returned jobs have not been run"]
    pub fn close(&self) -> Vec<Job> {
        let mut state = self.state.lock();
        state.closed = true;
        state.schedule.take_all()
    }

    /// Returns the earliest deadline, or `None` if no timers are pending.
    pub fn next_due(&self) -> Option<Instant> {
        self.state.lock().schedule.next_due()
    }

    /// Returns the number of pending timers.
    pub fn pending(&self) -> usize {
        self.state.lock().schedule.len()
    }

    /// Returns the total number of timers scheduled.
    pub fn set(&self) -> usize {
        self.state.lock().set
    }

    /// Returns the total number of timers fired.
    pub fn fired(&self) -> usize {
        self.state.lock().fired
    }

    /// Returns the total number of timers cancelled before they fired.
    pub fn cancelled(&self) -> usize {
        self.state.lock().cancelled
    }

    /// Reports each job that is still running after `limit`, without waiting for it to return.
    ///
    /// See [`ManualExecutor::report_after`](super::ManualExecutor::report_after).
    #[cfg(not(any(loom, shuttle)))]
    pub fn report_after(&self, limit: Duration) {
        let watchdog = Arc::new(Watchdog::new(limit));
        let earlier = self.state.lock().watchdog.replace(watchdog);
        drop(earlier);
    }

    /// Removes and returns all reports of jobs that blocked.
    pub fn take_blocked(&self) -> Vec<Blocked> {
        std::mem::take(&mut self.state.lock().blocked)
    }
}

impl fmt::Debug for ManualTimers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        f.debug_struct("ManualTimers")
            .field("clock", &self.clock)
            .field("pending", &state.schedule.len())
            .field("fired", &state.fired)
            .finish_non_exhaustive()
    }
}

impl Timers for ManualTimers {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        let due = self.clock.now() + delay;
        let mut state = self.state.lock();
        state.offered += 1;
        let reason = if state.closed {
            Some(RejectReason::Closed)
        } else if state.refuse_next > 0 {
            state.refuse_next -= 1;
            Some(RejectReason::Refused)
        } else if state.refuse_every > 0 && state.offered.is_multiple_of(state.refuse_every) {
            Some(RejectReason::Refused)
        } else if state.capacity.is_some_and(|most| state.schedule.len() >= most) {
            Some(RejectReason::Full)
        } else {
            None
        };
        if let Some(reason) = reason {
            return Err(Rejected::new(job, reason));
        }
        state.set += 1;
        Ok(state.schedule.insert(due, job))
    }

    fn cancel(&self, timer: TimerId) -> Option<Job> {
        let mut state = self.state.lock();
        let job = state.schedule.cancel(timer)?;
        state.cancelled += 1;
        Some(job)
    }
}
