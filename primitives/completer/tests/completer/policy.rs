//! Where completions run and are queued under `Policy::Inline` and `Policy::Affine`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use folio_completer::{Completed, InlineCompleter, Policy, current_depth};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Executor, Job, Mutex};

use crate::support::{Fault, FaultyExecutor, Mailbox, Worker, count};

#[test]
fn inline_completion_runs_before_complete_returns() {
    let completer = InlineCompleter::inline(ManualExecutor::new());
    let pending = Arc::new(Mutex::new(false));
    let caller = thread::current().id();

    *pending.lock() = true;
    let (again, seen) = (completer.clone(), Arc::clone(&pending));
    let outcome = completer.complete(move || {
        assert_eq!(thread::current().id(), caller);
        assert!(std::mem::take(&mut *seen.lock()), "the flag was set before `complete`");
        // The completer holds no lock, so a completion can call it again.
        assert_eq!(again.complete(|| ()).unwrap(), Completed::Ran);
    });
    assert_eq!(outcome.unwrap(), Completed::Ran);
    assert!(!*pending.lock(), "the completion must have run");
}

#[test]
fn affine_completion_runs_inline_only_on_its_worker() {
    let (worker, thread) = Worker::start();
    let completer = InlineCompleter::affine(worker.clone());
    let ran_on = Mailbox::new();
    let from_outside = ran_on.clone();
    let outcome = completer.complete(move || from_outside.put(thread::current().id()));
    assert_eq!(outcome.unwrap(), Completed::Queued);
    assert_eq!(ran_on.take(), worker.id());

    let (inside, from_inside) = (completer.clone(), ran_on.clone());
    let (outcome, depth) = worker.call(move || {
        let outcome = inside.complete(move || from_inside.put(thread::current().id())).unwrap();
        (outcome, current_depth())
    });
    assert_eq!((outcome, depth), (Completed::Ran, 0));
    assert_eq!(ran_on.try_take(), Some(worker.id()));
    assert_eq!(completer.counts().queued, 1);

    drop((worker, completer));
    thread.join().unwrap();
}

#[test]
fn affine_overflow_is_queued_on_the_worker() {
    let worker = ManualExecutor::new();
    let overflow = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Affine, worker.clone())
        .depth_limit(10)
        .overflow(overflow.clone())
        .build();
    let ran = Arc::new(AtomicUsize::new(0));
    nest(&completer, &ran, 25);
    assert_eq!(
        (ran.load(Ordering::Relaxed), worker.queued()),
        (0, 1),
        "a completion from another thread must be queued"
    );
    assert!(worker.run_next());
    assert_eq!((ran.load(Ordering::Relaxed), worker.queued()), (10, 1));
    assert_eq!(worker.run_all(), 2);
    assert_eq!((ran.load(Ordering::Relaxed), overflow.submissions()), (25, 0));
    assert_eq!(worker.handovers(), 1, "only the first job comes from another thread");
}

fn nest(completer: &InlineCompleter, ran: &Arc<AtomicUsize>, left: usize) {
    if left > 0 {
        let (next, count) = (completer.clone(), Arc::clone(ran));
        completer
            .complete(move || {
                count.fetch_add(1, Ordering::Relaxed);
                nest(&next, &count, left - 1);
            })
            .unwrap();
    }
}

#[test]
fn full_worker_accepts_overflow_from_its_own_job() {
    let worker = ManualExecutor::bounded(1);
    let completer = InlineCompleter::builder(Policy::Affine, worker.clone()).depth_limit(1).build();
    let (inner, full) = (completer.clone(), worker.clone());
    let job = completer.complete(move || {
        full.submit(Job::new(|| ())).unwrap();
        assert!(full.submit(Job::new(|| ())).is_err(), "the worker must be full");
        assert_eq!(inner.complete(|| ()).unwrap(), Completed::Queued);
    });
    assert_eq!(job.unwrap(), Completed::Queued);
    assert_eq!((worker.run_all(), completer.counts().panics), (3, 0));
}

#[test]
fn inline_overflow_does_not_wait_for_a_busy_worker() {
    let worker = ManualExecutor::new();
    worker.submit(Job::new(|| panic!("the worker stays busy"))).unwrap();
    let overflow = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone())
        .depth_limit(2)
        .overflow(overflow.clone())
        .build();
    let ran = Arc::new(AtomicUsize::new(0));
    nest(&completer, &ran, 9);
    assert_eq!(overflow.run_all(), 4);
    assert_eq!(
        (ran.load(Ordering::Relaxed), worker.submissions(), completer.counts().landed_at_limit),
        (9, 1, 0)
    );
}

#[test]
fn overflow_job_that_starts_at_the_limit_moves_to_the_serial_executor() {
    let worker = ManualExecutor::new();
    let overflow = FaultyExecutor::new(Fault::RunInline);
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone())
        .depth_limit(1)
        .overflow(overflow.clone())
        .build();
    let ran = Arc::new(AtomicUsize::new(0));
    nest(&completer, &ran, 2);
    assert_eq!((ran.load(Ordering::Relaxed), worker.queued(), overflow.attempts()), (1, 1, 1));
    let counts = completer.counts();
    assert_eq!((counts.queued, counts.landed_at_limit, counts.refused), (1, 1, 0));
    assert_eq!(worker.run_all(), 1);
    assert_eq!(ran.load(Ordering::Relaxed), 2);
}

#[test]
fn policy_and_limit_are_captured_when_built() {
    struct Settings {
        inline: bool,
        limit: u32,
    }
    let build = |settings: &Settings, worker: &ManualExecutor| {
        let policy = if settings.inline { Policy::Inline } else { Policy::Affine };
        InlineCompleter::builder(policy, worker.clone())
            .depth_limit(settings.limit)
            .overflow(ManualExecutor::new())
            .build()
    };
    let mut settings = Settings { inline: false, limit: 4 };
    let worker = ManualExecutor::new();
    let before = build(&settings, &worker);
    settings = Settings { inline: true, limit: 7 };
    let after = build(&settings, &worker);

    assert_eq!((before.policy(), before.depth_limit()), (Policy::Affine, 4));
    assert_eq!((after.policy(), after.depth_limit()), (Policy::Inline, 7));
    assert_eq!(before.complete(|| ()).unwrap(), Completed::Queued);
    assert_eq!(after.complete(|| ()).unwrap(), Completed::Ran);
    assert_eq!(before.complete(|| ()).unwrap(), Completed::Queued);
    assert_eq!(worker.queued(), 2);
    assert_eq!(worker.run_all(), 2);
}

/// Starts a completion when dropped.
struct CompleteOnDrop(InlineCompleter, Arc<AtomicUsize>);

impl Drop for CompleteOnDrop {
    fn drop(&mut self) {
        let ended = Arc::clone(&self.1);
        self.0.complete(move || count(&ended)).unwrap();
    }
}

/// The completer holds no lock while it runs or drops a queued completion.
#[test]
fn queued_completion_and_its_destructor_can_start_completions() {
    let worker = ManualExecutor::new();
    let completer = InlineCompleter::affine(worker.clone());
    let (again, ended) = (completer.clone(), Arc::new(AtomicUsize::new(0)));
    let (run, dropped) = (Arc::clone(&ended), CompleteOnDrop(completer.clone(), Arc::clone(&ended)));
    completer
        .complete(move || {
            let _dropped = dropped;
            again.complete(move || count(&run)).unwrap();
        })
        .unwrap();
    assert_eq!(worker.run_all(), 1);
    assert_eq!(ended.load(Ordering::Relaxed), 2);
}

#[test]
fn debug_output_shows_the_settings() {
    let builder = InlineCompleter::builder(Policy::Affine, ManualExecutor::new()).depth_limit(3);
    assert_eq!(format!("{builder:?}"), "Builder { policy: Affine, limit: Some(3), .. }");
    let completer = builder.build();
    assert_eq!(
        format!("{completer:?}"),
        "InlineCompleter { policy: Affine, limit: 3, overflow: Serial, .. }"
    );
}
