//! Runs a future without an executor.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Wake, Waker};

use folio_sync::Mutex;
use folio_sync::unwind::contained;

#[allow(clippy::disallowed_types, reason = "a waker is built from the standard library's `Arc`")]
type Handle = std::sync::Arc<Task>;

struct Task(Mutex<State>);

enum State {
    Waiting(Pin<Box<dyn Future<Output = ()> + Send>>),
    Polling,
    /// Woken during a poll, so another poll must follow.
    Woken,
}

/// Runs `future` in the background without an executor.
///
/// The future is polled now, and then on whichever thread wakes it, such as a ledger's worker. Like a
/// callback, it must therefore not block. It is dropped if it panics, or if nothing can wake it any more.
///
/// ```
/// use folio_log::storage::callback::detach;
/// use folio_log::storage::{Done, ask};
///
/// let mut pending = None;
/// let answer = ask(|done: Done<i64>| pending = Some(done));
/// let (sender, receiver) = std::sync::mpsc::channel();
/// detach(async move { sender.send(answer.await).unwrap() });
///
/// pending.unwrap().complete(Ok(7));
/// assert_eq!(receiver.try_recv(), Ok(Ok(7)));
/// ```
pub fn detach(future: impl Future<Output = ()> + Send + 'static) {
    Handle::new(Task(Mutex::new(State::Waiting(Box::pin(future))))).wake();
}

impl Wake for Task {
    fn wake(self: Handle) {
        let waker = Waker::from(Handle::clone(&self));
        let mut state = self.0.lock();
        let State::Waiting(mut future) = std::mem::replace(&mut *state, State::Woken) else { return };
        while matches!(*state, State::Woken) {
            *state = State::Polling;
            drop(state);
            let mut is_pending = false;
            contained(|| is_pending = future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            if !is_pending {
                return;
            }
            state = self.0.lock();
        }
        *state = State::Waiting(future);
    }
}
