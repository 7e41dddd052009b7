//! `ManualTimers`, which fire when the test advances the clock.

use std::time::Duration;

use folio_sync::test_util::{Blocked, ManualClock, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Job, Mutex, RejectReason, thread, unwind};

const SECOND: Duration = Duration::from_secs(1);

fn clock_and_timers() -> (ManualClock, ManualTimers) {
    let clock = ManualClock::new();
    let timers = ManualTimers::new(&clock);
    (clock, timers)
}

/// Returns a job that logs its number and the time at which it ran.
fn logging_job(number: u32, clock: &ManualClock, log: &Arc<Mutex<Vec<(u32, u64)>>>) -> Job {
    let (clock, log) = (clock.clone(), Arc::clone(log));
    Job::new(move || log.lock().push((number, clock.now().as_nanos())))
}

#[test]
fn timers_fire_at_their_deadlines_in_order() {
    let (clock, timers) = clock_and_timers();
    let log = Arc::default();
    for (number, delay) in [(1, 30), (2, 10), (3, 20), (4, 10), (5, 31)] {
        timers.once(Duration::from_nanos(delay), logging_job(number, &clock, &log)).unwrap();
    }
    assert_eq!(timers.next_due(), Some(Instant::from_nanos(10)));
    assert_eq!(timers.advance(Duration::from_nanos(30)), 4);
    assert_eq!(*log.lock(), [(2, 10), (4, 10), (3, 20), (1, 30)]);
    assert_eq!((timers.set(), timers.fired(), timers.pending()), (5, 4, 1));
    assert_eq!(clock.now().as_nanos(), 30);
}

#[test]
fn timer_set_by_a_job_fires_in_the_same_advance_if_due() {
    let (clock, timers) = clock_and_timers();
    let log: Arc<Mutex<Vec<(u32, u64)>>> = Arc::default();
    let (again, inner_clock, inner_log) = (timers.clone(), clock.clone(), Arc::clone(&log));
    timers
        .once(
            SECOND,
            Job::new(move || {
                again.once(SECOND, logging_job(1, &inner_clock, &inner_log)).unwrap();
                again.once(Duration::ZERO, logging_job(2, &inner_clock, &inner_log)).unwrap();
                again.once(3 * SECOND, logging_job(3, &inner_clock, &inner_log)).unwrap();
            }),
        )
        .unwrap();
    assert_eq!(timers.advance(3 * SECOND), 3);
    assert_eq!(*log.lock(), [(2, 1_000_000_000), (1, 2_000_000_000)]);
    assert_eq!(timers.next_due(), Some(Instant::from_nanos(4_000_000_000)));
}

#[test]
fn advancing_only_the_clock_fires_nothing_until_fire_due() {
    let (clock, timers) = clock_and_timers();
    timers.once(SECOND, Job::new(|| ())).unwrap();
    clock.advance(2 * SECOND);
    assert_eq!(timers.fired(), 0);
    assert_eq!(timers.fire_due(), 1);
    assert!(!timers.fire_next());
}

#[test]
fn cancel_returns_the_job_once_and_prevents_firing() {
    let (_clock, timers) = clock_and_timers();
    let timer = timers.once(SECOND, Job::new(|| unreachable!("cancelled"))).unwrap();
    drop(timers.cancel(timer).unwrap());
    assert!(timers.cancel(timer).is_none());
    assert_eq!(timers.advance(2 * SECOND), 0);
    let fired = timers.once(SECOND, Job::new(|| ())).unwrap();
    timers.advance(SECOND);
    assert!(timers.cancel(fired).is_none(), "a fired timer cannot be cancelled");
    assert_eq!((timers.cancelled(), timers.fired(), timers.pending()), (1, 1, 0));
}

#[test]
fn refusing_full_or_closed_timers_return_the_job() {
    let (clock, timers) = clock_and_timers();
    let ran = Arc::default();
    timers.refuse_next(1);
    let rejected = timers.once(SECOND, logging_job(1, &clock, &ran)).unwrap_err();
    assert_eq!(rejected.reason, RejectReason::Refused);
    rejected.into_inner().run();
    assert_eq!(ran.lock().len(), 1, "the returned job must be the submitted one");

    timers.refuse_every(2);
    let refused: Vec<_> = (0..5).map(|_| timers.once(SECOND, Job::new(|| ())).is_err()).collect();
    assert_eq!(refused, [false, true, false, true, false]);

    let bounded = ManualTimers::bounded(&clock, 1);
    let first = bounded.once(SECOND, Job::new(|| ())).unwrap();
    assert_eq!(bounded.once(SECOND, Job::new(|| ())).unwrap_err().reason, RejectReason::Full);
    drop(bounded.cancel(first));
    bounded.once(SECOND, Job::new(|| ())).unwrap();

    assert_eq!(timers.close().len(), 3);
    assert_eq!(timers.once(SECOND, Job::new(|| ())).unwrap_err().reason, RejectReason::Closed);
}

#[test]
fn job_panic_propagates_and_stops_the_clock_at_its_deadline() {
    let (clock, timers) = clock_and_timers();
    timers.once(SECOND, Job::new(|| panic!("no ink"))).unwrap();
    timers.once(2 * SECOND, Job::new(|| ())).unwrap();
    let payload = unwind::catch(|| timers.advance(5 * SECOND)).unwrap_err();
    assert_eq!(unwind::message(&*payload), "no ink");
    assert_eq!(clock.now().as_nanos(), 1_000_000_000);
    assert_eq!(timers.advance(4 * SECOND), 1, "the timers must remain usable");
}

#[test]
fn blocking_job_is_reported() {
    let (_clock, timers) = clock_and_timers();
    timers.once(SECOND, Job::new(|| thread::sleep(Duration::ZERO))).unwrap();
    timers.advance(SECOND);
    assert_eq!(timers.take_blocked(), [Blocked { call: "thread::sleep" }]);
}

#[cfg(not(tsan))] // ThreadSanitizer cannot see the synchronization in `std` channels
#[test]
fn overdue_job_is_reported_while_it_is_still_running() {
    let (_clock, timers) = clock_and_timers();
    timers.report_after(Duration::from_millis(2));
    let (release, released) = std::sync::mpsc::channel();
    timers.once(SECOND, Job::new(move || released.recv().unwrap())).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| timers.advance(SECOND));
        loop {
            let blocked = timers.take_blocked();
            if !blocked.is_empty() {
                assert_eq!(blocked, [Blocked { call: Blocked::OVERDUE }]);
                break;
            }
            std::thread::yield_now();
        }
        release.send(()).unwrap();
    });
}
