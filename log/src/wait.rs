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

fn new_waker() -> Waker {
    Waker::from(Arc::new(Unpark(thread::current())))
}

std::thread_local! {
    static WAKER: Waker = new_waker();
}

/// Blocks the current thread until `future` completes, and returns its output.
///
/// Do not call this from a callback, such as a sink, a listener or a [`Done`](crate::storage::Done).
/// The future may need the blocked thread to make progress, which would deadlock.
pub fn wait<F: IntoFuture>(future: F) -> F::Output {
    // A destructor of another thread-local can run after this one's.
    let waker = WAKER.try_with(Waker::clone).unwrap_or_else(|_| new_waker());
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future.into_future());

    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
