//! Describes the hardware in reports.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crossbeam_utils::CachePadded;

/// The number of round trips in one measurement of the distance between cores.
const TRIPS: u32 = 1_000;
const MEASUREMENTS: u32 = 51;
/// Threads that share a core need a time slice for each trip, so the measurement then gives up.
const DISTANCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the number of available CPUs and their model, formatted as `COUNT x MODEL`.
pub fn machine() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let count = thread::available_parallelism().map_or(1, usize::from);
    format!("{count} x {}", model_name(&cpuinfo).unwrap_or("unknown processor"))
}

/// Returns the median time that a cache line takes from one thread to another, or `None` without two idle cores.
///
/// It differs severalfold between cores that share a cache and those that do not, and so do the costs of handing over
/// a task. A virtual machine can get either kind, and change while it runs.
pub fn core_distance() -> Option<Duration> {
    let ball = CachePadded::new(AtomicU32::new(0));
    let deadline = Instant::now() + DISTANCE_TIMEOUT;

    // Waits until the ball has made `passes` passes, and passes it back.
    let play = |passes: u32| {
        for attempt in 1_u64.. {
            // Relaxed (both): the counter publishes no other data.
            if ball.load(Ordering::Relaxed) == passes {
                ball.store(passes + 1, Ordering::Relaxed);
                return Some(());
            }
            if attempt % 65_536 == 0 && Instant::now() > deadline {
                break;
            }
        }
        None
    };

    thread::scope(|scope| {
        scope.spawn(|| (0..MEASUREMENTS * TRIPS).try_for_each(|trip| play(2 * trip + 1)));

        let mut times = Vec::new();
        for first in (0..MEASUREMENTS).map(|measurement| measurement * TRIPS) {
            let start = Instant::now();
            (first..first + TRIPS).try_for_each(|trip| play(2 * trip))?;
            times.push(start.elapsed() / (2 * TRIPS));
        }
        times.sort_unstable();
        Some(times[times.len() / 2])
    })
}

fn model_name(cpuinfo: &str) -> Option<&str> {
    let line = cpuinfo.lines().find(|line| line.starts_with("model name"))?;
    line.split_once(':').map(|(_, name)| name.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_name_is_parsed_from_cpuinfo_if_present() {
        let cpuinfo = "processor\t: 0\nmodel name\t: Some CPU @ 1.0GHz\nflags\t: a b\n";
        assert_eq!(model_name(cpuinfo), Some("Some CPU @ 1.0GHz"));
        assert_eq!(model_name("processor\t: 0\n"), None);
    }
}
