//! Work stealing, fairness and shutdown on rayon and tokio.
//!
//! This is a separate binary, because it configures rayon's global pool.
#![cfg(all(any(feature = "rayon", feature = "tokio"), not(any(loom, shuttle))))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests and their helpers run only on the standard library"
)]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use folio_executor::{BatchingExecutor, Serial};
use folio_sync::{Arc, Executor, Job};

fn receive<T>(receiver: &Receiver<T>) -> T {
    receiver.recv_timeout(Duration::from_secs(30)).unwrap()
}

/// Runs `left` jobs on `serial`, each of which submits the next.
fn chain(serial: &Arc<Serial>, count: &Arc<AtomicUsize>, left: usize) {
    if left > 0 {
        let (next, count) = (Arc::clone(serial), Arc::clone(count));
        // The runtime may shut down before the chain ends.
        drop(serial.submit(Job::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
            chain(&next, &count, left - 1);
        })));
    }
}

/// Returns how many jobs two busy `Serial`s run on a one-thread pool while an outside job waits.
fn jobs_ahead_of_outside_job<E: Executor + Clone + 'static>(busy: &E, outside: &E) -> usize {
    let count = Arc::new(AtomicUsize::new(0));
    let serials = [(); 2].map(|()| Arc::new(Serial::new(busy.clone(), |_| ())));
    let ((start, started), (resume, resumed), (report, result)) = (channel(), channel(), channel());
    let counter = Arc::clone(&count);
    let job = Job::new(move || {
        for serial in &serials {
            chain(serial, &counter, 1000);
        }
        start.send(()).unwrap();
        receive::<()>(&resumed);
    });
    busy.submit(job).unwrap();
    receive(&started);
    outside.submit(Job::new(move || report.send(count.load(Ordering::Relaxed)).unwrap())).unwrap();
    resume.send(()).unwrap();
    receive(&result)
}

#[cfg(feature = "rayon")]
mod on_rayon {
    use folio_completer::{Completed, InlineCompleter, Policy};
    use folio_executor::{FinishError, RayonExecutor};
    use folio_sync::{Rejected, SerialExecutor};

    use super::*;

    fn pool(threads: usize) -> Arc<rayon::ThreadPool> {
        Arc::new(rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap())
    }

    /// Returns the result of `probe`, passed to `spawn` and run by a serial job's thread inside `join`.
    fn stolen<R: Send + 'static>(
        spawn: impl FnOnce(RayonExecutor, Job) + Send + 'static,
        probe: impl FnOnce(Arc<Serial>) -> R + Send + 'static,
    ) -> R {
        let executor = RayonExecutor::new(pool(2));
        let serial = Arc::new(Serial::new(executor.clone(), |_| ()));
        let ((start, started), (finish, finished), (report, result)) = (channel(), channel(), channel());
        let (own, probed) = (Arc::clone(&serial), Arc::clone(&serial));
        let job = Job::new(move || {
            let before = own.is_current();
            let ((), value) = rayon::join(
                move || {
                    receive::<()>(&started);
                    spawn(executor, Job::new(move || finish.send(probe(probed)).unwrap()));
                },
                // Occupies the other thread until the probe has run.
                move || {
                    start.send(()).unwrap();
                    receive(&finished)
                },
            );
            report.send((before && own.is_current(), value)).unwrap();
        });
        serial.submit(job).unwrap();
        let (current, value) = receive(&result);
        assert!(current, "the serial job must be current before and after the join");
        value
    }

    #[test]
    fn stolen_job_queues_affine_completions() {
        let probe = |serial| InlineCompleter::affine(serial).complete(|| ()).unwrap();
        assert_eq!(stolen(|pool, job| pool.submit(job).unwrap(), probe), Completed::Queued);
    }

    #[test]
    fn stolen_batch_is_current_only_for_its_own_serial() {
        let spawn = |pool, job: Job| {
            let other = Arc::new(Serial::new(pool, |_| ()));
            let own = Arc::clone(&other);
            let job = Job::new(move || {
                assert!(own.is_current());
                job.run();
            });
            other.submit(job).unwrap();
        };
        assert!(!stolen(spawn, |serial| serial.is_current()));
    }

    #[test]
    fn stolen_overflow_completion_is_not_current() {
        let spawn = |pool, job: Job| {
            let outer =
                InlineCompleter::builder(Policy::Inline, Serial::new(pool, |_| ())).depth_limit(1).build();
            let inner = outer.clone();
            outer.complete(move || assert!(inner.complete(move || job.run()).is_ok())).unwrap();
        };
        assert!(!stolen(spawn, |serial| serial.is_current()));
    }

    #[test]
    fn isolating_the_blocking_call_covers_directly_spawned_closures() {
        let spawn = |_, job: Job| {
            rayon::spawn(|| job.run());
            Job::isolate(rayon::yield_now);
        };
        assert!(!stolen(spawn, |serial| serial.is_current()));
    }

    #[test]
    fn flush_in_stolen_job_reports_deadlock_through_a_wrapper() {
        struct Wrapper(Arc<Serial>);

        impl Executor for Wrapper {
            fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
                self.0.submit(job)
            }
        }

        impl SerialExecutor for Wrapper {
            fn is_current(&self) -> bool {
                self.0.is_current()
            }
        }

        let probe = |serial| {
            let batching = BatchingExecutor::builder(|()| ()).build(Wrapper(serial)).unwrap();
            batching.submit(()).unwrap();
            assert!(batching.is_inside());
            batching.flush().wait()
        };
        assert_eq!(stolen(|pool, job| pool.submit(job).unwrap(), probe), Err(FinishError::WouldDeadlock));
    }

    #[test]
    fn serial_is_current_in_jobs_of_a_serial_built_on_it() {
        let lower = Arc::new(Serial::new(RayonExecutor::new(pool(1)), |_| ()));
        let upper = Serial::new(Arc::clone(&lower), |_| ());
        let (report, result) = channel();
        upper.submit(Job::new(move || report.send(lower.is_current()).unwrap())).unwrap();
        assert!(receive(&result));
    }

    #[test]
    fn outside_job_waits_for_one_batch_per_serial() {
        let executor = RayonExecutor::new(pool(1));
        assert_eq!(jobs_ahead_of_outside_job(&executor, &executor), 2);
    }

    #[test]
    fn separate_executors_on_one_pool_share_the_bound() {
        let pool = pool(1);
        let busy = RayonExecutor::new(Arc::clone(&pool));
        assert_eq!(jobs_ahead_of_outside_job(&busy, &RayonExecutor::new(pool)), 2);
    }

    /// No other test in this file may use the global pool.
    #[test]
    fn global_executors_share_the_bound_and_keep_their_jobs() {
        rayon::ThreadPoolBuilder::new().num_threads(1).build_global().unwrap();
        assert_eq!(jobs_ahead_of_outside_job(&RayonExecutor::global(), &RayonExecutor::global()), 2);

        // While the global worker is busy, a private pool runs only the job that it submitted itself.
        let ((release, released), (report, names)) = (channel(), channel());
        RayonExecutor::global().submit(Job::new(move || receive(&released))).unwrap();
        let submit = |name| {
            let report = report.clone();
            RayonExecutor::global().submit(Job::new(move || report.send(name).unwrap())).unwrap();
        };
        submit("global");
        let private = pool(1);
        private.install(|| submit("private"));
        assert_eq!(receive(&names), "private");
        release.send(()).unwrap();
        assert_eq!(receive(&names), "global");
    }
}

#[cfg(feature = "tokio")]
mod on_tokio {
    use folio_executor::TokioExecutor;
    use folio_sync::RejectReason::Closed;
    use folio_sync::Rejected;
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn outside_job_waits_for_one_batch_per_serial() {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).global_queue_interval(61).build().unwrap();
        let executor = TokioExecutor::new(runtime.handle().clone());
        assert_eq!(jobs_ahead_of_outside_job(&executor, &executor), 2);
    }

    #[test]
    fn outside_job_does_not_wait_for_a_blocked_worker() {
        let runtime = Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let executor = TokioExecutor::new(runtime.handle().clone());
        let ((start, started), (report, result), inner) = (channel(), channel(), executor.clone());
        let blocked = runtime.spawn(async move {
            inner.submit(Job::new(|| ())).unwrap();
            start.send(()).unwrap();
            receive(&result)
        });
        receive(&started);
        executor.submit(Job::new(move || report.send(7).unwrap())).unwrap();
        assert_eq!(runtime.block_on(blocked).unwrap(), 7);
    }

    #[test]
    fn first_submit_after_shutdown_returns_the_job_as_closed() {
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            let handle = builder.worker_threads(1).build().unwrap().handle().clone();
            let direct = || TokioExecutor::new(handle.clone());
            let serial = || Serial::new(direct(), |_| ());
            for executor in [&direct() as &dyn Executor, &serial()] {
                let (report, result) = channel();
                let rejected = executor.submit(Job::new(move || report.send(7).unwrap())).unwrap_err();
                assert_eq!(rejected.reason, Closed);
                rejected.value.run();
                assert_eq!(result.try_recv(), Ok(7));
            }
            let batching = BatchingExecutor::builder(|_| ()).build(serial()).unwrap();
            assert_eq!(batching.submit(1), Err(Rejected::new(1, Closed)));
        }
    }

    #[test]
    fn shutdown_rejects_queued_tasks_as_closed_and_completes_flushes() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let (report, rejected) = channel();
        let batching = BatchingExecutor::builder(|_| ())
            .on_rejected(move |task| report.send(task).unwrap())
            .build(Serial::new(TokioExecutor::new(runtime.handle().clone()), |_| ()))
            .unwrap();
        batching.submit_all(&mut vec![1, 2]).unwrap();
        let flush = batching.flush();
        drop(runtime);
        assert_eq!(rejected.try_iter().collect::<Vec<_>>(), [1, 2].map(|task| Rejected::new(task, Closed)));
        assert!(flush.is_done());
    }
}
