//! The `Timers` adapter for tokio.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Duration;

use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Job, Mutex, Rejected, unwind};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// The timers that have neither fired nor been cancelled.
#[derive(Default)]
struct Pending {
    jobs: BTreeMap<(Instant, TimerId), Job>,
    /// Each timer's deadline, and its task once that has been spawned.
    timers: HashMap<TimerId, (Instant, Option<AbortHandle>)>,
    next_id: u64,
}

/// [`Timers`] that follow the clock of a tokio runtime, also while that is paused. Requires the `tokio` feature.
///
/// Each timer is a task, so its job must not block. A job is dropped if the runtime shuts down first. Scheduling a
/// timer panics if the runtime's timers are disabled.
///
/// ```
/// use std::time::Duration;
///
/// use folio_executor::{TokioTimers, channel};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let timers = TokioTimers::new(tokio::runtime::Handle::current());
/// let (rows, mut batches) = channel().max_delay(Duration::from_secs(20)).timers(timers).open()?;
/// rows.submit(1)?;
///
/// let batch = tokio::time::timeout(Duration::from_secs(60), batches.recv()).await?;
/// assert_eq!(*batch.unwrap(), [1]);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct TokioTimers {
    handle: Handle,
    pending: Arc<Mutex<Pending>>,
}

impl TokioTimers {
    /// Creates timers on the runtime of `handle`.
    pub fn new(handle: Handle) -> Self {
        Self { handle, pending: Arc::default() }
    }

    /// Starts the jobs up to `last` in order, which tokio does not keep between tasks with the same deadline.
    fn fire(&self, last: (Instant, TimerId)) {
        let first = || self.pending.lock().jobs.keys().next().copied();
        while let Some((_, timer)) = first().filter(|first| *first <= last) {
            unwind::contained(|| self.cancel(timer).into_iter().for_each(Job::run));
        }
    }
}

/// Cancels a timer whose task has been dropped.
struct Task(TokioTimers, TimerId);

impl Drop for Task {
    fn drop(&mut self) {
        drop(self.0.cancel(self.1));
    }
}

impl Timers for TokioTimers {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        let sleep = {
            let _runtime = self.handle.enter();
            tokio::time::sleep(delay)
        };
        let deadline = sleep.deadline();

        let mut pending = self.pending.lock();
        let timer = TimerId::from_raw(pending.next_id);
        pending.next_id += 1;
        pending.jobs.insert((deadline, timer), job);
        pending.timers.insert(timer, (deadline, None));
        drop(pending);

        // A runtime that has shut down drops the task during this call.
        let task = Task(self.clone(), timer);
        let spawned = self.handle.spawn(async move {
            sleep.await;
            task.0.fire((deadline, timer));
        });
        self.pending.lock().timers.entry(timer).and_modify(|(_, task)| *task = Some(spawned.abort_handle()));
        Ok(timer)
    }

    fn cancel(&self, timer: TimerId) -> Option<Job> {
        let mut pending = self.pending.lock();
        let (deadline, task) = pending.timers.remove(&timer)?;
        let job = pending.jobs.remove(&(deadline, timer));
        drop(pending);

        task.inspect(AbortHandle::abort);
        job
    }
}

impl fmt::Debug for TokioTimers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokioTimers").field("handle", &self.handle).finish_non_exhaustive()
    }
}
