//! `ThreadTimers`, which run jobs on a dedicated thread.
//!
//! This is a separate binary, because it lists the threads of the process.
// Not run under ThreadSanitizer, which cannot see the synchronization in `std` channels or in the last drop
// of a `std` `Arc`. These tests rely on both. The timers themselves are safe code with a single lock.
#![cfg(not(any(loom, shuttle, tsan)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, SystemTime};

use folio_sync::test_util::{ManualClock, watch_for_blocking};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::{ThreadTimers, Timers};
use folio_sync::{Arc, Job, RejectReason, SharedJob, unwind};

const SOON: Duration = Duration::from_millis(1);
const NEVER: Duration = Duration::from_secs(3600);

/// Sends the number of pending timers when dropped. This deadlocks if the timers' lock is held.
struct PendingOnDrop(Arc<ThreadTimers>, Sender<usize>);

impl Drop for PendingOnDrop {
    fn drop(&mut self) {
        let _ignored = self.1.send(self.0.pending());
    }
}

fn sending_job<T: Send + 'static>(sender: &Sender<T>, value: T) -> Job {
    let sender = sender.clone();
    Job::new(move || sender.send(value).unwrap())
}

fn threads_named(name: &str) -> usize {
    std::fs::read_dir("/proc/self/task")
        .unwrap()
        .filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("comm")).ok())
        .filter(|comm| comm.trim_end() == name)
        .count()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: reads /proc")]
fn thread_starts_with_the_first_timer_and_exits_on_shutdown() {
    let timers = ThreadTimers::builder().thread_name("only-one").build();
    assert_eq!(threads_named("only-one"), 0);
    let (sender, receiver) = mpsc::channel();
    for _ in 0..50 {
        timers.once(SOON, sending_job(&sender, ())).unwrap();
    }
    for _ in 0..50 {
        receiver.recv().unwrap();
    }
    assert_eq!(threads_named("only-one"), 1);
    assert!(timers.shutdown().is_empty());
    // `/proc` can list a thread briefly after it has been joined.
    while threads_named("only-one") > 0 {
        std::thread::yield_now();
    }
}

#[test]
fn jobs_run_when_due_in_deadline_order() {
    // The clock does not advance while the timers are set, so their order is deterministic.
    let clock = Arc::new(ManualClock::new());
    let timers = ThreadTimers::builder().clock(clock.clone()).build();
    let (sender, receiver) = mpsc::channel();
    let began = clock.now();
    for (number, delay) in [(1_u64, 9), (2, 3), (3, 6), (4, 3)] {
        let (sender, clock) = (sender.clone(), Arc::clone(&clock));
        let delay = Duration::from_millis(delay);
        timers
            .once(delay, Job::new(move || sender.send((number, clock.now().since(began) >= delay)).unwrap()))
            .unwrap();
    }
    let order = [3, 0, 3, 3].map(|millis| {
        // Gives a timer that would fire early the chance to do so.
        std::thread::sleep(5 * SOON);
        clock.advance(Duration::from_millis(millis));
        receiver.recv().unwrap()
    });
    assert_eq!(order, [(2, true), (4, true), (3, true), (1, true)]);
}

#[test]
fn earlier_timer_wakes_the_thread_from_a_longer_wait() {
    let timers = ThreadTimers::new();
    let (sender, receiver) = mpsc::channel();
    timers.once(NEVER, sending_job(&sender, "later")).unwrap();
    timers.once(Duration::ZERO, sending_job(&sender, "sooner")).unwrap();
    assert_eq!(receiver.recv(), Ok("sooner"));
    timers.once(SOON, sending_job(&sender, "after an idle moment")).unwrap();
    assert_eq!(receiver.recv(), Ok("after an idle moment"));
    assert_eq!(timers.pending(), 1);
}

#[test]
fn cancel_returns_the_job_once_and_only_before_it_runs() {
    let timers = ThreadTimers::new();
    let (sender, receiver) = mpsc::channel();
    let timer = timers.once(NEVER, sending_job(&sender, 1)).unwrap();
    let job = timers.cancel(timer).unwrap();
    assert!(timers.cancel(timer).is_none());
    assert_eq!(timers.pending(), 0);
    job.run();
    assert_eq!(receiver.recv(), Ok(1), "the returned job must be the submitted one");

    let timer = timers.once(Duration::ZERO, sending_job(&sender, 2)).unwrap();
    assert_eq!(receiver.recv(), Ok(2));
    assert!(timers.cancel(timer).is_none());
}

#[test]
fn each_of_many_timers_runs_or_is_cancelled_exactly_once() {
    const THREADS: usize = 4;
    const EACH: usize = 2_000;
    let timers = ThreadTimers::new();
    let ran = Arc::new(AtomicUsize::new(0));
    let cancelled = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for seed in 0..THREADS {
            let (timers, ran, cancelled) = (&timers, &ran, &cancelled);
            scope.spawn(move || {
                let mut set = Vec::new();
                for round in 0..EACH {
                    let ran = Arc::clone(ran);
                    let delay = Duration::from_micros(((round * 7 + seed * 13) % 50) as u64);
                    let job = Job::new(move || {
                        ran.fetch_add(1, Ordering::Relaxed);
                    });
                    set.push(timers.once(delay, job).unwrap());
                    if round % 3 == 0 && timers.cancel(set[round / 2]).is_some() {
                        cancelled.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    while timers.pending() > 0 {
        std::thread::yield_now();
    }
    assert!(timers.shutdown().is_empty());
    assert_eq!(ran.load(Ordering::Relaxed) + cancelled.load(Ordering::Relaxed), THREADS * EACH);
}

#[test]
fn timer_beyond_max_pending_is_rejected() {
    let timers = ThreadTimers::builder().max_pending(2).build();
    let first = timers.once(NEVER, Job::new(|| ())).unwrap();
    timers.once(NEVER, Job::new(|| ())).unwrap();
    let (sender, receiver) = mpsc::channel();
    let rejected = timers.once(NEVER, sending_job(&sender, ())).unwrap_err();
    assert_eq!(rejected.reason, RejectReason::Full);
    rejected.into_inner().run();
    assert_eq!(receiver.recv(), Ok(()));
    drop(timers.cancel(first));
    timers.once(NEVER, Job::new(|| ())).unwrap();
}

#[test]
fn timer_is_rejected_if_the_thread_cannot_start() {
    // A stack of this size cannot be allocated.
    let timers = ThreadTimers::builder().stack_bytes(1 << 60).build();
    let (sender, receiver) = mpsc::channel();
    for _ in 0..2 {
        let rejected = timers.once(SOON, sending_job(&sender, ())).unwrap_err();
        assert_eq!(rejected.reason, RejectReason::Refused);
        rejected.into_inner().run();
        assert_eq!(receiver.recv(), Ok(()));
    }
    assert_eq!(timers.pending(), 0);
    assert!(timers.shutdown().is_empty());
}

#[test]
fn job_panic_is_reported_and_later_jobs_run() {
    let (report, reported) = mpsc::channel();
    let timers = ThreadTimers::builder()
        .on_panic(move |payload| {
            report.send(unwind::message(&*payload).to_owned()).unwrap();
            unwind::discard(payload);
            panic!("the sink panics too");
        })
        .build();
    let (sender, receiver) = mpsc::channel();
    timers.once(SOON, Job::new(|| panic!("no paper"))).unwrap();
    timers.once(SOON, Job::new(|| panic!("no ink"))).unwrap();
    timers.once(2 * SOON, sending_job(&sender, ())).unwrap();
    drop(sender);
    assert_eq!(receiver.recv(), Ok(()));
    assert_eq!(reported.try_iter().collect::<Vec<_>>(), ["no paper", "no ink"]);

    let (sender, receiver) = mpsc::channel();
    let silent = ThreadTimers::default();
    silent.once(Duration::ZERO, Job::new(|| panic!("to nobody"))).unwrap();
    silent.once(SOON, sending_job(&sender, ())).unwrap();
    assert_eq!(receiver.recv(), Ok(()));
}

#[test]
fn jobs_and_destructors_may_use_the_timers() {
    let timers = Arc::new(ThreadTimers::new());
    let (sender, receiver) = mpsc::channel();
    let (dropped, drops) = mpsc::channel();
    let inner = Arc::clone(&timers);
    let job = Job::new(move || {
        let held = PendingOnDrop(Arc::clone(&inner), dropped.clone());
        let never = inner.once(NEVER, Job::new(move || drop(held))).unwrap();
        let again = PendingOnDrop(Arc::clone(&inner), dropped);
        inner.once(Duration::ZERO, Job::new(move || drop(again))).unwrap();
        assert_eq!(inner.pending(), 2);
        assert!(!format!("{inner:?}").is_empty());
        drop(inner.cancel(never));
        sender.send(()).unwrap();
    });
    timers.once(Duration::ZERO, job).unwrap();
    receiver.recv().unwrap();
    assert_eq!(drops.recv(), Ok(1), "a cancelled job was dropped while no lock was held");
    assert_eq!(drops.recv(), Ok(0), "a job that ran was dropped while no lock was held");
}

#[test]
fn close_returns_pending_jobs_in_order_and_rejects_new_ones() {
    let timers = ThreadTimers::new();
    let (sender, receiver) = mpsc::channel();
    timers.once(2 * NEVER, sending_job(&sender, 2)).unwrap();
    timers.once(NEVER, sending_job(&sender, 1)).unwrap();
    let pending = timers.close();
    assert_eq!(timers.once(SOON, sending_job(&sender, 3)).unwrap_err().reason, RejectReason::Closed);
    assert!(timers.close().is_empty() && timers.shutdown().is_empty());
    for job in pending {
        job.run();
    }
    drop(sender);
    assert_eq!(receiver.iter().collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn drop_abandons_pending_jobs_even_if_a_destructor_panics() {
    struct CountingJob(AtomicUsize);

    impl SharedJob for CountingJob {
        fn run(&self, _this: &Arc<dyn SharedJob>) {
            unreachable!("never due");
        }

        fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    struct PanicOnDrop;

    impl Drop for PanicOnDrop {
        fn drop(&mut self) {
            panic!("a destructor");
        }
    }

    let (report, reported) = mpsc::channel();
    let timers = ThreadTimers::builder().on_panic(move |payload| report.send(payload).unwrap()).build();
    let owner = Arc::new(CountingJob(AtomicUsize::new(0)));
    let shared: Arc<dyn SharedJob> = Arc::<CountingJob>::clone(&owner);
    let bomb = PanicOnDrop;
    timers.once(NEVER, Job::shared(Arc::clone(&shared))).unwrap();
    timers.once(NEVER, Job::new(move || std::mem::forget(bomb))).unwrap();
    timers.once(NEVER, Job::shared(shared)).unwrap();
    drop(timers);
    assert_eq!(owner.0.load(Ordering::Relaxed), 2);
    assert_eq!(unwind::message(&*reported.recv().unwrap()), "a destructor");
}

#[test]
fn job_can_drop_the_last_reference_to_its_timers() {
    struct SendOnDrop(Sender<&'static str>);

    impl Drop for SendOnDrop {
        fn drop(&mut self) {
            self.0.send("pending job dropped").unwrap();
        }
    }

    let (sender, receiver) = mpsc::channel();
    let (dropped, drops) = mpsc::channel();
    let timers = Arc::new(ThreadTimers::new());
    let last = Arc::clone(&timers);
    let pending = SendOnDrop(dropped);
    timers.once(NEVER, Job::new(move || drop(pending))).unwrap();
    let (go, gone) = mpsc::channel::<()>();
    timers
        .once(
            Duration::ZERO,
            Job::new(move || {
                gone.recv().unwrap_err();
                assert_eq!(Arc::strong_count(&last), 1);
                drop(last);
                sender.send("job went on").unwrap();
            }),
        )
        .unwrap();
    drop(timers);
    drop(go);
    assert_eq!(drops.recv(), Ok("pending job dropped"));
    assert_eq!(receiver.recv(), Ok("job went on"));
    assert!(receiver.recv().is_err(), "the job must have been dropped");
}

#[test]
fn shutdown_inside_a_job_does_not_deadlock() {
    let timers = Arc::new(ThreadTimers::new());
    let (sender, receiver) = mpsc::channel();
    let inner = Arc::clone(&timers);
    timers.once(NEVER, Job::new(|| ())).unwrap();
    timers.once(Duration::ZERO, Job::new(move || sender.send(inner.shutdown().len()).unwrap())).unwrap();
    assert_eq!(receiver.recv(), Ok(1));
    assert!(timers.shutdown().is_empty(), "another thread can still join the timer thread");
    assert!(receiver.recv().is_err());
    assert_eq!(Arc::strong_count(&timers), 1);
}

#[test]
fn shutdown_blocks_but_drop_does_not_wait_for_a_running_job() {
    let timers = ThreadTimers::new();
    let (inside, is_inside) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let (sender, receiver) = mpsc::channel();
    timers
        .once(
            Duration::ZERO,
            Job::new(move || {
                inside.send(()).unwrap();
                released.recv().unwrap();
                sender.send(()).unwrap();
            }),
        )
        .unwrap();
    is_inside.recv().unwrap();
    drop(timers);
    release.send(()).unwrap();
    assert_eq!(receiver.recv(), Ok(()), "the running job must finish");

    let timers = ThreadTimers::new();
    timers.once(NEVER, Job::new(|| ())).unwrap();
    let (pending, blocked) = watch_for_blocking(|| timers.shutdown());
    assert_eq!((pending.len(), blocked.len()), (1, 1));
    assert_eq!(blocked[0].call, "thread::join");
}

/// A manual clock that counts its reads, and panics after `broken_after` of them.
struct CountingClock {
    clock: ManualClock,
    reads: AtomicUsize,
    broken_after: usize,
}

impl Clock for CountingClock {
    fn now(&self) -> Instant {
        let reads = self.reads.fetch_add(1, Ordering::SeqCst);
        assert!(reads < self.broken_after, "the clock is broken");
        self.clock.now()
    }

    fn coarse(&self) -> Instant {
        self.clock.coarse()
    }

    fn wall(&self) -> SystemTime {
        self.clock.wall()
    }
}

#[test]
fn timer_fires_only_when_its_clock_reaches_the_deadline() {
    let manual = ManualClock::new();
    let clock = Arc::new(CountingClock {
        clock: manual.clone(),
        reads: AtomicUsize::new(0),
        broken_after: usize::MAX,
    });
    let timers = ThreadTimers::builder().clock(clock.clone()).build();
    let (sender, receiver) = mpsc::channel();
    timers.once(SOON, sending_job(&sender, ())).unwrap();
    while clock.reads.load(Ordering::SeqCst) < 20 {
        assert!(receiver.try_recv().is_err(), "the timer must not fire before the clock advances");
        std::thread::yield_now();
    }
    manual.advance(SOON);
    assert_eq!(receiver.recv(), Ok(()));
}

#[test]
fn clock_panic_is_reported_and_drops_pending_jobs() {
    let (report, reported) = mpsc::channel();
    let clock = CountingClock { clock: ManualClock::new(), reads: AtomicUsize::new(0), broken_after: 2 };
    let timers = ThreadTimers::builder()
        .clock(Arc::new(clock))
        .on_panic(move |payload| report.send(payload).unwrap())
        .build();
    let (sender, receiver) = mpsc::channel::<()>();
    timers.once(SOON, sending_job(&sender, ())).unwrap();
    drop(sender);
    assert!(receiver.recv().is_err(), "the job must be dropped without running");
    assert_eq!(unwind::message(&*reported.recv().unwrap()), "the clock is broken");
    assert!(
        unwind::catch(|| timers.once(SOON, Job::new(|| ()))).is_err(),
        "the clock's panic must reach the caller"
    );
    assert_eq!(timers.pending(), 0);
}

#[test]
fn maximum_delay_is_accepted() {
    let timers = ThreadTimers::new();
    let timer = timers.once(Duration::MAX, Job::new(|| unreachable!("never due"))).unwrap();
    let (sender, receiver) = mpsc::channel();
    timers.once(SOON, sending_job(&sender, ())).unwrap();
    assert_eq!(receiver.recv(), Ok(()));
    assert!(timers.cancel(timer).is_some());
}

#[test]
#[should_panic(expected = "thread name must not contain null bytes")]
fn thread_name_with_a_null_byte_panics() {
    drop(ThreadTimers::builder().thread_name("a\0b"));
}
