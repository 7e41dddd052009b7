//! Jobs, rejections and the executor traits.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, SerialExecutor, SharedJob, arc_dyn, unwind};

/// Counts the runs and abandoned submissions of a shared job.
#[derive(Default)]
struct JobCounters {
    ran: AtomicUsize,
    abandoned: AtomicUsize,
    panics: bool,
}

struct CountingJob(Arc<JobCounters>);

impl SharedJob for CountingJob {
    fn run(&self, _this: &Arc<dyn SharedJob>) {
        self.0.ran.fetch_add(1, Ordering::Relaxed);
        assert!(!self.0.panics, "told to");
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        self.0.abandoned.fetch_add(1, Ordering::Relaxed);
    }
}

fn counted(panics: bool) -> (Arc<JobCounters>, Arc<dyn SharedJob>) {
    let counted = Arc::new(JobCounters { panics, ..JobCounters::default() });
    (Arc::clone(&counted), arc_dyn!(CountingJob(counted) => dyn SharedJob))
}

fn counts(counted: &JobCounters) -> (usize, usize) {
    (counted.ran.load(Ordering::Relaxed), counted.abandoned.load(Ordering::Relaxed))
}

#[test]
fn shared_job_runs_once_per_submission() {
    let (counted, job) = counted(false);
    for _ in 0..3 {
        Job::shared(Arc::clone(&job)).run();
    }
    assert_eq!(counts(&counted), (3, 0));
    assert_eq!(Arc::strong_count(&job), 1, "each submission must release its reference");
}

#[test]
fn dropping_a_shared_job_calls_abandoned_once() {
    let (counted, job) = counted(false);
    drop(Job::shared(Arc::clone(&job)));
    assert_eq!(counts(&counted), (0, 1));
    assert_eq!(Arc::strong_count(&job), 1);
}

#[test]
fn forget_releases_the_job_without_calling_abandoned() {
    let (counted, job) = counted(false);
    Job::shared(Arc::clone(&job)).forget();
    assert_eq!(counts(&counted), (0, 0));
    assert_eq!(Arc::strong_count(&job), 1);

    let held = Arc::new(());
    let captured = Arc::clone(&held);
    Job::new(move || drop(captured)).forget();
    assert_eq!(Arc::strong_count(&held), 1);
}

#[test]
fn panicking_job_is_not_abandoned() {
    let (counted, job) = counted(true);
    let payload = unwind::catch(|| Job::shared(Arc::clone(&job)).run()).unwrap_err();
    assert_eq!(unwind::message(&*payload), "told to");
    assert_eq!(counts(&counted), (1, 0));
    assert_eq!(Arc::strong_count(&job), 1);
}

#[test]
fn shared_job_can_resubmit_itself() {
    struct Countdown {
        left: Arc<AtomicUsize>,
    }

    impl SharedJob for Countdown {
        fn run(&self, this: &Arc<dyn SharedJob>) {
            if self.left.fetch_sub(1, Ordering::Relaxed) > 1 {
                Job::shared(Arc::clone(this)).run();
            }
        }

        fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
            unreachable!("every submission runs");
        }
    }

    let left = Arc::new(AtomicUsize::new(5));
    let handle = arc_dyn!(Countdown { left: Arc::clone(&left) } => dyn SharedJob);
    Job::shared(handle).run();
    assert_eq!(left.load(Ordering::Relaxed), 0);
}

#[test]
fn debug_and_display_omit_the_contents_of_a_job() {
    let (_counted, shared) = counted(false);
    assert_eq!(format!("{:?}", Job::new(|| ())), "Job::Boxed");
    let job = Job::shared(shared);
    assert_eq!(format!("{job:?}"), "Job::Shared");
    let rejected = Rejected::new(job, RejectReason::Full);
    assert_eq!(format!("{rejected}"), "submission rejected: the queue is full");
    assert_eq!(format!("{rejected:?}"), "Rejected { reason: Full, .. }");
    assert!((&rejected as &dyn Error).source().is_none());
    rejected.into_inner().forget();
    for (reason, text) in [(RejectReason::Closed, "closed"), (RejectReason::Refused, "refused")] {
        assert_eq!(reason.to_string(), text);
    }
}

#[test]
fn rejected_map_preserves_the_reason() {
    let rejected = Rejected::new(7, RejectReason::Closed).map(|value| value + 1);
    assert!(rejected == Rejected::new(8, RejectReason::Closed));
}

/// An executor that rejects every job, and whose `is_current` always returns `true`.
struct Rejecting;

impl Executor for Rejecting {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        Err(Rejected::new(job, RejectReason::Refused))
    }
}

impl SerialExecutor for Rejecting {
    fn is_current(&self) -> bool {
        true
    }
}

#[test]
fn executor_in_an_arc_returns_the_rejected_job() {
    let executor: Arc<dyn SerialExecutor> = arc_dyn!(Rejecting => dyn SerialExecutor);
    assert!(executor.is_current());
    let (counted, job) = counted(false);
    let rejected = executor.submit(Job::shared(Arc::clone(&job))).unwrap_err();
    assert_eq!(counts(&counted), (0, 0), "the job must be neither run nor dropped");
    let rejected = executor.resubmit(rejected.into_inner()).unwrap_err();
    assert_eq!(rejected.reason, RejectReason::Refused);
    rejected.into_inner().run();
    assert_eq!(counts(&counted), (1, 0));
}
