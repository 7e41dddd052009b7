//! Pause points, which stop a thread at a named step.

// Threads are joined explicitly, because ThreadSanitizer cannot see the implicit join of a scope.
use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{step, unwind};

/// Runs two named steps, each of which increments `progress`.
fn two_steps(progress: &AtomicUsize) -> usize {
    step!("test.first", progress.fetch_add(1, Ordering::SeqCst));
    step!("test.second", progress.fetch_add(1, Ordering::SeqCst))
}

fn progress_while_stopped(name: &'static str, when: When) -> usize {
    let progress = AtomicUsize::new(0);
    let stop = Stop::new(name, when);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| stop.run(|| two_steps(&progress)));
        stop.wait_until_stopped();
        let seen = progress.load(Ordering::SeqCst);
        stop.release();
        assert_eq!(thread.join().unwrap(), 1, "`step!` must return the value of its expression");
        assert_eq!(progress.load(Ordering::SeqCst), 2);
        seen
    })
}

#[test]
fn thread_stops_immediately_before_or_after_its_step() {
    assert_eq!(progress_while_stopped("test.first", When::Before), 0);
    assert_eq!(progress_while_stopped("test.first", When::After), 1);
    assert_eq!(progress_while_stopped("test.second", When::Before), 1);
    assert_eq!(progress_while_stopped("test.second", When::After), 2);
}

#[test]
fn other_threads_do_not_stop_at_the_step() {
    let progress = AtomicUsize::new(0);
    let stop = Stop::new("test.first", When::Before);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| stop.run(|| two_steps(&progress)));
        stop.wait_until_stopped();
        for _ in 0..100 {
            two_steps(&progress);
        }
        assert_eq!(progress.load(Ordering::SeqCst), 200);
        stop.release();
        thread.join().unwrap();
    });
    assert_eq!(progress.load(Ordering::SeqCst), 202);
}

#[test]
fn thread_stops_once_and_only_inside_run() {
    let progress = AtomicUsize::new(0);
    let stop = Stop::new("test.first", When::Before);
    two_steps(&progress);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            stop.run(|| {
                two_steps(&progress);
                two_steps(&progress);
            });
            two_steps(&progress);
        });
        stop.wait_until_stopped();
        stop.release();
        thread.join().unwrap();
    });
    assert_eq!(progress.load(Ordering::SeqCst), 8);
}

#[test]
fn stopped_guard_releases_the_thread_if_the_test_panics() {
    let progress = AtomicUsize::new(0);
    let stop = Stop::new("test.second", When::Before);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| stop.run(|| two_steps(&progress)));
        let failed = unwind::catch(|| {
            let _stopped = stop.stopped();
            assert_eq!(progress.load(Ordering::SeqCst), 7, "this assertion is meant to fail");
        });
        assert!(failed.is_err());
        thread.join().unwrap();
    });
    assert_eq!(progress.load(Ordering::SeqCst), 2);
}

#[test]
fn stop_released_in_advance_does_not_block() {
    let progress = AtomicUsize::new(0);
    let stop = Stop::new("test.first", When::Before);
    stop.release();
    assert_eq!(stop.run(|| two_steps(&progress)), 1);
    stop.wait_until_stopped();
}

#[test]
fn unreached_step_fails_run_and_wait() {
    let stop = Stop::new("test.elsewhere", When::Before);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| unwind::catch(|| stop.wait_until_stopped()));
        let run = unwind::catch(|| stop.run(|| ())).unwrap_err();
        assert_eq!(unwind::message(&*run), "step \"test.elsewhere\" was never reached");
        let waited = waiting.join().unwrap().unwrap_err();
        assert_eq!(unwind::message(&*waited), "step \"test.elsewhere\" was never reached");
    });
}

#[test]
fn chained_stops_pause_the_thread_in_order() {
    let progress = AtomicUsize::new(0);
    let first = Stop::new("test.first", When::After);
    let second = first.then("test.second", When::Before);
    let third = second.then("test.second", When::After);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| first.run(|| two_steps(&progress)));
        for (stop, seen) in [(&first, 1), (&second, 1), (&third, 2)] {
            let stopped = stop.stopped();
            assert_eq!(progress.load(Ordering::SeqCst), seen);
            drop(stopped);
        }
        assert_eq!(thread.join().unwrap(), 1);
    });
}

#[test]
fn unreached_chained_step_fails_run_and_wait() {
    let first = Stop::new("test.second", When::Before);
    let next = first.then("test.first", When::Before);
    let progress = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| unwind::catch(|| next.wait_until_stopped()));
        let run = scope.spawn(|| unwind::catch(|| first.run(|| two_steps(&progress))));
        drop(first.stopped());
        for failed in [waiting.join().unwrap().unwrap_err(), run.join().unwrap().unwrap_err()] {
            assert_eq!(unwind::message(&*failed), "step \"test.first\" was never reached");
        }
    });
}

#[test]
fn panic_before_the_step_fails_the_wait() {
    let stop = Stop::new("test.first", When::Before);
    let run = unwind::catch(|| stop.run(|| panic!("too early"))).unwrap_err();
    assert_eq!(unwind::message(&*run), "too early");
    assert!(unwind::catch(|| stop.wait_until_stopped()).is_err());
    two_steps(&AtomicUsize::new(0));
}

#[test]
fn outer_stop_is_restored_after_an_inner_run() {
    let progress = AtomicUsize::new(0);
    let outer = Stop::new("test.second", When::After);
    let inner = Stop::new("test.first", When::After);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            outer.run(|| {
                inner.run(|| two_steps(&progress));
                two_steps(&progress);
            });
        });
        inner.wait_until_stopped();
        assert_eq!(progress.load(Ordering::SeqCst), 1);
        inner.release();
        outer.wait_until_stopped();
        assert_eq!(progress.load(Ordering::SeqCst), 4);
        outer.release();
        thread.join().unwrap();
    });
}
