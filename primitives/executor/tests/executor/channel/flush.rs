//! Flushes of a channel, which wait until batches have been dropped.

use std::time::Duration;

use folio_executor::{FinishError, Part, RejectReason, channel};
use folio_sync::unwind;

use super::{open, submit_each};
use crate::support::polled::Polled;

#[test]
fn flush_waits_for_all_earlier_batches_in_any_order_and_for_no_later_one() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (order, received_before_flush) in
        orders.into_iter().flat_map(|order| (0..=3).map(move |count| (order, count)))
    {
        let (sender, mut receiver) = open(|builder| builder.max_items(1));
        submit_each(&sender, &[0, 1, 2]);
        let mut batches: Vec<_> = (0..received_before_flush).map(|_| receiver.try_recv().ok()).collect();

        let flush = Polled::waiting(sender.flush());
        sender.submit(3).unwrap();
        batches.extend((received_before_flush..4).map(|_| Some(receiver.try_recv().unwrap())));

        for index in order {
            assert!(!flush.is_woken(), "{order:?}, {received_before_flush}");
            batches[index] = None;
        }
        assert_eq!(flush.resume(), Ok(()));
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
    submit_each(&sender, &[1, 2]);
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
        assert_eq!(flush.wait_timeout(limit), Err(FinishError::TimedOut));
    }

    let consumer = std::thread::spawn(|| drop(batch));
    assert_eq!(flush.wait_timeout(Duration::MAX), Ok(()));
    assert_eq!(flush.wait_timeout(Duration::ZERO), Ok(()));
    consumer.join().unwrap();
}

#[test]
fn flushes_complete_in_order_while_batches_are_dropped_in_any_order() {
    const BATCHES: usize = 7;

    // Each stride visits all batches, because their number is prime.
    for (stride, first) in (1..BATCHES).flat_map(|stride| (0..BATCHES).map(move |first| (stride, first))) {
        let (sender, mut receiver) = open(|builder| builder);
        let mut batches = Vec::new();
        let mut flushes = Vec::new();
        for size in 1..=BATCHES {
            sender.submit_all(&mut vec![1; size]).unwrap();
            batches.push(receiver.try_recv().ok());
            flushes.push(Polled::waiting(sender.flush()));
        }

        for step in 0..BATCHES {
            batches[(first + step * stride) % BATCHES] = None;
            let finished = batches.iter().take_while(|batch| batch.is_none()).count();
            assert!(flushes.iter().enumerate().all(|(index, flush)| flush.is_woken() == (index < finished)));
        }
        assert!(flushes.into_iter().all(|flush| flush.resume().is_ok()));
    }
}

#[test]
fn batch_that_a_panic_drops_fails_its_flush_and_later_ones_but_no_earlier_one() {
    let (sender, mut receiver) = open(|builder| builder);
    let [(first, earlier), (second, own), (third, later)] = [1, 2, 3].map(|task| {
        sender.submit(task).unwrap();
        (receiver.try_recv().unwrap(), sender.flush())
    });

    assert!(unwind::catch(move || assert!(second.is_empty(), "planted")).is_err());
    drop((third, first));
    assert_eq!(earlier.wait(), Ok(()));
    for flush in [own, later, sender.flush()] {
        assert!(matches!(flush.wait(), Err(FinishError::Panicked { part: Part::Task, .. })));
    }
}

#[test]
fn dropped_receiver_fails_only_the_flushes_of_rejected_tasks() {
    let (sender, mut receiver) = open(|builder| builder);
    sender.submit(1).unwrap();
    let batch = receiver.try_recv().unwrap();
    let earlier = sender.flush();
    sender.submit(2).unwrap();
    let rejected = sender.flush();

    drop((receiver, batch));
    assert_eq!(earlier.wait(), Ok(()));
    assert_eq!(rejected.wait(), Err(FinishError::Rejected(RejectReason::Closed)));
}

#[test]
fn batch_that_a_guard_receives_during_an_unrelated_panic_succeeds() {
    struct Guard<'a>(&'a mut folio_executor::Receiver<u64>, &'a mut Option<folio_executor::Batch<u64>>);

    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            assert_eq!(*self.0.try_recv().unwrap(), [1]);
            *self.1 = self.0.try_recv().ok();
        }
    }

    let (sender, mut receiver) = open(|builder| builder.max_items(1));
    let flushes = [1, 2].map(|task| {
        sender.submit(task).unwrap();
        sender.flush()
    });

    let mut kept = None;
    let panicked = unwind::catch(|| {
        let _guard = Guard(&mut receiver, &mut kept);
        unwind::expected_panic("unrelated");
    });
    let worker = std::thread::spawn(move || {
        let _batch = kept;
        unwind::expected_panic("in the batch's work");
    });
    assert!(panicked.is_err() && worker.join().is_err());

    let [handled, dropped] = flushes.map(folio_executor::Flush::wait);
    assert_eq!(handled, Ok(()));
    assert!(matches!(dropped, Err(FinishError::Panicked { part: Part::Task, .. })));
}
