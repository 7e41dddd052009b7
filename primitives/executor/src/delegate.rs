//! Shared access to the delegate executor, which is dropped on shutdown.
//!
//! # Guarantees
//! Access is lock-free if the delegate is, and does not allocate.
//!
//! # Protocol
//! One atomic word holds the number of active callers and two flags. A caller *enters* by incrementing the
//! count and *leaves* by decrementing it. It uses the delegate only if `GONE` was clear on entry. Shutdown
//! sets `GONE`.
//!
//! A thread that leaves the word equal to `GONE`, by setting the flag or by leaving, tries to *take* the
//! delegate with a compare-and-set from `GONE` to `GONE | TAKEN`. On success it drops the delegate. On
//! failure, either the delegate is already taken, or another caller has entered and will retry when it
//! leaves.
//!
//! # Orderings
//! * Enter (`fetch_add`) is Relaxed. The delegate is stored at construction and stays while `GONE` is clear.
//! * Leave (`fetch_sub`) is Release, and pairs with take so that every use happens before the drop.
//! * Setting `GONE` (`fetch_or`) is Relaxed. All updates are read-modify-writes of the same word.
//! * Take (compare-and-set) is Acquire, or Relaxed on failure, and pairs with leave.
//!
//! # Limits
//! A delegate that is in use at shutdown stays alive until that call returns.

use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::{SerialExecutor, unwind};

/// Set on shutdown. New callers must not access the delegate.
const GONE: usize = 1 << (usize::BITS - 1);
/// Set by the one thread that drops the delegate.
const TAKEN: usize = 1 << (usize::BITS - 2);

/// A delegate executor that can be released while in use. See the [module documentation](self).
pub(crate) struct Delegate {
    /// The flags and the number of active callers.
    word: AtomicUsize,
    /// Read by callers that entered before `GONE` was set. Taken by the thread that sets `TAKEN`.
    executor: UnsafeCell<Option<Box<dyn SerialExecutor>>>,
}

// SAFETY: callers share the executor, which is `Sync` by its trait bound. Only one thread takes it, and only
// when no other thread can access it.
unsafe impl Sync for Delegate {}

impl Delegate {
    pub(crate) fn new(executor: Option<Box<dyn SerialExecutor>>) -> Self {
        Self { word: AtomicUsize::new(0), executor: UnsafeCell::new(executor) }
    }

    /// Calls `f` with the delegate and returns its result, or `None` if there is none or it has been released.
    ///
    /// If this call drops the delegate and its destructor panics, the payload is passed to `dropped`.
    ///
    /// # Errors
    /// Returns the panic payload if `f` panics.
    pub(crate) fn using<R>(
        &self,
        f: impl FnOnce(&dyn SerialExecutor) -> R,
        dropped: impl FnOnce(unwind::Payload),
    ) -> Option<Result<R, unwind::Payload>> {
        // Relaxed: the delegate is stored at construction. If `GONE` is clear, it stays until this caller
        // leaves.
        let before = self.word.fetch_add(1, Ordering::Relaxed);
        let result = if before & GONE == 0 {
            self.executor.with(|executor| {
                // SAFETY: this caller was counted before `GONE` was set, so the delegate cannot be taken
                // until it leaves.
                let executor = unsafe { &*executor };
                executor.as_deref().map(|executor| unwind::catch(|| f(executor)))
            })
        } else {
            None
        };
        // Release: orders this use before the drop. Pairs with the Acquire in `try_to_drop`.
        if self.word.fetch_sub(1, Ordering::Release) == GONE | 1 {
            self.try_to_drop(dropped);
        }
        result
    }

    /// Releases the delegate, which is dropped as soon as it has no active callers.
    ///
    /// If this call drops the delegate and its destructor panics, the payload is passed to `dropped`.
    pub(crate) fn let_go(&self, dropped: impl FnOnce(unwind::Payload)) {
        // Relaxed: later callers modify the same word, so they see the flag.
        if self.word.fetch_or(GONE, Ordering::Relaxed) == 0 {
            self.try_to_drop(dropped);
        }
    }

    fn try_to_drop(&self, dropped: impl FnOnce(unwind::Payload)) {
        // Acquire: orders every use before the drop. Pairs with the Release in `using`. Relaxed on failure:
        // the delegate is not accessed.
        if self.word.compare_exchange(GONE, GONE | TAKEN, Ordering::Acquire, Ordering::Relaxed).is_err() {
            return;
        }
        let executor = self.executor.with_mut(|executor| {
            // SAFETY: `TAKEN` is set once, with no active callers, and `GONE` stops new callers from
            // accessing the delegate.
            unsafe { (*executor).take() }
        });
        if let Err(payload) = unwind::catch(|| drop(executor)) {
            dropped(payload);
        }
    }
}
