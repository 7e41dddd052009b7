//! Runs the callbacks of finished permit requests outside the lock and without nesting.

use std::cell::RefCell;
use std::collections::VecDeque;

use folio_sync::Arc;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;

use super::{Permit, PermitError, Shared, Waiter};

/// The callback of a queued request.
pub(super) type Granted = Box<dyn FnOnce(Result<Permit, PermitError>) + Send>;

/// A granted or failed request whose callback has yet to run.
pub(super) struct Due {
    shared: Arc<Shared>,
    granted: Granted,
    timer: Option<TimerId>,
    result: Result<Permit, PermitError>,
}

impl Due {
    pub(super) fn new(shared: &Arc<Shared>, waiter: Waiter, result: Result<Permit, PermitError>) -> Self {
        let Waiter { granted, timer, .. } = waiter;
        Self { shared: Arc::clone(shared), granted, timer, result }
    }

    /// Cancels the timer and runs the callback, catching panics from both.
    fn run(self) {
        let Self { shared, granted, timer, result } = self;
        if let Some(timer) = timer {
            contained(|| drop(shared.timers.cancel(timer)));
        }
        contained(|| granted(result));
    }
}

folio_sync::thread_local! {
    /// The callbacks that this thread has yet to run. It is `Some` while the outermost `settle` drains it.
    static DEFERRED: RefCell<Option<VecDeque<Due>>> = RefCell::new(None);
}

/// Runs the callbacks in `due` in order. If called from such a callback, defers them until it returns.
pub(super) fn settle(mut due: VecDeque<Due>) {
    if due.is_empty() {
        return;
    }

    let is_outermost = DEFERRED.try_with(|deferred| {
        let mut deferred = deferred.borrow_mut();
        let is_outermost = deferred.is_none();
        deferred.get_or_insert_default().append(&mut due);
        is_outermost
    });

    if matches!(is_outermost, Ok(true)) {
        while let Some(next) = next() {
            next.run();
        }
    }

    // `due` is empty unless the thread is exiting and `DEFERRED` is destroyed. In that case callbacks can nest.
    due.into_iter().for_each(Due::run);
}

/// Returns this thread's next finished request, or resets `DEFERRED` and returns `None` if there is none.
fn next() -> Option<Due> {
    DEFERRED.with(|deferred| {
        let mut deferred = deferred.borrow_mut();
        let next = deferred.as_mut().and_then(VecDeque::pop_front);
        if next.is_none() {
            *deferred = None;
        }
        next
    })
}
