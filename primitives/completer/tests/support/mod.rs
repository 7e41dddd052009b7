//! A serial worker thread, a faulty executor and a gauge of stack usage.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

use std::collections::{HashMap, VecDeque};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle, Thread, ThreadId};
use std::time::{Duration, Instant};

use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor};

/// The timeout for waits that are expected to end.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Increments `counter`.
pub(crate) fn count(counter: &AtomicUsize) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Returns a command that runs only the ignored test `name` of this binary, and shows its output.
///
/// An emulated process cannot start another by itself, so `FOLIO_EMULATOR` can name a program that does.
pub(crate) fn child_test(name: &str) -> Command {
    let binary = std::env::current_exe().expect("the test binary exists");
    let mut command = match std::env::var_os("FOLIO_EMULATOR") {
        Some(emulator) => {
            let mut command = Command::new(emulator);
            command.arg(binary);
            command
        }
        None => Command::new(binary),
    };

    command.args(["--exact", name, "--ignored", "--nocapture", "--test-threads=1"]);
    command
}

/// A FIFO queue between threads.
///
/// Used instead of `std::sync::mpsc`, whose synchronization `ThreadSanitizer` cannot see.
pub(crate) struct Mailbox<T>(Arc<Mutex<VecDeque<T>>>);

impl<T> Mailbox<T> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn put(&self, item: T) {
        self.0.lock().push_back(item);
    }

    pub(crate) fn try_take(&self) -> Option<T> {
        self.0.lock().pop_front()
    }

    /// Waits for the next item. Panics after `TIMEOUT`.
    #[track_caller]
    pub(crate) fn take(&self) -> T {
        let began = Instant::now();
        loop {
            if let Some(item) = self.try_take() {
                return item;
            }
            assert!(began.elapsed() < TIMEOUT, "timed out waiting for an item");
            thread::sleep(Duration::from_micros(50));
        }
    }
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// A serial executor with its own thread, which exits once all handles are dropped and all jobs have run.
#[derive(Clone)]
pub(crate) struct Worker(Arc<Owner>);

/// Closes the queue when the last handle is dropped.
struct Owner {
    queue: Arc<Mutex<Queue>>,
    thread: Thread,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    closed: bool,
}

impl Worker {
    pub(crate) fn start() -> (Self, JoinHandle<()>) {
        let queue: Arc<Mutex<Queue>> = Arc::default();
        let served = Arc::clone(&queue);
        let running = thread::spawn(move || {
            loop {
                let (job, closed) = {
                    let mut queue = served.lock();
                    (queue.jobs.pop_front(), queue.closed)
                };
                match job {
                    Some(job) => job.run(),
                    None if closed => return,
                    None => thread::park(),
                }
            }
        });
        (Self(Arc::new(Owner { queue, thread: running.thread().clone() })), running)
    }

    pub(crate) fn id(&self) -> ThreadId {
        self.0.thread.id()
    }

    /// Runs `work` on the worker and returns its result.
    pub(crate) fn call<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        let result = Mailbox::new();
        let sender = result.clone();
        self.submit(Job::new(move || sender.put(work()))).unwrap();
        result.take()
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.queue.lock().closed = true;
        self.thread.unpark();
    }
}

impl Executor for Worker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0.queue.lock().jobs.push_back(job);
        self.0.thread.unpark();
        Ok(())
    }
}

impl SerialExecutor for Worker {
    fn is_current(&self) -> bool {
        thread::current().id() == self.id()
    }
}

/// What a `FaultyExecutor` does with each job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Refuse,
    Drop,
    RunInline,
    RunAndRefuse,
    Panic,
}

/// An executor that treats every job the same way, and counts the calls to `submit`.
#[derive(Clone)]
pub(crate) struct FaultyExecutor {
    fault: Fault,
    current: bool,
    attempts: Arc<AtomicUsize>,
}

impl FaultyExecutor {
    pub(crate) fn new(fault: Fault) -> Self {
        Self { fault, current: false, attempts: Arc::default() }
    }

    /// Makes `is_current` return `true` on every thread.
    pub(crate) fn current(mut self) -> Self {
        self.current = true;
        self
    }

    pub(crate) fn attempts(&self) -> usize {
        self.attempts.load(Ordering::SeqCst)
    }
}

impl Executor for FaultyExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.attempts.fetch_add(1, Ordering::SeqCst);
        match self.fault {
            Fault::Refuse => Err(Rejected::new(job, RejectReason::Full)),
            Fault::Drop => Ok(()),
            Fault::RunInline => {
                job.run();
                Ok(())
            }
            Fault::RunAndRefuse => {
                job.run();
                Err(Rejected::new(Job::new(|| ()), RejectReason::Refused))
            }
            Fault::Panic => panic!("the executor broke"),
        }
    }
}

impl SerialExecutor for FaultyExecutor {
    fn is_current(&self) -> bool {
        self.current
    }
}

/// Measures each thread's stack usage, as the distance between its shallowest and deepest calls to `mark`.
#[derive(Clone, Default)]
pub(crate) struct StackGauge(Arc<Mutex<HashMap<ThreadId, (usize, usize)>>>);

impl StackGauge {
    /// Records the current thread's stack position.
    #[inline(never)]
    pub(crate) fn mark(&self) {
        let local = 0_u8;
        let here = std::hint::black_box(&raw const local).addr();
        let mut marks = self.0.lock();
        let (low, high) = marks.entry(thread::current().id()).or_insert((here, here));
        *low = here.min(*low);
        *high = here.max(*high);
    }

    /// Returns the largest stack usage of any thread, in bytes.
    pub(crate) fn max_usage(&self) -> usize {
        self.0.lock().values().map(|(low, high)| high - low).max().unwrap_or(0)
    }
}
