//! Completions that are started from thread-local destructors.

use std::cell::RefCell;
use std::thread;

use folio_completer::{Completed, InlineCompleter, Policy, current_depth};

use crate::support::{Mailbox, Worker};

/// Starts a chain of completions when dropped, one level deeper than the limit.
struct CompleteOnDrop {
    completer: InlineCompleter,
    results: Mailbox<(Completed, u32)>,
}

impl Drop for CompleteOnDrop {
    fn drop(&mut self) {
        complete_nested(&self.completer, &self.results);
        self.results.put((Completed::Ran, current_depth()));
    }
}

fn complete_nested(completer: &InlineCompleter, results: &Mailbox<(Completed, u32)>) {
    let (next, log) = (completer.clone(), results.clone());
    let limit = completer.depth_limit();
    let outcome = completer.complete(move || {
        let depth = current_depth();
        // The queued completion runs on the worker, and ends the chain.
        if depth <= limit && thread::current().name() == Some("exits") {
            complete_nested(&next, &log);
        }
        log.put((Completed::Ran, depth));
    });
    results.put((outcome.unwrap(), current_depth()));
}

thread_local! {
    static AT_EXIT: RefCell<Option<CompleteOnDrop>> = const { RefCell::new(None) };
    static LATER: RefCell<Option<CompleteOnDrop>> = const { RefCell::new(None) };
}

#[test]
fn completions_work_while_a_thread_exits() {
    for policy in [Policy::Inline, Policy::Affine] {
        let (worker, worker_thread) = Worker::start();
        let builder = InlineCompleter::builder(policy, worker.clone()).depth_limit(2);
        let completer = builder.overflow(worker.clone()).build();
        let log = Mailbox::new();
        let guard = || CompleteOnDrop { completer: completer.clone(), results: log.clone() };
        let (one, other) = (guard(), guard());
        let exiting = thread::Builder::new().name("exits".to_owned()).spawn(move || {
            // Initialize one value before the depth counter and one after it, to cover either destruction
            // order.
            AT_EXIT.with_borrow_mut(|value| *value = Some(one));
            assert_eq!(current_depth(), 0);
            LATER.with_borrow_mut(|value| *value = Some(other));
        });
        exiting.unwrap().join().unwrap();
        worker.call(|| ());
        drop((worker, completer));
        worker_thread.join().unwrap();

        let mut events: Vec<_> = std::iter::from_fn(|| log.try_take()).collect();
        let queued = events.iter().filter(|(outcome, _)| *outcome == Completed::Queued).count();
        assert_eq!(queued, 2, "each destructor must queue one completion, {policy:?}: {events:?}");
        events.retain(|(_, depth)| *depth > 2);
        assert_eq!(events, [], "no completion may run above the limit");
    }
}
