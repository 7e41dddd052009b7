//! Loom models of the completer: the depth is per thread, and each completion has exactly one outcome.
#![cfg(loom)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_completer::{Completed, Completion, InlineCompleter, Policy, current_depth, refusable};
use folio_sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, SerialExecutor, thread, unwind};

const EMPTY: u32 = 0;
const FULL: u32 = 1;
const TAKEN: u32 = 2;
const CLOSED: u32 = 3;

/// A lock-free executor that passes one job between threads, using only a release and an acquire.
#[derive(Clone)]
struct Mailbox(Arc<MailboxState>);

struct MailboxState {
    state: AtomicU32,
    /// Written by the submitter before it sets `FULL`. Read by the thread that changes the state from `FULL`.
    job: UnsafeCell<Option<Job>>,
}

// SAFETY: `state` gives one thread at a time access to `job`, and transfers it with a release and an acquire.
unsafe impl Sync for MailboxState {}

impl Mailbox {
    fn new() -> Self {
        Self(Arc::new(MailboxState { state: AtomicU32::new(EMPTY), job: UnsafeCell::new(None) }))
    }

    fn take_job(&self) -> Option<Job> {
        // SAFETY: called only by the thread that changed the state from `FULL`, or by a submitter that failed
        // to set it.
        self.0.job.with_mut(|job| unsafe { (*job).take() })
    }

    /// Takes the job, if there is one.
    fn take(&self) -> Option<Job> {
        // Acquire: sees the job; pairs with submit's Release. Relaxed on failure: nothing is read then.
        self.0.state.compare_exchange(FULL, TAKEN, Ordering::Acquire, Ordering::Relaxed).ok()?;
        self.take_job()
    }

    /// Closes the mailbox and drops its job. Returns `true` if there was one.
    fn close(&self) -> bool {
        // Acquire: sees the job; pairs with submit's Release.
        let was_full = self.0.state.swap(CLOSED, Ordering::Acquire) == FULL;
        if was_full {
            drop(self.take_job());
        }
        was_full
    }
}

impl Executor for Mailbox {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        // SAFETY: each mailbox gets only one `submit`, and the job is not read until the state is `FULL`.
        self.0.job.with_mut(|slot| unsafe { *slot = Some(job) });
        // Release: publishes the job; pairs with the Acquire in `take` and `close`. Relaxed on failure,
        // because no other thread's data is read.
        match self.0.state.compare_exchange(EMPTY, FULL, Ordering::Release, Ordering::Relaxed) {
            Ok(_) => Ok(()),
            Err(_) => Err(Rejected::new(self.take_job().unwrap(), RejectReason::Closed)),
        }
    }
}

impl SerialExecutor for Mailbox {
    fn is_current(&self) -> bool {
        false
    }
}

/// Counts the completions that ran and that were refused.
#[derive(Clone)]
struct Outcomes(Arc<(AtomicUsize, AtomicUsize)>);

impl Outcomes {
    fn new() -> Self {
        Self(Arc::new((AtomicUsize::new(0), AtomicUsize::new(0))))
    }

    /// Returns a completion with a tracked payload, which asserts that its depth is at most `limit`.
    fn completion(&self, limit: u32) -> impl Completion + use<> {
        refusable(
            (self.clone(), Tracked::new(7)),
            move |(outcomes, payload)| {
                assert_eq!(*payload.get(), 7);
                assert!(current_depth() <= limit);
                outcomes.0.0.fetch_add(1, Ordering::Relaxed);
            },
            |(outcomes, payload), _| {
                assert_eq!(*payload.get(), 7);
                outcomes.0.1.fetch_add(1, Ordering::Relaxed);
            },
        )
    }

    fn get(&self) -> (usize, usize) {
        (self.0.0.load(Ordering::Relaxed), self.0.1.load(Ordering::Relaxed))
    }
}

/// An executor that puts its first job in one mailbox and its second in another.
#[derive(Clone)]
struct MailboxPair(Arc<(AtomicUsize, [Mailbox; 2])>);

impl Executor for MailboxPair {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        // Relaxed: the counter only selects a mailbox.
        let index = self.0.0.fetch_add(1, Ordering::Relaxed);
        self.0.1[index].submit(job)
    }
}

/// Two threads share a completer. Each reaches the limit independently and returns to depth 0.
#[test]
fn depth_is_tracked_per_thread() {
    model("depth is tracked per thread", || {
        let overflow = MailboxPair(Arc::new((AtomicUsize::new(0), [Mailbox::new(), Mailbox::new()])));
        let outcomes = Outcomes::new();
        let completer = InlineCompleter::builder(Policy::Inline, Mailbox::new())
            .depth_limit(1)
            .overflow(overflow.clone())
            .build();
        let threads: Vec<_> = (0..2)
            .map(|_| {
                let (completer, outcomes) = (completer.clone(), outcomes.clone());
                thread::spawn(move || {
                    let (inner, nested) = (completer.clone(), outcomes.completion(1));
                    let outcome = completer.complete(move || {
                        assert_eq!(current_depth(), 1);
                        assert_eq!(inner.complete(nested).unwrap(), Completed::Queued);
                    });
                    assert_eq!((outcome.unwrap(), current_depth()), (Completed::Ran, 0));
                    assert_eq!(
                        completer.complete(|| ()).unwrap(),
                        Completed::Ran,
                        "the depth must be restored"
                    );
                })
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
        for mailbox in &overflow.0.1 {
            mailbox.take().unwrap().run();
        }
        assert_eq!((outcomes.get(), completer.counts().queued), ((2, 0), 2));
    });
}

/// The completion either runs, is returned to the caller, or is dropped by the close.
#[test]
fn completion_racing_executor_close_has_one_outcome() {
    model("completion racing executor close has one outcome", || {
        let worker = Mailbox::new();
        let completer = InlineCompleter::builder(Policy::Affine, worker.clone()).depth_limit(1).build();
        let outcomes = Outcomes::new();
        let caller = {
            let (completer, completion) = (completer.clone(), outcomes.completion(1));
            thread::spawn(move || match completer.complete(completion) {
                Ok(outcome) => {
                    assert_eq!(outcome, Completed::Queued);
                    false
                }
                Err(Rejected { value, reason }) => {
                    value.refused(reason);
                    true
                }
            })
        };
        let closer = {
            let worker = worker.clone();
            thread::spawn(move || worker.close())
        };
        let ran = worker.take().map(Job::run).is_some();
        let (returned, dropped) = (caller.join().unwrap(), closer.join().unwrap());
        assert_eq!(usize::from(ran) + usize::from(returned) + usize::from(dropped), 1);
        assert_eq!(outcomes.get(), (usize::from(ran), usize::from(returned || dropped)));
        assert_eq!(completer.counts().refused, u64::from(dropped));
    });
}

/// An overflow job that starts at the limit is requeued on the serial executor, which closes concurrently.
/// The completion has one outcome and never runs above the limit.
#[test]
fn requeue_at_the_limit_racing_executor_close() {
    model("requeue at the limit racing executor close", || {
        let (serial, overflow) = (Mailbox::new(), Mailbox::new());
        let completer = InlineCompleter::builder(Policy::Inline, serial.clone())
            .depth_limit(1)
            .overflow(overflow.clone())
            .build();
        let outcomes = Outcomes::new();
        let pool = {
            let (completer, overflow) = (completer.clone(), overflow.clone());
            thread::spawn(move || {
                let outcome = completer.complete(move || overflow.take().map_or((), Job::run));
                assert_eq!(outcome.unwrap(), Completed::Ran);
            })
        };
        let closer = {
            let serial = serial.clone();
            thread::spawn(move || serial.close())
        };
        let (inner, nested) = (completer.clone(), outcomes.completion(1));
        let outcome =
            completer.complete(move || assert_eq!(inner.complete(nested).unwrap(), Completed::Queued));
        assert_eq!(outcome.unwrap(), Completed::Ran);
        let ran = serial.take().map(Job::run).is_some();
        pool.join().unwrap();
        closer.join().unwrap();

        // If the pool thread checked before the job was queued, the job is still in the mailbox.
        let left = overflow.take().map(Job::run).is_some();
        let counts = completer.counts();
        assert_eq!((counts.queued, counts.landed_at_limit), (1, u64::from(!left)));
        let refused = !ran && !left;
        assert_eq!(outcomes.get(), (usize::from(ran || left), usize::from(refused)));
        assert_eq!(counts.refused, u64::from(refused));
    });
}

#[test]
fn completion_runs_or_is_returned_if_its_executor_keeps_a_rejected_job() {
    struct KeepsRejected(Mailbox);

    impl Executor for KeepsRejected {
        fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
            self.0.submit(job)?;
            Err(Rejected::new(Job::new(|| ()), RejectReason::Refused))
        }
    }

    impl SerialExecutor for KeepsRejected {
        fn is_current(&self) -> bool {
            false
        }
    }

    Model::new("job racing its rejection").at_every_step().check(|| {
        let (mailbox, outcomes) = (Mailbox::new(), Outcomes::new());
        let completer = InlineCompleter::affine(KeepsRejected(mailbox.clone()));
        let completion = outcomes.completion(1);
        let caller = thread::spawn(move || completer.complete(completion).is_err());
        if let Some(job) = mailbox.take() {
            job.run();
        }
        let is_returned = caller.join().unwrap();
        mailbox.close();
        assert_eq!(outcomes.get(), (usize::from(!is_returned), 0));
    });
}

#[test]
fn each_thread_drains_only_its_own_deferred_completions() {
    model("each thread drains its own deferred completions", || {
        let completer = InlineCompleter::builder_with_trampoline().depth_limit(1).build();

        let defer_one = |completer: &InlineCompleter| {
            let ran = Arc::new(AtomicU32::new(0));
            let counter = Arc::clone(&ran);
            let home = thread::current().id();
            let deferred = move || {
                assert_eq!(thread::current().id(), home);
                counter.fetch_add(1, Ordering::Relaxed);
                unwind::expected_panic("deferred");
            };

            let inner = completer.clone();
            let outermost = move || assert_eq!(inner.complete(deferred).unwrap(), Completed::Deferred);
            assert_eq!(completer.complete(outermost).unwrap(), Completed::Ran);
            assert_eq!(ran.load(Ordering::Relaxed), 1);
        };

        let shared = completer.clone();
        let other = thread::spawn(move || defer_one(&shared));
        defer_one(&completer);
        other.join().unwrap();
        assert_eq!(completer.counts().panics, 2);
    });
}

#[test]
fn concurrent_panics_are_each_counted_and_reported() {
    Model::new("two panicking completions").few_executions("the threads share two counters").check(|| {
        let reports = Arc::new(AtomicUsize::new(0));
        let sink = Arc::clone(&reports);
        let completer = InlineCompleter::builder(Policy::Inline, Mailbox::new())
            .on_panic(move |_| {
                sink.fetch_add(1, Ordering::Relaxed);
            })
            .build();
        let fail = |completer: &InlineCompleter| {
            let outcome = completer.complete(|| unwind::expected_panic("callback failed"));
            assert_eq!((outcome.unwrap(), current_depth()), (Completed::Panicked, 0));
        };
        let other = completer.clone();
        let thread = thread::spawn(move || fail(&other));
        fail(&completer);
        thread.join().unwrap();
        assert_eq!((completer.counts().panics, reports.load(Ordering::Relaxed)), (2, 2));
    });
}
