//! Injection of spurious `compare_exchange_weak` failures.

use std::cell::Cell;

// Loom and shuttle run all threads of an execution on one OS thread, so they share this counter.
std::thread_local! {
    /// The failure period (0 if disabled) and the number of calls since the last injected failure.
    static STATE: Cell<(u32, u32)> = const { Cell::new((0, 0)) };
}

/// A guard that stops failure injection when dropped. Returned by [`spurious_every`].
#[derive(Debug)]
#[must_use = "the injection ends when this is dropped"]
pub struct Spurious(());

/// Makes every `k`-th `compare_exchange_weak` fail spuriously until the returned guard is dropped.
///
/// Call this at the start of a model's body and keep the guard until the end. The counter starts at 0 in each
/// execution and counts calls from all threads in schedule order, so a replayed schedule gets the same
/// failures. A failed call still loads the value with its failure ordering. This has no effect outside loom
/// and shuttle.
///
/// A retry loop that makes `n` such calls per iteration may never terminate if `k` divides `n`, because the
/// same call fails in every iteration.
///
/// ```
/// use folio_sync::atomic::{AtomicU64, Ordering};
/// use folio_sync::test_util::spurious_every;
///
/// /// A model body that retries after spurious failures.
/// fn body() {
///     let _spurious = spurious_every(2);
///     let count = AtomicU64::new(0);
///     let mut seen = count.load(Ordering::Relaxed);
///     while let Err(actual) =
///         count.compare_exchange_weak(seen, seen + 1, Ordering::Relaxed, Ordering::Relaxed)
///     {
///         seen = actual;
///     }
///     assert_eq!(count.load(Ordering::Relaxed), 1);
/// }
/// # #[cfg(not(any(loom, shuttle)))]
/// body();
/// ```
///
/// # Panics
/// Panics if `k` is less than 2. If every call failed, no retry loop would terminate.
pub fn spurious_every(k: u32) -> Spurious {
    assert!(k >= 2, "`k` must be at least 2 so that retry loops terminate, got {k}");
    STATE.set((k, 0));
    Spurious(())
}

impl Drop for Spurious {
    fn drop(&mut self) {
        STATE.set((0, 0));
    }
}

/// Disables any injection left active by a failed execution.
#[cfg(any(loom, shuttle))]
pub(crate) fn reset() {
    STATE.set((0, 0));
}

/// Counts one `compare_exchange_weak` call and returns `true` if it must fail.
#[cfg_attr(not(any(loom, shuttle)), allow(dead_code, reason = "only used under loom and shuttle"))]
pub(crate) fn fails_now() -> bool {
    let (k, count) = STATE.get();
    if k == 0 {
        return false;
    }
    let count = if count + 1 == k { 0 } else { count + 1 };
    STATE.set((k, count));
    count == 0
}
