//! In-memory brokers that run on a tokio runtime and its clock.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_executor::{Serial, TokioExecutor, TokioTimers};
use folio_ledger::LedgerFactory;
use folio_sync::time::{Clock, Instant, SystemClock};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, arc_dyn};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::{Broker, BrokerBuilder, BrokerParts};
use crate::error::Error;
use crate::topic::Dispatchers;

impl Broker {
    /// Starts an in-memory broker on the current tokio runtime. Requires the `tokio` feature.
    ///
    /// The broker has no thread of its own, and all its times follow the runtime's clock, also while that is paused.
    /// Its wall-clock time starts at the system's, so prefer
    /// [`deliver_after`](crate::client::MessageBuilder::deliver_after) to a time that you read from the system.
    ///
    /// Do not block the runtime on one of its futures, as [`wait`](crate::wait) does. Once the runtime has shut down,
    /// the broker's operations fail.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use folio_broker::Broker;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), folio_broker::Error> {
    /// let broker = Broker::in_memory_on_tokio()?;
    /// let consumer = broker.consumer("reminders", "mail").await?;
    /// let producer = broker.producer("reminders").await?;
    /// producer.message("pay").deliver_after(Duration::from_secs(60)).send().await?;
    ///
    /// // On a paused clock, neither call takes any real time.
    /// assert!(consumer.receive_timeout(Duration::from_secs(59)).await?.is_none());
    /// assert_eq!(consumer.receive().await?.payload, "pay");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`BrokerBuilder::in_memory_on_tokio`].
    ///
    /// # Panics
    /// Panics outside a runtime, or if the runtime's timers are disabled.
    pub fn in_memory_on_tokio() -> Result<Self, Error> {
        Self::builder().in_memory_on_tokio()
    }
}

impl BrokerBuilder {
    /// Starts an in-memory broker [on the current tokio runtime](Broker::in_memory_on_tokio).
    ///
    /// Requires the `tokio` feature. The settings for threads and files do not apply.
    ///
    /// # Errors
    /// Fails if an option is invalid.
    ///
    /// # Panics
    /// Panics outside a runtime, or if the runtime's timers are disabled.
    pub fn in_memory_on_tokio(self) -> Result<Broker, Error> {
        let runtime = Handle::current();
        // Without timers, this panics. The broker would only catch that later, and then miss its timeouts.
        drop(tokio::time::sleep(Duration::ZERO));

        let executor = TokioExecutor::new(runtime.clone());
        let worker = Serial::new(executor.clone(), |failure| tracing::error!(%failure, "a job panicked"));

        let mut builder = self.tuned_for_memory();
        // The default is rayon's pool.
        builder
            .options
            .topic
            .ledger
            .overflow
            .get_or_insert_with(|| arc_dyn!(executor.clone() => dyn Executor));
        let options = builder.validated_options()?;

        let factory = std::mem::replace(&mut builder.factory, LedgerFactory::builder());
        let factory =
            factory.in_memory_on(worker, RuntimeTimers::new(&runtime), RuntimeClock::new(runtime))?;
        let parts = BrokerParts {
            dispatchers: Dispatchers::one(executor),
            timers: Arc::clone(&factory.parts().timers),
            clock: Arc::clone(factory.parts().cache.clock()),
            factory,
        };
        builder.start_on(options, parts, None)
    }
}

/// The clock of a runtime, with a wall-clock time that advances with it.
struct RuntimeClock {
    runtime: Handle,
    origin: tokio::time::Instant,
    /// The wall-clock time at `origin`, since the Unix epoch.
    wall_origin: Duration,
}

impl RuntimeClock {
    /// Must be called on `runtime`.
    fn new(runtime: Handle) -> Self {
        let wall_origin =
            SystemClock::uncached().wall().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Self { runtime, origin: tokio::time::Instant::now(), wall_origin }
    }

    fn elapsed(&self) -> Duration {
        // Any other thread would read the system's clock.
        let _runtime = self.runtime.enter();
        self.origin.elapsed()
    }
}

impl Clock for RuntimeClock {
    fn now(&self) -> Instant {
        Instant::ORIGIN + self.elapsed()
    }

    fn coarse(&self) -> Instant {
        self.now()
    }

    #[expect(clippy::disallowed_types, reason = "this implements the clock")]
    fn wall(&self) -> std::time::SystemTime {
        std::time::UNIX_EPOCH + self.wall_origin + self.elapsed()
    }
}

/// Timers that run their pending jobs early when the runtime shuts down, and then reject new ones.
///
/// [`TokioTimers`] drops those jobs, so whatever waits for a retry or a timeout would wait forever.
struct RuntimeTimers {
    timers: TokioTimers,
    pending: Arc<Mutex<PendingJobs>>,
    /// The task that holds the [`CloseOnDrop`].
    watcher: AbortHandle,
}

#[derive(Default)]
struct PendingJobs {
    /// Each job, and its ID in the runtime's timers once it has one.
    jobs: BTreeMap<TimerId, (Job, Option<TimerId>)>,
    next_id: u64,
    is_closed: bool,
}

struct CloseOnDrop(Arc<Mutex<PendingJobs>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let mut pending = self.0.lock();
        pending.is_closed = true;
        let jobs = std::mem::take(&mut pending.jobs);
        drop(pending);

        for (job, _) in jobs.into_values() {
            contained(|| job.run());
        }
    }
}

impl RuntimeTimers {
    fn new(runtime: &Handle) -> Self {
        let pending = Arc::default();
        let close = CloseOnDrop(Arc::clone(&pending));
        let watcher = runtime.spawn(async move {
            let _close = close;
            std::future::pending::<()>().await;
        });
        Self { timers: TokioTimers::new(runtime.clone()), pending, watcher: watcher.abort_handle() }
    }
}

impl Timers for RuntimeTimers {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        let mut pending = self.pending.lock();
        if pending.is_closed {
            return Err(Rejected::new(job, RejectReason::Closed));
        }
        let id = TimerId::from_raw(pending.next_id);
        pending.next_id += 1;
        pending.jobs.insert(id, (job, None));
        drop(pending);

        let pending = Arc::clone(&self.pending);
        let fire = Job::new(move || {
            let due = pending.lock().jobs.remove(&id);
            if let Some((job, _)) = due {
                job.run();
            }
        });
        let timer = self.timers.once(delay, fire).ok();
        self.pending.lock().jobs.entry(id).and_modify(|(_, slot)| *slot = timer);
        Ok(id)
    }

    fn cancel(&self, id: TimerId) -> Option<Job> {
        let (job, timer) = self.pending.lock().jobs.remove(&id)?;
        drop(timer.and_then(|timer| self.timers.cancel(timer)));
        Some(job)
    }
}

impl Drop for RuntimeTimers {
    /// Ends the tasks, which would otherwise stay on the runtime after the broker is gone.
    fn drop(&mut self) {
        let jobs = std::mem::take(&mut self.pending.lock().jobs);
        for timer in jobs.values().filter_map(|(_, timer)| *timer) {
            drop(self.timers.cancel(timer));
        }
        self.watcher.abort();
    }
}
