//! Waiting callers whose wakers drop them, or panic when they are dropped.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use folio_executor::{Part, RejectReason, channel};

use crate::support::polled::Polled;
use crate::support::{Log, failures_to};

/// Drops its task when it is woken, as a waker of a stopped runtime may.
struct DropsTask(Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>);

impl Wake for DropsTask {
    fn wake(self: Arc<Self>) {
        let task = self.0.lock().unwrap().take();
        drop(task);
    }
}

/// Polls `future` until it waits, and leaves it to a waker that drops it.
fn wait_until_dropped(future: impl Future<Output = ()> + Send + 'static) {
    let mut future = Box::pin(future);
    let owner = Arc::new(DropsTask(Mutex::default()));
    let waker = Waker::from(Arc::clone(&owner));

    // A poll that only yields does not clone the waker.
    while Arc::strong_count(&owner) == 2 {
        assert!(future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    *owner.0.lock().unwrap() = Some(future);
}

struct PanicsOnDrop;

#[expect(clippy::manual_noop_waker, reason = "the test needs its destructor")]
impl Wake for PanicsOnDrop {
    fn wake(self: Arc<Self>) {}
}

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        panic!("broken waker");
    }
}

#[test]
fn waiters_that_their_wakers_drop_are_all_dropped_without_recursion() {
    let (sender, mut receiver) = channel().max_queued(1).open().unwrap();
    let task = Arc::new(());
    sender.submit(Arc::clone(&task)).unwrap();

    for _ in 0..100_000 {
        let sender = sender.clone();
        let task = Arc::clone(&task);
        wait_until_dropped(async move { sender.submit_async(task).await.unwrap() });
    }

    drop(receiver.try_recv_one().unwrap());
    assert_eq!((Arc::strong_count(&task), sender.capacity()), (1, 1));
}

#[test]
fn cancelled_waiter_whose_waker_panics_on_drop_still_wakes_the_next() {
    let failures = Log::new();
    let builder = channel::<u64>().weigh(|task| *task).max_queued_weight(10);
    let (sender, _receiver) = builder.on_failure(failures_to(&failures)).open().unwrap();
    sender.submit(5).unwrap();

    let mut heavy = Box::pin(sender.submit_async(8));
    assert!(heavy.as_mut().poll(&mut Context::from_waker(&Arc::new(PanicsOnDrop).into())).is_pending());
    let light = Polled::waiting(sender.submit_async(2));

    drop(heavy);
    assert_eq!(light.resume(), Ok(()));
    assert_eq!(failures.take(), [(Part::Waker, "broken waker".into())]);
}

#[test]
fn dropped_receiver_whose_waker_panics_on_drop_still_closes_the_channel() {
    let (sender, mut receiver) = channel::<u64>().open().unwrap();
    assert!(receiver.poll_recv(&mut Context::from_waker(&Arc::new(PanicsOnDrop).into())).is_pending());
    let closed = Polled::waiting(sender.closed());

    drop(receiver);
    closed.resume();
    assert_eq!(sender.submit(1).unwrap_err().reason, RejectReason::Closed);
}

#[test]
fn blocking_submission_inside_a_waker_gets_the_capacity_that_wakers_release() {
    struct SubmitsOnDrop(folio_executor::Sender<u64>);

    impl Drop for SubmitsOnDrop {
        fn drop(&mut self) {
            self.0.submit_blocking(9).unwrap();
        }
    }

    let (sender, mut receiver) = channel().max_queued(1).open().unwrap();
    sender.submit(0).unwrap();
    for guard in [Some(SubmitsOnDrop(sender.clone())), None] {
        let sender = sender.clone();
        wait_until_dropped(async move {
            let _guard = guard;
            sender.submit_async(1).await.unwrap();
        });
    }
    assert_eq!([(); 2].map(|()| receiver.try_recv_one()), [Ok(0), Ok(9)]);
}
