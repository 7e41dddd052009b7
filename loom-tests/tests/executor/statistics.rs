//! Models of reading a worker's statistics while it runs.

use std::time::Duration;

use folio_executor::{Executor as _, Job, OrderedExecutor};
use folio_sync::test_util::{ManualClock, model};

const JOB_TIME: Duration = Duration::from_millis(5);

#[test]
fn finished_job_is_counted() {
    model("finished job is counted", || {
        let clock = ManualClock::new();
        // A worker records a start at time 0 as 1 ns.
        clock.advance(JOB_TIME);
        let pool = OrderedExecutor::builder().threads(1).clock(clock.clone()).build().unwrap();
        let worker = pool.workers()[0].clone();

        worker.submit(Job::new(move || clock.advance(JOB_TIME))).unwrap();
        if worker.depth() == 0 {
            assert_eq!(
                (worker.jobs(), worker.batches()),
                (1, 1),
                "a job is counted before it leaves the queue"
            );
        }

        pool.join().unwrap();
        assert_eq!((worker.jobs(), worker.batches(), worker.busy()), (1, 1, JOB_TIME));
    });
}
