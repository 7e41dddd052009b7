//! How a channel ends: when its producers or its receiver are dropped, or it is closed.

use std::any::Any;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};

use folio_executor::{Part, RejectReason, Rejected, Sender, TryRecvError};

use super::{open, ready_batches, submit_each};
use crate::support::polled::{Polled, now};
use crate::support::{Log, failures_to};

fn closed(task: u64) -> Result<(), Rejected<u64>> {
    Err(Rejected::new(task, RejectReason::Closed))
}

#[test]
fn each_kind_of_producer_keeps_the_channel_open() {
    type Convert = fn(Sender<u64>) -> Box<dyn Any>;
    let producers: &[Convert] = &[
        |sender| Box::new(sender.clone()),
        |sender| Box::new(now(sender.reserve_owned()).unwrap()),
        |sender| Box::new(sender.try_reserve().unwrap().into_owned()),
        #[cfg(feature = "futures-sink")]
        |sender| Box::new(sender.into_sink().clone()),
        #[cfg(feature = "tower-service")]
        |sender| Box::new(sender.into_service(|task: u64| (task, ())).clone()),
    ];

    for convert in producers {
        let (sender, mut receiver) = open(|builder| builder.max_queued(8));
        let _flush_is_no_producer = sender.flush();
        let producer = convert(sender);
        assert!(!receiver.is_closed());

        let recv = Polled::waiting(receiver.recv());
        drop(producer);
        assert!(recv.resume().is_none());
    }
}

#[test]
fn remaining_tasks_come_before_the_end() {
    let (sender, mut receiver) = open(|builder| builder.max_items(2));
    submit_each(&sender, &[1, 2, 3]);
    drop(sender);

    assert!(receiver.is_closed());
    assert_eq!(ready_batches(&mut receiver), [vec![1, 2], vec![3]]);
    assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Closed));
    assert!(now(receiver.recv()).is_none() && receiver.recv_blocking().is_none());
}

#[test]
fn dropped_receiver_rejects_accepted_tasks_and_returns_the_others() {
    let rejected = Log::new();
    let recorded = rejected.clone();
    let (sender, mut receiver) =
        open(|builder| builder.max_items(1).max_queued(3).on_rejected(move |task| recorded.push(task)));
    let clone = sender.clone();
    sender.submit(1).unwrap();
    let batch = receiver.try_recv().unwrap();

    sender.submit(2).unwrap();
    clone.submit(3).unwrap();
    let permit = sender.try_reserve().unwrap();
    let waiting = Polled::waiting(sender.submit_async(4));
    drop(receiver);

    assert_eq!(rejected.take(), [2, 3].map(|task| Rejected::new(task, RejectReason::Closed)));
    assert_eq!((waiting.resume(), permit.submit(5)), (closed(4), closed(5)));
    assert_eq!(
        (sender.submit(6), clone.submit(7), sender.submit_blocking(8)),
        (closed(6), closed(7), closed(8))
    );
    assert_eq!((&*batch, sender.is_closed()), (&[1][..], true));
}

#[test]
fn closed_receiver_still_gets_the_accepted_tasks() {
    let (sender, mut receiver) = open(|builder| builder.max_queued(2));
    submit_each(&sender, &[1, 2]);
    let waiting = Polled::waiting(sender.submit_async(3));

    receiver.close();
    assert_eq!((waiting.resume(), sender.submit(4)), (closed(3), closed(4)));
    assert_eq!(ready_batches(&mut receiver), [[1, 2]]);
    assert!(now(receiver.recv()).is_none());
}

/// A receiver behind a lock can be closed by another task than the one that polls it.
#[test]
fn close_wakes_the_latest_poll() {
    let (_sender, receiver) = open(|builder| builder);
    let receiver = Mutex::new(receiver);
    let recv = Polled::waiting(poll_fn(|context| receiver.lock().unwrap().poll_recv(context)));

    receiver.lock().unwrap().close();
    assert!(recv.resume().is_none());
}

#[test]
fn dropped_receiver_drops_a_reject_handler_that_owns_a_sender() {
    let slot = Arc::new(Mutex::new(None));
    let owned = Arc::clone(&slot);
    let alive = Arc::downgrade(&slot);
    let (sender, mut receiver) = open(|builder| builder.on_rejected(move |_| assert!(owned.lock().is_ok())));
    sender.submit(1).unwrap();
    *slot.lock().unwrap() = Some(sender);

    let _held_batch = receiver.try_recv().unwrap();
    drop((slot, receiver));
    assert!(alive.upgrade().is_none());
}

#[test]
fn panic_in_the_reject_handler_does_not_stop_the_other_rejections() {
    let failures = Log::new();
    let (sender, receiver) = open(|builder| {
        builder.on_rejected(|task| panic!("{}", task.value)).on_failure(failures_to(&failures))
    });
    submit_each(&sender, &[1, 2]);

    drop(receiver);
    assert_eq!(failures.take(), ["1", "2"].map(|text| (Part::RejectHandler, text.to_owned())));
}

#[test]
fn closed_completes_once_the_receiver_is_closed_or_dropped() {
    for is_dropped in [false, true] {
        let (sender, mut receiver) = open(|builder| builder);
        let waiting = [(); 2].map(|()| Polled::waiting(sender.closed()));
        sender.submit(1).unwrap();
        drop(receiver.try_recv());
        assert!(!waiting.iter().any(Polled::is_woken));

        if is_dropped {
            drop(receiver);
        } else {
            receiver.close();
        }
        waiting.into_iter().for_each(Polled::resume);
        now(sender.closed());
    }
}

#[test]
fn sender_closes_the_channel_for_all_senders_and_keeps_the_queued_tasks() {
    for delay in [std::time::Duration::ZERO, crate::support::TIMEOUT] {
        let (sender, mut receiver) = open(|builder| builder.max_queued(2).max_delay(delay));
        let other = sender.clone();
        sender.submit(1).unwrap();
        let _permit = sender.try_reserve().unwrap();
        let waiting = Polled::waiting(other.submit_async(2));

        sender.close();
        assert_eq!(waiting.resume(), Err(Rejected::new(2, RejectReason::Closed)));
        assert_eq!([(); 2].map(|()| now(receiver.recv_one())), [Some(1), None]);

        let (idle, mut receiver) = open(|builder| builder.max_delay(delay));
        let recv = Polled::waiting(receiver.recv_one());
        idle.close();
        assert_eq!(recv.resume(), None);
        assert!(sender.same_channel(&other) && !sender.same_channel(&idle));
    }
}
