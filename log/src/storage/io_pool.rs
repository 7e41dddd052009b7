//! A bounded pool of threads for file operations, so that a slow disk never blocks the caller.

use std::collections::VecDeque;

use folio_sync::thread::{self, Builder, JoinHandle, Thread};
use folio_sync::unwind::{self, contained};
use folio_sync::{Arc, Mutex};

use crate::storage::done::Done;
use crate::storage::error::StoreError;

/// Threads are started on demand, up to this number.
const MAX_THREADS: usize = 8;
/// Jobs beyond this number fail with [`StoreError::Busy`].
const MAX_QUEUED: usize = 65_536;

/// Runs an operation and completes it.
type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<Job>,
    threads: Vec<JoinHandle<()>>,
    /// Threads that found the queue empty and are parked, or about to park.
    idle_threads: Vec<Thread>,
    is_closed: bool,
}

/// Dropping the pool completes the queued jobs.
pub(crate) struct IoPool<S: Send + Sync + 'static> {
    thread_name: &'static str,
    /// The state that each job is given.
    shared: Arc<S>,
    queue: Arc<Mutex<JobQueue>>,
}

impl<S: Send + Sync + 'static> IoPool<S> {
    pub(crate) fn new(thread_name: &'static str, shared: Arc<S>) -> Self {
        Self { thread_name, shared, queue: Arc::default() }
    }

    pub(crate) fn submit<T: 'static>(
        &self,
        job: impl FnOnce(&S) -> Result<T, StoreError> + Send + 'static,
        done: Done<T>,
    ) {
        let shared = Arc::clone(&self.shared);
        let mut queue = self.queue.lock();
        if let Err(error) = self.admit(&mut queue) {
            drop(queue);
            return done.complete(Err(error));
        }
        queue.jobs.push_back(Box::new(move || done.complete(job(&shared))));
        let idle = queue.idle_threads.pop();
        drop(queue);
        if let Some(idle) = idle {
            idle.unpark();
        }
    }

    /// Checks that another job can be queued, and starts a thread if all are busy.
    fn admit(&self, queue: &mut JobQueue) -> Result<(), StoreError> {
        if queue.jobs.len() >= MAX_QUEUED {
            return Err(StoreError::Busy);
        }
        if queue.idle_threads.is_empty() && queue.threads.len() < MAX_THREADS {
            let jobs = Arc::clone(&self.queue);
            match Builder::new().name(self.thread_name.to_owned()).spawn(move || run_jobs(&jobs)) {
                Ok(thread) => queue.threads.push(thread),
                Err(error) if queue.threads.is_empty() => {
                    return Err(StoreError::read_failed("could not start an I/O thread", &error));
                }
                // The running threads serve the job.
                Err(_) => {}
            }
        }
        Ok(())
    }
}

fn run_jobs(queue: &Mutex<JobQueue>) {
    let current = thread::current();
    loop {
        let mut queue = queue.lock();
        // The thread is still listed after a spurious wake-up.
        queue.idle_threads.retain(|idle| idle.id() != current.id());
        if let Some(job) = queue.jobs.pop_front() {
            drop(queue);
            contained(job);
        } else if queue.is_closed {
            return;
        } else {
            queue.idle_threads.push(current.clone());
            drop(queue);
            thread::park();
        }
    }
}

impl<S: Send + Sync + 'static> Drop for IoPool<S> {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        let threads = std::mem::take(&mut queue.threads);
        drop(queue);
        // A completion may hold the last handle to the store, and a thread cannot join itself.
        for handle in threads.into_iter().filter(|handle| handle.thread().id() != thread::current().id()) {
            handle.thread().unpark();
            if let Err(payload) = handle.join() {
                unwind::discard(payload);
            }
        }
    }
}
