//! Completions whose executor rejects them, drops them or panics.

use std::sync::atomic::{AtomicUsize, Ordering};

use folio_completer::{Completed, Completion, InlineCompleter, Job, Policy, current_depth, refusable};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Mutex, RejectReason, Rejected};

use crate::support::{Fault, FaultyExecutor, count};

/// A mock read that holds a buffer and records its outcomes.
#[derive(Clone)]
struct Read {
    buffer: Arc<[u8; 64]>,
    outcomes: Arc<Mutex<Vec<Result<(), RejectReason>>>>,
}

impl Read {
    fn new() -> Self {
        Self { buffer: Arc::new([7; 64]), outcomes: Arc::default() }
    }

    fn completion(&self) -> impl Completion {
        refusable(
            self.clone(),
            |read| read.outcomes.lock().push(Ok(())),
            |read, reason| read.outcomes.lock().push(Err(reason)),
        )
    }

    /// Asserts that `expected` was the read's only outcome, and that its buffer has been released.
    fn assert_outcome(&self, expected: Result<(), RejectReason>) {
        assert_eq!(*self.outcomes.lock(), [expected]);
        assert_eq!(Arc::strong_count(&self.buffer), 1, "the buffer is released");
    }
}

/// Completes `read`. If the completion is rejected, fails the read and returns `None`.
fn complete_read(completer: &InlineCompleter, read: &Read) -> Option<Completed> {
    match completer.complete(read.completion()) {
        Ok(outcome) => Some(outcome),
        Err(Rejected { value, reason }) => {
            value.refused(reason);
            None
        }
    }
}

#[test]
fn rejected_affine_completion_fails_once() {
    let worker = FaultyExecutor::new(Fault::Refuse);
    let (completer, read) = (InlineCompleter::affine(worker.clone()), Read::new());
    assert_eq!(complete_read(&completer, &read), None);
    read.assert_outcome(Err(RejectReason::Full));
    assert_eq!((worker.attempts(), current_depth()), (1, 0));
}

#[test]
fn completion_rejected_at_the_limit_fails_once() {
    let worker = FaultyExecutor::new(Fault::Refuse).current();
    let overflow = FaultyExecutor::new(Fault::Refuse);
    let affine = InlineCompleter::builder(Policy::Affine, worker.clone()).depth_limit(3).build();
    let inline = InlineCompleter::builder(Policy::Inline, worker.clone())
        .depth_limit(3)
        .overflow(overflow.clone())
        .build();
    for (completer, tried, other) in [(affine, &worker, &overflow), (inline, &overflow, &worker)] {
        let (before, read) = (other.attempts(), Read::new());
        complete_at_depth(&completer, 3, &read);
        read.assert_outcome(Err(RejectReason::Full));
        assert_eq!(tried.attempts(), 1, "the policy's executor must be tried once");
        assert_eq!(other.attempts(), before, "the other executor must not be tried");
        assert_eq!((completer.counts().queued, completer.counts().refused, current_depth()), (0, 0, 0));
    }
}

/// Completes `read` inside `depth` nested completions.
fn complete_at_depth(completer: &InlineCompleter, depth: u32, read: &Read) {
    if depth == 0 {
        complete_read(completer, read);
        return;
    }
    let (inner, nested) = (completer.clone(), read.clone());
    assert_eq!(
        completer.complete(move || complete_at_depth(&inner, depth - 1, &nested)).unwrap(),
        Completed::Ran
    );
}

#[test]
fn rejected_closure_is_returned_and_can_be_called() {
    let completer = InlineCompleter::affine(FaultyExecutor::new(Fault::Refuse));
    let words = vec!["kept"];
    let refused = completer.complete(move || assert_eq!(words, ["kept"])).unwrap_err();
    assert_eq!(refused.reason, RejectReason::Full);
    (refused.into_inner())();
}

#[test]
fn dropping_a_queued_closure_releases_its_captures() {
    let worker = ManualExecutor::new();
    let (completer, buffer) = (InlineCompleter::affine(worker.clone()), Arc::new(()));
    let held = Arc::clone(&buffer);
    assert_eq!(completer.complete(move || drop(held)).unwrap(), Completed::Queued);
    assert_eq!(Arc::strong_count(&buffer), 2);
    drop(worker.take_next());
    assert_eq!((Arc::strong_count(&buffer), completer.counts().refused), (1, 1));
}

#[test]
fn completion_whose_job_is_dropped_fails_once() {
    for fault in [None, Some(Fault::Drop)] {
        let queue = ManualExecutor::new();
        let completer = match fault {
            None => InlineCompleter::affine(queue.clone()),
            Some(fault) => InlineCompleter::affine(FaultyExecutor::new(fault)),
        };
        let read = Read::new();
        assert_eq!(complete_read(&completer, &read), Some(Completed::Queued));
        drop(queue.take_next());
        read.assert_outcome(Err(RejectReason::Closed));
        assert_eq!(completer.counts().refused, 1);
    }
}

/// The overflow job starts at the depth limit, and the serial executor then rejects it.
#[test]
fn completion_rejected_when_requeued_fails_once() {
    let worker = FaultyExecutor::new(Fault::Refuse);
    let overflow = FaultyExecutor::new(Fault::RunInline);
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone())
        .depth_limit(1)
        .overflow(overflow.clone())
        .build();
    let read = Read::new();
    complete_at_depth(&completer, 1, &read);
    read.assert_outcome(Err(RejectReason::Full));
    let counts = completer.counts();
    assert_eq!((counts.landed_at_limit, counts.refused), (1, 1));
    assert_eq!((overflow.attempts(), worker.attempts()), (1, 1));
}

#[test]
fn completion_fails_after_16_attempts_if_executors_run_jobs_inline() {
    let worker = FaultyExecutor::new(Fault::RunInline);
    let completer = InlineCompleter::builder(Policy::Inline, worker.clone())
        .depth_limit(2)
        .overflow(worker.clone())
        .build();
    let read = Read::new();
    complete_at_depth(&completer, 2, &read);
    read.assert_outcome(Err(RejectReason::Refused));
    assert_eq!((worker.attempts(), completer.counts().landed_at_limit), (16, 16));
    assert_eq!((completer.counts().refused, current_depth()), (1, 0));
}

#[test]
fn completion_runs_once_if_the_executor_runs_and_rejects_it() {
    let worker = FaultyExecutor::new(Fault::RunAndRefuse);
    let (completer, read) = (InlineCompleter::affine(worker), Read::new());
    assert_eq!(complete_read(&completer, &read), Some(Completed::Queued));
    read.assert_outcome(Ok(()));
}

#[test]
fn completion_fails_once_if_its_executor_panics() {
    let (completer, read) = (InlineCompleter::affine(FaultyExecutor::new(Fault::Panic)), Read::new());
    let caught = folio_sync::unwind::catch(|| complete_read(&completer, &read));
    assert_eq!(folio_sync::unwind::message(&*caught.unwrap_err()), "the executor broke");
    read.assert_outcome(Err(RejectReason::Closed));

    // A panic during the requeue has no caller to propagate to, so it is counted instead.
    let completer = InlineCompleter::builder(Policy::Inline, FaultyExecutor::new(Fault::Panic))
        .depth_limit(1)
        .overflow(FaultyExecutor::new(Fault::RunInline))
        .build();
    let read = Read::new();
    complete_at_depth(&completer, 1, &read);
    read.assert_outcome(Err(RejectReason::Closed));
    assert_eq!((completer.counts().panics, completer.counts().refused, current_depth()), (1, 1, 0));
}

/// `refused` is not called, whether the completion ran inline or was queued.
#[test]
fn panicking_completion_counts_as_delivered() {
    let worker = ManualExecutor::new();
    let panics = Arc::new(AtomicUsize::new(0));
    for policy in [Policy::Inline, Policy::Affine] {
        let reported = Arc::clone(&panics);
        let completer =
            InlineCompleter::builder(policy, worker.clone()).on_panic(move |_| count(&reported)).build();
        let (buffer, refused) = (Arc::new(()), Arc::new(AtomicUsize::new(0)));
        let (held, failed) = (Arc::clone(&buffer), Arc::clone(&refused));
        let read = refusable(held, |_held| panic!("on purpose"), move |_held, _| count(&failed));
        let outcome = completer.complete(read).unwrap();
        let expected = if policy == Policy::Inline { Completed::Panicked } else { Completed::Queued };
        assert_eq!((outcome, worker.run_all()), (expected, usize::from(policy == Policy::Affine)));
        assert_eq!((Arc::strong_count(&buffer), refused.load(Ordering::Relaxed)), (1, 0));
        assert_eq!((completer.counts().panics, completer.counts().refused), (1, 0));
    }
    assert_eq!(panics.load(Ordering::Relaxed), 2);
}

/// A panic payload whose destructor panics, unless the thread is already unwinding.
struct PanicOnDrop;

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // The payload is zero-sized, so forgetting it leaks no memory.
            std::panic::panic_any(Self);
        }
    }
}

#[test]
fn panics_in_refused_and_on_panic_are_contained() {
    let worker = ManualExecutor::new();
    let completer = InlineCompleter::builder(Policy::Affine, worker.clone())
        .on_panic(|_| std::panic::panic_any(PanicOnDrop))
        .build();
    completer.complete(refusable((), |()| (), |(), _| panic!("on purpose"))).unwrap();
    drop(worker.take_next());
    assert_eq!((completer.counts().refused, completer.counts().panics), (1, 1));
}

#[test]
fn refusable_exposes_its_value() {
    let read = refusable(7, |_| (), |_, _| ());
    assert_eq!(format!("{read:?}"), "Refusable { value: 7, .. }");
    assert_eq!(read.into_value(), 7);
}

#[test]
fn completion_fails_once_if_the_spawner_drops_or_inlines_its_job() {
    for (spawn, reason) in [(drop as fn(Job), RejectReason::Closed), (Job::run, RejectReason::Refused)] {
        let completer = InlineCompleter::builder_with_spawner(spawn).depth_limit(1).build();
        let read = Read::new();
        let (inner, nested) = (completer.clone(), read.clone());
        let outer =
            completer.complete(move || assert_eq!(complete_read(&inner, &nested), Some(Completed::Queued)));
        assert_eq!(outer.unwrap(), Completed::Ran);
        read.assert_outcome(Err(reason));
    }
}
