//! Channels on real threads and on tokio.

use std::thread;
use std::time::Duration;

use folio_executor::{Call, Sender, TryRecvError, channel};
use folio_sync::Arc;
use folio_sync::test_util::pause::{Stop, When};

use super::{open, ready_batches, submit_each};
use crate::support::polled::Polled;
use crate::support::{Task, TaskTracker};

const PRODUCERS: usize = 4;
const EACH: usize = 5_000;

/// Starts two producers with senders and two with lanes, which record the tasks that they get back.
fn produce(sender: &Sender<Task>, tracker: &Arc<TaskTracker>) -> [thread::JoinHandle<()>; PRODUCERS] {
    std::array::from_fn(|producer| {
        let sender = sender.clone();
        let tracker = Arc::clone(tracker);
        thread::spawn(move || {
            let mut lane = sender.lane();
            for task in (0..EACH).map(|number| (producer, number)) {
                let submitted =
                    if producer < 2 { sender.submit_blocking(task) } else { lane.submit_blocking(task) };
                if let Err(rejected) = submitted {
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
fn producer_that_stalls_while_waking_the_receiver_delays_nobody() {
    for (step, when) in
        [("signal.raise", When::Before), ("signal.raise", When::After), ("signal.return", When::After)]
    {
        let (sender, mut receiver) = open(|builder| builder.max_weight(0));
        drop(Polled::waiting(receiver.recv()));

        let stop = Stop::new(step, when);
        thread::scope(|scope| {
            let producer = scope.spawn(|| stop.run(|| sender.submit(0)));
            let stopped = stop.stopped();
            for task in 1..10_000 {
                sender.submit(task).unwrap();
                assert_eq!(receiver.recv_blocking().unwrap().last(), Some(&task));
            }

            // The receiver either waits for the next task or asks to be polled again.
            let mut recv = Polled::new(receiver.recv());
            assert!(recv.poll().is_pending());
            sender.submit(10_000).unwrap();
            assert_eq!(*recv.resume().unwrap(), [10_000], "{step} {when:?}");

            drop(stopped);
            producer.join().unwrap().unwrap();
        });
    }
}

#[test]
fn closed_channel_does_not_end_before_an_accepted_task_is_published() {
    let (sender, mut receiver) = open(|builder| builder);
    let stop = Stop::new("queue.publish", When::Before);
    thread::scope(|scope| {
        let producer = scope.spawn(|| stop.run(|| sender.submit(1)));
        let stopped = stop.stopped();
        submit_each(&sender, false, &[2]);
        receiver.close();
        assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Empty));
        let recv = Polled::waiting(receiver.recv());

        drop(stopped);
        producer.join().unwrap().unwrap();
        assert_eq!(*recv.resume().unwrap(), [1, 2]);
    });
    assert!(ready_batches(&mut receiver).is_empty());
}
