//! Flushes of a channel, which wait until batches have been dropped.

use std::time::Duration;

use folio_executor::{WaitError, channel};
use folio_sync::unwind;

use super::{open, submit_each};
use crate::support::polled::Polled;

#[test]
fn flush_waits_for_all_earlier_batches_in_any_order_and_for_no_later_one() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for uses_lane in [false, true] {
        for (order, received_before_flush) in
            orders.into_iter().flat_map(|order| (0..=3).map(move |count| (order, count)))
        {
            let (sender, mut receiver) = open(|builder| builder.max_items(1));
            submit_each(&sender, uses_lane, &[0, 1, 2]);
            let mut batches: Vec<_> = (0..received_before_flush).map(|_| receiver.try_recv().ok()).collect();

            let flush = Polled::waiting(sender.flush());
            sender.submit(3).unwrap();
            batches.extend((received_before_flush..4).map(|_| Some(receiver.try_recv().unwrap())));

            for index in order {
                assert!(!flush.is_woken(), "{order:?}, {received_before_flush}");
                batches[index] = None;
            }
            flush.resume();
        }
    }
}

#[test]
fn each_flush_waits_for_its_own_batches() {
    let (sender, mut receiver) = open(|builder| builder);
    let [(first, early), (second, cancelled), (third, late)] = [1, 2, 3].map(|task| {
        sender.submit(task).unwrap();
        (receiver.try_recv().unwrap(), sender.flush())
    });
    drop((cancelled, third));
    assert_eq!((early.is_done(), late.is_done()), (false, false));

    drop(first);
    assert_eq!((early.is_done(), late.is_done()), (true, false));
    drop(second);
    assert!(late.is_done() && sender.flush().is_done());
}

#[test]
fn flush_waits_for_an_iterator_of_the_batch() {
    let (sender, mut receiver) = open(|builder| builder);
    sender.submit(1).unwrap();
    let flush = sender.flush();

    for _ in receiver.try_recv().unwrap() {
        assert!(!flush.is_done());
    }
    assert!(flush.is_done());
}

#[test]
fn flush_waits_for_a_batch_that_outlives_the_receiver() {
    let (sender, mut receiver) = open(|builder| builder.max_items(1));
    submit_each(&sender, false, &[1, 2]);
    let batch = receiver.try_recv().unwrap();
    let before = sender.flush();
    drop(receiver);

    let after = sender.flush();
    assert_eq!((before.is_done(), after.is_done()), (false, false));
    drop(batch);
    assert_eq!((before.is_done(), after.is_done()), (true, true));
}

#[test]
fn flush_completes_although_the_destructor_of_a_task_panics() {
    struct Panics;

    impl Drop for Panics {
        fn drop(&mut self) {
            panic!("planted");
        }
    }

    let (sender, mut receiver) = channel().open().unwrap();
    sender.submit(Panics).unwrap();
    let flush = sender.flush();

    assert!(unwind::catch(|| drop(receiver.try_recv())).is_err());
    assert!(flush.is_done());
}

#[test]
fn flush_that_has_timed_out_can_be_waited_for_again() {
    let (sender, mut receiver) = open(|builder| builder);
    sender.submit(1).unwrap();
    let mut flush = sender.flush();
    let batch = receiver.try_recv().unwrap();
    for limit in [Duration::ZERO, Duration::from_millis(1)] {
        assert_eq!(flush.wait_timeout(limit), Err(WaitError::TimedOut));
    }

    let consumer = std::thread::spawn(|| drop(batch));
    assert_eq!(flush.wait_timeout(Duration::MAX), Ok(()));
    assert_eq!(flush.wait_timeout(Duration::ZERO), Ok(()));
    consumer.join().unwrap();
}
