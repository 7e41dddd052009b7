//! Models of `folio-sync`'s loom backend and test utilities. They check the guarantees that other crates'
//! models rely on, and that deliberate faults are detected.
#![cfg(loom)]
#![allow(
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "counters that span executions must be `std` types, and a failed unwrap fails the model"
)]

use std::cell::Cell;
use std::mem::ManuallyDrop;

use folio_sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering, fence};
use folio_sync::cell::UnsafeCell;
use folio_sync::test_util::{
    ManualClock, ManualExecutor, ManualTimers, Model, Tracked, model, spurious_every,
};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Job, Mutex, SerialExecutor, SharedJob, arc_dyn, hint, thread, unwind};

/// Asserts that `faulty` panics with a message that contains `expected`.
fn assert_reported(expected: &str, faulty: impl FnOnce()) {
    let Err(payload) = unwind::catch(faulty) else {
        panic!("expected a failure containing {expected:?}, but there was none")
    };
    let report = unwind::message(&*payload);
    assert!(report.contains(expected), "expected a failure containing {expected:?}, got: {report}");
}

/// A spin lock built on a weak compare-and-set.
struct SpinLock {
    held: AtomicBool,
    payload: UnsafeCell<Tracked<usize>>,
}

// SAFETY: only the thread that holds the lock accesses the payload.
unsafe impl Sync for SpinLock {}

impl SpinLock {
    fn new() -> Self {
        Self { held: AtomicBool::new(false), payload: UnsafeCell::new(Tracked::new(0)) }
    }

    /// Increments the payload while holding the lock.
    fn count(&self) {
        // Acquire: sees the payload that the last holder left; pairs with the Release below.
        while self.held.compare_exchange_weak(false, true, Ordering::Acquire, Ordering::Relaxed).is_err() {
            hint::spin_loop();
        }
        let old = self.payload.with_mut(|payload| {
            // SAFETY: this thread holds the lock.
            let payload = unsafe { &mut *payload };
            let next = Tracked::new(*payload.get() + 1);
            std::mem::replace(payload, next)
        });
        drop(old);
        // Release: publishes the payload; pairs with the Acquire above.
        self.held.store(false, Ordering::Release);
    }
}

#[test]
fn spin_lock_protects_its_payload() {
    model("spin lock", || {
        let _spurious = spurious_every(3);
        let lock = Arc::new(SpinLock::new());
        let threads = [(); 2].map(|()| {
            let lock = Arc::clone(&lock);
            thread::spawn(move || lock.count())
        });
        for thread in threads {
            thread.join().unwrap();
        }
        let count = lock.payload.with(|payload| {
            // SAFETY: both threads have ended, and joining them synchronised with this one.
            *unsafe { &*payload }.get()
        });
        assert_eq!(count, 2);
    });
}

/// Passes three payloads to another thread by pointer, with `publish` for the stores and `read` for the
/// loads.
fn publish_with_orderings(publish: Ordering, read: Ordering) {
    publish_with(move |slot, payload| slot.store(payload, publish), move |slot| slot.load(read));
}

type Slot = AtomicPtr<Tracked<usize>>;

fn publish_with(
    publish: impl Fn(&Slot, *mut Tracked<usize>),
    read: impl Fn(&Slot) -> *mut Tracked<usize> + Send + 'static,
) {
    let slots = Arc::new([(); 3].map(|()| Slot::default()));
    let other = Arc::clone(&slots);
    let reader = thread::spawn(move || {
        for (number, slot) in other.iter().enumerate() {
            let payload = read(slot);
            if !payload.is_null() {
                // SAFETY: the payload lives until both threads have ended.
                assert_eq!(*unsafe { &*payload }.get(), number);
            }
        }
    });
    let payloads = [0, 1, 2].map(|number| Box::into_raw(Box::new(Tracked::new(number))));
    for (slot, payload) in slots.iter().zip(payloads) {
        publish(slot, payload);
    }
    reader.join().unwrap();
    for payload in payloads {
        // SAFETY: the reader has been joined, so no other thread can access the payload.
        drop(unsafe { Box::from_raw(payload) });
    }
}

#[test]
fn release_and_acquire_synchronize_a_payload() {
    model("publication", || publish_with_orderings(Ordering::Release, Ordering::Acquire));
}

#[test]
fn missing_release_is_detected() {
    assert_reported("Causality violation", || {
        model("publication, relaxed store", || publish_with_orderings(Ordering::Relaxed, Ordering::Acquire));
    });
}

#[test]
fn missing_acquire_is_detected() {
    assert_reported("Causality violation", || {
        model("publication, relaxed load", || publish_with_orderings(Ordering::Release, Ordering::Relaxed));
    });
}

#[test]
fn fences_synchronize_relaxed_accesses() {
    model("publication by fences", || {
        publish_with(
            |slot, payload| {
                // Release: publishes the payload; pairs with the fence after the load.
                fence(Ordering::Release);
                slot.store(payload, Ordering::Relaxed);
            },
            |slot| {
                let payload = slot.load(Ordering::Relaxed);
                // Acquire: pairs with the fence before the store.
                fence(Ordering::Acquire);
                payload
            },
        );
    });
}

#[test]
fn failed_weak_compare_and_set_uses_its_failure_ordering() {
    // The second compare-and-set of an execution fails by injection. The others fail if the slot holds a
    // payload.
    model("failure ordering", || {
        let _spurious = spurious_every(2);
        publish_with(
            |slot, payload| slot.store(payload, Ordering::Release),
            |slot| {
                let null = std::ptr::null_mut();
                slot.compare_exchange_weak(null, null, Ordering::Relaxed, Ordering::Acquire)
                    .unwrap_or_else(|payload| payload)
            },
        );
    });
}

#[test]
fn successful_weak_compare_and_set_uses_its_success_ordering() {
    model("success ordering", || {
        publish_with(
            |slot, payload| {
                let null = std::ptr::null_mut();
                slot.compare_exchange_weak(null, payload, Ordering::Release, Ordering::Relaxed).unwrap();
            },
            |slot| slot.load(Ordering::Acquire),
        );
    });
}

/// Runs a single-threaded model, which has one execution.
fn single_threaded(name: &'static str, body: impl Fn() + Send + Sync + 'static) {
    Model::new(name).few_executions("one thread has one schedule").check(body);
}

#[test]
fn leaked_tracked_value_is_detected() {
    assert_reported("Allocation leaked", || {
        single_threaded("leak", || std::mem::forget(Tracked::new(7)));
    });
}

#[test]
fn double_drop_of_a_tracked_value_is_detected() {
    assert_reported("tracked value dropped twice", || {
        single_threaded("double drop", || {
            let mut value = ManuallyDrop::new(Tracked::new(7));
            // SAFETY: the double drop is the deliberate fault under test. The value owns no memory, so
            // nothing is freed twice.
            unsafe { ManuallyDrop::drop(&mut value) };
            // SAFETY: as above.
            unsafe { ManuallyDrop::drop(&mut value) };
        });
    });
}

#[test]
fn use_after_drop_of_a_tracked_value_is_detected() {
    assert_reported("tracked value used after its drop", || {
        single_threaded("use after drop", || {
            let mut value = ManuallyDrop::new(Tracked::new(7));
            // SAFETY: the value is dropped once, and its memory stays allocated.
            unsafe { ManuallyDrop::drop(&mut value) };
            let _number = value.get();
        });
    });
}

#[test]
fn drop_racing_a_read_of_a_tracked_value_is_detected() {
    assert_reported("Causality violation", || {
        Model::new("drop against read").few_executions("the first execution fails").check(|| {
            let value = Arc::new(Shared(UnsafeCell::new(ManuallyDrop::new(Tracked::new(7)))));
            let other = Arc::clone(&value);
            let dropping = thread::spawn(move || {
                let value = other.0.with(<*const _>::cast_mut);
                // SAFETY: the race is the deliberate fault under test. The value's memory stays allocated.
                let value = unsafe { &mut *value };
                // SAFETY: it is dropped once.
                unsafe { ManuallyDrop::drop(value) };
            });
            let value = value.0.with(|value| value);
            // SAFETY: this is the other side of the deliberate race.
            let _number = unsafe { &*value }.get();
            dropping.join().unwrap();
        });
    });
}

/// Shares a cell between threads, as the structures under test do.
struct Shared<T>(UnsafeCell<T>);

// SAFETY: loom checks every access to the cell.
unsafe impl<T> Sync for Shared<T> {}

#[test]
fn model_with_too_few_executions_fails() {
    assert_reported("fewer than 20 need a reason", || {
        model("empty", || ());
    });
}

#[test]
fn few_executions_allows_a_small_model() {
    single_threaded("empty with few executions allowed", || ());
}

/// Also run as a child process by `capped_search_or_low_bound_fails_the_model`.
#[test]
fn model_for_the_cap_test() {
    model("publication", || publish_with_orderings(Ordering::Release, Ordering::Acquire));
}

#[test]
fn capped_search_or_low_bound_fails_the_model() {
    let run = |name: &str, value: &str| {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "model_for_the_cap_test", "--nocapture"])
            .env(name, value)
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for cap in ["LOOM_MAX_DURATION", "LOOM_MAX_PERMUTATIONS", "LOOM_CHECKPOINT_FILE"] {
        let (passed, errors) = run(cap, "1000000");
        assert!(!passed && errors.contains("a capped model proves nothing"), "{cap}: {errors}");
    }
    let (passed, errors) = run("FOLIO_LOOM_BOUND", "2");
    assert!(!passed && errors.contains("real faults stay hidden"), "{errors}");
    let (passed, errors) = run("FOLIO_LOOM_BOUND", "4");
    assert!(passed, "{errors}");
}

#[test]
fn spurious_every_fails_each_kth_weak_compare_and_set() {
    single_threaded("injection", || {
        let word = AtomicUsize::new(0);
        let attempt = || word.compare_exchange_weak(0, 0, Ordering::AcqRel, Ordering::Acquire);
        let spurious = spurious_every(3);
        let failed: Vec<_> = (0..7).map(|_| attempt().is_err()).collect();
        assert_eq!(failed, [false, false, true, false, false, true, false]);
        assert_eq!(
            word.compare_exchange(0, 0, Ordering::AcqRel, Ordering::Acquire),
            Ok(0),
            "a strong compare-and-set never fails spuriously"
        );
        assert!(attempt().is_ok());
        assert_eq!(attempt(), Err(0), "a failure must return the current value");
        drop(spurious);
        assert!((0..9).all(|_| attempt().is_ok()), "dropping the guard must end the injection");
        let _every_second = spurious_every(2);
        assert!(attempt().is_ok(), "a new guard must restart the count");
        assert_eq!(word.try_update(Ordering::Relaxed, Ordering::Relaxed, |value| Some(value + 1)), Ok(0));
        assert_eq!(word.load(Ordering::Relaxed), 1, "`try_update` must retry");
        assert_eq!(word.try_update(Ordering::Relaxed, Ordering::Relaxed, |_| None), Err(1));
    });
}

#[test]
fn spurious_failures_are_injected_in_every_execution() {
    // These are `std` counters, so they accumulate across executions.
    let failures = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let executions = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let (failed, executed) = (std::sync::Arc::clone(&failures), std::sync::Arc::clone(&executions));
    model("injection in each execution", move || {
        let _spurious = spurious_every(2);
        executed.fetch_add(1, Ordering::Relaxed);
        let word = Arc::new(AtomicUsize::new(0));
        let other = Arc::clone(&word);
        let add = |word: &AtomicUsize| {
            for _ in 0..3 {
                word.fetch_add(1, Ordering::AcqRel);
            }
        };
        let thread = thread::spawn(move || add(&other));
        add(&word);
        thread.join().unwrap();
        for _ in 0..4 {
            if word.compare_exchange_weak(6, 6, Ordering::AcqRel, Ordering::Acquire).is_err() {
                failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    assert_eq!(failures.load(Ordering::Relaxed), 2 * executions.load(Ordering::Relaxed));
}

#[test]
fn mutex_provides_mutual_exclusion_and_publishes_its_value() {
    model("mutex", || {
        let shared = Arc::new(Mutex::new(Tracked::new(0)));
        let count = |shared: &Mutex<Tracked<usize>>| {
            let mut payload = shared.lock();
            let next = Tracked::new(*payload.get() + 1);
            *payload = next;
        };
        let threads = [(); 2].map(|()| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                count(&shared);
                count(&shared);
            })
        });
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(*shared.lock().get(), 4);
    });
}

folio_sync::thread_local! {
    static NUMBER: Cell<u32> = Cell::new(7);
}

#[test]
fn thread_local_has_one_value_per_model_thread() {
    model("thread-local", || {
        let step = Arc::new(AtomicUsize::new(0));
        let threads = [1, 2].map(|number| {
            let step = Arc::clone(&step);
            thread::spawn(move || {
                assert_eq!(NUMBER.with(Cell::get), 7);
                step.fetch_add(1, Ordering::AcqRel);
                NUMBER.with(|own| own.set(number));
                step.fetch_add(1, Ordering::AcqRel);
                assert_eq!(NUMBER.with(Cell::get), number);
            })
        });
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(NUMBER.with(Cell::get), 7);
    });
}

#[test]
fn unparked_thread_sees_earlier_writes() {
    model("park", || {
        let ready = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
        let payloads = Arc::new([0, 0].map(|number| Shared(UnsafeCell::new(Tracked::new(number)))));
        let waiter = thread::current();
        let threads = [0, 1].map(|which| {
            let (ready, payloads, waiter) = (Arc::clone(&ready), Arc::clone(&payloads), waiter.clone());
            let publish = move || {
                let old = payloads[which].0.with_mut(|payload| {
                    // SAFETY: the payload is read only after the flag.
                    std::mem::replace(unsafe { &mut *payload }, Tracked::new(7))
                });
                drop(old);
                // Release: publishes the payload; pairs with the Acquire of the waiter.
                ready[which].store(true, Ordering::Release);
                waiter.unpark();
            };
            thread::Builder::new().name("publisher".into()).spawn(publish).unwrap()
        });
        for (ready, payload) in ready.iter().zip(payloads.iter()) {
            // Acquire: sees the payload; pairs with the Release of its publisher.
            while !ready.load(Ordering::Acquire) {
                thread::park();
            }
            payload.0.with(|payload| {
                // SAFETY: the payload is not written after the flag.
                assert_eq!(*unsafe { &*payload }.get(), 7);
            });
        }
        for thread in threads {
            assert_eq!(thread.thread().name(), Some("publisher"));
            thread.join().unwrap();
        }
    });
}

/// Submits `job` once. Returns 1 if it was accepted, and 0 otherwise.
fn submit(executor: &ManualExecutor, job: &Arc<dyn SharedJob>) -> usize {
    match executor.submit(Job::shared(Arc::clone(job))) {
        Ok(()) => 1,
        Err(rejected) => {
            rejected.into_inner().forget();
            0
        }
    }
}

#[test]
fn each_submission_of_a_shared_job_is_run_or_abandoned_once() {
    model("shared job", || {
        let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        let job = {
            let counts = Arc::clone(&counts);
            arc_dyn!(CountingJob(counts, Tracked::new(())) => dyn SharedJob)
        };
        let executor = ManualExecutor::bounded(1);
        let thread = {
            let (executor, job) = (executor.clone(), Arc::clone(&job));
            thread::spawn(move || submit(&executor, &job))
        };
        let mine = submit(&executor, &job);
        executor.run_next();
        let mine = mine + submit(&executor, &job);
        drop(job);
        let accepted = thread.join().unwrap() + mine;
        drop(executor);
        let [ran, abandoned] = [0, 1].map(|which| counts[which].load(Ordering::Relaxed));
        assert!(
            ran >= 1 && ran + abandoned == accepted,
            "{ran} ran and {abandoned} were abandoned of {accepted}"
        );
    });
}

/// Counts how often it ran and how often it was abandoned.
struct CountingJob(Arc<[AtomicUsize; 2]>, Tracked<()>);

impl SharedJob for CountingJob {
    fn run(&self, _this: &Arc<dyn SharedJob>) {
        let () = self.1.get();
        self.0[0].fetch_add(1, Ordering::Relaxed);
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        let () = self.1.get();
        self.0[1].fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn is_current_distinguishes_model_threads() {
    model("is_current", || {
        let executor = ManualExecutor::new();
        let order = Arc::new(AtomicUsize::new(0));
        let inside = {
            let (executor, order) = (executor.clone(), Arc::clone(&order));
            Job::new(move || {
                order.fetch_add(1, Ordering::AcqRel);
                assert!(executor.is_current());
            })
        };
        executor.submit(inside).unwrap();
        let outside = {
            let (executor, order) = (executor.clone(), Arc::clone(&order));
            thread::spawn(move || {
                order.fetch_add(1, Ordering::AcqRel);
                assert!(!executor.is_current());
                order.fetch_add(1, Ordering::AcqRel);
            })
        };
        assert!(executor.run_next());
        outside.join().unwrap();
    });
}

#[test]
fn timer_is_either_fired_or_cancelled() {
    model("timer racing its cancellation", || {
        let clock = ManualClock::new();
        let timers = ManualTimers::new(&clock);
        let delay = std::time::Duration::from_secs(1);
        let fired = Arc::new(AtomicUsize::new(0));
        let timer = {
            let (fired, payload) = (Arc::clone(&fired), Tracked::new(1));
            timers
                .once(
                    delay,
                    Job::new(move || {
                        fired.fetch_add(*payload.get(), Ordering::Relaxed);
                    }),
                )
                .unwrap()
        };
        let cancelling = {
            let timers = timers.clone();
            thread::spawn(move || timers.cancel(timer).is_some())
        };
        assert_eq!(timers.advance(delay), fired.load(Ordering::Relaxed));
        assert_eq!(clock.now().as_nanos(), 1_000_000_000);
        let cancelled = cancelling.join().unwrap();
        assert_eq!(fired.load(Ordering::Relaxed) + usize::from(cancelled), 1);
    });
}

#[test]
fn counter_loses_no_concurrent_addition() {
    Model::new("two additions to a counter").few_executions("one operation per thread").check(|| {
        let counter = Arc::new(folio_sync::Counter::default());
        counter.set(4);
        let other = Arc::clone(&counter);
        let adder = thread::spawn(move || other.add(1));
        counter.add(2);
        adder.join().unwrap();
        assert_eq!(counter.get(), 7);
    });
}

/// Calls a closure through `unwind::contained` when dropped.
struct ContainedOnDrop(fn());

impl Drop for ContainedOnDrop {
    fn drop(&mut self) {
        unwind::contained(self.0);
    }
}

#[test]
fn every_unwind_helper_fails_the_model_on_an_unexpected_panic() {
    struct PanicOnDrop;
    impl Drop for PanicOnDrop {
        fn drop(&mut self) {
            panic!("a real fault");
        }
    }
    let helpers: [fn(); 6] = [
        || drop(unwind::catch(|| drop(PanicOnDrop))),
        || unwind::contained(|| drop(PanicOnDrop)),
        || unwind::discard(Box::new(PanicOnDrop)),
        || unwind::for_each_contained([PanicOnDrop], drop),
        || unwind::drop_all([PanicOnDrop, PanicOnDrop]),
        || unwind::clear(&mut vec![PanicOnDrop, PanicOnDrop]),
    ];
    for helper in helpers {
        assert_reported("a real fault", || loom::model(helper));
    }
}

#[test]
fn expected_panic_does_not_excuse_another_panic() {
    loom::model(|| unwind::contained(|| unwind::expected_panic("disk full")));
    assert_reported("disk full", || {
        loom::model(|| {
            unwind::contained(|| unwind::expected_panic("disk full"));
            unwind::contained(|| panic!("disk full"));
        });
    });
}

#[test]
fn allow_panic_allows_only_the_named_message() {
    loom::model(|| unwind::contained(|| unwind::allow_panic("full", || panic!("disk full"))));
    assert_reported("a real fault", || {
        loom::model(|| unwind::contained(|| unwind::allow_panic("full", || panic!("a real fault"))));
    });
    assert_reported("`text` is empty", || unwind::allow_panic("", || ()));
}

#[test]
fn unexpected_panic_during_unwinding_fails_the_model_without_aborting() {
    // The suspended thread never finishes unwinding, so its OS thread counts as panicking from then on.
    #[allow(clippy::disallowed_methods, reason = "the thread runs a model and is not part of one")]
    let runner = std::thread::spawn(|| {
        loom::model(|| {
            unwind::contained(|| {
                let _guard = ContainedOnDrop(|| panic!("a real fault"));
                unwind::expected_panic("disk full");
            });
        });
    });
    assert!(unwind::message(&*runner.join().unwrap_err()).contains("a real fault"));
}

#[test]
fn unexpected_panic_fails_a_model_that_is_at_the_thread_limit() {
    assert_reported("a real fault", || {
        loom::model(|| {
            for _ in 1..loom::MAX_THREADS {
                thread::spawn(|| ()).join().unwrap();
            }
            unwind::contained(|| unwind::contained(|| panic!("a real fault")));
        });
    });
}

#[test]
fn unexpected_panic_fails_the_model_after_its_main_thread_has_returned() {
    assert_reported("a real fault", || {
        loom::model(|| drop(thread::spawn(|| drop(ContainedOnDrop(|| panic!("a real fault"))))));
    });
}

#[test]
fn deadlock_in_a_contained_call_fails_the_model() {
    assert_reported("deadlock", || loom::model(|| unwind::contained(loom::thread::park)));
}
