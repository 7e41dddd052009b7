//! The `Turn` handle, its builder and its run loop.

use std::fmt;
use std::ptr;

use folio_sync::cell::UnsafeCell;
use folio_sync::unwind::{Payload, catch, discard};
use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, SerialExecutor, SharedJob, arc_dyn};

use crate::demand::Demand;
use crate::frame::{self, Frame, Landed};
use crate::outcome::{Joined, Recorded, Scheduled, Stranded, Why};
use crate::ownership::Ownership;
use crate::word::{Held, Leave, NotOwned, QueuedBy, Word};
use crate::work::{Next, Panicked, Recovery, Work};

/// The default number of steps that a turn runs before yielding.
const DEFAULT_BUDGET: u32 = 64;

/// A handle to work that any thread can request and that only one thread runs at a time.
///
/// Clones refer to the same turn. See the [crate documentation](crate) for an example and the guarantees.
pub struct Turn<W: Work> {
    core: Arc<Core<W>>,
    /// The job submitted to executors. It is reused so that scheduling does not allocate.
    job: Arc<dyn SharedJob>,
}

/// A builder for a [`Turn`], created by [`Turn::builder`].
#[derive(Debug)]
#[must_use = "call `yield_to` or `yield_to_serial` to build the turn"]
pub struct Builder<W> {
    work: W,
    budget: u32,
}

struct Core<W> {
    word: Word,
    /// Accessed only by the holder of `word`'s `Held` token.
    work: UnsafeCell<W>,
    /// The number of steps to run before yielding. Always at least 1.
    budget: u32,
    yields_to: Destination,
}

// SAFETY: `word` and `yields_to` are `Sync`. Only the thread that holds `word`'s unique `Held` token accesses
// `work`. A token is created by an Acquire transition and consumed by a Release transition, so the accesses
// of successive owners are ordered. The state moves between threads but is never shared, so `W: Send`
// suffices.
unsafe impl<W: Send> Sync for Core<W> {}

enum Destination {
    Any(Arc<dyn Executor>),
    Serial(Arc<dyn SerialExecutor>),
}

impl Destination {
    fn offer(&self, job: Job) -> Result<(), Rejected<Job>> {
        match self {
            Self::Any(executor) => executor.submit(job),
            Self::Serial(executor) => executor.resubmit(job),
        }
    }
}

/// The reason the step loop exited.
enum Stop {
    BudgetUsed,
    Leave(Leave),
    Panicked(Payload),
}

/// The outcome of running a turn for up to one budget of steps.
enum End {
    Ran,
    Yielded,
    Stranded(Held, Why),
}

impl<W: Work> Turn<W> {
    /// Returns a builder for a turn whose state is `work`.
    pub fn builder(work: W) -> Builder<W> {
        Builder { work, budget: DEFAULT_BUDGET }
    }

    /// Records demand and returns whether the caller must join or schedule the turn.
    ///
    /// This does not run or queue any work. The current thread's earlier writes, such as to a mailbox, are
    /// visible to the step that receives the demand.
    ///
    /// # Progress
    /// Lock-free: one read-modify-write.
    pub fn record(&self, demand: Demand) -> Recorded {
        self.core.word.record(demand)
    }

    /// Runs the turn on the current thread if it has pending demand and no owner.
    ///
    /// A waiting turn runs only for urgent demand. Returns whether the turn ran, yielded or was skipped.
    ///
    /// # Progress
    /// Lock-free, apart from the steps and the executor. This never waits for another owner.
    ///
    /// # Errors
    /// Returns [`Stranded`] if the budget is exhausted and the continuation cannot be queued.
    ///
    /// # Panics
    /// Panics if a step panics and [`Work::panicked`] propagates the panic. Ownership is released or
    /// transferred first.
    pub fn join(&self) -> Result<Joined, Stranded<W>> {
        match self.core.word.own() {
            Ok(held) => self.drive(held, false),
            Err(NotOwned::Elsewhere) => Ok(Joined::Elsewhere),
            Err(NotOwned::Nothing) => Ok(Joined::Nothing),
        }
    }

    /// Submits the turn to `executor` if it has pending demand and no owner.
    ///
    /// A waiting turn is submitted only for urgent demand. Returns whether a job was submitted. No steps run
    /// on the current thread unless the executor runs jobs inline.
    ///
    /// # Memory
    /// Reuses the turn's job without allocating.
    ///
    /// # Progress
    /// Lock-free, apart from the executor. This never waits for another owner.
    ///
    /// # Errors
    /// Returns [`Stranded`] if the executor rejects the job.
    ///
    /// # Panics
    /// Panics if the executor panics. Ownership stays with the job if the executor kept it, and passes to
    /// [`Work::stranded`] if the job was dropped.
    pub fn schedule<E: Executor + ?Sized>(&self, executor: &E) -> Result<Scheduled, Stranded<W>> {
        match self.core.word.own_for_job() {
            Ok(by) => self.offer(by, |job| executor.submit(job)).map(|()| Scheduled::Queued),
            Err(NotOwned::Elsewhere) => Ok(Scheduled::Elsewhere),
            Err(NotOwned::Nothing) => Ok(Scheduled::Nothing),
        }
    }

    pub(crate) fn queue_held<E: Executor + ?Sized>(
        &self,
        held: Held,
        executor: &E,
    ) -> Result<(), Stranded<W>> {
        let by = self.core.word.hand_on(held);
        self.offer(by, |job| executor.submit(job))
    }

    pub(crate) fn word(&self) -> &Word {
        &self.core.word
    }

    /// Calls `visit` with exclusive access to the state and returns its result.
    pub(crate) fn work_on<R>(&self, _held: &mut Held, visit: impl FnOnce(&mut W) -> R) -> R {
        self.core.work.with_mut(|work| {
            // SAFETY: this turn has only one `Held` token, and it is mutably borrowed for the lifetime of the
            // reference.
            visit(unsafe { &mut *work })
        })
    }

    fn offer(
        &self,
        by: QueuedBy,
        submit: impl FnOnce(Job) -> Result<(), Rejected<Job>>,
    ) -> Result<(), Stranded<W>> {
        let offered = submit(Job::shared(Arc::clone(&self.job)));
        match self.refused(by, offered) {
            None => Ok(()),
            Some((held, reason)) => {
                let ownership = Ownership::new(self.clone(), held);
                Err(Stranded { ownership, why: Why::Refused(reason) })
            }
        }
    }

    /// Reclaims ownership after a rejected submission, and returns the token and the reason.
    ///
    /// Returns `None` if the job was accepted, or if it claimed ownership despite the rejection.
    fn refused(&self, by: QueuedBy, answer: Result<(), Rejected<Job>>) -> Option<(Held, RejectReason)> {
        let rejected = answer.err()?;
        let held = self.core.word.take_back(by)?;
        // Forget the job only now: ownership is reclaimed, so it must not be reported as dropped.
        rejected.value.forget();
        Some((held, rejected.reason))
    }

    /// Runs the turn on the current thread, including continuations that the executor runs inline.
    ///
    /// If `settle` is `true`, a failed yield is passed to [`Work::stranded`] instead of being returned.
    pub(crate) fn drive(&self, held: Held, settle: bool) -> Result<Joined, Stranded<W>> {
        let frame = Frame::enter(self.core.id());
        let mut panic = None;
        let mut landed = Landed::ToRun(held);

        let end = loop {
            let mut end = match landed {
                Landed::ToRun(held) => self.run_turn(held, &mut panic),
                Landed::Dropped(held) => End::Stranded(held, Why::Dropped),
            };

            // `Stranded` cannot be returned if this call is going to resume a panic.
            if settle || panic.is_some() {
                end = self.settle(end, &mut panic);
            }

            // If the executor ran or dropped the job inline, the job has left the token in this frame.
            match frame.take_landed() {
                Some(again) => landed = again,
                None => break end,
            }
        };
        drop(frame);

        if let Some(payload) = panic {
            std::panic::resume_unwind(payload);
        }

        match end {
            End::Ran => Ok(Joined::Ran),
            End::Yielded => Ok(Joined::Yielded),
            End::Stranded(held, why) => Err(Stranded { ownership: Ownership::new(self.clone(), held), why }),
        }
    }

    fn settle(&self, end: End, panic: &mut Option<Payload>) -> End {
        let End::Stranded(held, why) = end else { return end };

        let stranded = Stranded { ownership: Ownership::new(self.clone(), held), why };
        if let Err(payload) = catch(|| W::stranded(stranded)) {
            keep_first(panic, payload);
        }

        End::Yielded
    }

    /// Runs steps until ownership is released, or yields once the budget is exhausted.
    fn run_turn(&self, mut held: Held, panic: &mut Option<Payload>) -> End {
        let mut steps_left = self.core.budget;
        while steps_left > 0 {
            let mut demand = Demand::NONE;
            let released = match self.run_steps(&mut held, &mut steps_left, &mut demand) {
                Stop::BudgetUsed => break,
                Stop::Leave(how) => self.core.word.leave(held, how),
                Stop::Panicked(payload) => {
                    let unhandled = self.recover_from_panic(&mut held, demand, payload, panic);
                    self.core.word.recover(held, unhandled)
                }
            };
            match released {
                Ok(()) => return End::Ran,
                Err(token) => held = token,
            }

            // A failed release counts against the budget like `Next::Again`. Otherwise continuous demand
            // could occupy this thread forever.
            steps_left -= 1;
        }

        self.hand_on(held, panic)
    }

    fn run_steps(&self, held: &mut Held, steps_left: &mut u32, demand: &mut Demand) -> Stop {
        let stopped = catch(|| {
            self.work_on(held, |work| {
                loop {
                    *demand = self.core.word.take();
                    match work.step(self, *demand) {
                        Next::Again => *steps_left -= 1,
                        Next::Idle => return Stop::Leave(Leave::Idle),
                        Next::Wait => return Stop::Leave(Leave::Waiting),
                    }

                    if *steps_left == 0 {
                        return Stop::BudgetUsed;
                    }
                }
            })
        });
        stopped.unwrap_or_else(Stop::Panicked)
    }

    /// Calls [`Work::panicked`] and returns the demand to record. Saves the payload in `panic` if it must
    /// propagate.
    fn recover_from_panic(
        &self,
        held: &mut Held,
        demand: Demand,
        payload: Payload,
        panic: &mut Option<Payload>,
    ) -> Demand {
        let recovery =
            catch(|| self.work_on(held, |work| work.panicked(self, Panicked { demand, payload: &payload })));

        match recovery {
            Ok(Recovery::Contain(unhandled)) => {
                discard(payload);
                unhandled
            }
            Ok(Recovery::Propagate(unhandled)) => {
                keep_first(panic, payload);
                unhandled
            }
            Err(again) => {
                keep_first(panic, payload);
                discard(again);
                demand
            }
        }
    }

    /// Yields by submitting the turn's job to its executor, transferring ownership to the job.
    fn hand_on(&self, held: Held, panic: &mut Option<Payload>) -> End {
        let by = self.core.word.hand_on(held);
        let job = Job::shared(Arc::clone(&self.job));

        match catch(|| self.core.yields_to.offer(job)) {
            Ok(answer) => match self.refused(by, answer) {
                Some((held, reason)) => End::Stranded(held, Why::Refused(reason)),
                None => End::Yielded,
            },
            Err(payload) => {
                // Ownership follows the job. The executor either kept it, or dropped it and thereby returned
                // the token to this thread's frame.
                keep_first(panic, payload);
                End::Yielded
            }
        }
    }
}

/// Stores `payload` in `kept`, or discards it if an earlier panic is already stored.
fn keep_first(kept: &mut Option<Payload>, payload: Payload) {
    match kept {
        None => *kept = Some(payload),
        Some(_) => discard(payload),
    }
}

impl<W> Core<W> {
    fn id(&self) -> usize {
        ptr::from_ref(self).addr()
    }
}

impl<W: Work> Builder<W> {
    /// Sets the number of steps that the turn runs before yielding. Defaults to 64.
    ///
    /// A value of 0 is treated as 1.
    pub fn budget(mut self, steps: u32) -> Self {
        self.budget = steps.max(1);
        self
    }

    /// Builds a turn that yields to `executor` when its budget is exhausted.
    ///
    /// # Memory
    /// Allocates three times: the state, the job and the executor handle. Each thread also allocates once
    /// when it first runs any turn.
    pub fn yield_to<E: Executor + 'static>(self, executor: E) -> Turn<W> {
        self.build(Destination::Any(arc_dyn!(executor => dyn Executor)))
    }

    /// Builds a turn that yields to a serial executor when its budget is exhausted.
    ///
    /// Yields use [`SerialExecutor::resubmit`], so a turn that is already running on `executor` can yield
    /// even if the queue is full.
    ///
    /// # Memory
    /// Allocates three times, like [`yield_to`](Self::yield_to).
    pub fn yield_to_serial<E: SerialExecutor + 'static>(self, executor: E) -> Turn<W> {
        self.build(Destination::Serial(arc_dyn!(executor => dyn SerialExecutor)))
    }

    fn build(self, yields_to: Destination) -> Turn<W> {
        let core = Arc::new(Core {
            word: Word::new(),
            work: UnsafeCell::new(self.work),
            budget: self.budget,
            yields_to,
        });
        let job = arc_dyn!(TurnJob { core: Arc::clone(&core) } => dyn SharedJob);

        Turn { core, job }
    }
}

impl<W: Work> Clone for Turn<W> {
    fn clone(&self) -> Self {
        Self { core: Arc::clone(&self.core), job: Arc::clone(&self.job) }
    }
}

impl<W: Work> fmt::Debug for Turn<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn")
            .field("word", &self.core.word)
            .field("budget", &self.core.budget)
            .finish_non_exhaustive()
    }
}

/// The executor job that owns the turn while it is queued.
struct TurnJob<W> {
    core: Arc<Core<W>>,
}

impl<W: Work> TurnJob<W> {
    fn turn(&self, this: &Arc<dyn SharedJob>) -> Turn<W> {
        Turn { core: Arc::clone(&self.core), job: Arc::clone(this) }
    }
}

impl<W: Work> SharedJob for TurnJob<W> {
    fn run(&self, this: &Arc<dyn SharedJob>) {
        let Some(held) = self.core.word.claim() else { return };

        // The executor is running the job inside `submit`. The enclosing `drive` continues, to avoid recursion.
        if frame::is_driven_here(self.core.id()) {
            frame::land(self.core.id(), Landed::ToRun(held));
            return;
        }

        let settled = self.turn(this).drive(held, true);
        debug_assert!(settled.is_ok(), "a failed yield should have been passed to `Work::stranded`");
    }

    fn abandoned(&self, this: &Arc<dyn SharedJob>) {
        let Some(held) = self.core.word.claim() else { return };

        if frame::is_driven_here(self.core.id()) {
            frame::land(self.core.id(), Landed::Dropped(held));
            return;
        }

        let ownership = Ownership::new(self.turn(this), held);
        if let Err(payload) = catch(|| W::stranded(Stranded { ownership, why: Why::Dropped })) {
            discard(payload);
        }
    }
}
