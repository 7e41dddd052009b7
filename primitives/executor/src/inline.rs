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
//! The producer that a worker's queue elects must arrange for a consumer. In a scope, it adds a job to a thread-local
//! list instead of unparking the worker. That job runs the worker's next job or, if it is dropped, unparks the worker.
//! The queue has one consumer at a time, so it does not matter if the worker's own thread gets there first.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use folio_sync::{Job, unwind};

folio_sync::thread_local! {
    /// Whether this thread is in a scope, or is running what one has deferred.
    static IS_ACTIVE: Cell<bool> = Cell::new(false);
}

folio_sync::thread_local! {
    static DEFERRED: RefCell<Lists> = RefCell::new(Lists { workers: VecDeque::new(), jobs: VecDeque::new() });
}

/// What this thread has deferred, each in order.
struct Lists {
    /// The jobs that stand for workers that have not been unparked.
    workers: VecDeque<Job>,
    jobs: VecDeque<Job>,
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
        Job::isolate(|| unwind::contained(|| pop().into_iter().for_each(Job::run)));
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
    push(job, |lists| &mut lists.jobs);
}

/// Like [`defer`], for a job that stands for an idle worker.
pub(crate) fn defer_worker(job: Job) {
    push(job, |lists| &mut lists.workers);
}

/// Passes everything that this thread has deferred to the threads that normally run it.
pub(crate) fn hand_off() {
    // Dropping a job can defer another one.
    let was_active = IS_ACTIVE.try_with(|is_active| is_active.replace(false)).unwrap_or(false);
    unwind::drop_all(std::iter::from_fn(pop));
    let _updated = IS_ACTIVE.try_with(|is_active| is_active.set(was_active));
}

/// Returns `true` if this thread is in a scope, or is running what one has deferred.
pub fn is_active() -> bool {
    // During thread exit, the thread-locals are unavailable and there is no scope.
    IS_ACTIVE.try_with(Cell::get).unwrap_or(false)
}

/// Adds `job` to the list that `select` returns, or drops it if there is no scope.
fn push(job: Job, select: fn(&mut Lists) -> &mut VecDeque<Job>) {
    if is_active() {
        let _pushed = DEFERRED.try_with(|lists| select(&mut lists.borrow_mut()).push_back(job));
    }
}

fn pop() -> Option<Job> {
    let pop = |lists: &mut Lists| lists.workers.pop_front().or_else(|| lists.jobs.pop_front());
    DEFERRED.try_with(|lists| pop(&mut lists.borrow_mut())).ok().flatten()
}

fn has_deferred() -> bool {
    let has_any = |lists: &Lists| !lists.workers.is_empty() || !lists.jobs.is_empty();
    DEFERRED.try_with(|lists| has_any(&lists.borrow())).unwrap_or(false)
}
