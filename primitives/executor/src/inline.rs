//! Runs the jobs of idle workers on the thread that submits them.
//!
//! Waking a thread takes microseconds, which is often more than the job that it is woken for. Within a
//! [`scope`], a submission to an idle worker does not wake it. The submitting thread runs the job itself when
//! the scope ends, along with the jobs that this one submits to idle workers. A pipeline with little load then
//! runs on one thread. A busy worker keeps its jobs, so under load the stages still run in parallel.
//!
//! Only the workers of a pool that [allows it](crate::OrderedBuilder::allow_inline) take part. Their jobs
//! still run one at a time and in order, and the worker [is current](crate::SerialExecutor::is_current) in them.
//!
//! ```
//! use folio_executor::{Job, OrderedExecutor, inline};
//!
//! let pool = OrderedExecutor::builder().allow_inline(true).build()?;
//! let (tx, rx) = std::sync::mpsc::channel();
//! let job = Job::new(move || tx.send(std::thread::current().id()).unwrap());
//! inline::scope(|| true, || pool.submit(&"topic", job))?;
//! println!("the job ran on {:?}", rx.recv()?); // this thread, unless the worker was awake
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Protocol
//! The push that makes a worker's queue runnable must arrange for a consumer. In a scope, it adds the worker
//! to a thread-local list instead of unparking it. Every entry of that list is either run or, when it is
//! dropped, handed off by unparking the worker. The queue elects one consumer at a time, so it does not matter
//! if the worker's own thread gets there first.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use folio_sync::{Job, unwind};

use crate::Worker;

folio_sync::thread_local! {
    /// Whether this thread is in a scope, or is running what one has deferred.
    static IS_ACTIVE: Cell<bool> = Cell::new(false);
}

folio_sync::thread_local! {
    static DEFERRED: RefCell<Lists> = RefCell::new(Lists { workers: VecDeque::new(), jobs: VecDeque::new() });
}

/// What this thread has deferred, each in order.
struct Lists {
    workers: VecDeque<Worker>,
    jobs: VecDeque<Job>,
}

impl Lists {
    fn push(&mut self, deferred: Deferred) {
        match deferred {
            Deferred::Worker(worker) => self.workers.push_back(worker),
            Deferred::Job(job) => self.jobs.push_back(job),
        }
    }

    fn pop(&mut self) -> Option<Deferred> {
        let worker = self.workers.pop_front().map(Deferred::Worker);
        worker.or_else(|| self.jobs.pop_front().map(Deferred::Job))
    }

    fn is_empty(&self) -> bool {
        self.workers.is_empty() && self.jobs.is_empty()
    }
}

enum Deferred {
    /// A worker that has jobs and has not been unparked.
    Worker(Worker),
    Job(Job),
}

/// Calls `body`, and then runs what it has submitted to idle workers or passed to [`defer`].
///
/// `has_time` is called before `body` and before each job. Once it returns `false`, the workers are woken for
/// their remaining jobs. The same happens after a panic. A scope within another one just calls `body`.
///
/// Jobs start only after `body` has returned, so `body` may hold locks that they need. However, a worker may
/// run nothing until then, so neither `body` nor a job may block. Only this crate's blocking calls are safe,
/// because they wake the workers first. If the scope is itself in a job of a worker, they fail with
/// `WouldDeadlock` instead of waiting for an executor that runs directly on that worker.
///
/// # Memory
/// Each thread keeps two lists, which grow to the most workers and jobs that were waiting at once.
pub fn scope<R>(mut has_time: impl FnMut() -> bool, body: impl FnOnce() -> R) -> R {
    struct Leave;

    impl Drop for Leave {
        fn drop(&mut self) {
            let _updated = IS_ACTIVE.try_with(|is_active| is_active.set(false));
            hand_off();
        }
    }

    if is_active() || !has_time() {
        return body();
    }
    let _updated = IS_ACTIVE.try_with(|is_active| is_active.set(true));
    let _leave = Leave;
    let result = body();
    while has_deferred() && has_time() {
        Job::isolate(|| match pop() {
            Some(Deferred::Worker(worker)) => worker.run_next_job(),
            Some(Deferred::Job(job)) => unwind::contained(|| job.run()),
            None => {}
        });
    }
    result
}

/// Runs `job` at the end of this thread's [`scope`], after the jobs that were deferred earlier.
///
/// The scope first runs the jobs of idle workers, including those that are submitted after this call. A deferred job
/// that flushes a buffer thus runs once for all that they add to the buffer.
///
/// The job is dropped instead if there is no scope, or if the scope runs out of time. Use a
/// [shared job](folio_sync::SharedJob) whose `abandoned` passes the work to the thread that normally does it.
pub fn defer(job: Job) {
    drop(push(Deferred::Job(job)));
}

/// Arranges for the jobs of `worker` to run: at the end of this thread's scope, or else on its own thread.
pub(crate) fn schedule(worker: &Worker) {
    if !is_active() || push(Deferred::Worker(worker.clone())).is_some() {
        worker.unpark();
    }
}

/// Passes everything that this thread has deferred to the threads that normally run it.
pub(crate) fn hand_off() {
    // Dropping a job can defer another one.
    let was_active = IS_ACTIVE.try_with(|is_active| is_active.replace(false)).unwrap_or(false);
    while let Some(deferred) = pop() {
        match deferred {
            Deferred::Worker(worker) => worker.unpark(),
            Deferred::Job(job) => unwind::contained(|| drop(job)),
        }
    }
    let _updated = IS_ACTIVE.try_with(|is_active| is_active.set(was_active));
}

/// Returns `true` if this thread is in a scope, or is running what one has deferred.
pub fn is_active() -> bool {
    // During thread exit, the thread-locals are unavailable and there is no scope.
    IS_ACTIVE.try_with(Cell::get).unwrap_or(false)
}

/// Adds `deferred` to the list, or returns it if there is no scope.
fn push(deferred: Deferred) -> Option<Deferred> {
    let mut deferred = Some(deferred);
    if is_active() {
        let _pushed = DEFERRED.try_with(|list| deferred.take().map(|next| list.borrow_mut().push(next)));
    }
    deferred
}

fn pop() -> Option<Deferred> {
    DEFERRED.try_with(|list| list.borrow_mut().pop()).ok().flatten()
}

fn has_deferred() -> bool {
    DEFERRED.try_with(|list| !list.borrow().is_empty()).unwrap_or(false)
}
