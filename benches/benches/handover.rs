//! Criterion benchmarks of task handover. Targets are checked by the ratio runner, not here.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    missing_docs,
    reason = "benchmarks use OS threads, and Criterion's macros generate undocumented functions"
)]

use std::time::Duration;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use folio_benches::groups::handover::{Regime, Setting, explored};
use folio_benches::runner::{Metric, to_f64};
use mimalloc::MiMalloc;

/// Minimum number of tasks per trial.
const TASKS: u64 = 20_000;

/// The ratio runner's allocator, without allocation counting.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn handover(criterion: &mut Criterion) {
    for setting in Setting::ALL.into_iter().filter(|setting| setting.producers == 2) {
        let regime = if setting.regime == Regime::Unbounded { "unbounded" } else { "512 outstanding" };
        let mut group = criterion.benchmark_group(format!("handover, 2 producers, {regime}"));
        group.throughput(Throughput::Elements(1)).sample_size(10).measurement_time(Duration::from_secs(2));
        for (name, trial) in explored() {
            group.bench_function(name, |bencher| {
                bencher.iter_custom(|iterations| {
                    let sample = trial(setting, iterations.clamp(TASKS, 50 * TASKS));
                    let each = sample.get(Metric::Wall).expect("every trial reports wall time");
                    Duration::from_secs_f64(each * to_f64(iterations) / 1e9)
                });
            });
        }
        group.finish();
    }
}

criterion_group!(benches, handover);
criterion_main!(benches);
