//! Folio's side of the comparison with Pulsar's executor, whose Java harness runs the same workload.
//!
//! Producer threads submit 24-byte no-op tasks to an executor without a bound, as fast as their window allows.

use std::hint::{black_box, spin_loop};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::thread;

use crossbeam_utils::CachePadded;
use folio_executor::BatchingExecutor;

use super::{EXECUTOR, UNBOUNDED};
use crate::runner::{Case, Mark, Sample, sample_between};

/// A 24-byte no-op task.
#[derive(Clone, Copy, Debug)]
struct Task {
    producer: u64,
    sequence: u64,
    value: u64,
}

/// Whether producers wait for the consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Regime {
    /// Producers never wait.
    Unbounded,
    /// The trial limits the tasks in flight to 512, because Pulsar's executor has no bound.
    ///
    /// Each producer has an equal share. At its limit, it spins briefly and then yields.
    Outstanding512,
}

/// The producer count and flow control of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The number of producer threads, which must divide 512.
    pub producers: u64,
    /// The limit on tasks in flight.
    pub regime: Regime,
}

impl Setting {
    /// The eight settings over which the means are taken.
    pub const ALL: [Self; 8] = [
        Self { producers: 1, regime: Regime::Unbounded },
        Self { producers: 2, regime: Regime::Unbounded },
        Self { producers: 8, regime: Regime::Unbounded },
        Self { producers: 64, regime: Regime::Unbounded },
        Self { producers: 1, regime: Regime::Outstanding512 },
        Self { producers: 2, regime: Regime::Outstanding512 },
        Self { producers: 8, regime: Regime::Outstanding512 },
        Self { producers: 64, regime: Regime::Outstanding512 },
    ];

    /// Returns the block name used in reports and filters.
    pub fn name(self) -> String {
        let regime = match self.regime {
            Regime::Unbounded => "unbounded",
            Regime::Outstanding512 => "512 outstanding",
        };
        let plural = if self.producers == 1 { "" } else { "s" };
        format!("{} producer{plural}, {regime}", self.producers)
    }

    /// Returns the number of tasks in a full trial.
    pub fn tasks(self) -> u64 {
        1_024_000
    }

    /// Returns Folio's case in this setting.
    pub fn case(self) -> Case {
        Case::new(EXECUTOR, move |effort| trial(self, effort.scale(self.tasks())))
    }

    /// Returns the maximum number of in-flight tasks per producer, or `None` if unbounded.
    fn window(self) -> Option<u64> {
        match self.regime {
            Regime::Unbounded => None,
            Regime::Outstanding512 => Some(512 / self.producers),
        }
    }
}

/// The number of handled tasks per producer. Only the consumer writes the counters.
type Handled = Arc<[CachePadded<AtomicU64>]>;

/// The task handler, which runs on the consumer thread.
#[derive(Debug)]
struct Sink {
    left: u64,
    sum: u64,
    handled: Option<Handled>,
    finish: mpsc::Sender<(Mark, u64)>,
}

impl Sink {
    /// Returns a handler for `tasks` tasks, and the receiver of the time of the last one and of the checksum.
    fn new(tasks: u64, handled: Option<Handled>) -> (Self, mpsc::Receiver<(Mark, u64)>) {
        let (finish, finished) = mpsc::channel();
        (Self { left: tasks, sum: 0, handled, finish }, finished)
    }

    /// Handles one task.
    #[inline]
    fn handle(&mut self, task: Task) {
        self.sum = self.sum.wrapping_add(black_box(task.value));
        if let Some(handled) = &self.handled
            && let Some(word) = usize::try_from(task.producer).ok().and_then(|producer| handled.get(producer))
        {
            // Release: advances the producer's window. Pairs with the Acquire in `Credit::wait`.
            word.store(task.sequence + 1, Ordering::Release);
        }
        self.left -= 1;
        if self.left == 0 {
            self.report();
        }
    }

    #[cold]
    fn report(&self) {
        // The measurement ends before the send, which cannot fail because `trial` waits for it.
        let _ = self.finish.send((Mark::now(), self.sum));
    }
}

/// Submits `tasks` tasks, waits until all are handled, and returns the cost per task.
///
/// The count is rounded up to a multiple of the number of producers.
///
/// # Panics
///
/// Panics if the checksum shows that a task was lost or handled twice.
fn trial(setting: Setting, tasks: u64) -> Sample {
    let each = tasks.div_ceil(setting.producers);
    let total = each * setting.producers;
    let window = setting.window();
    let handled: Option<Handled> =
        window.map(|_| (0..setting.producers).map(|_| CachePadded::new(AtomicU64::new(0))).collect());
    let (mut sink, finished) = Sink::new(total, handled.clone());

    let builder = BatchingExecutor::builder(move |task| sink.handle(task)).max_queued(UNBOUNDED);
    let executor = builder.spawn().expect("failed to spawn a thread");
    let threads = usize::try_from(setting.producers).expect("the number of producers should fit in usize");
    let start_line = Arc::new(Barrier::new(threads + 1));

    let producers: Vec<_> = (0..setting.producers)
        .map(|producer| {
            let sender = executor.sender();
            let start_line = Arc::clone(&start_line);
            let window = window.zip(handled.clone());
            thread::spawn(move || {
                let send =
                    |sequence| sender.submit(task(producer, sequence)).expect("the executor should be open");

                start_line.wait();
                match window {
                    None => produce(each, send),
                    Some((window, handled)) => {
                        let mut credit = Credit::new(window, &handled, producer);
                        produce(each, |sequence| {
                            credit.wait(sequence);
                            send(sequence);
                        });
                    }
                }
            })
        })
        .collect();

    let start = Mark::now();
    start_line.wait();
    let (end, sum) = finished.recv().expect("the consumer should handle every task");
    for producer in producers {
        producer.join().expect("a producer panicked");
    }
    executor.finish().wait().expect("every task should run");

    verify(sum, setting.producers, each);
    sample_between(start, end, total)
}

/// Asserts that `sum` is the checksum of `each` tasks from each producer.
fn verify(sum: u64, producers: u64, each: u64) {
    assert_eq!(sum, producers.wrapping_mul(each * (each - 1) / 2), "each task is handled exactly once");
}

fn task(producer: u64, sequence: u64) -> Task {
    Task { producer, sequence, value: sequence }
}

#[inline]
fn produce(count: u64, mut send: impl FnMut(u64)) {
    for sequence in 0..count {
        send(sequence);
    }
}

/// A producer's flow control window.
struct Credit<'a> {
    limit: u64,
    window: u64,
    handled: &'a AtomicU64,
}

impl<'a> Credit<'a> {
    fn new(window: u64, handled: &'a Handled, producer: u64) -> Self {
        let place = usize::try_from(producer).expect("the producer index should fit in usize");
        Self { limit: window, window, handled: &handled[place] }
    }

    /// Waits until task `sequence` is inside the window. Reads the shared counter only if the window is
    /// exhausted.
    #[inline]
    fn wait(&mut self, sequence: u64) {
        const SPINS: u32 = 64;
        let mut tries = 0;
        while sequence >= self.limit {
            // Acquire: pairs with the consumer's Release.
            self.limit = self.handled.load(Ordering::Acquire) + self.window;
            if sequence < self.limit {
                break;
            }
            if tries < SPINS {
                tries += 1;
                spin_loop();
            } else {
                thread::yield_now();
            }
        }
    }
}
