//! Models of the count of finished tasks.

use std::sync::Arc;

use folio_sync::atomic::{AtomicBool, Ordering};

use super::{Woken, in_thread, model};
use crate::progress::Action;
use crate::progress::consumer::Consumer;

struct Tasks {
    consumer: Consumer,
    /// The effect of each task. Accesses are Relaxed, so only the count publishes them.
    has_run: [AtomicBool; 3],
}

impl Tasks {
    fn new() -> Arc<Self> {
        Arc::new(Self { consumer: Consumer::new(None, Box::new(drop)), has_run: Default::default() })
    }

    fn finish(&self, position: u8) {
        self.has_run[usize::from(position)].store(true, Ordering::Relaxed);

        let position = u64::from(position);
        self.consumer.finish(position..position + 1);
    }

    fn assert_visible(&self, count: u64) {
        assert!((0..count).zip(&self.has_run).all(|(_, has_run)| has_run.load(Ordering::Relaxed)));
    }

    /// Waits for `goal` tasks as a flush does. The result is set once they have finished.
    fn wait_for(&self, goal: u64) -> Arc<Woken> {
        let woken = Woken::new();
        if let Err(action) = self.consumer.progress.add(goal, Action::Wake(woken.waiter())) {
            self.assert_visible(goal);
            action.run();
        }
        woken
    }
}

#[test]
fn waiter_racing_a_batch_is_woken() {
    model("waiter racing a batch is woken", || {
        let tasks = Tasks::new();
        let batch = in_thread(&tasks, |tasks| tasks.finish(0));
        let woken = tasks.wait_for(1);

        batch.join().unwrap();
        assert!(woken.is_set(), "a wake-up was lost");
        assert_eq!(tasks.consumer.progress.count(), 1);
    });
}

#[test]
fn count_publishes_batches_that_end_in_any_order() {
    model("count publishes batches that end in any order", || {
        let tasks = Tasks::new();
        let reader = in_thread(&tasks, |tasks| tasks.assert_visible(tasks.consumer.progress.count()));
        let second = in_thread(&tasks, |tasks| tasks.finish(1));
        tasks.finish(0);

        reader.join().unwrap();
        second.join().unwrap();
        assert_eq!(tasks.consumer.progress.count(), 2);
    });
}

#[test]
fn waiter_racing_three_batches_is_woken_by_the_last() {
    model("waiter racing three batches is woken by the last", || {
        let tasks = Tasks::new();
        let second = in_thread(&tasks, |tasks| tasks.finish(1));
        let third = in_thread(&tasks, |tasks| tasks.finish(2));
        let woken = tasks.wait_for(3);
        assert!(!woken.is_set());
        tasks.finish(0);

        second.join().unwrap();
        third.join().unwrap();
        assert!(woken.is_set(), "a wake-up was lost");
        assert_eq!(tasks.consumer.progress.count(), 3);
    });
}
