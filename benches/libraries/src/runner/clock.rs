//! Measures wall time, CPU time and allocations.

use std::time::{Duration, Instant};

use folio_sync::alloc::Counts;
use rustix::time::{ClockId, clock_gettime};

use super::ratio::to_f64;
use super::{Metric, Sample};

/// A snapshot of the monotonic clock, the process's CPU time and the allocation counters.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    wall: Instant,
    cpu: Duration,
    counts: Counts,
}

impl Mark {
    /// Takes a snapshot.
    pub fn now() -> Self {
        Self { counts: Counts::now(), cpu: process_cpu(), wall: Instant::now() }
    }
}

/// Returns the CPU time used by all threads of this process, including those that have exited.
fn process_cpu() -> Duration {
    cpu_time(ClockId::ProcessCPUTime)
}

fn cpu_time(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    // A CPU clock is never negative, and `tv_nsec` is below 10^9.
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// A snapshot of the monotonic clock and one thread's CPU time.
///
/// Use it to measure the threads of a trial separately. Allocations are not counted per thread.
#[derive(Clone, Copy, Debug)]
pub struct ThreadMark {
    wall: Instant,
    cpu: Duration,
}

impl ThreadMark {
    /// Takes a snapshot for the calling thread.
    pub fn now() -> Self {
        Self { cpu: cpu_time(ClockId::ThreadCPUTime), wall: Instant::now() }
    }

    /// Returns the time used since the snapshot, which must have been taken on the calling thread.
    pub fn elapsed(self) -> ThreadTime {
        let now = Self::now();
        ThreadTime { cpu: now.cpu.saturating_sub(self.cpu), wall: now.wall.duration_since(self.wall) }
    }
}

/// The CPU time and wall time used by one thread.
#[derive(Clone, Copy, Debug)]
pub struct ThreadTime {
    cpu: Duration,
    wall: Duration,
}

impl ThreadTime {
    /// Returns the CPU time and wall time per operation.
    ///
    /// # Panics
    ///
    /// Panics if `operations` is 0.
    pub fn sample(self, operations: u64) -> Sample {
        assert!(operations > 0, "`operations` must be greater than 0");
        let each = |total: Duration| nanoseconds(total) / to_f64(operations);
        Sample::new().with(Metric::Cpu, each(self.cpu)).with(Metric::Wall, each(self.wall))
    }
}

/// Returns the times and allocations per operation between `start` and `end`.
///
/// # Panics
///
/// Panics if `operations` is 0.
pub fn sample_between(start: Mark, end: Mark, operations: u64) -> Sample {
    assert!(operations > 0, "`operations` must be greater than 0");
    let each = |total: f64| total / to_f64(operations);
    let counts = end.counts - start.counts;
    Sample::new()
        .with(Metric::Cpu, each(nanoseconds(end.cpu.saturating_sub(start.cpu))))
        .with(Metric::Wall, each(nanoseconds(end.wall.duration_since(start.wall))))
        .with(Metric::Allocations, each(to_f64(counts.allocations)))
        .with(Metric::AllocatedBytes, each(to_f64(counts.allocated_bytes)))
}

fn nanoseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_counts_every_thread() {
        let burn = || {
            let end = process_cpu() + Duration::from_millis(5);
            let mut turns = 0_u64;
            while process_cpu() < end {
                turns = std::hint::black_box(turns + 1);
            }
        };
        let start = Mark::now();
        std::thread::spawn(burn).join().unwrap();
        let sample = sample_between(start, Mark::now(), 1);
        assert!(sample.get(Metric::Cpu).unwrap() >= 5e6, "{sample:?}");
    }

    #[test]
    fn thread_cpu_time_excludes_other_threads() {
        let start = ThreadMark::now();
        std::thread::spawn(|| {
            let start = process_cpu();
            while process_cpu() < start + Duration::from_millis(5) {}
        })
        .join()
        .unwrap();
        let other = start.elapsed();
        let start = ThreadMark::now();
        while start.elapsed().cpu < Duration::from_millis(5) {}
        let own = start.elapsed();
        assert!(other.cpu < Duration::from_millis(5), "{other:?}");
        let sample = own.sample(1_000);
        assert!(sample.get(Metric::Cpu).unwrap() >= 5e3, "{sample:?}");
    }

    #[test]
    fn wall_time_includes_sleep() {
        let start = Mark::now();
        std::thread::sleep(Duration::from_millis(20));
        let sample = sample_between(start, Mark::now(), 1);
        assert!(sample.get(Metric::Wall).unwrap() >= 20e6, "{sample:?}");
    }
}
