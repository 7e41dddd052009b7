//! Channels on real threads and on tokio.

use std::future::poll_fn;
use std::thread;
use std::time::Duration;

use folio_executor::{Call, Sender, TryRecvError, channel};
use folio_sync::Arc;
use folio_sync::test_util::pause::{Stop, When};

use super::{open, ready_batches, submit_each};
use crate::support::polled::Polled;
use crate::support::{TIMEOUT, Task, TaskTracker};

const PRODUCERS: usize = 4;
const EACH: usize = 5_000;

/// Starts the producers, which record the tasks that they get back.
fn produce(sender: &Sender<Task>, tracker: &Arc<TaskTracker>) -> [thread::JoinHandle<()>; PRODUCERS] {
    std::array::from_fn(|producer| {
        let sender = sender.clone();
        let tracker = Arc::clone(tracker);
        thread::spawn(move || {
            for task in (0..EACH).map(|number| (producer, number)) {
                if let Err(rejected) = sender.submit_blocking(task) {
                    tracker.record_returned(rejected.value);
                }
            }
        })
    })
}

#[test]
fn blocking_receiver_gets_every_task_in_order_and_then_the_end() {
    for (max_queued, delay) in [(16, 0), (512, 0), (100_000, 0), (512, 50)] {
        let tracker = TaskTracker::new(PRODUCERS, EACH);
        let builder = channel().max_items(100).max_queued(max_queued).max_delay(Duration::from_micros(delay));
        let (sender, mut receiver) = builder.open().unwrap();
        let producers = produce(&sender, &tracker);
        drop(sender);

        while let Some(batch) = receiver.recv_blocking() {
            batch.into_iter().for_each(|task| tracker.run(task));
        }
        assert_eq!(tracker.verify().ran, PRODUCERS * EACH);
        for producer in producers {
            producer.join().unwrap();
        }
    }
}

#[test]
fn receiver_that_is_dropped_under_load_accounts_for_every_task() {
    for batches in 0..20 {
        let tracker = TaskTracker::new(PRODUCERS, EACH);
        let rejected = Arc::clone(&tracker);
        let builder = channel()
            .max_items(7)
            .max_queued(64)
            .on_rejected(move |task| rejected.record_rejected(task.value));
        let (sender, mut receiver) = builder.open().unwrap();
        let producers = produce(&sender, &tracker);

        for _ in 0..batches * 10 {
            receiver.recv_blocking().unwrap().into_iter().for_each(|task| tracker.run(task));
        }
        drop(receiver);

        for producer in producers {
            producer.join().unwrap();
        }
        assert!(tracker.verify().returned > 0);
    }
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
fn tokio_callers_get_their_own_replies_from_concurrent_batches_and_cancelled_receives() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let (sender, mut receiver) = channel::<Call<usize, usize>>().max_items(5).max_queued(16).open().unwrap();

    let consumer = runtime.spawn(async move {
        loop {
            tokio::select! {
                batch = receiver.recv() => {
                    let Some(batch) = batch else { return };
                    tokio::spawn(async move {
                        let (requests, replies) = batch.split_calls();
                        tokio::task::yield_now().await;
                        replies.send(requests.iter().map(|request| request + 1)).unwrap();
                    });
                }
                () = tokio::task::yield_now() => {}
            }
        }
    });

    let callers: [_; 32] = std::array::from_fn(|caller| {
        let sender = sender.clone();
        runtime.spawn(async move {
            for request in caller * 1_000..caller * 1_000 + 200 {
                assert_eq!(sender.call(request).await, Ok(request + 1));
            }
        })
    });
    drop(sender);
    callers.into_iter().chain([consumer]).for_each(|task| runtime.block_on(task).unwrap());
}

#[test]
fn producer_that_stalls_before_waking_the_receiver_delays_no_later_receive() {
    let (sender, mut receiver) = open(|builder| builder.max_weight(0));
    drop(Polled::waiting(poll_fn(|context| receiver.poll_recv(context))));

    let stop = Stop::new("queue.publish", When::After);
    thread::scope(|scope| {
        let producer = scope.spawn(|| stop.run(|| sender.submit(0)));
        let stopped = stop.stopped();
        for task in 1..10_000 {
            sender.submit(task).unwrap();
            assert_eq!(receiver.recv_blocking().unwrap().last(), Some(&task));
        }

        let recv = Polled::waiting(receiver.recv());
        sender.submit(10_000).unwrap();
        assert_eq!(*recv.resume().unwrap(), [10_000]);

        drop(stopped);
        producer.join().unwrap().unwrap();
    });
}

#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in the waker's `std` `Arc`")]
fn delayed_receiver_gets_a_batch_whose_producer_stalls_while_raising_the_signal() {
    for (step, when) in
        [("signal.raise", When::Before), ("signal.raise", When::After), ("signal.return", When::After)]
    {
        let (sender, mut receiver) = open(|builder| builder.max_items(1).max_delay(TIMEOUT));
        let mut recv = Polled::waiting(receiver.recv());

        let stop = Stop::new(step, when);
        thread::scope(|scope| {
            scope.spawn(|| stop.run(|| sender.submit(0)).unwrap());
            let _stopped = stop.stopped();
            sender.submit(1).unwrap();
            if step == "signal.raise" {
                assert!(recv.poll().is_pending());
            }
        });

        assert_eq!(*recv.resume().unwrap(), [0], "{step} {when:?}");
        assert_eq!(ready_batches(&mut receiver), [[1]]);
    }
}

/// Each actor passes a message on before it receives the next. Every mailbox starts full.
#[test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
fn ring_of_actors_with_exact_bounds_does_not_deadlock() {
    const ACTORS: usize = 4;
    const BOUND: usize = 7;
    const HOPS: u64 = 200;

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let (mut senders, mailboxes): (Vec<_>, Vec<_>) =
        (0..ACTORS).map(|_| open(|builder| builder.max_queued(BOUND))).unzip();
    for sender in &senders {
        submit_each(sender, &[HOPS; BOUND]);
    }
    senders.rotate_left(1);

    let (arrived, mut arrivals) = channel().open().unwrap();
    for (next, mut mailbox) in senders.into_iter().zip(mailboxes) {
        let arrived = arrived.clone();
        runtime.spawn(async move {
            while let Some(hops) = mailbox.recv_one().await {
                match hops {
                    0 => arrived.submit(()).unwrap(),
                    _ => next.clone().submit_async(hops - 1).await.unwrap(),
                }
            }
        });
    }

    let mut count = 0;
    while count < ACTORS * BOUND {
        count += arrivals.recv_timeout(TIMEOUT).unwrap().len();
    }
    assert_eq!(count, ACTORS * BOUND);
}

#[test]
fn closed_channel_does_not_end_before_an_accepted_task_is_published() {
    let (sender, mut receiver) = open(|builder| builder);
    let stop = Stop::new("queue.publish", When::Before);
    thread::scope(|scope| {
        let producer = scope.spawn(|| stop.run(|| sender.submit(1)));
        let stopped = stop.stopped();
        submit_each(&sender, &[2]);
        receiver.close();
        assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Empty));
        let mut recv = Polled::new(receiver.recv());
        assert!(recv.poll().is_pending());

        drop(stopped);
        producer.join().unwrap().unwrap();
        assert_eq!(*recv.resume().unwrap(), [1, 2]);
    });
    assert!(ready_batches(&mut receiver).is_empty());
}
