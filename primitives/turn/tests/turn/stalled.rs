//! A thread that stalls just before or after any operation of the turn protocol does not block other threads'
//! calls.
//!
//! There is one test for each operation in the crate docs' protocol table. During the stall, two other
//! threads make 10,000 requests each with `record`, `join` and `schedule`. Afterwards, each request must have
//! been handled exactly once.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use folio_sync::Arc;
use folio_sync::test_util::ManualExecutor;
use folio_sync::test_util::pause::{Stop, When};
use folio_turn::{Demand, Joined, Next, Panicked, Recovery, Stranded, Turn, Work};

const REQUESTS: usize = 10_000;
const GO: Demand = Demand::soft(0);
const URGENT: Demand = Demand::urgent(0);
const PANIC: Demand = Demand::urgent(1);
const RECOVER: Demand = Demand::urgent(2);

/// What a step returns after it has handled the pending requests.
#[derive(Clone, Copy, PartialEq)]
enum StepResult {
    Idle,
    Wait,
    /// `Again` if the step found requests. The budget is 1, so the turn then yields.
    Again,
}

#[derive(Default)]
struct Counts {
    /// Requests that have not been handled yet.
    pending: AtomicUsize,
    /// All requests so far.
    total: AtomicUsize,
    done: AtomicUsize,
    inside: AtomicBool,
    panicked: AtomicUsize,
}

struct Tally {
    counts: Arc<Counts>,
    result: StepResult,
}

impl Work for Tally {
    fn step(&mut self, _turn: &Turn<Self>, demand: Demand) -> Next {
        assert!(!self.counts.inside.swap(true, Ordering::Acquire), "two owners");
        let found = self.counts.pending.swap(0, Ordering::Relaxed);
        self.counts.done.fetch_add(found, Ordering::Relaxed);
        self.counts.inside.store(false, Ordering::Release);
        if demand.contains(PANIC) {
            std::panic::resume_unwind(Box::new("planted"));
        }
        match self.result {
            StepResult::Again if found > 0 => Next::Again,
            StepResult::Wait => Next::Wait,
            _ => Next::Idle,
        }
    }

    fn panicked(&mut self, _turn: &Turn<Self>, _panicked: Panicked<'_>) -> Recovery {
        self.counts.panicked.fetch_add(1, Ordering::Relaxed);
        Recovery::Contain(RECOVER)
    }

    fn stranded(stranded: Stranded<Self>) {
        panic!("{stranded}");
    }
}

struct Fixture {
    turn: Turn<Tally>,
    counts: Arc<Counts>,
    executor: ManualExecutor,
    /// Rejects every job.
    closed: ManualExecutor,
}

impl Fixture {
    fn new(result: StepResult) -> Self {
        let counts = Arc::new(Counts::default());
        let executor = ManualExecutor::new();
        let closed = ManualExecutor::new();
        closed.close();
        let tally = Tally { counts: Arc::clone(&counts), result };
        let budget = if result == StepResult::Again { 1 } else { 64 };
        let turn = Turn::builder(tally).budget(budget).yield_to(executor.clone());
        Self { turn, counts, executor, closed }
    }

    fn request(&self, demand: Demand) -> bool {
        self.counts.total.fetch_add(1, Ordering::Relaxed);
        self.counts.pending.fetch_add(1, Ordering::Relaxed);
        self.turn.record(demand).must_run()
    }

    fn join(&self, demand: Demand) {
        if self.request(demand) {
            let _joined = self.turn.join().expect("the executor should accept the job");
        }
    }

    fn schedule(&self, demand: Demand) {
        if self.request(demand) {
            let _scheduled = self.turn.schedule(&self.executor).expect("the executor should accept the job");
        }
    }

    fn schedule_refused(&self) -> Stranded<Tally> {
        assert!(self.request(GO));
        self.turn.schedule(&self.closed).expect_err("a closed executor should reject the job")
    }

    /// Makes `REQUESTS` requests, alternating between `join` and `schedule`.
    fn request_repeatedly(&self) {
        for i in 0..REQUESTS {
            let demand = if i % 100 == 99 { URGENT } else { GO };
            if i % 2 == 0 {
                self.join(demand);
            } else {
                self.schedule(demand);
                self.executor.run_next();
            }
        }
    }

    fn done(&self) -> usize {
        self.counts.done.load(Ordering::Relaxed)
    }

    /// Runs the remaining work, and asserts that each request was handled once and that the turn has no
    /// owner.
    fn finish(&self) {
        self.executor.run_all();
        self.join(URGENT);
        self.executor.run_all();
        assert_eq!(
            self.done(),
            self.counts.total.load(Ordering::Relaxed),
            "each request must be handled once"
        );
        assert_eq!((self.counts.pending.load(Ordering::Relaxed), self.executor.queued()), (0, 0));
        let _recorded = self.turn.record(URGENT);
        assert_ne!(
            self.turn.join().expect("the executor should accept the job"),
            Joined::Elsewhere,
            "ownership was lost"
        );
        self.executor.run_all();
    }
}

/// Stalls `operation` before the pause point `step`, and then after it. For each case, `owned` is whether the
/// stalled thread or its job owns the turn, in which case no work is done during the stall.
fn stall(step: &'static str, result: StepResult, owned: [bool; 2], operation: fn(&Fixture)) {
    for (when, owned) in [When::Before, When::After].into_iter().zip(owned) {
        let fixture = Fixture::new(result);
        let pause = Stop::new(step, when);
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| pause.run(|| operation(&fixture)));
            pause.wait_until_stopped();
            let before = fixture.done();
            let others =
                [scope.spawn(|| fixture.request_repeatedly()), scope.spawn(|| fixture.request_repeatedly())];
            for other in others {
                other.join().unwrap();
            }
            let during = fixture.done() - before;
            assert_eq!(during == 0, owned, "{step} {when:?}: {during} requests handled during the stall");
            pause.release();
            thread.join().unwrap();
        });
        fixture.finish();
    }
}

#[test]
fn stall_while_recording_blocks_neither_calls_nor_work() {
    stall("turn.record", StepResult::Idle, [false, false], |fixture| fixture.join(GO));
}

#[test]
fn stall_while_acquiring_ownership_blocks_no_call() {
    stall("turn.own", StepResult::Idle, [false, true], |fixture| fixture.join(GO));
}

/// The thread assigns ownership to a job that it has not submitted yet.
#[test]
fn stall_while_scheduling_blocks_no_call() {
    stall("turn.schedule", StepResult::Idle, [false, true], |fixture| fixture.schedule(GO));
}

#[test]
fn stall_while_a_job_claims_ownership_blocks_no_call() {
    stall("turn.claim", StepResult::Idle, [true, true], |fixture| {
        fixture.schedule(GO);
        assert!(fixture.executor.run_next());
    });
}

#[test]
fn stall_while_taking_demand_blocks_no_call() {
    stall("turn.take", StepResult::Idle, [true, true], |fixture| fixture.join(GO));
}

#[test]
fn stall_while_going_idle_blocks_no_call() {
    stall("turn.leave", StepResult::Idle, [true, false], |fixture| fixture.join(GO));
}

#[test]
fn stall_while_starting_to_wait_blocks_no_call() {
    stall("turn.leave", StepResult::Wait, [true, false], |fixture| fixture.join(GO));
}

#[test]
fn stall_while_yielding_blocks_no_call() {
    stall("turn.yield", StepResult::Again, [true, true], |fixture| fixture.join(GO));
}

#[test]
fn stall_while_reclaiming_a_rejected_job_blocks_no_call() {
    stall("turn.take_back", StepResult::Idle, [true, true], |fixture| {
        let stranded = fixture.schedule_refused();
        assert_eq!(stranded.ownership.run().unwrap(), Joined::Ran);
    });
}

#[test]
fn stall_while_recovering_from_a_panic_blocks_no_call() {
    stall("turn.recover", StepResult::Idle, [true, false], |fixture| {
        fixture.join(PANIC);
        assert_eq!(fixture.counts.panicked.load(Ordering::Relaxed), 1);
    });
}

#[test]
fn stall_while_dropping_ownership_blocks_no_call() {
    stall("turn.give_up", StepResult::Idle, [true, false], |fixture| drop(fixture.schedule_refused()));
}
