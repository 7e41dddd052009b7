//! Models of a delegate that is released while it is in use.

use std::sync::Arc;

use folio_sync::test_util::{Model, Tracked};
use folio_sync::{Executor, Job, Rejected, SerialExecutor};

use super::in_thread;
use crate::delegate::Delegate;

/// Loom reports a use that is not ordered before the drop.
struct Watched {
    alive: Tracked<()>,
    _owners: Arc<()>,
}

impl Executor for Watched {
    fn submit(&self, _: Job) -> Result<(), Rejected<Job>> {
        unreachable!("the models submit no job")
    }
}

impl SerialExecutor for Watched {
    fn is_current(&self) -> bool {
        self.alive.get();
        false
    }
}

fn use_it(delegate: &Delegate) {
    drop(delegate.using(|executor| executor.is_current(), drop));
}

fn release(delegate: &Delegate) {
    delegate.let_go(drop);
}

/// Releases a delegate beside a thread for each of `others`. It must then be gone.
fn race(others: &[fn(&Delegate)]) {
    let owners = Arc::new(());
    let watched = Watched { alive: Tracked::new(()), _owners: Arc::clone(&owners) };
    let delegate = Arc::new(Delegate::new(Some(Box::new(watched))));

    let threads: Vec<_> = others.iter().map(|work| in_thread(&delegate, *work)).collect();
    release(&delegate);
    for thread in threads {
        thread.join().unwrap();
    }

    assert_eq!(Arc::strong_count(&owners), 1, "the delegate outlives its release");
    assert!(delegate.using(|_| (), drop).is_none());
}

#[test]
fn delegate_is_dropped_after_its_last_use() {
    Model::new("delegate is dropped after its last use").check(|| race(&[use_it, use_it]));
}

#[test]
fn delegate_that_is_released_twice_is_dropped_once() {
    Model::new("delegate that is released twice is dropped once").check(|| race(&[use_it, release]));
}
