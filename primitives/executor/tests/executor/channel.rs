//! Channels: the batches that a receiver gets, and how it waits for them.

mod calls;
mod delay;
mod ending;
mod flush;
mod properties;
mod threads;

use std::time::Duration;

use folio_executor::{
    ChannelBuilder, ConfigError, Receiver, RejectReason, Rejected, Sender, TryRecvError, channel,
};

use crate::support::polled::{Polled, now};

/// Opens a channel whose tasks weigh their value.
fn open(configure: impl FnOnce(ChannelBuilder<u64>) -> ChannelBuilder<u64>) -> (Sender<u64>, Receiver<u64>) {
    configure(channel().weigh(|&task| task)).open().unwrap()
}

/// Returns the batches that can be received without waiting.
fn ready_batches(receiver: &mut Receiver<u64>) -> Vec<Vec<u64>> {
    std::iter::from_fn(|| Some(receiver.try_recv().ok()?.to_vec())).collect()
}

/// Submits the tasks through a sender or through one lane.
fn submit_each(sender: &Sender<u64>, uses_lane: bool, tasks: &[u64]) {
    let mut lane = sender.lane();
    for &task in tasks {
        if uses_lane { lane.submit(task) } else { sender.submit(task) }.unwrap();
    }
}

#[test]
fn batches_end_at_max_items() {
    for uses_lane in [false, true] {
        let (sender, mut receiver) = open(|builder| builder.max_items(2));
        submit_each(&sender, uses_lane, &[1, 2, 3, 4, 5]);
        assert_eq!(ready_batches(&mut receiver), [vec![1, 2], vec![3, 4], vec![5]]);
        assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Empty));
    }
}

#[test]
fn only_a_batch_of_one_task_exceeds_max_weight() {
    for uses_lane in [false, true] {
        let (sender, mut receiver) = open(|builder| builder.max_weight(10));
        submit_each(&sender, uses_lane, &[4, 4, 4, 6, 0, 11, 1, 9]);
        assert_eq!(ready_batches(&mut receiver), [vec![4, 4], vec![4, 6], vec![0], vec![11], vec![1, 9]]);
    }
}

#[test]
fn invalid_settings_are_refused() {
    assert_eq!(channel::<u8>().max_queued(0).open().err(), Some(ConfigError::MaxQueued(0)));
    assert_eq!(channel::<u8>().max_queued_weight(1).open().err(), Some(ConfigError::NoWeigher));
}

#[test]
fn receiving_frees_capacity_although_the_batch_is_kept() {
    for (max_tasks, max_weight) in [(2, 0), (100, 6)] {
        let (sender, mut receiver) =
            open(|builder| builder.max_queued(max_tasks).max_queued_weight(max_weight));
        submit_each(&sender, false, &[3, 3]);
        assert_eq!(sender.submit(3), Err(Rejected::new(3, RejectReason::Full)));
        let waiting = Polled::waiting(sender.submit_async(3));

        let _kept = receiver.try_recv().unwrap();
        assert_eq!((waiting.resume(), sender.submit(3), receiver.queued()), (Ok(()), Ok(()), 2));
    }
}

#[test]
fn each_kind_of_producer_wakes_the_latest_poll() {
    let producers: [fn(&Sender<u64>); 4] = [
        |sender| sender.submit(7).unwrap(),
        |sender| sender.submit_all(&mut vec![7]).unwrap(),
        |sender| sender.lane().submit(7).unwrap(),
        |sender| sender.try_reserve().unwrap().submit(7).unwrap(),
    ];

    let (sender, mut receiver) = open(|builder| builder);
    for produce in producers {
        drop(Polled::waiting(receiver.recv()));
        let mut recv = Polled::waiting(receiver.recv());
        assert!(recv.poll().is_pending());

        produce(&sender);
        assert_eq!(*recv.resume().unwrap(), [7]);
    }
}

#[test]
fn recv_that_is_cancelled_after_its_wake_up_loses_nothing() {
    let (sender, mut receiver) = open(|builder| builder);
    let recv = Polled::waiting(receiver.recv());
    sender.submit(1).unwrap();
    assert!(recv.is_woken());

    drop(recv);
    assert_eq!(*now(receiver.recv()).unwrap(), [1]);
}

#[test]
fn recv_never_yields_while_a_batch_is_ready() {
    let (sender, mut receiver) = open(|builder| builder.max_items(100).max_weight(0));
    sender.submit_all(&mut (0..100_000).collect()).unwrap();
    assert!((0..1_000).all(|_| now(receiver.recv()).is_some()));

    for task in 0..1_000 {
        assert!(Polled::new(receiver.recv()).poll().is_pending());
        sender.submit(task).unwrap();
        assert_eq!(*now(receiver.recv()).unwrap(), [task]);
    }
}

#[test]
fn recv_yields_once_instead_of_waiting_after_many_small_batches() {
    let (sender, mut receiver) = open(|builder| builder);
    for task in 0..128 {
        let recv = Polled::waiting(receiver.recv());
        sender.submit(task).unwrap();
        recv.resume().unwrap();
    }

    let mut recv = Polled::new(receiver.recv());
    assert!(recv.poll().is_pending() && recv.is_woken());
    assert!(recv.poll().is_pending() && !recv.is_woken());
    sender.submit(7).unwrap();
    assert_eq!(*recv.resume().unwrap(), [7]);
}

#[test]
fn loop_of_submissions_yields_sooner_if_it_is_slow() {
    for (time_per_task, queued) in [(Duration::ZERO, 256..=1_024), (Duration::from_micros(1), 256..=256)] {
        // A new thread has its whole budget.
        let producer = std::thread::spawn(move || {
            let (sender, _receiver) = open(|builder| builder);
            let mut producer = Polled::new(async {
                for _ in 0..10_000 {
                    sender.submit_async(1).await.unwrap();
                    std::thread::sleep(time_per_task);
                }
            });
            assert!(producer.poll().is_pending() && producer.is_woken());
            sender.queued()
        });
        assert!(queued.contains(&producer.join().unwrap()));
    }
}

#[test]
fn batch_can_be_changed_drained_and_reused() {
    let (sender, mut receiver) = open(|builder| builder);
    for _ in 0..3 {
        submit_each(&sender, false, &[3, 1, 2]);
        let mut batch = receiver.try_recv().unwrap();
        batch.sort_unstable();
        assert_eq!(format!("{batch:?}"), "[1, 2, 3]");
        let mut tasks = batch.into_iter();
        assert_eq!((tasks.next(), tasks.len()), (Some(1), 2));
        drop(tasks);

        submit_each(&sender, false, &[4, 5, 6, 7]);
        let mut batch = receiver.try_recv().unwrap();
        assert_eq!(*batch, [4, 5, 6, 7]);
        assert_eq!(batch.drain().next(), Some(4));
        assert!(batch.is_empty());
    }
}

#[test]
fn batch_may_outlive_both_ends() {
    let (sender, mut receiver) = channel().open().unwrap();
    sender.submit(String::from("kept")).unwrap();
    let batch = receiver.try_recv().unwrap();

    drop((sender, receiver));
    assert_eq!(*batch, ["kept"]);
}

#[test]
fn ends_and_batches_are_send_even_if_their_tasks_are_not_sync() {
    fn assert_send<T: Send + Unpin>() {}
    type Task = std::cell::Cell<u8>;

    assert_send::<Receiver<Task>>();
    assert_send::<folio_executor::Batch<Task>>();
    assert_send::<folio_executor::Call<Task, Task>>();

    let (sender, mut receiver) = channel::<Task>().open().unwrap();
    sender.submit(Task::new(7)).unwrap();
    let batch = receiver.try_recv().unwrap();
    assert_eq!(std::thread::spawn(move || batch[0].get()).join().unwrap(), 7);
}

#[cfg(feature = "futures-core")]
#[test]
fn stream_yields_the_batches_and_ends() {
    use futures_util::StreamExt;

    let (sender, receiver) = open(|builder| builder.max_items(2));
    submit_each(&sender, false, &[1, 2, 3]);
    let collect = Polled::waiting(receiver.map(|batch| batch.to_vec()).collect::<Vec<_>>());

    drop(sender);
    assert_eq!(collect.resume(), [vec![1, 2], vec![3]]);
}
