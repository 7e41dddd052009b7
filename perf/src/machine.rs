//! Resource usage and system noise. Statistics that the platform does not provide are omitted.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::time::{Duration, Instant};

use folio_sync::alloc::{self, Counts};

/// A run is aborted when available memory falls below this many bytes.
const LEAST_FREE: u64 = 256 << 20;

/// Fraction of CPU capacity that other processes may use before it is reported as noise.
const OTHERS: f64 = 0.05;

/// Returns the CPU time used by this process.
#[cfg(windows)]
pub(crate) fn cpu_time() -> Duration {
    cpu_time::ProcessTime::now().as_duration()
}

/// Returns the CPU time used by this process.
#[cfg(unix)]
pub(crate) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the CPU time used by the calling thread.
#[cfg(windows)]
pub(crate) fn thread_cpu_time() -> Duration {
    cpu_time::ThreadTime::now().as_duration()
}

/// Returns the CPU time used by the calling thread.
#[cfg(unix)]
pub(crate) fn thread_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Returns this process's CPU time grouped by thread name, ignoring numeric suffixes.
pub(crate) fn cpu_by_thread() -> BTreeMap<String, Duration> {
    let mut all = BTreeMap::new();
    let Ok(threads) = std::fs::read_dir("/proc/self/task") else { return all };
    for thread in threads.flatten() {
        let text = read_to_string(thread.path().join("stat")).unwrap_or_default();
        if let Some((name, ticks)) = thread_ticks(&text) {
            *all.entry(name.to_owned()).or_default() += from_ticks(ticks);
        }
    }
    all
}

/// Returns the CPU time used by all threads of the process `pid`, if available.
pub(crate) fn cpu_time_of(pid: u32) -> Option<Duration> {
    let text = read_to_string(format!("/proc/{pid}/stat")).ok()?;
    thread_ticks(&text).map(|(_, ticks)| from_ticks(ticks))
}

fn from_ticks(ticks: u64) -> Duration {
    #[cfg(unix)]
    let per_second = u32::try_from(rustix::param::clock_ticks_per_second()).unwrap_or(100);
    #[cfg(not(unix))]
    let per_second = 100;
    Duration::from_secs(ticks) / per_second
}

/// Parses a thread's `stat` file into its name, without a numeric suffix, and its CPU time in clock ticks.
fn thread_ticks(stat: &str) -> Option<(&str, u64)> {
    // The name is in parentheses and may itself contain parentheses.
    let (before, after) = stat.rsplit_once(')')?;
    let (_, name) = before.split_once('(')?;
    let mut times = after.split_whitespace().skip(11).flat_map(str::parse::<u64>);
    let name = name.trim_end_matches(|one: char| one.is_ascii_digit() || one == '-');
    Some((name, times.next()? + times.next()?))
}

/// A snapshot of the system counters.
#[derive(Clone, Copy, Debug)]
struct Counters {
    at: Instant,
    own: Duration,
    processors: Processors,
    throttled: u64,
    swapped: u64,
}

/// Time summed over all CPUs, in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Processors {
    busy: u64,
    stolen: u64,
    all: u64,
}

impl Processors {
    /// Reads the first line of `/proc/stat`.
    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> =
            text.lines().next()?.split_whitespace().skip(1).flat_map(str::parse).collect();
        let [user, nice, system, idle, waiting, interrupts, soft, stolen, ..] = numbers[..] else {
            return None;
        };
        let busy = user + nice + system + interrupts + soft;
        Some(Self { busy, stolen, all: busy + stolen + idle + waiting })
    }
}

/// Returns the sum of the values of the lines whose key is in `names`.
fn sum(text: &str, names: &[&str]) -> u64 {
    let lines = text.lines().filter_map(|line| line.split_once([' ', ':']));
    let wanted = lines.filter(|(name, _)| names.contains(name));
    wanted.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok()).sum()
}

impl Counters {
    /// Reads the counters. The CPU time of the process `server` counts as our own.
    fn now(server: Option<u32>) -> Option<Self> {
        let read = |path, names: &[&str]| read_to_string(path).map_or(0, |text| sum(&text, names));
        let hot = read_to_string("/sys/devices/system/cpu/cpu0/thermal_throttle/package_throttle_count");
        let hot: u64 = hot.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        Some(Self {
            at: Instant::now(),
            own: cpu_time() + server.and_then(cpu_time_of).unwrap_or_default(),
            processors: Processors::parse(&read_to_string("/proc/stat").ok()?)?,
            throttled: read("/sys/fs/cgroup/cpu.stat", &["nr_throttled"]) + hot,
            swapped: read("/proc/vmstat", &["pswpin", "pswpout"]),
        })
    }
}

/// System noise during a period: background load, CPU steal, throttling and swapping.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Beside {
    /// Fraction of total CPU capacity used by other processes.
    pub others: f64,
    /// Fraction of total CPU capacity taken by the hypervisor (steal time).
    pub stolen: f64,
    /// Number of thermal or cgroup CPU throttling events.
    pub throttled: u64,
    /// Number of pages swapped in or out.
    pub swapped: u64,
}

impl Beside {
    fn between(before: &Counters, after: &Counters) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let own = (after.own.saturating_sub(before.own)).as_secs_f64();
        let elapsed = (after.at - before.at).as_secs_f64().max(1e-3);
        let (one, other) = (before.processors, after.processors);
        let part = |count: u64| count as f64 / other.all.saturating_sub(one.all).max(1) as f64;
        Self {
            others: (part(other.busy.saturating_sub(one.busy)) - own / elapsed / processors).max(0.0),
            stolen: part(other.stolen.saturating_sub(one.stolen)),
            throttled: after.throttled.saturating_sub(before.throttled),
            swapped: after.swapped.saturating_sub(before.swapped),
        }
    }

    /// Returns a warning for each source of noise that may have affected the measurements.
    pub fn disturbed(&self) -> Vec<String> {
        let mut all = Vec::new();
        if self.others > OTHERS {
            all.push(format!("other processes used {:.0}% of CPU capacity", self.others * 100.0));
        }
        if self.stolen > OTHERS / 5.0 {
            all.push(format!("CPU steal time was {:.0}%", self.stolen * 100.0));
        }
        if self.throttled > 0 {
            all.push(format!("the CPU was throttled {} times", self.throttled));
        }
        if self.swapped > 0 {
            all.push(format!("{} pages were swapped", self.swapped));
        }
        all
    }
}

/// Measures system noise from the time it is created.
#[derive(Debug)]
pub(crate) struct Watch {
    start: Option<Counters>,
    server: Option<u32>,
}

impl Watch {
    /// Starts measuring. The process `server` is part of the run, and does not count as noise.
    pub(crate) fn including(server: Option<u32>) -> Self {
        Self { start: Counters::now(server), server }
    }

    /// Returns the noise so far, or `None` if the system counters are unavailable.
    pub(crate) fn beside(&self) -> Option<Beside> {
        Some(Beside::between(self.start.as_ref()?, &Counters::now(self.server)?))
    }
}

/// The state of the machine before a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Before {
    /// System noise during the sampling period.
    pub beside: Beside,
    /// Available memory, in bytes.
    pub free_bytes: u64,
}

impl Before {
    /// Samples the machine, blocking for `time`. Returns `None` if the system counters are unavailable.
    pub fn look(time: Duration) -> Option<Self> {
        let watch = Watch::including(None);
        std::thread::sleep(time);
        Some(Self { beside: watch.beside()?, free_bytes: free_bytes()? })
    }

    /// Returns warnings about system noise and low memory, if any.
    pub fn disturbed(&self) -> Vec<String> {
        let mut all = self.beside.disturbed();
        if self.free_bytes < 4 * LEAST_FREE {
            all.push(format!("only {} MiB of memory was available", self.free_bytes >> 20));
        }
        all
    }
}

fn free_bytes() -> Option<u64> {
    let text = read_to_string("/proc/meminfo").ok()?;
    Some(sum(&text, &["MemAvailable"]) << 10).filter(|free| *free > 0)
}

/// Returns `true` if available memory is below [`LEAST_FREE`].
pub(crate) fn is_exhausted() -> bool {
    free_bytes().is_some_and(|free| free < LEAST_FREE)
}

/// Returns the peak resident memory of this process in bytes, if available.
pub(crate) fn most_memory() -> Option<u64> {
    peak_memory_of("self")
}

/// Returns the peak resident memory in bytes of the process with the given name in `/proc`, if available.
pub(crate) fn peak_memory_of(process: impl std::fmt::Display) -> Option<u64> {
    let text = read_to_string(format!("/proc/{process}/status")).ok()?;
    Some(sum(&text, &["VmHWM"]) << 10).filter(|most| *most > 0)
}

/// Counts allocations. Requires the counting global allocator.
#[derive(Debug)]
pub(crate) struct Allocations(Option<Counts>);

impl Allocations {
    pub(crate) fn begin(is_asked: bool) -> Self {
        Self(is_asked.then(|| {
            alloc::resume();
            Counts::now()
        }))
    }

    /// Stops counting and returns the number of allocations, or `None` if none were counted.
    pub(crate) fn end(self) -> Option<u64> {
        let allocations = (Counts::now() - self.0?).allocations;
        alloc::pause();
        Some(allocations).filter(|allocations| *allocations > 0)
    }
}

/// Returns a line with the CPU model, CPU count, memory size and operating system.
pub(crate) fn describe() -> String {
    let cpus = read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model.trim());
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = sum(&read_to_string("/proc/meminfo").unwrap_or_default(), &["MemTotal"]) as f64;
    let memory =
        if memory > 0.0 { format!(", {:.0} GiB", memory / f64::from(1 << 20)) } else { String::new() };
    format!("{model}, {processors} CPUs{memory}, {}", std::env::consts::OS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_counters_are_parsed() {
        let stat = "cpu  100 10 20 700 30 5 6 29 0 0\ncpu0 1 2 3\n";
        assert_eq!(Processors::parse(stat), Some(Processors { busy: 141, stolen: 29, all: 900 }));
        assert_eq!(Processors::parse("cpu 1 2"), None);
        let thread = "12 (a (b)-3) S 1 1 1 0 -1 4 5 0 0 0 70 8 0 0 20 0 9";
        assert_eq!(thread_ticks(thread), Some(("a (b)", 78)));
        assert_eq!(sum("MemTotal:  24 kB\nMemFree: 3 kB\npswpin 4\n", &["MemFree", "pswpin"]), 7);
    }

    #[test]
    fn system_noise_is_reported_only_if_significant() {
        let at = Instant::now();
        let counters = |seconds: u64, busy, stolen, swapped| Counters {
            at: at + Duration::from_secs(seconds),
            own: Duration::ZERO,
            processors: Processors { busy, stolen, all: seconds * 1_000 },
            throttled: 0,
            swapped,
        };
        let quiet = Beside::between(&counters(0, 0, 0, 5), &counters(1, 40, 5, 5));
        assert!(quiet.disturbed().is_empty(), "{quiet:?}");
        let loud = Beside::between(&counters(0, 0, 0, 5), &counters(1, 400, 50, 9)).disturbed();
        assert_eq!(loud.len(), 3, "{loud:?}");
        assert!(
            loud[0].contains("40%") && loud[1].contains("5%") && loud[2].starts_with("4 pages"),
            "{loud:?}"
        );
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: reads /proc")]
    fn local_machine_is_described() {
        assert!(Before::look(Duration::from_millis(1)).is_some() && most_memory().is_some());
        assert!(!cpu_by_thread().is_empty());
        assert!(describe().contains("CPUs"));
    }
}
