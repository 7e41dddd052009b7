//! Blocking on a future without an executor.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use folio_sync::thread;

/// A waker that unparks a thread. [`Wake`] requires `std::sync::Arc` rather than `folio_sync::Arc`.
struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks the current thread until `future` completes, and returns its output.
///
/// Do not call this from a callback, such as a sink, a listener or a [`Done`](crate::storage::Done).
/// The future may need the blocked thread to make progress, which would deadlock.
pub fn wait<F: IntoFuture>(future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let (mut future, mut context) = (pin!(future.into_future()), Context::from_waker(&waker));
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
