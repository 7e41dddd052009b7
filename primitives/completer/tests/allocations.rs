//! Checks that an inline completion allocates nothing, and what overflow allocates. This is a separate
//! binary, because it counts the allocations of all threads.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

#[cfg(not(any(loom, shuttle)))]
fn main() {
    counted::run();
}

/// The counting allocator is not available under loom or shuttle.
#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
mod counted {
    use std::sync::atomic::{AtomicU64, Ordering};

    use folio_completer::{Completed, InlineCompleter, Policy, refusable};
    use folio_sync::test_util::alloc::{Counting, Counts};
    use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, SerialExecutor};

    #[global_allocator]
    static ALLOCATOR: Counting = Counting::system();

    /// An executor that rejects every job, and whose `is_current` always returns `true`.
    struct AlwaysCurrent;

    impl Executor for AlwaysCurrent {
        fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
            Err(Rejected::new(job, RejectReason::Refused))
        }
    }

    impl SerialExecutor for AlwaysCurrent {
        fn is_current(&self) -> bool {
            true
        }
    }

    /// Runs `left` nested completions, and asserts that each runs inline.
    fn nest(completer: &InlineCompleter, ran: &Arc<AtomicU64>, left: u32) {
        let (next, count, payload) = (completer.clone(), Arc::clone(ran), [7_u8; 200]);
        let outcome = completer.complete(move || {
            count.fetch_add(u64::from(payload[0] == 7), Ordering::Relaxed);
            if left > 1 {
                nest(&next, &count, left - 1);
            }
        });
        assert_eq!(outcome.unwrap(), Completed::Ran);
    }

    fn count_allocations(work: impl FnOnce()) -> Counts {
        let before = Counts::now();
        work();
        Counts::now() - before
    }

    /// Starts a chain of `left` completions.
    fn chain(completer: &InlineCompleter, left: u64) {
        let next = completer.clone();
        let completion = move || {
            if left > 1 {
                chain(&next, left - 1);
            }
        };
        completer.complete(completion).unwrap();
    }

    /// Checks that a trampoline allocates one box for each overflow and one queue, and frees them all.
    fn check_trampoline() {
        let completer = InlineCompleter::builder_with_trampoline().depth_limit(10).build();
        assert_eq!(count_allocations(|| chain(&completer, 10)), Counts::default());

        for overflows in [1, 1_000] {
            let counts = count_allocations(|| chain(&completer, 10 * overflows + 1));
            assert_eq!((counts.allocations, counts.frees), (overflows + 1, overflows + 1));
        }
    }

    pub(super) fn run() {
        const ROUNDS: u64 = 1_000;

        check_trampoline();

        for policy in [Policy::Inline, Policy::Affine] {
            let completer = InlineCompleter::builder(policy, AlwaysCurrent)
                .depth_limit(10)
                .overflow(AlwaysCurrent)
                .build();
            let ran = Arc::new(AtomicU64::new(0));
            nest(&completer, &ran, 10);

            let counts = count_allocations(|| {
                for _ in 0..ROUNDS {
                    nest(&completer, &ran, 10);
                    let completion = refusable(Arc::clone(&ran), drop, |_, _| ());
                    assert_eq!(completer.complete(completion).unwrap(), Completed::Ran);
                }
            });
            assert_eq!(counts, Counts::default(), "{policy:?} allocated");
            assert_eq!(ran.load(Ordering::Relaxed), 10 * (ROUNDS + 1));
        }

        let counts = count_allocations(|| drop(std::hint::black_box(Box::new(7_u64))));
        assert_eq!((counts.allocations, counts.frees), (1, 1), "the allocator must count a `Box`");

        // Queueing makes two allocations, and a rejection frees both.
        let completer = InlineCompleter::builder(Policy::Inline, AlwaysCurrent)
            .depth_limit(1)
            .overflow(AlwaysCurrent)
            .build();
        let inner = completer.clone();
        let counts = count_allocations(|| {
            let outcome = completer.complete(move || assert!(inner.complete(|| ()).is_err()));
            assert_eq!(outcome.unwrap(), Completed::Ran);
        });
        // Under ThreadSanitizer, `Arc` keeps its reference count in a separate allocation, which is not
        // freed.
        let tsan_extra = u64::from(cfg!(tsan));
        // On macOS, a mutex allocates when it is first locked.
        let mutex_extra = u64::from(cfg!(target_vendor = "apple"));
        assert_eq!((counts.allocations, counts.frees), (2 + tsan_extra + mutex_extra, 2 + mutex_extra));
        println!("inline completions allocate nothing: ok");
    }
}
