//! Models of the bounds on the queue, and of waiting for capacity.

use folio_executor::{Builder, OwnedPermit, Receiver, Sender, channel};
use folio_sync::test_util::Model;
use folio_sync::{Arc, RejectReason, Rejected, thread};

use crate::{Inline, ManualDelegate, Polled, in_thread};

type Executor = Arc<folio_executor::BatchingExecutor<u64, 2>>;

/// Returns an executor whose tasks weigh their value, with `queued` submitted. A `max_weight` of 0 is
/// unlimited.
fn bounded(max_tasks: usize, max_weight: u64, queued: &[u64]) -> (Executor, ManualDelegate) {
    let delegate = ManualDelegate::new();
    let builder = Builder::new(drop).weigh(|&task| task).max_queued(max_tasks).max_queued_weight(max_weight);
    let executor = Arc::new(builder.on_rejected(drop).build(delegate.clone()).unwrap());
    executor.submit_all(&mut queued.to_vec()).unwrap();
    (executor, delegate)
}

fn model(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

fn one_of_two_fits(max_tasks: usize, max_weight: u64) {
    let (executor, delegate) = bounded(max_tasks, max_weight, &[]);
    let other = in_thread(&executor, |executor| executor.submit_all(&mut vec![6]).is_ok());
    assert_ne!(executor.submit(6).is_ok(), other.join().unwrap());
    delegate.run_all();
}

#[test]
fn two_submissions_at_the_count_bound() {
    model("two submissions at the count bound", || one_of_two_fits(1, 0));
}

/// Returns an executor that has room for one more task.
fn nearly_full() -> (Executor, ManualDelegate) {
    let delegate = ManualDelegate::new();
    let executor =
        Arc::new(Builder::new(drop).max_queued(2).on_rejected(drop).build(delegate.clone()).unwrap());
    executor.submit(0).unwrap();
    (executor, delegate)
}

#[test]
fn submit_racing_a_permit() {
    model("submit racing a permit", || {
        let (executor, delegate) = nearly_full();
        let other = in_thread(&executor, |executor| {
            executor.try_reserve().is_ok_and(|permit| permit.submit(1).is_ok())
        });
        assert_ne!(executor.submit(2).is_ok(), other.join().unwrap());
        delegate.run_all();
    });
}

/// Two callers wait for the capacity of a batch of two, so none is left for a third.
#[test]
fn submit_does_not_overtake_waiters() {
    model("submit does not overtake waiters", || {
        let (executor, delegate) = nearly_full();
        executor.submit(1).unwrap();
        let mut waiters = [2, 3].map(|task| Polled::new(executor.submit_async(task)));
        assert!(!waiters.iter_mut().any(Polled::poll));

        let latecomer = in_thread(&executor, |executor| executor.submit(4));
        delegate.run_all();
        assert_eq!(latecomer.join().unwrap(), Err(Rejected::new(4, RejectReason::Full)));

        assert_eq!(waiters.map(Polled::outcome), [Ok(()), Ok(())]);
        delegate.run_all();
    });
}

#[test]
fn two_submissions_at_the_weight_bound() {
    model("two submissions at the weight bound", || one_of_two_fits(2, 10));
}

/// The second poll replaces the waker while the batch may be waking the first.
#[test]
fn waiter_racing_the_release() {
    model("waiter racing the release", || {
        let (executor, delegate) = bounded(1, 0, &[6]);
        let worker = in_thread(&delegate, |delegate| delegate.take().unwrap().run());
        let mut call = Polled::new(executor.submit_async(7));
        call.poll();
        call.poll();
        worker.join().unwrap();
        assert_eq!(call.outcome(), Ok(()));
        delegate.run_all();
    });
}

/// The waiter is polled without having been woken.
#[test]
fn admitted_waiter_sees_its_admission() {
    model("admitted waiter sees its admission", || {
        let (executor, delegate) = bounded(1, 10, &[6]);
        let mut call = Polled::new(executor.submit_async(7));
        call.poll();
        let worker = in_thread(&delegate, |delegate| delegate.take().unwrap().run());
        if call.poll() {
            assert_eq!(executor.queued_weight(), 7);
        }
        worker.join().unwrap();
        assert_eq!(call.outcome(), Ok(()));
        delegate.run_all();
    });
}

#[test]
fn cancellation_racing_the_release() {
    model("cancellation racing the release", || {
        let (executor, delegate) = bounded(1, 0, &[1]);
        let (mut first, mut second) =
            (Polled::new(executor.submit_async(2)), Polled::new(executor.submit_async(3)));
        assert!(!first.poll() && !second.poll());
        let worker = in_thread(&delegate, ManualDelegate::run_all);
        drop(first);
        worker.join().unwrap();
        assert_eq!(second.outcome(), Ok(()));
        assert!(executor.submit(4).is_err(), "the capacity was released twice");
        delegate.run_all();
        assert_eq!(executor.submit(5), Ok(()));
    });
}

#[test]
fn waiter_racing_close() {
    model("waiter racing close", || {
        let (executor, delegate) = bounded(1, 0, &[1]);
        let closer = in_thread(&executor, |executor| executor.close());
        let mut call = Polled::new(executor.submit_async(2));
        call.poll();
        closer.join().unwrap();
        assert_eq!(call.outcome(), Err(Rejected::new(2, RejectReason::Closed)));
        delegate.run_all();
    });
}

#[test]
fn waiter_racing_the_drop_of_a_permit() {
    model("waiter racing the drop of a permit", || {
        let (executor, delegate) = bounded(1, 0, &[]);
        let sender = executor.sender();
        let mut reservation = Polled::new(sender.reserve());
        assert!(reservation.poll());

        // A lost wake-up leaves the waiter parked, which loom reports as a deadlock.
        let waiter = in_thread(&executor, |executor| executor.submit_blocking(1));
        drop(reservation.outcome().unwrap());
        assert_eq!(waiter.join().unwrap(), Ok(()));
        assert!(executor.submit(2).is_err(), "the capacity was released twice");
        delegate.run_all();
    });
}

/// The waiter fits only beside the permit's task, which is lighter than reserved. No batch releases any weight.
#[test]
fn waiter_racing_the_release_of_a_surplus() {
    Model::new("waiter racing the release of a surplus").check(|| {
        let (executor, delegate) = bounded(3, 10, &[1]);
        let mut reservation = Polled::new(executor.reserve_for(&9));
        assert!(reservation.poll());

        let waiter = in_thread(&executor, |executor| executor.submit_blocking(7));
        reservation.outcome().unwrap().submit(2).unwrap();
        assert_eq!(waiter.join().unwrap(), Ok(()));
        assert_eq!(executor.queued_weight(), 10);
        delegate.run_all();
    });
}

#[test]
fn heavy_task_of_a_permit_racing_the_release() {
    model("heavy task of a permit racing the release", || {
        let (executor, delegate) = bounded(2, 10, &[6]);
        let mut reservation = Polled::new(executor.reserve());
        assert!(reservation.poll());

        let worker = in_thread(&delegate, |delegate| delegate.take().unwrap().run());
        reservation.outcome().unwrap().submit(7).unwrap();
        worker.join().unwrap();
        delegate.run_all();
        assert_eq!(executor.queued_weight(), 0);
    });
}

/// A lost wake-up leaves a thread parked, which loom reports as a deadlock.
#[test]
fn two_threads_block_on_a_queue_of_capacity_1() {
    Model::new("two threads block on a queue of capacity 1").check(|| {
        let executor = Builder::<u64, 2>::new(drop).max_queued(1).build(Inline).unwrap();
        let sender = executor.sender();
        let other = thread::spawn(move || sender.submit_blocking(1).unwrap());
        executor.submit_blocking(2).unwrap();
        other.join().unwrap();
        assert_eq!(executor.queued(), 0);
    });
}

/// Returns a channel whose tasks weigh their value, and whose queue may weigh 10.
fn weighed_channel(max_tasks: usize) -> (Sender<u64>, Receiver<u64>) {
    channel().weigh(|&task| task).max_queued(max_tasks).max_queued_weight(10).open().unwrap()
}

fn permit_for(sender: &Sender<u64>, task: u64) -> OwnedPermit<u64> {
    let mut reservation = Polled::new(sender.reserve_for(&task));
    reservation.poll();
    reservation.outcome().unwrap().into_owned()
}

/// Either the release finds the waiter, or the waiter sees the released weight.
#[test]
fn heavy_waiter_racing_the_release_of_weight() {
    model("heavy waiter racing the release of weight", || {
        let (sender, _receiver) = weighed_channel(2);
        let permit = permit_for(&sender, 6);

        let waiter = in_thread(&sender, |sender| {
            let sender = sender.clone();
            let mut reservation = Polled::new(async move { sender.reserve_for(&7).await.is_ok() });
            reservation.poll();
            reservation
        });
        drop(permit);
        assert!(waiter.join().unwrap().outcome());
    });
}

/// One release admits a waiter while the other changes the same word.
#[test]
fn two_releases_admit_two_waiters() {
    model("two releases admit two waiters", || {
        let (sender, _receiver) = weighed_channel(2);
        let [first, second] = [4, 6].map(|task| permit_for(&sender, task));
        let mut waiters = [3, 7].map(|task| Polled::new(sender.reserve_for(&task)));
        assert!(!waiters.iter_mut().any(Polled::poll));

        let other = thread::spawn(|| drop(first));
        drop(second);
        other.join().unwrap();

        let permits = waiters.map(|waiter| waiter.outcome().unwrap());
        assert_eq!(sender.capacity(), 0);
        drop(permits);
        assert_eq!(sender.capacity(), 2);
    });
}

/// A caller charges its weight, loses the last place to a waiter, and must then give that waiter the weight.
#[test]
fn weight_of_a_failed_claim_goes_to_the_waiter() {
    Model::new("weight of a failed claim goes to the waiter").check(|| {
        let (sender, _receiver) = weighed_channel(1);
        let permit = permit_for(&sender, 1);
        let other = in_thread(&sender, |sender| sender.submit(9).is_ok());

        let mut waiter = Polled::new(sender.reserve_for(&8));
        assert!(!waiter.poll());
        drop(permit);

        assert!(!other.join().unwrap());
        assert!(waiter.outcome().is_ok());
    });
}
