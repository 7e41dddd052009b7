//! Models of acquiring, refunding and releasing capacity while a caller joins the wait list.

use std::task::Waker;

use folio_sync::atomic::Ordering;
use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

use super::{ALL_GRANTS, Bounds, Capacity, Waiter};
use crate::channel;

fn own(bounds: &Bounds) -> Capacity<'_> {
    bounds.capacity(&bounds.own_word)
}

fn join(capacity: Capacity<'_>, weight: u64) -> (u64, usize) {
    let (id, woken) = capacity.join(weight, Waiter::Task(Waker::noop().clone()));
    (id, woken.len())
}

/// The waiter joins before, during or after the release of the weight that blocks it.
#[test]
fn waiter_sees_the_released_weight() {
    Model::new("waiter sees the released weight").at_every_step().check(|| {
        let bounds = Arc::new(Bounds::new(2, Some(10), false));
        let capacity = own(&bounds);
        assert_eq!(capacity.acquire(&[6]), 1);
        let shared = Arc::clone(&bounds);
        let holder = thread::spawn(move || own(&shared).release(1, 6).len());
        let (id, woken) = join(capacity, 7);
        assert_eq!(woken + holder.join().expect("the holder should not panic"), 1);
        assert!(capacity.is_admitted(id));
    });
}

/// One caller charges a weight of 8, loses the only slot to another caller and refunds the weight. Meanwhile,
/// a waiter needs 7 of the limit of 10.
#[test]
fn refund_strands_no_waiter() {
    Model::new("refund strands no waiter").at_every_step().check(|| {
        let bounds = Arc::new(Bounds::new(1, Some(10), false));
        let capacity = own(&bounds);
        let shared = Arc::clone(&bounds);
        let other = thread::spawn(move || own(&shared).acquire(&[8]));
        let is_holder = capacity.acquire(&[2]) == 1;
        let (id, mut woken) = join(capacity, 7);
        if is_holder {
            woken += capacity.release(1, 2).len();
        }
        if other.join().expect("the other caller should not panic") == 1 {
            assert!(!capacity.is_admitted(id), "both bounds were exceeded");
            woken += capacity.release(1, 8).len();
        }
        assert!(capacity.is_admitted(id), "the waiter is stranded");
        assert_eq!((woken, capacity.weight()), (1, 7));
    });
}

#[test]
fn rejected_heavy_task_does_not_block_a_task_that_fits() {
    Model::new("rejected heavy task does not block a task that fits").at_every_step().check(|| {
        let bounds = Arc::new(Bounds::new(2, Some(10), false));
        let capacity = own(&bounds);
        assert_eq!(capacity.acquire(&[9]), 1);
        let shared = Arc::clone(&bounds);
        let heavy = thread::spawn(move || own(&shared).acquire(&[5, 5]));
        assert_eq!(
            (capacity.acquire(&[1]), heavy.join().expect("the other caller should not panic")),
            (1, 0)
        );
    });
}

/// The lane renews its credit, while the receiver seals it and reclaims the old one.
#[test]
fn each_grant_is_returned_once() {
    Model::new("each grant is returned once").at_every_step().check(|| {
        let (sender, mut receiver) = channel().max_queued(16).open().expect("the bound is valid");
        let free_grants =
            || sender.core.bounds.as_ref().map(|bounds| bounds.free_grants.load(Ordering::Relaxed));
        let mut lane = sender.lane();
        assert!((0..4).all(|_| lane.submit(()).is_ok()));
        assert!(free_grants() < Some(ALL_GRANTS));

        let producer = thread::spawn(move || lane.submit(()));
        let mut taken = receiver.try_recv().map_or(0, |batch| batch.len());
        assert_eq!(producer.join().expect("the producer should not panic"), Ok(()));

        taken += receiver.try_recv().map_or(0, |batch| batch.len());
        assert_eq!((taken, free_grants()), (5, Some(ALL_GRANTS)));
    });
}

/// The waiter is admitted only while the count is below the bound, whenever the sink overdraws.
#[cfg(feature = "futures-sink")]
#[test]
fn overdraft_racing_a_release_strands_no_waiter() {
    Model::new("overdraft racing a release strands no waiter").at_every_step().check(|| {
        let bounds = Arc::new(Bounds::new(1, None, false));
        let capacity = own(&bounds);
        assert_eq!(capacity.acquire(&[0]), 1);
        let (id, _) = join(capacity, 0);

        let shared = Arc::clone(&bounds);
        let sink = thread::spawn(move || own(&shared).overdraw());
        let mut woken = capacity.release(1, 0).len();
        assert!(sink.join().expect("the sink should not panic"));

        woken += capacity.release(1, 0).len();
        assert!(capacity.is_admitted(id), "the waiter is stranded");
        assert_eq!((woken, capacity.acquire(&[0])), (1, 0));
    });
}
