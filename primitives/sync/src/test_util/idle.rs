//! Per-thread counts of spin hints and yields.

use std::cell::Cell;

/// The number of spin hints and yields that a thread has issued through this crate.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Idled {
    /// Calls of [`hint::spin_loop`](crate::hint::spin_loop).
    pub spins: u64,
    /// Calls of [`thread::yield_now`](crate::thread::yield_now).
    pub yields: u64,
}

std::thread_local! {
    static IDLED: Cell<Idled> = const { Cell::new(Idled { spins: 0, yields: 0 }) };
}

/// Returns the current thread's total spin and yield counts.
///
/// Not available under loom or shuttle, which run all threads on one OS thread.
///
/// ```
/// use folio_sync::test_util::idled;
/// use folio_sync::{hint, thread};
///
/// let before = idled();
/// hint::spin_loop();
/// thread::yield_now();
/// assert_eq!((idled().spins - before.spins, idled().yields - before.yields), (1, 1));
/// ```
#[doc(hidden)]
pub fn idled() -> Idled {
    IDLED.get()
}

pub(crate) fn note_spin() {
    // `IDLED` has no destructor, so it remains accessible during thread exit.
    IDLED.with(|idled| idled.set(Idled { spins: idled.get().spins + 1, ..idled.get() }));
}

pub(crate) fn note_yield() {
    IDLED.with(|idled| idled.set(Idled { yields: idled.get().yields + 1, ..idled.get() }));
}
