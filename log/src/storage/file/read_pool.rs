//! A bounded pool of threads for file reads, so that a slow disk never blocks the caller.

use std::collections::VecDeque;

use folio_sync::thread::{self, Builder, JoinHandle, Thread};
use folio_sync::unwind::{self, contained};
use folio_sync::{Arc, Mutex};

use super::Shared;
use crate::storage::done::Done;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// Threads are started on demand, up to this number.
const MAX_THREADS: usize = 8;
/// Reads beyond this number fail with [`StoreError::Busy`].
const MAX_QUEUED: usize = 65_536;

/// Runs a read and completes it.
type ReadRequest = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct ReadQueue {
    reads: VecDeque<ReadRequest>,
    threads: Vec<JoinHandle<()>>,
    /// Threads that found the queue empty and are parked, or about to park.
    idle_threads: Vec<Thread>,
    is_closed: bool,
}

/// Dropping the pool completes the queued reads.
pub(super) struct ReadPool<D: Directory> {
    shared: Arc<Shared<D>>,
    queue: Arc<Mutex<ReadQueue>>,
}

impl<D: Directory> ReadPool<D> {
    pub(super) fn new(shared: Arc<Shared<D>>) -> Self {
        Self { shared, queue: Arc::default() }
    }

    pub(super) fn submit<T: 'static>(
        &self,
        read: impl FnOnce(&Shared<D>) -> Result<T, StoreError> + Send + 'static,
        done: Done<T>,
    ) {
        let shared = Arc::clone(&self.shared);
        let mut queue = self.queue.lock();
        if let Err(error) = self.admit(&mut queue) {
            drop(queue);
            return done.complete(Err(error));
        }
        queue.reads.push_back(Box::new(move || done.complete(read(&shared))));
        let idle = queue.idle_threads.pop();
        drop(queue);
        if let Some(idle) = idle {
            idle.unpark();
        }
    }

    /// Checks that another read can be queued, and starts a thread if all are busy.
    fn admit(&self, queue: &mut ReadQueue) -> Result<(), StoreError> {
        if queue.reads.len() >= MAX_QUEUED {
            return Err(StoreError::Busy);
        }
        if queue.idle_threads.is_empty() && queue.threads.len() < MAX_THREADS {
            let reads = Arc::clone(&self.queue);
            match Builder::new().name("folio-read".to_owned()).spawn(move || run_reader(&reads)) {
                Ok(thread) => queue.threads.push(thread),
                Err(error) if queue.threads.is_empty() => {
                    return Err(StoreError::read_failed("could not start an I/O thread", &error));
                }
                // The running threads serve the read.
                Err(_) => {}
            }
        }
        Ok(())
    }
}

fn run_reader(queue: &Mutex<ReadQueue>) {
    let current = thread::current();
    loop {
        let mut queue = queue.lock();
        // The thread is still listed after a spurious wake-up.
        queue.idle_threads.retain(|idle| idle.id() != current.id());
        if let Some(read) = queue.reads.pop_front() {
            drop(queue);
            contained(read);
        } else if queue.is_closed {
            return;
        } else {
            queue.idle_threads.push(current.clone());
            drop(queue);
            thread::park();
        }
    }
}

impl<D: Directory> Drop for ReadPool<D> {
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
