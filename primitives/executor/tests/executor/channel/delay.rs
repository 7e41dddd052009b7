//! `max_delay` for a channel.

use std::time::Duration;

use folio_executor::{ChannelBuilder, Receiver, Sender, TryRecvError};
use folio_sync::test_util::{ManualClock, ManualTimers};

use super::{open, ready_batches, submit_each};
use crate::support::polled::{Polled, now};

const TICK: Duration = Duration::from_millis(1);
const DELAY: Duration = Duration::from_millis(10);

fn delayed(
    configure: impl FnOnce(ChannelBuilder<u64>) -> ChannelBuilder<u64>,
) -> (Sender<u64>, Receiver<u64>, ManualTimers) {
    let timers = ManualTimers::new(&ManualClock::new());
    let (sender, receiver) = open(|builder| configure(builder.max_delay(DELAY).timers(timers.clone())));
    (sender, receiver, timers)
}

#[test]
fn delay_holds_back_a_batch_whose_receiver_is_waiting() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    let recv = Polled::waiting(receiver.recv());
    for task in 0..10 {
        sender.submit(task).unwrap();
        assert!(!recv.is_woken());
        timers.advance(TICK);
    }
    assert!(recv.resume().unwrap().into_iter().eq(0..10));
}

#[test]
fn cancelled_recv_does_not_restart_the_delay() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    sender.submit(1).unwrap();
    for _ in 0..10 {
        drop(Polled::waiting(receiver.recv()));
        timers.advance(TICK);
    }
    assert_eq!((ready_batches(&mut receiver), timers.set()), (vec![vec![1]], 1));
}

#[test]
fn delay_passes_while_the_consumer_is_busy() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    sender.submit(1).unwrap();
    timers.advance(DELAY);
    sender.submit(2).unwrap();
    assert_eq!(*now(receiver.recv()).unwrap(), [1, 2]);
}

#[test]
fn full_batches_come_at_once_and_the_rest_waits() {
    for (max_items, max_weight) in [(2, 0), (100, 7)] {
        let (sender, mut receiver, timers) =
            delayed(|builder| builder.max_items(max_items).max_weight(max_weight));
        submit_each(&sender, &[3; 5]);
        assert_eq!(ready_batches(&mut receiver), [[3, 3], [3, 3]]);

        let recv = Polled::waiting(receiver.recv());
        timers.advance(DELAY);
        assert_eq!((recv.resume().unwrap().len(), timers.pending()), (1, 0));
    }
}

#[test]
fn flush_a_full_queue_and_the_last_producer_each_end_the_delay() {
    type End = fn(Sender<u64>) -> Option<Sender<u64>>;
    let endings: [End; 3] = [
        |sender| {
            drop(sender.flush());
            Some(sender)
        },
        |sender| {
            assert!(sender.submit(10).is_err());
            Some(sender)
        },
        |_| None,
    ];

    for end in endings {
        let (sender, mut receiver, timers) = delayed(|builder| builder.max_queued_weight(10));
        sender.submit(1).unwrap();
        let recv = Polled::waiting(receiver.recv());

        let _sender = end(sender);
        assert_eq!((recv.resume().unwrap().to_vec(), timers.pending()), (vec![1], 0));
    }
}

#[test]
fn close_ends_the_delay() {
    let (sender, mut receiver, _timers) = delayed(|builder| builder);
    sender.submit(1).unwrap();
    receiver.close();
    assert_eq!(ready_batches(&mut receiver), [[1]]);
}

#[test]
fn dropped_receiver_cancels_the_timer() {
    let (sender, receiver, timers) = delayed(|builder| builder);
    sender.submit(1).unwrap();
    drop(receiver);
    assert_eq!((timers.pending(), sender.queued()), (0, 0));
}

#[test]
fn batch_without_a_timer_is_not_delayed() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    timers.refuse_next(1);
    sender.submit(1).unwrap();
    assert_eq!(ready_batches(&mut receiver), [[1]]);
}

#[test]
fn default_timers_end_the_delay() {
    let (sender, mut receiver) = open(|builder| builder.max_delay(TICK));
    sender.submit(1).unwrap();
    assert_eq!(*receiver.recv_blocking().unwrap(), [1]);
}

#[test]
fn recv_one_takes_a_due_batch_task_by_task_and_then_waits_again() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    for _ in 0..2 {
        submit_each(&sender, &[1, 2, 3]);
        let first = Polled::waiting(receiver.recv_one());
        timers.advance(DELAY);

        assert_eq!(first.resume(), Some(1));
        assert_eq!((now(receiver.recv_one()), now(receiver.recv_one())), (Some(2), Some(3)));
    }
    assert_eq!((timers.set(), timers.pending()), (2, 0));
}

#[test]
fn rest_of_a_batch_stays_due_after_recv_many() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    let mut buffer = Vec::new();
    submit_each(&sender, &[1, 2, 3]);
    let first = Polled::waiting(receiver.recv_many(&mut buffer, 2));
    timers.advance(DELAY);

    assert_eq!(first.resume(), 2);
    assert_eq!(now(receiver.recv_many(&mut buffer, 2)), 1);
    assert_eq!((buffer, timers.set()), (vec![1, 2, 3], 1));
}

#[test]
fn recv_many_of_a_full_batch_leaves_the_rest_waiting() {
    for limit in [2, 3] {
        let (sender, mut receiver, timers) = delayed(|builder| builder.max_items(2));
        let mut buffer = Vec::new();
        submit_each(&sender, &[1, 2, 3]);
        assert_eq!(now(receiver.recv_many(&mut buffer, limit)), 2);

        let rest = Polled::waiting(receiver.recv_many(&mut buffer, limit));
        timers.advance(DELAY);
        assert_eq!(rest.resume(), 1);
    }
}

#[test]
fn recv_timeout_neither_ends_nor_restarts_the_delay() {
    let (sender, mut receiver, timers) = delayed(|builder| builder);
    sender.submit(1).unwrap();
    assert_eq!(receiver.recv_timeout(TICK).err(), Some(TryRecvError::Empty));

    timers.advance(DELAY);
    assert_eq!((receiver.recv_timeout(Duration::ZERO).unwrap().to_vec(), timers.set()), (vec![1], 1));
}

#[test]
fn thousand_delayed_channels_share_one_timer_thread() {
    use std::sync::{Arc, mpsc};
    use std::task::{Context, Wake};
    use std::thread::{self, ThreadId};

    struct ReportThread(mpsc::Sender<ThreadId>);

    impl Wake for ReportThread {
        fn wake(self: Arc<Self>) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    let (report, reports) = mpsc::channel();
    let waker = Arc::new(ReportThread(report)).into();
    let mut channels: Vec<_> = (0..1_000).map(|_| open(|builder| builder.max_delay(TICK))).collect();
    for (sender, receiver) in &mut channels {
        assert!(receiver.poll_recv(&mut Context::from_waker(&waker)).is_pending());
        sender.submit(1).unwrap();
    }

    // A timer that expires during its submission leaves the wake-up to this thread.
    let mut threads: std::collections::HashSet<_> = reports.iter().take(1_000).collect();
    threads.remove(&thread::current().id());
    assert_eq!(threads.len(), 1);
}

#[cfg(feature = "tokio")]
mod tokio_timers {
    use std::time::Duration;

    use folio_executor::timers::Timers;
    use folio_executor::{Job, TokioTimers, channel};
    use tokio::runtime::Handle;
    use tokio::time::{Instant, sleep, timeout};

    use crate::support::Log;

    const DELAY: Duration = Duration::from_millis(20);

    #[tokio::test(start_paused = true)]
    async fn delay_follows_a_paused_clock() {
        let timers = TokioTimers::new(Handle::current());
        let (sender, mut receiver) = channel().max_delay(DELAY).timers(timers).open().unwrap();
        let start = Instant::now();
        sender.submit(1).unwrap();

        assert_eq!(timeout(Duration::from_secs(60), receiver.recv_one()).await, Ok(Some(1)));
        assert_eq!(start.elapsed(), DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn timers_fire_in_order_and_a_cancelled_one_leaves_no_task() {
        let timers = TokioTimers::new(Handle::current());
        let fired = Log::new();
        let start = |number, delay| {
            let recorded = fired.clone();
            timers.once(delay, Job::new(move || recorded.push(number))).unwrap()
        };
        let ids: Vec<_> = (0..200).map(|number| start(number, 100 * DELAY)).collect();
        assert!(timers.cancel(start(200, Duration::MAX)).is_some());

        sleep(101 * DELAY).await;
        assert_eq!(fired.take(), (0..200).collect::<Vec<_>>());
        assert!(timers.cancel(ids[0]).is_none());
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    }

    #[test]
    fn batch_is_not_stranded_when_the_runtime_shuts_down() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let timers = TokioTimers::new(runtime.handle().clone());
        let (sender, mut receiver) = channel().max_delay(Duration::MAX).timers(timers).open().unwrap();
        sender.submit(1).unwrap();

        drop(runtime);
        assert_eq!(receiver.try_recv_one(), Ok(1));
        sender.submit(2).unwrap();
        assert_eq!(receiver.try_recv_one(), Ok(2));
    }
}
