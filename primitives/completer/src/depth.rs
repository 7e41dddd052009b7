//! Tracks the nesting depth of completions on each thread, and whether deferred completions are waiting.

use std::cell::Cell;
use std::marker::PhantomData;

/// The bits of `STATE` that count the completions on this thread's stack, across all completers.
const DEPTH: u64 = u32::MAX as u64;

/// The bit of `STATE` that is set unless a drain has been requested.
///
/// It is inverted so that the word is 0 exactly when a drain is due. The decrement after a completion then also
/// decides whether to drain.
const NO_DRAIN: u64 = DEPTH + 1;

folio_sync::thread_local! {
    static STATE: Cell<u64> = Cell::new(NO_DRAIN);
}

/// Returns the number of nested completions running on the current thread, across all completers.
///
/// ```
/// assert_eq!(folio_completer::current_depth(), 0);
/// ```
pub fn current_depth() -> u32 {
    STATE.try_with(|state| depth_of(state.get())).unwrap_or(0)
}

#[inline]
fn depth_of(state: u64) -> u32 {
    (state & DEPTH) as u32
}

/// Requests a drain of the deferred completions for when the outermost completion returns.
///
/// Returns `false` if the counter was destroyed during thread exit.
#[inline]
pub(crate) fn try_request_drain() -> bool {
    STATE.try_with(|state| state.set(state.get() & !NO_DRAIN)).is_ok()
}

/// Records that the deferred completions have been drained.
pub(crate) fn clear_drain_request() {
    STATE.with(|state| state.set(state.get() | NO_DRAIN));
}

/// Returns `true` if a drain has been requested and no completion is running on this thread.
#[inline]
pub(crate) fn is_drain_due() -> bool {
    STATE.try_with(|state| state.get() == 0).unwrap_or(false)
}

/// A guard for one nesting level, which decrements the thread's depth when dropped, even during unwinding.
///
/// Code that runs a completion under a guard must check [`is_drain_due`] after dropping the guard.
///
/// It is not `Send`, because the depth is thread-local.
#[derive(Debug)]
pub(crate) struct Level(PhantomData<*const ()>);

impl Level {
    /// Increments the thread's depth and returns a guard, or returns `None` if the depth has reached `limit`.
    ///
    /// Also returns `None` if the counter was destroyed during thread exit, so that the completion does not
    /// run inline.
    #[inline]
    pub(crate) fn enter(limit: u32) -> Option<Self> {
        STATE
            .try_with(|state| {
                let now = state.get();
                if depth_of(now) < limit {
                    state.set(now + 1);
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
        let _gone = STATE.try_with(|state| state.set(state.get() - 1));
    }
}
