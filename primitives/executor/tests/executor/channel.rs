//! Channels: the batches that a receiver gets, and how it waits for them.

mod calls;
mod delay;
mod ending;
mod flush;
mod properties;
mod receiving;
mod threads;
mod yielding;

use std::time::Duration;

use folio_executor::{
    ChannelBuilder, ConfigError, Receiver, RejectReason, Rejected, Sender, TryRecvError, channel,
};

use crate::support::polled::{Polled, now};

/// The number of receives between two yields.
const RECEIVES: usize = 64;

/// Opens a channel whose tasks weigh their value.
fn open(configure: impl FnOnce(ChannelBuilder<u64>) -> ChannelBuilder<u64>) -> (Sender<u64>, Receiver<u64>) {
    configure(channel().weigh(|&task| task)).open().unwrap()
}

/// Returns the batches that can be received without waiting.
fn ready_batches(receiver: &mut Receiver<u64>) -> Vec<Vec<u64>> {
    std::iter::from_fn(|| Some(receiver.try_recv().ok()?.to_vec())).collect()
}

fn submit_each(sender: &Sender<u64>, tasks: &[u64]) {
    for &task in tasks {
        sender.submit(task).unwrap();
    }
}

#[test]
fn batches_end_at_max_items() {
    let (sender, mut receiver) = open(|builder| builder.max_items(2));
    submit_each(&sender, &[1, 2, 3, 4, 5]);
    assert_eq!(ready_batches(&mut receiver), [vec![1, 2], vec![3, 4], vec![5]]);
    assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Empty));
}

#[test]
fn only_a_batch_of_one_task_exceeds_max_weight() {
    let (sender, mut receiver) = open(|builder| builder.max_weight(10));
    submit_each(&sender, &[4, 4, 4, 6, 0, 11, 1, 9]);
    assert_eq!(ready_batches(&mut receiver), [vec![4, 4], vec![4, 6, 0], vec![11], vec![1, 9]]);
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
        submit_each(&sender, &[3, 3]);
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
        |sender| now(sender.submit_async(7)).unwrap(),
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
fn recv_yields_before_it_takes_a_batch_once_the_budget_is_spent() {
    let (sender, mut receiver) = open(|builder| builder.max_items(1));
    sender.submit_all(&mut vec![1; RECEIVES + 1]).unwrap();
    assert!((0..RECEIVES).all(|_| now(receiver.recv()).is_some()));

    let mut recv = Polled::new(receiver.recv());
    assert!(recv.poll().is_pending() && recv.poll().is_pending());
    assert_eq!(sender.queued(), 1);
    assert_eq!(*recv.resume().unwrap(), [1]);
}

#[test]
fn recv_that_has_waited_does_not_also_yield() {
    let (sender, mut receiver) = open(|builder| builder);
    for task in 0..3 * RECEIVES as u64 {
        let recv = Polled::waiting(receiver.recv());
        sender.submit(task).unwrap();
        assert_eq!(*recv.resume().unwrap(), [task]);
    }
}

#[tokio::test]
#[cfg_attr(tsan, ignore = "ThreadSanitizer cannot see the synchronization in tokio")]
async fn heartbeat_runs_beside_a_loop_that_receives_a_backlog() {
    let (sender, mut receiver) = open(|builder| builder.max_items(1));
    sender.submit_all(&mut vec![1; 20_000]).unwrap();
    let heartbeat = tokio::spawn(async move {
        let at_start = sender.queued();
        let timer = tokio::time::sleep(Duration::from_millis(1));
        std::thread::sleep(Duration::from_millis(5));
        timer.await;
        (at_start, sender.queued())
    });

    while receiver.recv().await.is_some() {}
    let (at_start, after_timer) = heartbeat.await.unwrap();
    assert!(at_start >= 20_000 - 2 * RECEIVES);
    assert!(after_timer >= 10_000, "the timer fired with {after_timer} batches left");
}

#[test]
fn batch_can_be_changed_drained_and_reused() {
    let (sender, mut receiver) = open(|builder| builder);
    for _ in 0..3 {
        submit_each(&sender, &[3, 1, 2]);
        let mut batch = receiver.try_recv().unwrap();
        batch.sort_unstable();
        assert_eq!(format!("{batch:?}"), "[1, 2, 3]");
        let mut tasks = batch.into_iter();
        assert_eq!((tasks.next(), tasks.len()), (Some(1), 2));
        drop(tasks);

        submit_each(&sender, &[4, 5, 6, 7]);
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
    submit_each(&sender, &[1, 2, 3]);
    let collect = Polled::waiting(receiver.map(|batch| batch.to_vec()).collect::<Vec<_>>());

    drop(sender);
    assert_eq!(collect.resume(), [vec![1, 2], vec![3]]);
}

#[test]
fn ends_need_no_bounds_and_are_unwind_safe() {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    struct Ends<T>(Sender<T>, Receiver<T>);

    fn queued<T>(ends: &Ends<T>) -> (usize, usize) {
        fn assert_unwind_safe<U: UnwindSafe + RefUnwindSafe>(_: &U) {}

        assert_unwind_safe(ends);
        (ends.0.clone().queued(), ends.1.queued())
    }

    let (sender, receiver) = channel().open().unwrap();
    sender.submit(std::cell::Cell::new(1)).unwrap();
    assert_eq!(queued(&Ends(sender, receiver)), (1, 1));
}

#[test]
fn capacity_that_one_sender_has_not_used_is_free_for_another() {
    let (sender, receiver) = open(|builder| builder.max_queued(7));
    submit_each(&sender.clone(), &[1, 2, 3]);
    for task in 4..=7 {
        now(sender.submit_async(task)).unwrap();
    }
    assert_eq!((receiver.queued(), sender.submit(8)), (7, Err(Rejected::new(8, RejectReason::Full))));
}

#[test]
fn capacity_counts_tasks_and_permits() {
    let (sender, mut receiver) = open(|builder| builder.max_queued(3));
    sender.submit(1).unwrap();
    let permit = sender.try_reserve().unwrap();
    assert_eq!(sender.capacity(), 1);

    let _kept = receiver.try_recv().unwrap();
    assert_eq!(sender.capacity(), 2);
    drop(permit);
    assert_eq!(sender.capacity(), 3);
}

#[test]
fn tasks_of_any_size_and_alignment_arrive_intact() {
    #[derive(Clone, Debug, PartialEq)]
    #[repr(align(256))]
    struct Aligned(u8);

    fn check<T: Clone + PartialEq + Send + 'static>(task: fn(u8) -> T) {
        let (sender, mut receiver) = channel().open().unwrap();
        let tasks: Vec<_> = (0..=255).map(task).collect();
        for _ in 0..3 {
            sender.submit_all(&mut tasks.clone()).unwrap();
            assert!(*receiver.try_recv().unwrap() == *tasks);
        }
    }

    check(|_| ());
    check(|byte| [byte; 3]);
    check(Aligned);
    #[expect(clippy::large_stack_arrays, reason = "the task must be larger than a block")]
    check(|byte| [byte; 20_000]);
}
