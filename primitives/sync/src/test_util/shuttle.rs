//! The runner for shuttle tests.

use std::fmt;
use std::hash::{BuildHasher, RandomState};

#[cfg(shuttle)]
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
#[cfg(shuttle)]
use shuttle::{Config, Runner};

use super::inject;
#[cfg(shuttle)]
use super::tracked::register;

/// The environment variable that sets the seed. Shuttle's schedulers also read it.
const SEED: &str = "SHUTTLE_RANDOM_SEED";

/// The number of priority changes in a PCT schedule, plus 1. Most concurrency bugs need only a few.
const PCT_DEPTH: usize = 3;

/// The stack size of each simulated thread. Shuttle's default is too small for debug builds.
const STACK_BYTES: usize = 256 * 1024;

/// Runs `body` under `iterations` random schedules, then under as many PCT (probabilistic concurrency
/// testing) schedules.
///
/// The seed is printed first. Set `SHUTTLE_RANDOM_SEED=<seed>` to replay both sets of schedules. A failing
/// random schedule also prints its own seed, which replays that schedule first. `body` must be deterministic
/// apart from scheduling.
///
/// Available only under `--cfg shuttle`.
///
/// # Panics
/// Panics if an execution fails or leaks a [`Tracked`](super::Tracked) value, if `iterations` is less than 2,
/// or if `body` never has two runnable threads.
pub fn shuttle_check(name: &str, iterations: usize, body: impl Fn() + Send + Sync + 'static) {
    assert!(iterations >= 2, "shuttle {name}: `iterations` must be at least 2, got {iterations}");
    let seed = seed();
    println!(
        "shuttle {name}: seed {seed} ({SEED}={seed} replays), {iterations} random and {iterations} PCT schedules"
    );
    let body = std::sync::Arc::new(body);
    run(&body, RandomScheduler::new_from_seed(seed, iterations), name, "random", iterations);
    run(&body, PctScheduler::new_from_seed(seed, PCT_DEPTH, iterations), name, "PCT", iterations);
    println!("shuttle {name}: passed");
}

#[cfg(shuttle)]
fn run(
    body: &std::sync::Arc<impl Fn() + Send + Sync + 'static>,
    scheduler: impl Scheduler + 'static,
    name: &str,
    kind: impl fmt::Display,
    iterations: usize,
) {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    config.silence_warnings = true;
    let body = std::sync::Arc::clone(body);
    register::reset();
    let ran = Runner::new(scheduler, config).run(move || {
        // A failed execution may have left failure injection enabled.
        inject::reset();
        // Spawned threads may outlive `body`, so check each execution for leaks at the start of the next.
        register::assert_no_leak();
        body();
    });
    register::assert_no_leak();
    assert_eq!(ran, iterations, "shuttle {name}: not every {kind} schedule was run");
}

/// Returns the seed from the environment, or a random seed if none is set.
fn seed() -> u64 {
    match std::env::var(SEED) {
        Ok(text) => text.parse().expect("SHUTTLE_RANDOM_SEED must be an unsigned integer"),
        Err(_) => RandomState::new().hash_one(std::time::SystemTime::now()),
    }
}
