//! Loom models of the system clock and the threaded timers, which dependents cannot use under loom.
//!
//! Timed waits never expire here, so loom reports a lost wake-up as a deadlock.

use std::time::Duration;

use crate::atomic::{AtomicU32, Ordering};
use crate::test_util::{ManualClock, Model, Tracked, model};
use crate::time::{Clock, SystemClock, Upkeep};
use crate::timers::{ThreadTimers, Timers};
use crate::{Arc, Job, RejectReason, arc_dyn, thread};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns timers whose clock stands still, so only a timer with no delay fires.
fn timers() -> Arc<ThreadTimers> {
    Arc::new(ThreadTimers::builder().clock(arc_dyn!(ManualClock::new() => dyn Clock)).build())
}

/// Returns a job that increments `runs`. The model fails if the job is leaked.
fn counted_job(runs: &Arc<AtomicU32>) -> Job {
    let (runs, one) = (Arc::clone(runs), Tracked::new(1));
    Job::new(move || {
        runs.fetch_add(*one.get(), Ordering::Relaxed);
    })
}

#[test]
fn earlier_timer_wakes_the_timer_thread() {
    model("earlier timer racing the park", || {
        let timers = timers();
        timers.once(HOUR, Job::new(|| unreachable!())).unwrap();
        let (sender, receiver) = loom::sync::mpsc::channel();
        timers.once(Duration::ZERO, Job::new(move || sender.send(()).unwrap())).unwrap();
        receiver.recv().unwrap();
        assert_eq!(timers.shutdown().len(), 1);
    });
}

#[test]
fn due_timer_runs_or_is_returned_by_cancel_or_shutdown() {
    model("cancel and shutdown racing a due timer", || {
        let (timers, runs) = (timers(), Arc::new(AtomicU32::new(0)));
        let timer = timers.once(Duration::ZERO, counted_job(&runs)).unwrap();
        let other = Arc::clone(&timers);
        let canceller = thread::spawn(move || other.cancel(timer).is_some());
        let returned = timers.shutdown().len();
        // Relaxed: `shutdown` joined the timer thread.
        let ran = runs.load(Ordering::Relaxed) == 1;
        assert_eq!(usize::from(ran) + returned + usize::from(canceller.join().unwrap()), 1);
    });
}

#[test]
fn timer_racing_shutdown_is_rejected_or_returned() {
    model("first timer racing shutdown", || {
        let timers = timers();
        let other = Arc::clone(&timers);
        let scheduler = thread::spawn(move || other.once(HOUR, Job::new(|| unreachable!())));
        let returned = timers.shutdown().len();
        match scheduler.join().unwrap() {
            Ok(_) => assert_eq!(returned, 1),
            Err(rejected) => assert_eq!((rejected.reason, returned), (RejectReason::Closed, 0)),
        }
    });
}

#[test]
fn concurrent_readings_never_move_the_coarse_time_back() {
    Model::new("two clock readers").few_executions("one update per thread").check(|| {
        let clock = Arc::new(SystemClock::new());
        let other = Arc::clone(&clock);
        let reader = thread::spawn(move || other.now());
        let latest = clock.now().max(reader.join().unwrap());
        assert_eq!(clock.coarse(), latest);
    });
}

#[test]
fn dropping_an_upkeep_stops_its_thread() {
    Model::new("upkeep racing its drop").few_executions("one flag and one unpark").check(|| {
        let clock = Arc::new(SystemClock::new());
        drop(Upkeep::start(Arc::clone(&clock), HOUR).unwrap());
        assert_eq!(Arc::strong_count(&clock), 1);
    });
}
