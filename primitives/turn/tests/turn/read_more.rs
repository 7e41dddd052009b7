//! A dispatcher whose `read_more` is built on a turn. The caller runs a read pass, and requests made during a
//! pass are coalesced into one more.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::test_util::pause::{Stop, When};
use folio_sync::unwind::catch;
use folio_sync::{Arc, Executor, Job, Mutex, Rejected};
use folio_turn::{Demand, Joined, Next, Panicked, Recorded, Recovery, Stranded, Turn, Work};

const READ: Demand = Demand::soft(0);

type OnPass = Box<dyn FnMut(&Dispatcher) + Send>;

#[derive(Default)]
struct Dispatcher {
    passes: AtomicUsize,
    /// The number of requests, incremented before each is recorded.
    requests: AtomicUsize,
    /// The value of `requests` that the latest pass saw.
    covered: AtomicUsize,
    inside: AtomicUsize,
    /// Callbacks for the next passes to run, one each.
    scripts: Mutex<VecDeque<OnPass>>,
    turn: Mutex<Option<Turn<Pass>>>,
}

/// The turn's state. Each step is one read pass.
struct Pass {
    dispatcher: Arc<Dispatcher>,
}

impl Work for Pass {
    fn step(&mut self, _turn: &Turn<Self>, demand: Demand) -> Next {
        assert_eq!(demand, READ, "a pass must have a request");
        assert_eq!(self.dispatcher.inside.fetch_add(1, Ordering::Relaxed), 0, "passes must not overlap");
        self.dispatcher.passes.fetch_add(1, Ordering::Relaxed);
        // Relaxed: recording the demand publishes the increment that precedes it.
        self.dispatcher.covered.store(self.dispatcher.requests.load(Ordering::Relaxed), Ordering::Relaxed);
        let script = self.dispatcher.scripts.lock().pop_front();
        let ran = catch(|| {
            if let Some(mut script) = script {
                script(&self.dispatcher);
            }
        });
        self.dispatcher.inside.fetch_sub(1, Ordering::Relaxed);
        if let Err(payload) = ran {
            std::panic::resume_unwind(payload);
        }
        Next::Idle
    }

    fn panicked(&mut self, _turn: &Turn<Self>, _panicked: Panicked<'_>) -> Recovery {
        Recovery::Propagate(Demand::NONE)
    }

    fn stranded(_: Stranded<Self>) {
        unreachable!("`CallerRuns` runs every job");
    }
}

/// Runs jobs inline, so the caller keeps running passes until no request is left.
struct CallerRuns;

impl Executor for CallerRuns {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        job.run();
        Ok(())
    }
}

impl Dispatcher {
    fn new() -> Arc<Self> {
        let dispatcher = Arc::new(Self::default());
        let turn = Turn::builder(Pass { dispatcher: Arc::clone(&dispatcher) }).yield_to(CallerRuns);
        *dispatcher.turn.lock() = Some(turn);
        dispatcher
    }

    fn turn(&self) -> Turn<Pass> {
        self.turn.lock().clone().expect("the dispatcher should be open")
    }

    fn read_more(&self) -> Joined {
        let turn = self.turn();
        if turn.record(READ).must_run() { turn.join().unwrap() } else { Joined::Elsewhere }
    }

    fn on_next_pass(&self, script: impl FnMut(&Self) + Send + 'static) {
        self.scripts.lock().push_back(Box::new(script));
    }

    fn take_passes(&self) -> usize {
        self.passes.swap(0, Ordering::Relaxed)
    }

    fn close(&self) {
        self.turn.lock().take();
    }
}

#[test]
fn request_on_an_idle_turn_runs_a_pass_on_the_caller() {
    let dispatcher = Dispatcher::new();
    assert_eq!(dispatcher.read_more(), Joined::Ran);
    assert_eq!(dispatcher.take_passes(), 1);
    assert_eq!(dispatcher.read_more(), Joined::Ran);
    assert_eq!(dispatcher.take_passes(), 1);
    dispatcher.close();
}

#[test]
fn requests_inside_a_pass_coalesce_into_one_more_pass() {
    let dispatcher = Dispatcher::new();
    dispatcher.on_next_pass(|dispatcher| {
        for _ in 0..5 {
            assert_eq!(dispatcher.read_more(), Joined::Elsewhere);
        }
    });
    assert_eq!(dispatcher.read_more(), Joined::Ran);
    assert_eq!(dispatcher.take_passes(), 2);
    dispatcher.close();
}

/// The other threads return without waiting for the pass.
#[test]
fn requests_from_other_threads_coalesce_into_one_more_pass() {
    let dispatcher = Dispatcher::new();
    let stop = Stop::new("turn.take", When::After);
    std::thread::scope(|scope| {
        // Stall after the first pass has taken its demand.
        let driver = scope.spawn(|| stop.run(|| dispatcher.read_more()));
        stop.wait_until_stopped();
        let others: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| (0..100).for_each(|_| assert_eq!(dispatcher.read_more(), Joined::Elsewhere)))
            })
            .collect();
        for other in others {
            other.join().unwrap();
        }
        assert_eq!(dispatcher.passes.load(Ordering::Relaxed), 0);
        stop.release();
        assert_eq!(driver.join().unwrap(), Joined::Ran);
    });
    assert_eq!(dispatcher.take_passes(), 2);
    dispatcher.close();
}

#[test]
fn request_before_a_pass_starts_needs_no_extra_pass() {
    let dispatcher = Dispatcher::new();
    let stop = Stop::new("turn.own", When::After);
    std::thread::scope(|scope| {
        let driver = scope.spawn(|| stop.run(|| dispatcher.read_more()));
        stop.wait_until_stopped();
        assert_eq!(dispatcher.turn().record(READ), Recorded::Seen);
        stop.release();
        assert_eq!(driver.join().unwrap(), Joined::Ran);
    });
    assert_eq!(dispatcher.take_passes(), 1);
    dispatcher.close();
}

#[test]
fn panic_in_a_pass_propagates_and_releases_ownership() {
    let dispatcher = Dispatcher::new();
    dispatcher.on_next_pass(|_| std::panic::resume_unwind(Box::new("a pass")));
    assert!(catch(|| dispatcher.read_more()).is_err());
    assert_eq!(dispatcher.turn().join().unwrap(), Joined::Nothing, "the failed pass consumed the request");
    assert_eq!(dispatcher.read_more(), Joined::Ran);
    assert_eq!(dispatcher.take_passes(), 2);
    dispatcher.close();
}

#[test]
fn each_request_is_followed_by_a_pass() {
    const REQUESTS: usize = 10_000;
    let dispatcher = Dispatcher::new();
    std::thread::scope(|scope| {
        let request = || {
            for _ in 0..REQUESTS {
                let before = dispatcher.passes.load(Ordering::Relaxed);
                dispatcher.requests.fetch_add(1, Ordering::Relaxed);
                if dispatcher.read_more() == Joined::Ran {
                    assert!(dispatcher.passes.load(Ordering::Relaxed) > before);
                }
            }
        };
        let threads = [scope.spawn(request), scope.spawn(request), scope.spawn(request)];
        for thread in threads {
            thread.join().unwrap();
        }
    });
    let passes = dispatcher.take_passes();
    assert!((1..=3 * REQUESTS).contains(&passes), "{passes}");
    assert_eq!(dispatcher.covered.load(Ordering::Relaxed), 3 * REQUESTS, "a request had no pass after it");
    assert_eq!(dispatcher.turn().join().unwrap(), Joined::Nothing, "no request is left");
    dispatcher.close();
}
