//! The peer that allocates one boxed job per task.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use super::task::{Sink, Task};
use super::threads::{Open, Peer};

/// A job that receives the handler as an argument, so it needs no lock to access it.
type BoxedJob = Box<dyn FnOnce(&mut Sink) + Send>;

fn boxed(task: Task) -> BoxedJob {
    Box::new(move |sink| sink.handle(task))
}

/// A simple job queue that locks and notifies on every push.
#[derive(Default)]
pub(super) struct JobQueue {
    jobs: Mutex<VecDeque<BoxedJob>>,
    filled: Condvar,
}

impl JobQueue {
    fn push(&self, job: BoxedJob) {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner).push_back(job);
        self.filled.notify_one();
    }

    fn pop(&self) -> BoxedJob {
        let mut jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match jobs.pop_front() {
                Some(job) => return job,
                None => jobs = self.filled.wait(jobs).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

/// Boxed jobs over a mutex and a condition variable, without a bound.
#[derive(Debug)]
pub(super) struct MutexCondvar;

impl Peer for MutexCondvar {
    type Sender = Arc<JobQueue>;

    fn open(mut sink: Sink, _: Option<usize>) -> Open<Self::Sender> {
        let queue = Arc::new(JobQueue::default());

        Open::spawn(Arc::clone(&queue), move || {
            while !sink.is_finished() {
                queue.pop()(&mut sink);
            }
        })
    }

    #[inline]
    fn send(sender: &Self::Sender, task: Task) {
        sender.push(boxed(task));
    }
}
