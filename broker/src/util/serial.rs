//! Runs jobs one at a time without holding a lock.

use std::collections::VecDeque;

use folio_sync::Mutex;
use folio_sync::unwind::contained;

/// The jobs that wait for the running one, or `None` if none is running.
#[derive(Default)]
pub(crate) struct SerialQueue(Mutex<Option<VecDeque<QueuedJob>>>);

type QueuedJob = Box<dyn FnOnce() + Send>;

impl SerialQueue {
    /// Runs `job` now, or leaves it to the thread that is running another. A job may call this method.
    pub(crate) fn run(&self, job: impl FnOnce() + Send + 'static) {
        let mut queue = self.0.lock();
        if let Some(waiting) = &mut *queue {
            return waiting.push_back(Box::new(job));
        }
        *queue = Some(VecDeque::new());
        drop(queue);
        contained(job);
        while let Some(job) = self.take_next() {
            contained(job);
        }
    }

    fn take_next(&self) -> Option<QueuedJob> {
        let mut queue = self.0.lock();
        let next = queue.as_mut()?.pop_front();
        if next.is_none() {
            *queue = None;
        }
        next
    }
}
