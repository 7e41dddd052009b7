//! A hand-written trampoline, the baseline for a completer that stays on its thread.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

thread_local! {
    static DEPTH: Cell<u32> = const { Cell::new(0) };
    static DEFERRED: RefCell<VecDeque<Box<dyn FnOnce()>>> = const { RefCell::new(VecDeque::new()) };
}

/// Nests up to `LIMIT` calls, and runs the others when the outermost call returns.
///
/// It does not survive a panic, and its queue has no bound.
pub(super) struct Trampoline<const LIMIT: u32>;

impl<const LIMIT: u32> Trampoline<LIMIT> {
    #[inline]
    pub(super) fn call(completion: impl FnOnce() + 'static) {
        let depth = DEPTH.get();
        if depth >= LIMIT {
            DEFERRED.with_borrow_mut(|deferred| deferred.push_back(Box::new(completion)));
            return;
        }

        DEPTH.set(depth + 1);
        completion();
        if depth == 0 {
            while let Some(next) = DEFERRED.with_borrow_mut(VecDeque::pop_front) {
                next();
            }
        }
        DEPTH.set(depth);
    }
}
