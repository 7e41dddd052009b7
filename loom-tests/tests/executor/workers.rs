//! Models of an ordered executor's worker, and of a thread that runs its jobs in an inline scope.
//!
//! A stranded job leaves its submitter parked, which loom reports as a deadlock.

use std::sync::{Arc as StdArc, Mutex as StdMutex};

use folio_executor::{Executor as _, Job, OrderedExecutor, Worker, inline};
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::thread;

use crate::{executor, submit_here};

/// Runs the setup or the cleanup of a model under one schedule. Their schedules would multiply those of the race.
fn unexplored<R>(body: impl FnOnce() -> R) -> R {
    loom::stop_exploring();
    let result = body();
    loom::explore();
    result
}

/// Returns a pool whose only worker has parked.
fn pool() -> (OrderedExecutor, Worker) {
    unexplored(|| {
        let pool = OrderedExecutor::builder().threads(1).allow_inline(true).build().unwrap();
        let worker = pool.workers()[0].clone();
        thread::yield_now();
        (pool, worker)
    })
}

/// The numbers of the jobs that have run.
#[derive(Clone, Default)]
struct Ran(StdArc<StdMutex<Vec<u32>>>);

impl Ran {
    /// Returns a job that records `number`, and unparks this thread.
    fn job(&self, number: u32) -> Job {
        let ran = self.clone();
        let number = Tracked::new(number);
        let waiting = thread::current();

        Job::new(move || {
            let number = *number.get();
            ran.0.lock().unwrap().push(number);
            waiting.unpark();
        })
    }

    fn numbers(&self) -> Vec<u32> {
        self.0.lock().unwrap().clone()
    }

    fn wait_for(&self, count: usize) {
        while self.numbers().len() < count {
            thread::park();
        }
    }
}

fn clean_up(pool: OrderedExecutor) {
    assert!(unexplored(|| pool.join()).unwrap().is_empty());
}

#[test]
fn submit_racing_worker_park() {
    model("submit racing worker park", || {
        let (pool, worker) = pool();
        let ran = Ran::default();
        unexplored(|| worker.submit(ran.job(1))).unwrap();
        ran.wait_for(1);

        worker.submit(ran.job(2)).unwrap();
        ran.wait_for(2);
        clean_up(pool);
    });
}

/// Submits a job on another thread while this one calls `stop` and joins the pool.
fn submit_racing(stop: fn(&OrderedExecutor)) -> Vec<Job> {
    let (pool, worker) = pool();
    let ran = Ran::default();
    let job = ran.job(1);
    let submitter = thread::spawn(move || (worker.submit(job).is_ok(), worker));

    stop(&pool);
    let unrun = pool.join().unwrap();
    let outcomes = ran.numbers().len() + unrun.len();

    let (is_accepted, _worker) = submitter.join().unwrap();
    assert_eq!(outcomes, usize::from(is_accepted), "`join` must run or return an accepted job");
    unrun
}

#[test]
fn close_of_a_worker_racing_submit() {
    model("close of a worker racing submit", || assert!(submit_racing(|_| ()).is_empty()));
}

#[test]
fn shutdown_of_a_worker_racing_submit() {
    model("shutdown of a worker racing submit", || drop(submit_racing(OrderedExecutor::shutdown_now)));
}

/// A closed worker still runs the follow-up batches of tasks that were already queued.
#[test]
fn close_of_a_worker_racing_the_next_batch() {
    model("close of a worker racing the next batch", || {
        let (pool, worker) = pool();
        let (executor, outcomes) = executor(1, worker);
        unexplored(|| submit_here(&executor, &outcomes, &[1, 2]));

        assert!(pool.join().unwrap().is_empty());
        assert_eq!(outcomes.ran(), [1, 2], "both tasks were accepted before the close");
    });
}

#[test]
fn inline_scope_out_of_time_leaves_jobs_to_the_worker() {
    let model = Model::new("inline scope out of time leaves jobs to the worker");
    model.few_executions("the worker is parked until the scope ends").check(|| {
        let (pool, worker) = pool();
        let ran = Ran::default();
        let mut has_time = [true, true].into_iter();
        let body = || (1..=2).for_each(|number| worker.submit(ran.job(number)).unwrap());
        inline::scope(|| has_time.next().is_some(), body);

        ran.wait_for(2);
        assert_eq!(ran.numbers(), [1, 2]);
        clean_up(pool);
    });
}

#[test]
fn inline_job_racing_another_submit() {
    model("inline job racing another submit", || {
        let (pool, worker) = pool();
        let ran = Ran::default();
        let other = worker.clone();
        let second = ran.job(2);

        let submitter = thread::spawn(move || other.submit(second).map(|()| other));
        inline::scope(|| true, || worker.submit(ran.job(1)).unwrap());
        let _kept = submitter.join().unwrap().unwrap();

        ran.wait_for(2);
        clean_up(pool);
    });
}

#[test]
fn inline_job_racing_the_join_of_its_pool() {
    model("inline job racing the join of its pool", || {
        let (pool, worker) = pool();
        let ran = Ran::default();
        let job = ran.job(1);
        let submitter =
            thread::spawn(move || (inline::scope(|| true, || worker.submit(job).is_ok()), worker));

        pool.join().unwrap();
        let ran_before_join = ran.numbers().len();
        assert_eq!(ran_before_join, usize::from(submitter.join().unwrap().0));
    });
}
