//! Completions that are deferred until the thread's outermost completion returns.

use std::cell::RefCell;
use std::thread;

use folio_completer::{
    Completed, Completion, InlineCompleter, Policy, RejectReason, current_depth, refusable, unwind,
};

use crate::support::{Fault, FaultyExecutor, Mailbox, StackGauge};

/// Returns a completer that defers every nested completion.
fn flat() -> InlineCompleter {
    InlineCompleter::builder_with_trampoline().depth_limit(1).build()
}

/// Returns a completer that defers every nested completion, and records the messages of its panics.
fn flat_with_reports(reports: &Mailbox<String>) -> InlineCompleter {
    let reports = reports.clone();
    InlineCompleter::builder_with_trampoline()
        .depth_limit(1)
        .on_panic(move |payload| reports.put(unwind::message(&*payload).to_owned()))
        .build()
}

/// Returns a completer that defers every nested completion, and calls `action` when it is dropped.
fn flat_with_destructor(action: impl Fn() + Send + Sync + 'static) -> InlineCompleter {
    let guard = OnDrop(Box::new(action));
    InlineCompleter::builder_with_trampoline()
        .depth_limit(1)
        .on_panic(move |_| {
            let _owned = &guard;
        })
        .build()
}

struct OnDrop(Box<dyn Fn() + Send + Sync>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Returns a completion that puts `event` in `log`.
fn record<T: Send + 'static>(log: &Mailbox<T>, event: T) -> impl FnOnce() + Send + use<T> {
    let log = log.clone();
    move || log.put(event)
}

fn take_all<T>(log: &Mailbox<T>) -> Vec<T> {
    std::iter::from_fn(|| log.try_take()).collect()
}

#[track_caller]
fn defer(completer: &InlineCompleter, completion: impl Completion) {
    assert_eq!(completer.complete(completion).unwrap(), Completed::Deferred);
}

/// Runs `body` as a completion. The completer catches its failed assertions, so this checks for them.
#[track_caller]
fn within_completion(body: impl FnOnce() + Send + 'static) {
    assert_eq!(flat().complete(body).unwrap(), Completed::Ran);
}

/// Starts a chain of `remaining` completions, each of which calls `visit`.
fn chain(completer: &InlineCompleter, remaining: u32, visit: impl Fn() + Send + 'static) {
    let next = completer.clone();
    let completion = move || {
        visit();
        if remaining > 1 {
            chain(&next, remaining - 1, visit);
        }
    };
    completer.complete(completion).unwrap();
}

#[test]
fn chain_restarts_at_depth_one_on_the_same_thread() {
    let completer = InlineCompleter::builder_with_trampoline().depth_limit(3).build();
    let log = Mailbox::new();

    // The second chain needs a second drain.
    for _ in 0..2 {
        let visits = log.clone();
        chain(&completer, 7, move || visits.put((current_depth(), thread::current().id())));

        let expected = [1, 2, 3, 1, 2, 3, 1].map(|depth| (depth, thread::current().id()));
        assert_eq!(take_all(&log), expected);
        assert_eq!(current_depth(), 0);
    }
    assert_eq!(completer.counts(), folio_completer::Counts::default());
}

#[test]
fn long_chain_uses_no_more_stack_than_a_short_one() {
    let [short, long] = [100, 20_000].map(|length| {
        let completer = InlineCompleter::builder_with_trampoline().depth_limit(10).build();
        let gauge = StackGauge::default();
        let marker = gauge.clone();
        chain(&completer, length, move || marker.mark());
        gauge.max_usage()
    });

    assert!(short > 0);
    assert_eq!(long, short);
}

#[test]
fn deferred_completions_wait_for_the_outermost_and_run_in_order() {
    let log = Mailbox::new();
    let events = log.clone();
    within_completion(move || {
        let nested = events.clone();
        let first = move || {
            defer(&flat(), record(&nested, "deferred by the first"));
            nested.put("first");
        };

        // The return of a completion that is not the outermost drains nothing.
        let deeper = InlineCompleter::builder_with_trampoline().depth_limit(2).build();
        assert_eq!(deeper.complete(move || defer(&flat(), first)).unwrap(), Completed::Ran);

        defer(&flat(), record(&events, "second"));
        events.put("outermost");
    });

    assert_eq!(take_all(&log), ["outermost", "first", "second", "deferred by the first"]);
}

#[test]
fn fan_out_runs_every_leaf_once() {
    const FIRST_LEAF: u32 = 1 << 10;

    fn visit(completer: &InlineCompleter, node: u32, leaves: &Mailbox<u32>) {
        if node >= FIRST_LEAF {
            leaves.put(node);
            return;
        }

        for child in [2 * node, 2 * node + 1] {
            let next = completer.clone();
            let leaves = leaves.clone();
            completer.complete(move || visit(&next, child, &leaves)).unwrap();
        }
    }

    let leaves = Mailbox::new();
    visit(&InlineCompleter::builder_with_trampoline().depth_limit(3).build(), 1, &leaves);

    let mut leaves = take_all(&leaves);
    leaves.sort_unstable();
    assert_eq!(leaves, Vec::from_iter(FIRST_LEAF..2 * FIRST_LEAF));
}

#[test]
fn completer_without_a_trampoline_drains_when_it_is_outermost() {
    for policy in [Policy::Inline, Policy::Affine] {
        let executor = FaultyExecutor::new(Fault::Refuse).current();
        let outer = InlineCompleter::builder(policy, executor.clone()).overflow(executor).build();
        let log = Mailbox::new();

        let deferred = record(&log, "deferred");
        assert_eq!(outer.complete(move || defer(&flat(), deferred)).unwrap(), Completed::Ran);
        assert_eq!(take_all(&log), ["deferred"], "{policy:?}");
    }
}

#[test]
fn queued_completion_drains_before_its_job_returns() {
    let jobs = Mailbox::new();
    let queue = jobs.clone();
    let queueing = InlineCompleter::builder_with_spawner(move |job| queue.put(job)).depth_limit(1).build();
    let log = Mailbox::new();

    let deferred = record(&log, "deferred");
    within_completion(move || {
        assert_eq!(queueing.complete(move || defer(&flat(), deferred)).unwrap(), Completed::Queued);
    });
    assert_eq!(log.try_take(), None);

    jobs.take().run();
    assert_eq!(take_all(&log), ["deferred"]);
}

#[test]
fn panic_in_the_outermost_completion_is_reported_before_the_drain() {
    let log = Mailbox::new();
    let deferred = record(&log, "deferred".to_owned());
    let outcome = flat_with_reports(&log).complete(move || {
        defer(&flat(), deferred);
        unwind::expected_panic("outermost");
    });

    assert_eq!(outcome.unwrap(), Completed::Panicked);
    assert_eq!(take_all(&log), ["outermost", "deferred"]);
    assert_eq!(current_depth(), 0);
}

#[test]
fn each_deferred_panic_is_reported_to_its_own_completer() {
    let reports = [Mailbox::new(), Mailbox::new()];
    let completers = reports.each_ref().map(flat_with_reports);

    // The second drain starts with the completer that the first ended with.
    for _ in 0..2 {
        let inner = completers.clone();
        within_completion(move || {
            for (index, message) in [(0, "a"), (0, "b"), (1, "c"), (0, "d")] {
                defer(&inner[index], move || unwind::expected_panic(message));
            }
        });

        assert_eq!(take_all(&reports[0]), ["a", "b", "d"]);
        assert_eq!(take_all(&reports[1]), ["c"]);
    }
    assert_eq!(completers.map(|completer| completer.counts().panics), [6, 2]);
}

#[test]
fn on_panic_may_complete_without_starting_a_nested_drain() {
    let log = Mailbox::new();
    let events = log.clone();
    let completer = InlineCompleter::builder_with_trampoline()
        .depth_limit(1)
        .on_panic(move |_| {
            flat().complete(record(&events, "completed by on_panic")).unwrap();
            events.put("on_panic");
        })
        .build();

    let second = record(&log, "second");
    within_completion(move || {
        defer(&completer, || unwind::expected_panic("first"));
        defer(&completer, second);
    });

    assert_eq!(take_all(&log), ["on_panic", "second", "completed by on_panic"]);
}

#[test]
fn dropped_completer_lives_until_its_deferred_completions_have_run() {
    let log = Mailbox::new();
    let events = log.clone();
    let completer = flat_with_destructor(move || events.put("dropped"));

    let completions = [record(&log, "first"), record(&log, "second")];
    within_completion(move || {
        for completion in completions {
            defer(&completer, completion);
        }
    });

    assert_eq!(take_all(&log), ["first", "second", "dropped"]);
}

#[test]
fn destructor_of_a_completer_may_complete_and_panic_in_a_drain() {
    let log = Mailbox::new();
    let completers = ["in the drain", "after the drain"].map(|event| {
        let log = log.clone();
        flat_with_destructor(move || {
            let deferred = record(&log, event);
            flat().complete(move || defer(&flat(), deferred)).unwrap();
            unwind::expected_panic("destructor");
        })
    });
    let [replaced, last] = completers;

    within_completion(move || {
        defer(&replaced, || ());

        // The first destructor adds two generations of completions. Wait for both, so that `last` ends the
        // drain.
        let final_step = move || defer(&last, || ());
        defer(&flat(), move || defer(&flat(), final_step));
    });

    assert_eq!(take_all(&log), ["in the drain", "after the drain"]);
    assert_eq!(current_depth(), 0);
}

#[test]
fn full_queue_returns_the_completion_until_an_entry_starts() {
    let completer = InlineCompleter::builder_with_trampoline().depth_limit(1).max_deferred(2).build();
    let log = Mailbox::new();

    let events = log.clone();
    within_completion(move || {
        let next = completer.clone();
        let third = record(&events, "third");
        defer(&completer, move || defer(&next, third));
        defer(&completer, record(&events, "second"));

        let surplus = refusable(events, |log| log.put("ran"), |log, _| log.put("refused"));
        let rejected = completer.complete(surplus).unwrap_err();
        assert_eq!(rejected.reason, RejectReason::Full);
        rejected.value.into_value().put("returned");
    });

    assert_eq!(take_all(&log), ["returned", "second", "third"]);
}

#[test]
fn chain_runs_to_its_end_while_a_thread_exits() {
    thread_local! {
        static EARLIER: RefCell<Option<OnDrop>> = const { RefCell::new(None) };
        static LATER: RefCell<Option<OnDrop>> = const { RefCell::new(None) };
    }

    fn run_chain(log: &Mailbox<u32>) {
        let log = log.clone();
        chain(&flat(), 3, move || log.put(current_depth()));
    }

    let log = Mailbox::new();
    let events = log.clone();
    let exiting = thread::spawn(move || {
        let guard = || {
            let events = events.clone();
            OnDrop(Box::new(move || run_chain(&events)))
        };

        // Initialize one value before the queue and one after it, to cover either destruction order.
        EARLIER.set(Some(guard()));
        run_chain(&events);
        LATER.set(Some(guard()));
    });
    exiting.join().unwrap();

    assert_eq!(take_all(&log), [1; 9]);
}
