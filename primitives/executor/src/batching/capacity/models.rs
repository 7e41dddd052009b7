//! Models of acquiring, undoing and releasing capacity while a caller joins the line.

use std::task::Waker;

use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

use super::{Capacity, Waiter};

/// A holder of weight 6 releases while one caller tries to acquire 8 and another waits for 7, of 10 in all.
fn holder_acquirer_and_waiter(max_tasks: u32) {
    let capacity = Arc::new(Capacity::new(max_tasks, Some(10)));
    assert_eq!(capacity.acquire(&[6]), 1);
    let shared = Arc::clone(&capacity);
    let holder = thread::spawn(move || shared.release(1, 6).len());
    let shared = Arc::clone(&capacity);
    let acquirer = thread::spawn(move || shared.acquire(&[8]));
    let (id, woken) = capacity.join(7, Waiter::Task(Waker::noop().clone()));
    let mut woken = woken.len() + holder.join().expect("the holder should not panic");
    if acquirer.join().expect("the acquirer should not panic") == 1 {
        assert!(!capacity.is_admitted(id), "both bounds were exceeded");
        woken += capacity.release(1, 8).len();
    }
    assert!(capacity.is_admitted(id), "the waiter is stranded");
    assert_eq!((woken, capacity.weight()), (1, 7));
}

/// The acquirer takes the holder's count. If it then saw the holder's weight, its undo would strand the waiter.
#[test]
fn acquirer_takes_the_only_place() {
    Model::new("acquirer takes the only place").at_every_step().check(|| holder_acquirer_and_waiter(1));
}

/// The acquirer's count blocks the waiter until it is undone.
#[test]
fn acquirer_undoes_its_count() {
    Model::new("acquirer undoes its count").at_every_step().check(|| holder_acquirer_and_waiter(2));
}
