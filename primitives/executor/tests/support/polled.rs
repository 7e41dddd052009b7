//! Futures that a test polls by hand.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake};

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A future that gets a new waker in each poll, so that only the latest waker counts.
pub(crate) struct Polled<F> {
    future: Pin<Box<F>>,
    woken: Arc<Woken>,
}

impl<F: Future> Polled<F> {
    pub(crate) fn new(future: F) -> Self {
        Self { future: Box::pin(future), woken: Arc::default() }
    }

    /// Polls `future` once, and asserts that it waits for something else to wake it.
    #[track_caller]
    pub(crate) fn waiting(future: F) -> Self {
        let mut polled = Self::new(future);
        assert!(polled.poll().is_pending() && !polled.is_woken(), "the future does not wait");
        polled
    }

    pub(crate) fn poll(&mut self) -> Poll<F::Output> {
        self.woken = Arc::default();
        self.future.as_mut().poll(&mut Context::from_waker(&Arc::clone(&self.woken).into()))
    }

    pub(crate) fn is_woken(&self) -> bool {
        self.woken.0.load(Ordering::Relaxed)
    }

    /// Asserts that the future has been woken and now completes. Returns its output.
    #[track_caller]
    pub(crate) fn resume(mut self) -> F::Output {
        assert!(self.is_woken(), "the future was not woken");
        let Poll::Ready(output) = self.poll() else { panic!("the future is still pending") };
        output
    }
}

/// Returns the output of a future that must complete in its first poll.
#[track_caller]
pub(crate) fn now<F: Future>(future: F) -> F::Output {
    let Poll::Ready(output) = Polled::new(future).poll() else { panic!("the future is pending") };
    output
}
