//! `max_delay` for a channel.

use std::time::Duration;

use folio_executor::{ChannelBuilder, Receiver, Sender};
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
    for uses_lane in [false, true] {
        for (max_items, max_weight) in [(2, 0), (100, 7)] {
            let (sender, mut receiver, timers) =
                delayed(|builder| builder.max_items(max_items).max_weight(max_weight));
            submit_each(&sender, uses_lane, &[3; 5]);
            assert_eq!(ready_batches(&mut receiver), [[3, 3], [3, 3]]);

            let recv = Polled::waiting(receiver.recv());
            timers.advance(DELAY);
            assert_eq!((recv.resume().unwrap().len(), timers.pending()), (1, 0));
        }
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
