//! Benchmarks of the latency from submitting a task to an idle executor until the task runs.
//!
//! The benchmark thread sleeps until the consumer has parked, submits a timestamp, and spins until the task
//! reports the elapsed time. The result includes both the submission and the wake-up.

use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::{CROSSFIRE, EXECUTOR, ours};
use crate::runner::{Against, Block, Case, Effort, Metric, Row, Sample, Target, to_f64};

const BLOCK: &str = "one task to an idle executor";

/// The pause between tasks, longer than any of the executors spins before parking.
const IDLE: Duration = Duration::from_millis(1);

/// A slot through which the consumer reports a task's latency.
#[derive(Clone, Debug, Default)]
pub(super) struct Arrival(Arc<AtomicU64>);

impl Arrival {
    /// Records the time elapsed since `submitted`. Called by the consumer.
    pub(super) fn arrived(&self, submitted: Instant) {
        let nanoseconds = u64::try_from(submitted.elapsed().as_nanos()).unwrap_or(u64::MAX).max(1);
        // Release: pairs with the Acquire in `wait`.
        self.0.store(nanoseconds, Ordering::Release);
    }

    /// Waits for the task to run and returns its latency in nanoseconds.
    fn wait(&self) -> u64 {
        let mut tries = 0_u32;
        loop {
            // Acquire: pairs with the task's Release.
            let nanoseconds = self.0.load(Ordering::Acquire);
            if nanoseconds != 0 {
                // Relaxed: the next task is submitted after this, and the submission publishes it.
                self.0.store(0, Ordering::Relaxed);
                return nanoseconds;
            }
            tries = tries.wrapping_add(1);
            if tries.is_multiple_of(1024) { thread::yield_now() } else { spin_loop() }
        }
    }
}

/// Submits tasks one at a time, letting the executor go idle before each. Returns the p50 and p99 latency.
pub(super) fn measure(effort: Effort, arrival: &Arrival, mut submit: impl FnMut(Instant)) -> Sample {
    let mut histogram = Histogram::<u64>::new_with_bounds(1, 60_000_000_000, 3)
        .expect("the histogram bounds and precision should be valid");
    for _ in 0..effort.pick(300, 5) {
        thread::sleep(IDLE);
        submit(Instant::now());
        histogram.saturating_record(arrival.wait());
    }
    let at = |quantile| to_f64(histogram.value_at_quantile(quantile));
    Sample::new().with(Metric::P50, at(0.5)).with(Metric::P99, at(0.99))
}

/// Runs one trial on a crossfire channel that a dedicated thread drains.
fn crossfire(effort: Effort) -> Sample {
    let (sender, receiver) = crossfire::mpsc::unbounded_blocking::<Instant>();
    let arrival = Arrival::default();
    let tell = arrival.clone();
    let consumer = thread::spawn(move || {
        while let Ok(submitted) = receiver.recv() {
            tell.arrived(submitted);
        }
    });
    let sample = measure(effort, &arrival, |now| sender.send(now).expect("the consumer exited early"));
    drop(sender);
    consumer.join().expect("the consumer panicked");
    sample
}

/// Returns the block of wake-up latencies.
pub(super) fn block() -> Block {
    Block::new(BLOCK, vec![Case::new(EXECUTOR, ours::latency), Case::new(CROSSFIRE, crossfire)])
}

/// Returns the p50 and p99 latency targets, relative to crossfire.
pub(super) fn targets() -> Vec<Target> {
    [(Metric::P50, "p50"), (Metric::P99, "p99")]
        .map(|(metric, label)| {
            Target::lower(
                format!("{BLOCK}, {label} vs {CROSSFIRE}"),
                Row::case(BLOCK, EXECUTOR),
                Against::Row(Row::case(BLOCK, CROSSFIRE)),
                metric,
                1.5,
                1.0,
            )
        })
        .into()
}
