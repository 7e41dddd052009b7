//! The task that producers send, and the consumer that checks it.

use std::hint::black_box;
use std::sync::mpsc;

use crate::runner::Mark;

/// The number of steps that a producer computes before each task in the loads with work.
pub(super) const WORK_STEPS: u64 = 300;

/// A 24-byte task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Task {
    producer: usize,
    sequence: u64,
    _payload: u64,
}

impl Task {
    /// Computes for `steps` dependent multiplications, and returns a producer's task number `sequence`.
    #[inline]
    pub(super) fn produce(producer: usize, sequence: u64, steps: u64) -> Self {
        let mut state = steps;
        for _ in 0..steps {
            state = black_box(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        }

        Self { producer, sequence, _payload: 0 }
    }
}

/// For each producer, the sequence number of its next task.
#[derive(Debug)]
pub(super) struct Order(Vec<u64>);

impl Order {
    pub(super) fn new(producers: usize) -> Self {
        Self(vec![0; producers])
    }

    /// Asserts that `task` is the next task of its producer.
    #[inline]
    pub(super) fn check(&mut self, task: Task) {
        let next = &mut self.0[task.producer];
        assert_eq!(task.sequence, *next, "a producer's tasks should arrive once each, in order");
        *next += 1;
    }

    /// Asserts that `each` tasks have arrived from every producer.
    pub(super) fn check_complete(&self, each: u64) {
        assert!(self.0.iter().all(|&count| count == each), "every task should arrive");
    }
}

/// The handler of a consumer thread, which checks the order of the tasks and reports the time of the last one.
#[derive(Debug)]
pub(super) struct Sink {
    order: Order,
    left: u64,
    finish: mpsc::Sender<Mark>,
}

impl Sink {
    /// Returns a handler for `each` tasks from every producer, and the receiver of the time of the last task.
    pub(super) fn new(producers: usize, each: u64) -> (Self, mpsc::Receiver<Mark>) {
        let (finish, finished) = mpsc::channel();
        let sink = Self { order: Order::new(producers), left: producers as u64 * each, finish };
        (sink, finished)
    }

    /// Handles one task.
    #[inline]
    pub(super) fn handle(&mut self, task: Task) {
        self.order.check(task);

        self.left -= 1;
        if self.left == 0 {
            self.report();
        }
    }

    #[cold]
    fn report(&self) {
        let _trial_has_failed = self.finish.send(Mark::now());
    }

    /// Returns `true` if all tasks have been handled.
    #[inline]
    pub(super) fn is_finished(&self) -> bool {
        self.left == 0
    }
}
