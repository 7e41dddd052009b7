//! Loom models of every transfer of a `Turn`'s ownership. Only the turn's state word synchronizes the
//! payloads.
#![cfg(loom)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "`std` types hide test bookkeeping from loom, and a failed unwrap fails the model"
)]

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc as StdArc, Mutex as StdMutex};

use folio_sync::cell::UnsafeCell;
use folio_sync::test_util::{Model, Tracked, model, spurious_every};
use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, thread, unwind};
use folio_turn::{Demand, Joined, Next, Ownership, Panicked, Recovery, Stranded, Turn, Why, Work};

/// The demand flags of the two requesting threads. Each flag has its own mailbox.
const REQUEST: [Demand; 2] = [Demand::soft(0), Demand::soft(1)];
const URGENT: Demand = Demand::urgent(0);
const RECOVER: Demand = Demand::urgent(1);
const PANIC: Demand = Demand::soft(2);

/// An unsynchronized mailbox. The model fails unless recording demand publishes its contents.
struct Mailbox(UnsafeCell<Option<Tracked<u32>>>);

// SAFETY: loom watches the cell and fails the model when two accesses are not ordered.
unsafe impl Sync for Mailbox {}
// SAFETY: as above, and the contents are `Send`.
unsafe impl Send for Mailbox {}

impl Mailbox {
    fn new() -> Self {
        Self(UnsafeCell::new(None))
    }

    fn put(&self, value: u32) {
        self.0.with_mut(|cell| {
            // SAFETY: loom fails the model if another thread accesses the cell concurrently.
            unsafe { *cell = Some(Tracked::new(value)) }
        });
    }

    fn take(&self) -> Option<u32> {
        let taken = self.0.with_mut(|cell| {
            // SAFETY: loom fails the model if another thread accesses the cell concurrently.
            unsafe { (*cell).take() }
        });
        taken.map(|tracked| *tracked.get())
    }
}

/// An executor that adds no synchronization, so that the turn's state word must provide all of it.
#[derive(Clone)]
struct MockExecutor(StdArc<ExecutorState>);

struct ExecutorState {
    /// A `std` mutex, which loom does not treat as synchronization.
    jobs: StdMutex<Vec<Job>>,
    refusals: AtomicUsize,
    false_rejections: AtomicUsize,
    inline: AtomicUsize,
    accepted: AtomicUsize,
}

impl MockExecutor {
    fn new() -> Self {
        Self(StdArc::new(ExecutorState {
            jobs: StdMutex::new(Vec::new()),
            refusals: AtomicUsize::new(0),
            false_rejections: AtomicUsize::new(0),
            inline: AtomicUsize::new(0),
            accepted: AtomicUsize::new(0),
        }))
    }

    fn refusing(self, count: usize) -> Self {
        self.0.refusals.store(count, Relaxed);
        self
    }

    /// Makes the executor store the next job but report a rejection.
    fn falsely_rejecting(self) -> Self {
        self.0.false_rejections.store(1, Relaxed);
        self
    }

    /// Makes the executor run the next `count` jobs inside `submit`.
    fn inline(self, count: usize) -> Self {
        self.0.inline.store(count, Relaxed);
        self
    }

    fn pop(&self) -> Option<Job> {
        let mut jobs = self.0.jobs.lock().unwrap();
        (!jobs.is_empty()).then(|| jobs.remove(0))
    }

    fn run_one(&self) -> bool {
        let job = self.pop();
        job.is_some_and(|job| {
            job.run();
            true
        })
    }

    fn run_all(&self) {
        while self.run_one() {}
    }

    fn accepted(&self) -> usize {
        self.0.accepted.load(Relaxed)
    }
}

fn try_decrement(counter: &AtomicUsize) -> bool {
    counter.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
}

impl Executor for MockExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        if try_decrement(&self.0.refusals) {
            return Err(Rejected::new(job, RejectReason::Refused));
        }
        self.0.accepted.fetch_add(1, Relaxed);
        if try_decrement(&self.0.inline) {
            job.run();
            return Ok(());
        }
        self.0.jobs.lock().unwrap().push(job);
        if try_decrement(&self.0.false_rejections) {
            return Err(Rejected::new(Job::new(|| ()), RejectReason::Refused));
        }
        Ok(())
    }
}

/// Counters that the models check at the end.
#[derive(Default)]
struct Counters {
    mail: [AtomicUsize; 2],
    steps: AtomicUsize,
    recoveries: AtomicUsize,
    stranded: AtomicUsize,
}

/// A `Work` that empties the mailboxes whose demand it receives.
struct Reader {
    mail: Arc<[Mailbox; 2]>,
    counters: StdArc<Counters>,
    /// Written by each owner, so that loom detects unsynchronized transfers of ownership.
    owned_state: Tracked<()>,
    steps: usize,
    broken: bool,
    waits: bool,
    /// If `true`, a step that finds mail returns `Again`.
    again_after_mail: bool,
    /// The number of steps that return `Again` unconditionally.
    extra_steps: usize,
}

impl Work for Reader {
    fn step(&mut self, _turn: &Turn<Self>, demand: Demand) -> Next {
        self.owned_state = Tracked::new(());
        self.steps += 1;
        self.counters.steps.fetch_add(1, Relaxed);
        if self.broken {
            assert!(demand.contains(RECOVER), "a step after a panic must receive the recovery demand");
            self.broken = false;
            self.counters.recoveries.fetch_add(1, Relaxed);
        }
        let mut found = false;
        for (index, request) in REQUEST.into_iter().enumerate() {
            if demand.contains(request) || (demand.contains(URGENT) && index == 1) {
                let mail = self.mail[index].take();
                found |= mail.is_some();
                self.counters.mail[index].fetch_add(usize::from(mail.is_some()), Relaxed);
            }
        }
        if demand.contains(PANIC) {
            self.broken = true;
            unwind::expected_panic("planted");
        }
        if self.extra_steps > 0 {
            self.extra_steps -= 1;
            Next::Again
        } else if found && self.again_after_mail {
            Next::Again
        } else if self.waits && !demand.contains(URGENT) {
            Next::Wait
        } else {
            self.waits = false;
            Next::Idle
        }
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        assert_eq!(unwind::message(&**panicked.payload), "planted");
        Recovery::Contain(RECOVER)
    }

    fn stranded(stranded: Stranded<Self>) {
        let mut ownership = stranded.ownership;
        ownership.with(|reader| reader.counters.stranded.fetch_add(1, Relaxed));
        assert_eq!(ownership.run().expect("the executor should not fail twice"), Joined::Ran);
    }
}

struct Fixture {
    turn: Turn<Reader>,
    mail: Arc<[Mailbox; 2]>,
    counters: StdArc<Counters>,
    executor: MockExecutor,
}

impl Clone for Fixture {
    fn clone(&self) -> Self {
        Self {
            turn: self.turn.clone(),
            mail: Arc::clone(&self.mail),
            counters: StdArc::clone(&self.counters),
            executor: self.executor.clone(),
        }
    }
}

impl Fixture {
    fn new(executor: MockExecutor, budget: u32, adjust: impl FnOnce(&mut Reader)) -> Self {
        let mail = Arc::new([Mailbox::new(), Mailbox::new()]);
        let counters = StdArc::new(Counters::default());
        let mut reader = Reader {
            mail: Arc::clone(&mail),
            counters: StdArc::clone(&counters),
            owned_state: Tracked::new(()),
            steps: 0,
            broken: false,
            waits: false,
            again_after_mail: false,
            extra_steps: 0,
        };
        adjust(&mut reader);
        Self {
            turn: Turn::builder(reader).budget(budget).yield_to(executor.clone()),
            mail,
            counters,
            executor,
        }
    }

    fn plain() -> Self {
        Self::new(MockExecutor::new(), 64, |_| ())
    }

    /// Returns a fixture whose turn yields after each step that finds mail.
    fn yielding(executor: MockExecutor) -> Self {
        Self::new(executor, 1, |reader| reader.again_after_mail = true)
    }

    fn request(&self, index: usize, demand: Demand) -> bool {
        self.mail[index].put(7);
        self.turn.record(demand).must_run()
    }

    fn mail(&self) -> [usize; 2] {
        [self.counters.mail[0].load(Relaxed), self.counters.mail[1].load(Relaxed)]
    }

    /// Asserts that the turn has no owner, by running new demand on this thread.
    fn assert_unowned(&self) {
        let state = format!("{:?}", self.turn);
        assert!(state.contains("idle") || state.contains("waiting"), "{state}");

        let steps = self.counters.steps.load(Relaxed);
        let _recorded = self.turn.record(URGENT);
        assert_eq!(self.turn.join().expect("nothing is queued"), Joined::Ran);
        assert!(self.counters.steps.load(Relaxed) > steps);
    }
}

fn join_here(fixture: &Fixture) -> Joined {
    fixture.turn.join().expect("the executor should accept the job")
}

fn demand_racing_release() {
    let fixture = Fixture::plain();
    let other = fixture.clone();
    let thread = thread::spawn(move || {
        if other.request(0, REQUEST[0]) {
            let _joined = join_here(&other);
        }
    });
    if fixture.request(1, REQUEST[1]) {
        let _joined = join_here(&fixture);
    }
    thread.join().unwrap();
    assert_eq!(fixture.mail(), [1, 1], "demand was lost");
    fixture.assert_unowned();
}

/// Demand recorded while the owner is releasing the turn is handled by that owner or by a new one.
#[test]
fn demand_racing_release_is_seen() {
    model("demand racing release", demand_racing_release);
}

/// Repeats the previous model with spurious compare-and-set failures, which loom does not generate itself.
#[test]
fn demand_racing_release_is_seen_despite_spurious_failures() {
    model("demand racing release is seen despite spurious failures", || {
        let _injected = spurious_every(2);
        demand_racing_release();
    });
}

#[test]
fn demand_during_a_yield_is_seen_by_the_queued_owner() {
    model("demand during yield", || {
        let fixture = Fixture::yielding(MockExecutor::new());
        let worker = fixture.clone();
        let thread = thread::spawn(move || worker.executor.run_one());
        let other = fixture.clone();
        let second = thread::spawn(move || {
            if other.request(1, REQUEST[1]) {
                let _joined = join_here(&other);
            }
        });
        if fixture.request(0, REQUEST[0]) {
            let _joined = join_here(&fixture);
        }
        thread.join().unwrap();
        second.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

/// Another thread records demand concurrently.
#[test]
fn inline_yield_returns_ownership_to_the_yielding_thread() {
    model("inline yield returns ownership to the yielding thread", || {
        let fixture = Fixture::yielding(MockExecutor::new().inline(1));
        let other = fixture.clone();
        let thread = thread::spawn(move || {
            if other.request(1, REQUEST[1]) {
                let _joined = join_here(&other);
            }
        });
        if fixture.request(0, REQUEST[0]) {
            let _joined = join_here(&fixture);
        }
        thread.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn concurrent_schedules_queue_one_job() {
    model("concurrent schedules queue one job", || {
        let fixture = Fixture::plain();
        let schedule = |fixture: &Fixture, index: usize| {
            if fixture.request(index, REQUEST[index]) {
                let _scheduled =
                    fixture.turn.schedule(&fixture.executor).expect("the executor should accept the job");
            }
        };
        let other = fixture.clone();
        let thread = thread::spawn(move || schedule(&other, 0));
        schedule(&fixture, 1);
        thread.join().unwrap();
        assert_eq!(
            (fixture.executor.accepted(), fixture.counters.steps.load(Relaxed)),
            (1, 0),
            "one job must be queued, and no step run"
        );
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

/// The previous owner and the job run on different threads, and a third thread schedules the job.
#[test]
fn scheduled_job_sees_the_previous_owners_state() {
    model("scheduled job sees the previous owners state", || {
        let fixture = Fixture::plain();
        let owner = fixture.clone();
        let first = thread::spawn(move || {
            if owner.request(0, REQUEST[0]) {
                let _joined = join_here(&owner);
            }
        });
        let worker = fixture.clone();
        let second = thread::spawn(move || worker.executor.run_one());
        if fixture.request(1, REQUEST[1]) {
            let _scheduled =
                fixture.turn.schedule(&fixture.executor).expect("the executor should accept the job");
        }
        first.join().unwrap();
        second.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn urgent_demand_racing_the_start_of_a_wait_is_handled() {
    model("urgent demand racing the start of a wait is handled", || {
        let fixture = Fixture::new(MockExecutor::new(), 64, |reader| reader.waits = true);
        let other = fixture.clone();
        let thread = thread::spawn(move || {
            if other.request(1, URGENT) {
                let _joined = join_here(&other);
            }
        });
        if fixture.request(0, REQUEST[0]) {
            let _joined = join_here(&fixture);
        }
        thread.join().unwrap();
        let mail = fixture.mail();
        assert_eq!(mail[1], 1, "urgent demand was lost");
        assert_eq!(mail[0], 1, "soft demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn soft_demand_during_a_wait_runs_only_with_urgent_demand() {
    model("soft demand during a wait runs only with urgent demand", || {
        let fixture = Fixture::new(MockExecutor::new(), 64, |reader| reader.waits = true);
        let _recorded = fixture.turn.record(Demand::soft(3));
        assert_eq!(join_here(&fixture), Joined::Ran);
        let ack = fixture.clone();
        let thread = thread::spawn(move || {
            if ack.request(0, REQUEST[0]) {
                let results = ack.counters.mail[1].load(Relaxed);
                assert_eq!(results, 1, "soft demand ended the wait");
                let _scheduled =
                    ack.turn.schedule(&ack.executor).expect("the executor should accept the job");
            }
        });
        if fixture.request(1, URGENT) {
            let _joined = join_here(&fixture);
        }
        thread.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn rejected_yield_returns_ownership_and_loses_no_demand() {
    model("rejected yield returns ownership and loses no demand", || {
        let fixture = Fixture::yielding(MockExecutor::new().refusing(1));
        let act = |fixture: &Fixture, index: usize| {
            if !fixture.request(index, REQUEST[index]) {
                return;
            }
            if let Err(mut stranded) = fixture.turn.join() {
                assert_eq!(stranded.why, Why::Refused(RejectReason::Refused));
                stranded.ownership.with(|reader| reader.counters.stranded.fetch_add(1, Relaxed));
                stranded.ownership.run().expect("the executor should accept the second job");
            }
        };
        let other = fixture.clone();
        let thread = thread::spawn(move || act(&other, 0));
        act(&fixture, 1);
        thread.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        assert_eq!(fixture.counters.stranded.load(Relaxed), 1, "ownership must be returned exactly once");
        fixture.assert_unowned();
    });
}

#[test]
fn rejected_schedule_sees_the_previous_owners_state() {
    model("rejected schedule sees the previous owners state", || {
        let fixture = Fixture::new(MockExecutor::new().refusing(1), 64, |_| ());
        let owner = fixture.clone();
        let thread = thread::spawn(move || {
            if owner.request(0, REQUEST[0]) {
                let _joined = join_here(&owner);
            }
        });
        if fixture.request(1, REQUEST[1])
            && let Err(stranded) = fixture.turn.schedule(&fixture.executor)
        {
            stranded.settle();
        }
        thread.join().unwrap();
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn dropped_job_calls_stranded_and_loses_no_demand() {
    model("dropped job calls stranded and loses no demand", || {
        let fixture = Fixture::plain();
        let closer = fixture.clone();
        let thread = thread::spawn(move || drop(closer.executor.pop()));
        let other = fixture.clone();
        let second = thread::spawn(move || {
            if other.request(1, REQUEST[1]) {
                let _scheduled =
                    other.turn.schedule(&other.executor).expect("the executor should accept the job");
            }
        });
        if fixture.request(0, REQUEST[0]) {
            let _scheduled =
                fixture.turn.schedule(&fixture.executor).expect("the executor should accept the job");
        }
        thread.join().unwrap();
        second.join().unwrap();
        while let Some(job) = fixture.executor.pop() {
            drop(job);
        }
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        assert!(fixture.counters.stranded.load(Relaxed) >= 1, "`stranded` must be called");
        assert_eq!(
            fixture.counters.stranded.load(Relaxed),
            fixture.executor.accepted(),
            "each dropped job must call `stranded` once"
        );
        fixture.assert_unowned();
    });
}

/// The first step after a panic receives the recovery demand, whichever thread runs it.
#[test]
fn recovery_demand_is_recorded_before_ownership_is_released() {
    model("recovery demand is recorded before ownership is released", || {
        let fixture = Fixture::plain();
        let other = fixture.clone();
        let thread = thread::spawn(move || {
            if other.request(1, REQUEST[1]) {
                let _joined = join_here(&other);
            }
        });
        if fixture.request(0, REQUEST[0] | PANIC) {
            let _joined = join_here(&fixture);
        }
        thread.join().unwrap();
        assert_eq!(fixture.mail(), [1, 1], "demand recorded during the panic was lost");
        // Recovery demand does not run a step by itself, so join the turn.
        let _joined = join_here(&fixture);
        assert_eq!(fixture.counters.recoveries.load(Relaxed), 1, "the state must be recovered exactly once");
        fixture.assert_unowned();
    });
}

/// The executor runs a job but reports a rejection. The previous owner must not reclaim the turn from a later
/// one.
#[test]
fn stale_rejection_does_not_affect_a_later_owner() {
    model("stale rejection does not affect a later owner", || {
        // Both owners yield, so the turn may be queued again by the time the first one sees the rejection.
        let fixture =
            Fixture::new(MockExecutor::new().falsely_rejecting(), 1, |reader| reader.extra_steps = 2);
        let worker = fixture.clone();
        let thread = thread::spawn(move || worker.executor.run_one());
        assert!(fixture.request(0, REQUEST[0]));
        match fixture.turn.join() {
            Ok(joined) => assert_eq!(joined, Joined::Yielded),
            Err(mut stranded) => {
                let steps = stranded.ownership.with(|reader| reader.steps);
                assert_eq!(steps, 1, "a stale rejection reclaimed the turn");
                let _joined = stranded.ownership.run().expect("the executor should accept the second job");
            }
        }
        thread.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 0], "demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn dropping_ownership_publishes_state_and_retains_demand() {
    model("dropping ownership publishes state and retains demand", || {
        let fixture = Fixture::new(MockExecutor::new().refusing(1), 64, |_| ());
        let other = fixture.clone();
        let thread = thread::spawn(move || {
            if other.request(0, REQUEST[0]) {
                let _joined = join_here(&other);
            }
        });
        if fixture.request(1, REQUEST[1])
            && let Err(mut stranded) = fixture.turn.schedule(&fixture.executor)
        {
            stranded.ownership.with(|reader| reader.owned_state = Tracked::new(()));
            drop(stranded);
        }
        // The demand stays pending until the next `join`, on any thread.
        let last = fixture.clone();
        let second = thread::spawn(move || {
            let _joined = join_here(&last);
        });
        thread.join().unwrap();
        second.join().unwrap();
        let _joined = join_here(&fixture);
        assert_eq!(fixture.mail(), [1, 1], "demand was lost");
        fixture.assert_unowned();
    });
}

/// A `record` must publish its caller's writes even if its flag is already set.
#[test]
fn two_threads_record_the_same_flag() {
    use folio_sync::atomic::AtomicU32;

    /// Stores the sum of two inputs in the third element.
    struct Sum(Arc<[AtomicU32; 3]>);

    impl Work for Sum {
        fn step(&mut self, _turn: &Turn<Self>, _demand: Demand) -> Next {
            self.0[2].store(self.0[0].load(Relaxed) + self.0[1].load(Relaxed), Relaxed);
            Next::Idle
        }

        fn stranded(_: Stranded<Self>) {
            unreachable!("the turn never yields");
        }
    }

    Model::new("same flag from two threads").at_every_step().check(|| {
        let values = Arc::new([0; 3].map(AtomicU32::new));
        let (turn, inputs) =
            (Turn::builder(Sum(Arc::clone(&values))).yield_to(MockExecutor::new()), Arc::clone(&values));
        let request = move |index: usize| {
            inputs[index].store(1, Relaxed);
            if turn.record(REQUEST[0]).must_run() {
                turn.join().unwrap();
            }
        };
        let other = request.clone();
        let thread = thread::spawn(move || other(1));
        request(0);
        thread.join().unwrap();
        assert_eq!(values[2].load(Relaxed), 2, "no step saw both inputs");
    });
}

/// Returns a turn with no pending demand, and its ownership after a rejected yield.
fn owned_fixture() -> (Fixture, Ownership<Reader>) {
    let fixture = Fixture::new(MockExecutor::new().refusing(1), 1, |reader| reader.extra_steps = 1);
    assert!(fixture.turn.record(Demand::soft(3)).must_run());
    let ownership = fixture.turn.join().unwrap_err().ownership;
    (fixture, ownership)
}

fn request_from_another_thread(fixture: &Fixture) -> thread::JoinHandle<()> {
    let fixture = fixture.clone();
    thread::spawn(move || {
        if fixture.request(0, REQUEST[0]) {
            let _joined = join_here(&fixture);
        }
    })
}

#[test]
fn ownership_leave_racing_a_record_loses_no_demand() {
    Model::new("leave racing a record").at_every_step().check(|| {
        let (fixture, mut ownership) = owned_fixture();
        let recorder = request_from_another_thread(&fixture);
        ownership.with(|reader| reader.owned_state = Tracked::new(()));
        if let Err(ownership) = ownership.leave() {
            ownership.run().unwrap();
        }
        recorder.join().unwrap();
        assert_eq!(fixture.mail(), [1, 0], "demand was lost");
        fixture.assert_unowned();
    });
}

#[test]
fn ownership_schedule_passes_state_and_racing_demand_to_the_job() {
    model("scheduled ownership racing a record", || {
        let (fixture, mut ownership) = owned_fixture();
        let recorder = request_from_another_thread(&fixture);
        let executor = fixture.executor.clone();
        let worker = thread::spawn(move || {
            // Lets the main thread queue the job first. Loom cannot see the executor's queue.
            thread::yield_now();
            executor.run_one()
        });
        ownership.with(|reader| reader.owned_state = Tracked::new(()));
        ownership.schedule(&fixture.executor).unwrap();
        recorder.join().unwrap();
        worker.join().unwrap();
        fixture.executor.run_all();
        assert_eq!(fixture.mail(), [1, 0], "demand was lost");
        fixture.assert_unowned();
    });
}
