//! Detection of blocking calls in callbacks.

use std::cell::RefCell;

/// A blocking call that was made inside a callback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The name of the blocking function, or [`Blocked::OVERDUE`].
    pub call: &'static str,
}

impl Blocked {
    /// The value of [`call`](Self::call) for a callback that exceeded its time limit.
    pub const OVERDUE: &'static str = "not returned within the limit";
}

std::thread_local! {
    /// The reports for this thread's innermost `watch_for_blocking` call, if one is active.
    static REPORTS: RefCell<Option<Vec<Blocked>>> = const { RefCell::new(None) };
}

/// Runs `callback` and returns its result and the blocking [`thread`](crate::thread) calls that it made.
///
/// Every call to this crate's `park`, `park_timeout`, `sleep` and `join` is reported, even if it returned
/// immediately. Locks, standard library channels and other ways of blocking are not detected; use
/// `ManualExecutor::report_after` to catch those with a time limit.
///
/// If calls are nested, only the innermost receives a report. Nothing is reported under loom or shuttle.
///
/// ```
/// use folio_sync::test_util::watch_for_blocking;
/// use folio_sync::thread;
///
/// # #[cfg(not(any(loom, shuttle)))] {
/// let (_, blocked) = watch_for_blocking(|| thread::sleep(std::time::Duration::ZERO));
/// assert_eq!(blocked[0].call, "thread::sleep");
/// # }
/// ```
pub fn watch_for_blocking<R>(callback: impl FnOnce() -> R) -> (R, Vec<Blocked>) {
    struct Restore(Option<Vec<Blocked>>);

    impl Drop for Restore {
        fn drop(&mut self) {
            REPORTS.with_borrow_mut(|reports| *reports = self.0.take());
        }
    }

    let outer = REPORTS.with_borrow_mut(|reports| reports.replace(Vec::new()));
    let restore = Restore(outer);
    let result = callback();
    let reported = REPORTS.with_borrow_mut(Option::take).unwrap_or_default();
    drop(restore);
    (result, reported)
}

/// Records a blocking call if the current thread is inside `watch_for_blocking`.
pub(crate) fn note(call: &'static str) {
    // Loom and shuttle run all threads on one OS thread, so the call could be attributed to another thread's
    // callback.
    if cfg!(any(loom, shuttle)) {
        return;
    }
    // The thread-local may already be destroyed during thread exit, when no callback is being watched.
    let _gone = REPORTS.try_with(|reports| {
        if let Some(reports) = reports.borrow_mut().as_mut() {
            reports.push(Blocked { call });
        }
    });
}
