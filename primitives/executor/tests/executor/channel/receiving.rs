//! Receiving single tasks, into a buffer or with a time limit, and what a cancelled wait leaves behind.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake};
use std::thread;
use std::time::{Duration, Instant};

use folio_executor::{Call, TryRecvError, channel};

use super::{open, submit_each};
use crate::support::TIMEOUT;
use crate::support::polled::{Polled, now};

#[test]
fn recv_one_frees_and_finishes_one_task_at_a_time() {
    let (sender, mut receiver) = open(|builder| builder.max_queued(2));
    let first = Polled::waiting(receiver.recv_one());
    submit_each(&sender, &[1, 2]);
    let flush = Polled::waiting(sender.flush());

    assert_eq!((first.resume(), sender.capacity(), flush.is_woken()), (Some(1), 1, false));
    drop(sender);
    assert_eq!((now(receiver.recv_one()), flush.resume()), (Some(2), Ok(())));
    assert_eq!(now(receiver.recv_one()), None);
}

#[test]
fn recv_many_appends_within_its_limit_and_those_of_a_batch() {
    let (sender, mut receiver) = open(|builder| builder.max_items(3).max_weight(10));
    let mut buffer = vec![0];
    assert_eq!(now(receiver.recv_many(&mut buffer, 0)), 0);

    submit_each(&sender, &[1, 1, 2, 2, 2, 6, 6]);
    let flush = sender.flush();
    drop(sender);

    let counts = [2, usize::MAX, 9, 9, 9].map(|limit| now(receiver.recv_many(&mut buffer, limit)));
    assert_eq!(counts, [2, 3, 1, 1, 0]);
    assert_eq!((buffer, now(flush)), (vec![0, 1, 1, 2, 2, 2, 6, 6], Ok(())));
}

#[test]
fn flush_waits_for_a_batch_that_is_held_while_later_tasks_are_received_singly() {
    let (sender, mut receiver) = open(|builder| builder.max_items(1));
    submit_each(&sender, &[1, 2, 3]);
    let batch = receiver.try_recv().unwrap();
    let flush = Polled::waiting(sender.flush());

    assert_eq!((now(receiver.recv_one()), now(receiver.recv_many(&mut Vec::new(), 5))), (Some(2), 1));
    assert!(!flush.is_woken());
    drop(batch);
    assert_eq!(flush.resume(), Ok(()));
}

#[test]
fn recv_timeout_returns_nothing_then_a_batch_and_then_the_end() {
    const LIMIT: Duration = Duration::from_millis(5);

    let (sender, mut receiver) = open(|builder| builder);
    assert_eq!(receiver.recv_timeout(Duration::ZERO).err(), Some(TryRecvError::Empty));

    // A spurious wake-up must not end the wait.
    thread::current().unpark();
    let began = Instant::now();
    assert_eq!(receiver.recv_timeout(LIMIT).err(), Some(TryRecvError::Empty));
    assert!(began.elapsed() >= LIMIT);

    let producer = thread::spawn(move || sender.submit(1));
    assert_eq!(*receiver.recv_timeout(Duration::MAX).unwrap(), [1]);
    assert_eq!(receiver.recv_timeout(TIMEOUT).err(), Some(TryRecvError::Closed));
    producer.join().unwrap().unwrap();
}

#[track_caller]
fn assert_cancellation_drops_the_waker(future: impl Future) {
    struct Unused;

    #[expect(clippy::manual_noop_waker, reason = "the test counts its clones")]
    impl Wake for Unused {
        fn wake(self: Arc<Self>) {}
    }

    let task = Arc::new(Unused);
    {
        let mut future = pin!(future);
        assert!(future.as_mut().poll(&mut Context::from_waker(&Arc::clone(&task).into())).is_pending());
        assert_eq!(Arc::strong_count(&task), 2);
    }
    assert_eq!(Arc::strong_count(&task), 1);
}

#[test]
fn cancelled_wait_retains_no_waker() {
    for delay in [Duration::ZERO, TIMEOUT] {
        let (sender, mut receiver) = channel::<Call<u8, u8>>().max_queued(1).max_delay(delay).open().unwrap();
        assert_cancellation_drops_the_waker(receiver.recv());
        assert_cancellation_drops_the_waker(receiver.recv_one());
        assert_cancellation_drops_the_waker(receiver.recv_many(&mut Vec::new(), 1));
        assert_cancellation_drops_the_waker(sender.closed());

        // The first call waits for its reply, and the second for capacity.
        assert_cancellation_drops_the_waker(sender.call(1));
        assert_cancellation_drops_the_waker(sender.call(2));
        assert_cancellation_drops_the_waker(sender.reserve());
        assert_cancellation_drops_the_waker(sender.flush());
    }
}

#[test]
fn single_tasks_can_be_tried_and_polled_for() {
    let (sender, mut receiver) = channel().max_queued(2).open().unwrap();
    assert_eq!(receiver.try_recv_one(), Err(TryRecvError::Empty));

    let polled = Polled::waiting(std::future::poll_fn(|context| receiver.poll_recv_one(context)));
    sender.submit_all(&mut vec![1, 2]).unwrap();
    let flush = sender.flush();
    assert_eq!((polled.resume(), sender.capacity(), flush.is_done()), (Some(1), 1, false));

    drop(sender);
    assert_eq!((receiver.try_recv_one(), flush.is_done()), (Ok(2), true));
    assert_eq!(receiver.try_recv_one(), Err(TryRecvError::Closed));
}
