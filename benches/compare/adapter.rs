//! Runs the ratio runner's cases under Criterion.
//!
//! One Criterion iteration is one whole trial, and its value is the trial's time per operation. Criterion
//! chooses the iteration count from the elapsed time of the warm-up and divides each sample by that count, so
//! a sample is the mean time per operation of one or more trials.
//!
//! If only one trial fits in a sample, Criterion warns that it is "unable to complete" the samples in time.
//! It still collects all of them.

use std::time::Duration;

use criterion::measurement::{Measurement, ValueFormatter, WallTime};
use criterion::{Criterion, SamplingMode};
use folio_benches_libraries::runner::{Effort, Group, Metric, Watchdog};

/// The clock that a benchmark reports.
#[derive(Clone, Copy)]
pub(crate) enum Clock {
    Cpu,
    Wall,
}

/// Runs cases as Criterion benchmarks, and exits the process if a trial hangs.
pub(crate) struct Adapter {
    criterion: Criterion<PerOperation>,
    effort: Effort,
    watchdog: Watchdog,
}

impl Adapter {
    pub(crate) fn new(criterion: Criterion<PerOperation>, effort: Effort) -> Self {
        Self { criterion, effort, watchdog: Watchdog::exiting(Duration::from_secs(60)) }
    }

    /// Removes `cases` from a block of `group` and benchmarks those that match Criterion's filter.
    ///
    /// A case builds its fixture in its first trial, and is dropped before the next case runs.
    ///
    /// # Panics
    ///
    /// Panics if the block or a case does not exist, even if the filter excludes it, or if a trial does not
    /// report `clock`.
    pub(crate) fn bench(&mut self, group: &mut Group, block: &str, clock: Clock, cases: &[&str]) {
        let (metric, label) = match clock {
            Clock::Cpu => (Metric::Cpu, "CPU"),
            Clock::Wall => (Metric::Wall, "wall"),
        };
        let path = format!("{}/{block}", group.name);
        let Some(block) = group.blocks.iter_mut().find(|candidate| candidate.name == block) else {
            panic!("block `{path}` does not exist");
        };
        let mut benchmarks = self.criterion.benchmark_group(format!("{path} ({label})"));
        // Linear sampling would need at least 55 trials for 10 samples.
        benchmarks.sampling_mode(SamplingMode::Flat);
        if block.shares_runs {
            // Limit the warm-up and each sample to one trial, so that all blocks use the same runs. Criterion
            // would otherwise use up the finished runs in its warm-up, because their trials return at once.
            let shortest = Duration::from_nanos(1);
            benchmarks.warm_up_time(shortest).measurement_time(shortest);
        }

        for &name in cases {
            let id = format!("{path}/{name}");
            let Some(index) = block.cases.iter().position(|case| case.name() == name) else {
                panic!("case `{id}` does not exist");
            };
            let mut case = block.cases.remove(index);
            let mut trial = || {
                let _watched = self.watchdog.watch(&id);
                let time = case.trial(self.effort).get(metric);
                time.unwrap_or_else(|| panic!("case `{id}` does not report {label} time"))
            };
            benchmarks.bench_function(name, |bencher| {
                bencher.iter_custom(|trials| (0..trials).map(|_| trial()).sum());
            });
        }
        benchmarks.finish();
    }

    /// Benchmarks every case of `group`, like [`bench`](Self::bench).
    pub(crate) fn bench_all(&mut self, mut group: Group, clock: Clock) {
        for index in 0..group.blocks.len() {
            let block = &group.blocks[index];
            let block_name = block.name.clone();
            let case_names: Vec<String> = block.cases.iter().map(|case| case.name().to_owned()).collect();

            let cases: Vec<&str> = case_names.iter().map(String::as_str).collect();
            self.bench(&mut group, &block_name, clock, &cases);
        }
    }

    /// Writes Criterion's final summary.
    pub(crate) fn finish(self) {
        self.criterion.final_summary();
    }
}

/// Nanoseconds per operation, as measured by a trial. Supports only `Bencher::iter_custom`.
///
/// Criterion's default measurement would round the values to whole nanoseconds.
pub(crate) struct PerOperation;

impl Measurement for PerOperation {
    type Intermediate = ();
    type Value = f64;

    fn start(&self) {}

    fn end(&self, (): ()) -> f64 {
        panic!("`PerOperation` must be used with `Bencher::iter_custom`")
    }

    fn add(&self, left: &f64, right: &f64) -> f64 {
        left + right
    }

    fn zero(&self) -> f64 {
        0.0
    }

    fn to_f64(&self, value: &f64) -> f64 {
        *value
    }

    fn formatter(&self) -> &dyn ValueFormatter {
        WallTime.formatter()
    }
}
