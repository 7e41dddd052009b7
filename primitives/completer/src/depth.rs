//! Tracks the nesting depth of completions on each thread.

use std::cell::Cell;
use std::marker::PhantomData;

folio_sync::thread_local! {
    /// The number of completions on this thread's stack, across all completers.
    static DEPTH: Cell<u32> = Cell::new(0);
}

/// Returns the number of nested completions running on the current thread, across all completers.
///
/// ```
/// assert_eq!(folio_completer::current_depth(), 0);
/// ```
pub fn current_depth() -> u32 {
    DEPTH.try_with(Cell::get).unwrap_or(0)
}

/// A guard for one nesting level, which decrements the thread's depth when dropped, even during unwinding.
///
/// It is not `Send`, because the depth is thread-local.
#[derive(Debug)]
pub(crate) struct Level(PhantomData<*const ()>);

impl Level {
    /// Increments the thread's depth and returns a guard, or returns `None` if the depth has reached `limit`.
    ///
    /// Also returns `None` if the counter was destroyed during thread exit, so that the completion is queued
    /// on an executor.
    #[inline]
    pub(crate) fn enter(limit: u32) -> Option<Self> {
        DEPTH
            .try_with(|depth| {
                let now = depth.get();
                if now < limit {
                    depth.set(now + 1);
                    Some(Self(PhantomData))
                } else {
                    None
                }
            })
            .ok()
            .flatten()
    }
}

impl Drop for Level {
    #[inline]
    fn drop(&mut self) {
        // The counter may have been destroyed during thread exit.
        let _gone = DEPTH.try_with(|depth| depth.set(depth.get() - 1));
    }
}
