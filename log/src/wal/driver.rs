//! Running the writer: on the store's thread, or on a thread that would otherwise only wait for its change.
//!
//! # Protocol
//! One mutex guards the queue and the idle writer. A thread takes the writer out to commit. A caller commits once,
//! puts the writer back, and wakes the store's thread if work remains. A change thus wakes that thread only if it
//! finds the writer idle.
//!
//! Locks are taken in this order: [`Control`], the registry, one log, its failures. No waker runs under any of them.

mod pairing;

use std::task::Waker;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::thread::{self, Thread};
use folio_sync::time::{Clock, Instant, SystemClock};
use folio_sync::unwind::{self, for_each_contained};
use folio_sync::{Arc, Mutex, MutexGuard, OnceLock};

use self::pairing::Pairing;
use super::cache::Cache;
use super::change::Change;
use super::error::LogError;
use super::files::Files;
use super::queue::Queue;
use super::registry::Registry;
use super::report::Salvage;
use super::writer::{Pinned, Writer};
use crate::future::Promise;
use crate::storage::StoreError;

/// After a larger group, more changes are about to arrive, and a caller's commit would sync only the first of them.
const MAX_UNCONTENDED_CHANGES: usize = 4;

/// The state that the handles of a store share with its thread.
pub(crate) struct Core {
    pub(crate) files: Arc<Files>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) cache: Cache,
    pub(crate) control: Mutex<Control>,
    /// Why no change will succeed any more.
    pub(crate) stopped: OnceLock<StoreError>,
    pub(crate) thread: OnceLock<Thread>,
    is_closed: AtomicBool,
    clock: SystemClock,
}

/// Work that needs the writer, but is no change. The store's thread does it between two commits.
pub(crate) enum Job {
    Salvage(Promise<Salvage, LogError>),
    Pin(Promise<Pinned, LogError>),
}

#[derive(Default)]
pub(crate) struct Control {
    pub(crate) queue: Queue,
    /// `None` while a thread runs the writer, and once the store is closed.
    idle_writer: Option<Box<Writer>>,
    /// Set while the store's thread waits for a caller to put the writer back.
    is_writer_wanted: bool,
    /// Whether the last group exceeded [`MAX_UNCONTENDED_CHANGES`].
    is_contended: bool,
    pairing: Pairing,
    maintenance_at: Option<Instant>,
    jobs: Vec<Job>,
    is_closing: bool,
    closers: Vec<Promise<(), LogError>>,
    /// Set once the directory is unlocked.
    close_result: Option<Result<(), LogError>>,
}

impl Control {
    /// Returns an error if a change that does not wait for room must be refused.
    fn admit(&self, change: &Change) -> Result<(), LogError> {
        // A closing store refuses every change for that reason.
        if self.is_closing {
            return Ok(());
        }
        if !self.queue.admits(change) {
            return Err(LogError::Busy);
        }
        change.check_earlier_appends()
    }
}

impl Core {
    pub(crate) fn new(mut writer: Box<Writer>, cache: Cache, queue: Queue) -> Self {
        let clock = SystemClock::new();
        let maintenance_at = writer.next_maintenance(&clock);
        Self {
            files: Arc::clone(&writer.files),
            registry: Arc::clone(&writer.registry),
            cache,
            control: Mutex::new(Control {
                queue,
                idle_writer: Some(writer),
                maintenance_at,
                ..Control::default()
            }),
            stopped: OnceLock::new(),
            thread: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            clock,
        }
    }

    pub(crate) fn check_open(&self) -> Result<(), LogError> {
        // Relaxed: the flag publishes no data, and checksums protect a read that misses it.
        if self.is_closed.load(Ordering::Relaxed) { Err(StoreError::Shut.into()) } else { Ok(()) }
    }

    /// Queues a change for the store's thread, or refuses it.
    pub(crate) fn submit(&self, change: Change) {
        let control = self.control.lock();
        match control.admit(&change) {
            Ok(()) => self.enqueue(control, change),
            Err(error) => refuse(control, change, error),
        }
    }

    /// Like [`submit`](Self::submit), but commits on this thread if the writer is idle. That saves waking two threads.
    pub(crate) fn submit_and_commit(&self, change: Change) {
        let mut control = self.control.lock();
        if let Err(error) = control.admit(&change) {
            return refuse(control, change, error);
        }
        let may_write = !control.is_closing && !self.files.is_read_only;
        let is_available = may_write && !control.is_writer_wanted && !control.is_contended;
        let Some(mut writer) = control.idle_writer.take_if(|_| is_available) else {
            return self.enqueue(control, change);
        };

        if !control.queue.is_empty() {
            control.pairing.note_pair();
        }
        control.queue.push(change);
        let last = self.commit_next(control, &mut writer);
        if self.put_back(writer) {
            self.wake();
        }
        last.into_iter().for_each(Change::complete);
    }

    /// Fails a change that is invalid.
    pub(crate) fn refuse(&self, change: Change, error: LogError) {
        refuse(self.control.lock(), change, error);
    }

    /// Queues a change that is within the queue's limit.
    pub(crate) fn enqueue(&self, mut control: MutexGuard<'_, Control>, change: Change) {
        if control.is_closing {
            return refuse(control, change, StoreError::Shut.into());
        }
        if self.files.is_read_only {
            if !change.edits.is_empty() {
                return refuse(control, change, StoreError::ReadOnly.into());
            }

            // A flush or a resume has nothing to wait for.
            drop(control);
            return change.complete();
        }

        let awaits_append = control.pairing.is_polling() && change.is_only_value();
        let must_wake = control.idle_writer.is_some() && !awaits_append;
        control.queue.push(change);
        drop(control);
        if must_wake {
            self.wake();
        }
    }

    pub(crate) fn request(&self, job: Job) {
        let mut control = self.control.lock();
        if control.is_closing {
            drop(control);
            return match job {
                Job::Salvage(promise) => promise.complete(Err(StoreError::Shut.into())),
                Job::Pin(promise) => promise.complete(Err(StoreError::Shut.into())),
            };
        }
        control.jobs.push(job);
        drop(control);
        self.wake();
    }

    pub(crate) fn request_close(&self, promise: Promise<(), LogError>) {
        let mut control = self.control.lock();
        if let Some(result) = control.close_result.clone() {
            drop(control);
            return promise.complete(result);
        }
        control.is_closing = true;
        control.closers.push(promise);
        drop(control);
        self.wake();
    }

    fn wake(&self) {
        self.thread.get().expect("the thread starts before the store has a handle").unpark();
    }

    /// Runs the store's thread until the store is closed, and then drops the directory's `lock`.
    pub(crate) fn run(&self, lock: Box<dyn Send>) {
        loop {
            let (mut control, mut writer) = self.wait_for_work();
            let jobs = std::mem::take(&mut control.jobs);
            if control.is_closing && control.queue.is_empty() && jobs.is_empty() {
                drop(control);
                return self.close(writer, lock);
            }

            let is_maintenance_due = control.maintenance_at.is_some_and(|at| at <= self.clock.now());
            let mut last = self.commit_next(control, &mut writer);
            if is_maintenance_due || !jobs.is_empty() {
                last.take().into_iter().for_each(Change::complete);
            }

            for job in jobs {
                match job {
                    Job::Salvage(promise) => promise.complete(self.salvage(&mut writer).map_err(Into::into)),
                    Job::Pin(promise) => {
                        promise.complete(self.guarded(&mut writer, Writer::pin).map_err(Into::into));
                    }
                }
            }
            if is_maintenance_due
                && let Err(error) = self.guarded(&mut writer, |writer| writer.maintain(self.clock.now()))
            {
                tracing::debug!(%error, "cannot maintain the store now");
            }

            // A lone blocking caller must find the writer idle, or this thread would make all its commits.
            self.put_back(writer);
            last.into_iter().for_each(Change::complete);
        }
    }

    fn wait_for_work(&self) -> (MutexGuard<'_, Control>, Box<Writer>) {
        loop {
            let mut control = self.control.lock();
            let delay = control.maintenance_at.map(|at| at.since(self.clock.now()));
            let has_work = !control.queue.is_empty()
                || !control.jobs.is_empty()
                || control.is_closing
                || delay.is_some_and(|delay| delay.is_zero());

            if let Some(writer) = control.idle_writer.take_if(|_| has_work) {
                control.is_writer_wanted = false;
                control.pairing = Pairing::default();
                return (control, writer);
            }
            control.is_writer_wanted = has_work;
            let delay = control.pairing.before_parking().or(delay);
            drop(control);

            match delay {
                Some(delay) if !has_work => thread::park_timeout(delay),
                _ => thread::park(),
            }
        }
    }

    /// Makes the writer idle. Returns `true` if the store's thread has work that it may not know of.
    fn put_back(&self, mut writer: Box<Writer>) -> bool {
        let is_running = self.stopped.get().is_none();
        let maintenance_at = if is_running { writer.next_maintenance(&self.clock) } else { None };
        let mut control = self.control.lock();
        control.idle_writer = Some(writer);

        let is_rescheduled = std::mem::replace(&mut control.maintenance_at, maintenance_at) != maintenance_at;
        is_rescheduled || control.is_writer_wanted || !control.queue.is_empty()
    }

    /// Commits the next group of changes, if any. Completes all but the last change, which it may return.
    fn commit_next(&self, mut control: MutexGuard<'_, Control>, writer: &mut Writer) -> Option<Change> {
        let mut group = control.queue.take_group(writer.max_group_bytes());
        control.is_contended = group.len() > MAX_UNCONTENDED_CHANGES;
        drop(control);
        if group.is_empty() {
            return None;
        }

        let result = loop {
            let edits = group.iter().flat_map(Change::effective_edits).collect();
            match self.guarded(writer, |writer| writer.commit(edits, group[0].completion, Some(&self.cache)))
            {
                // Fewer changes may fit, and a truncation must not fail because of an append.
                Err(StoreError::Full | StoreError::TooManyFiles) if group.len() > 1 => {
                    self.control.lock().queue.halve(&mut group);
                }
                result => break result,
            }
        };

        let mut control = self.control.lock();
        match result {
            Ok(()) => control.queue.succeed(&mut group, &self.registry),
            Err(error) => {
                if self.stopped.get().is_some() {
                    control.queue.take_all(&mut group);
                }
                control.queue.fail(&mut group, &error, writer.has_unsynced_changes(), &self.registry);
            }
        }
        let waiter = control.queue.take_first_waker();
        drop(control);
        for_each_contained(waiter, Waker::wake);

        // Callers that are woken first can queue their next changes in time for the next commit.
        // A flush or a resume must find the earlier failures delivered, so these complete before the writer is idle.
        let last = group.pop_if(|last| !last.involves_failures());
        group.into_iter().for_each(Change::complete);
        last
    }

    fn salvage(&self, writer: &mut Writer) -> Result<Salvage, StoreError> {
        let damaged = self.guarded(writer, Writer::find_damaged_logs)?;

        let mut control = self.control.lock();
        let report = writer.cut_damaged_logs(&damaged);
        control.queue.replan();
        drop(control);

        let accepted = self.guarded(writer, |writer| writer.accept_losses(&report));
        self.control.lock().queue.replan();
        for (log, _) in damaged {
            log.wake_followers();
        }
        accepted.map(|()| report)
    }

    /// Runs `work` unless the store has stopped. Stops the store if the work fails for good, or panics.
    fn guarded<T>(
        &self,
        writer: &mut Writer,
        work: impl FnOnce(&mut Writer) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if let Some(error) = self.stopped.get() {
            return Err(error.clone());
        }

        let result = unwind::catch(|| work(writer)).unwrap_or_else(|payload| {
            unwind::discard(payload);
            self.stop(StoreError::Shut);
            Err(StoreError::Dropped)
        });
        if let Err(error @ StoreError::Failed(_)) = &result {
            tracing::error!(%error, "the store refuses all changes until it is opened again");
            self.stop(error.clone());
        }
        result
    }

    fn stop(&self, error: StoreError) {
        // A follower checks this under its log's lock before it waits, so none misses it.
        if self.stopped.set(error).is_ok() {
            for log in self.registry.all() {
                log.wake_followers();
            }
        }
    }

    fn close(&self, mut writer: Box<Writer>, lock: Box<dyn Send>) {
        let closed = self.guarded(&mut writer, Writer::close);
        let result = closed.map_err(LogError::from).and_then(|()| self.check_all_reported());

        // Relaxed: see `check_open`.
        self.is_closed.store(true, Ordering::Relaxed);
        unwind::contained(|| {
            drop(writer);
            self.files.close_all();
            drop(lock);
        });
        self.stop(StoreError::Shut);

        let mut control = self.control.lock();
        control.close_result = Some(result.clone());
        let closers = std::mem::take(&mut control.closers);
        drop(control);
        for promise in closers {
            promise.complete(result.clone());
        }
    }

    /// Returns an error that no caller has received. Logs one for each log, since a dropped store cannot return any.
    fn check_all_reported(&self) -> Result<(), LogError> {
        let mut result = Ok(());
        for log in self.registry.all() {
            if let Err(error) = log.failures.check_all() {
                tracing::warn!(log = &*log.name, %error, "a change has failed unnoticed");
                result = result.and(Err(error));
            }
        }
        result
    }
}

/// Fails a change that was not queued. Records the failure under the lock, so that no later change is admitted first.
pub(crate) fn refuse(control: MutexGuard<'_, Control>, mut change: Change, error: LogError) {
    change.set_error(error);

    // The close does not answer for later changes.
    if !control.is_closing {
        change.start();
        change.record_error();
    }
    drop(control);
    change.complete();
}
