//! The peer that allocates one boxed job per task.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;

use super::{Open, Peer, Sink, Task};

/// A job that receives the handler as an argument, so it needs no lock to access it.
type BoxedJob = Box<dyn FnOnce(&mut Sink) + Send>;

fn boxed(task: Task) -> BoxedJob {
    Box::new(move |sink| sink.handle(task))
}

/// Spawns a thread that runs jobs until all tasks are handled. Returns a closure that joins it.
fn run_all(
    mut sink: Sink,
    mut next: impl FnMut() -> BoxedJob + Send + 'static,
) -> Box<dyn FnOnce() -> Option<u64>> {
    let consumer = thread::spawn(move || {
        while !sink.is_finished() {
            next()(&mut sink);
        }
    });
    Box::new(move || {
        consumer.join().expect("the consumer panicked");
        None
    })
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

/// Boxed jobs over a mutex and a condition variable.
#[derive(Debug)]
pub(super) struct MutexCondvar;

impl Peer for MutexCondvar {
    type Sender = Arc<JobQueue>;

    fn open(sink: Sink, producers: u64) -> Open<Self::Sender> {
        let queue = Arc::new(JobQueue::default());
        let taken = Arc::clone(&queue);
        let close = run_all(sink, move || taken.pop());
        Open { senders: (0..producers).map(|_| Arc::clone(&queue)).collect(), close }
    }

    #[inline]
    fn send(sender: &mut Self::Sender, task: Task) {
        sender.push(boxed(task));
    }
}
