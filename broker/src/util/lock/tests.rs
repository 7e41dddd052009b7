use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::AsyncLock;

fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn dropped_waiter_neither_releases_the_lock_nor_blocks_later_waiters() {
    let lock = AsyncLock::default();
    let [mut first, mut second, mut third] = [(); 3].map(|()| Box::pin(lock.lock()));
    let held = poll(&mut first);
    assert!(held.is_ready() && poll(&mut second).is_pending() && poll(&mut third).is_pending());

    drop(second);
    assert!(poll(&mut third).is_pending());
    drop(held);
    assert!(poll(&mut third).is_ready());
}

#[test]
fn waiter_that_is_dropped_after_its_grant_passes_the_lock_on() {
    let lock = AsyncLock::default();
    let [mut first, mut second, mut third, mut fourth] = [(); 4].map(|()| Box::pin(lock.lock()));
    let held = poll(&mut first);
    assert!(poll(&mut second).is_pending() && poll(&mut third).is_pending());

    drop(held);
    assert!(poll(&mut third).is_pending());
    drop(second);
    assert!(poll(&mut third).is_ready());
    assert!(poll(&mut fourth).is_ready());
}
