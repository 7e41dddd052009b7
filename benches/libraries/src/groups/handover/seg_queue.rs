//! The peer that a user would write by hand: crossbeam's `SegQueue`, and a flag that schedules its consumer.
//!
//! A producer pushes its task, and wakes the consumer unless the flag is set. A consumer that finds the queue empty
//! clears the flag, and looks at the queue once more. Each side has a fence between its write and its read, so at least
//! one sees the other's write, and no task is stranded.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::thread::{self, Thread};

use crossbeam_queue::SegQueue;
use crossbeam_utils::{Backoff, CachePadded};

use super::task::{Sink, Task};
use super::threads::{Open, Peer};

#[derive(Default)]
struct Shared {
    tasks: SegQueue<Task>,
    /// Set while the consumer is sure to look at the queue again.
    is_scheduled: CachePadded<AtomicBool>,
}

impl Shared {
    fn consume(&self, mut sink: Sink) {
        while !sink.is_finished() {
            match self.tasks.pop() {
                Some(task) => sink.handle(task),
                None => self.wait_for_task(),
            }
        }
    }

    /// Returns with the flag set, so that producers wake only a consumer that may be parked.
    fn wait_for_task(&self) {
        // Like the channels, this spins briefly before it asks to be woken.
        let backoff = Backoff::new();
        while !backoff.is_completed() {
            backoff.snooze();
            if !self.tasks.is_empty() {
                return;
            }
        }

        // Relaxed: the fence orders it.
        self.is_scheduled.store(false, Ordering::Relaxed);
        // SeqCst: orders clearing the flag before looking at the queue. Pairs with the fence in `send`.
        fence(Ordering::SeqCst);
        if self.tasks.is_empty() {
            thread::park();
        }
        // Relaxed: the consumer clears the flag and looks at the queue again before it next parks.
        self.is_scheduled.store(true, Ordering::Relaxed);
    }
}

/// A producer's handle.
#[derive(Clone)]
pub(super) struct Sender {
    shared: Arc<Shared>,
    consumer: Thread,
}

/// An unbounded `SegQueue` with a scheduling flag.
#[derive(Debug)]
pub(super) struct FlaggedSegQueue;

impl Peer for FlaggedSegQueue {
    type Sender = Sender;

    fn open(sink: Sink, _: Option<usize>) -> Open<Sender> {
        let shared = Arc::new(Shared::default());
        let for_consumer = Arc::clone(&shared);
        let consumer = thread::spawn(move || for_consumer.consume(sink));
        let sender = Sender { shared, consumer: consumer.thread().clone() };

        let close = Box::new(move || {
            consumer.join().expect("the consumer panicked");
            None
        });
        Open { sender, close }
    }

    #[inline(always)]
    fn send(sender: &Sender, task: Task) {
        let Shared { tasks, is_scheduled } = &*sender.shared;
        tasks.push(task);
        // SeqCst: orders the push before reading the flag. Pairs with the fence in `wait_for_task`.
        fence(Ordering::SeqCst);

        // Relaxed: the queue publishes the task. The load keeps the flag's cache line shared while it is set.
        if !is_scheduled.load(Ordering::Relaxed) && !is_scheduled.swap(true, Ordering::Relaxed) {
            sender.consumer.unpark();
        }
    }
}
