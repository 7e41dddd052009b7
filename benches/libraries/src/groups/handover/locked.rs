//! The peer that the author of a batcher would write by hand: a locked `Vec`, which the consumer swaps out.

use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::task::{Sink, Task};
use super::threads::{Open, Peer};

pub(super) struct LockedVec {
    tasks: Mutex<Vec<Task>>,
    bound: usize,
    /// Notified when `tasks` stops being empty.
    filled: Condvar,
    /// Notified when `tasks` stops being full.
    emptied: Condvar,
}

impl LockedVec {
    /// Locks the tasks, and waits on `changed` for as long as there are exactly `count` of them.
    fn lock_unless(&self, count: usize, changed: &Condvar) -> MutexGuard<'_, Vec<Task>> {
        let tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        changed.wait_while(tasks, |tasks| tasks.len() == count).unwrap_or_else(PoisonError::into_inner)
    }

    fn consume(&self, mut sink: Sink) {
        let mut batch = Vec::new();
        while !sink.is_finished() {
            mem::swap(&mut batch, &mut self.lock_unless(0, &self.filled));
            if batch.len() == self.bound {
                self.emptied.notify_all();
            }

            batch.drain(..).for_each(|task| sink.handle(task));
        }
    }
}

impl Peer for LockedVec {
    type Sender = Arc<Self>;

    fn open(sink: Sink, bound: Option<usize>) -> Open<Self::Sender> {
        let queue = Arc::new(Self {
            tasks: Mutex::default(),
            bound: bound.unwrap_or(usize::MAX),
            filled: Condvar::new(),
            emptied: Condvar::new(),
        });
        Open::spawn(Arc::clone(&queue), move || queue.consume(sink))
    }

    #[inline(always)]
    fn send(queue: &Self::Sender, task: Task) {
        let mut tasks = queue.lock_unless(queue.bound, &queue.emptied);
        tasks.push(task);
        let is_first = tasks.len() == 1;

        // Unlock first, so that the consumer does not wake up to a held lock.
        drop(tasks);
        if is_first {
            queue.filled.notify_one();
        }
    }
}
