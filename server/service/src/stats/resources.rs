//! The server's use of its processors, memory and entry cache. Only Linux reports the first two.

use std::time::Duration;

use folio_broker::Broker;
use folio_broker::ledger::FactoryParts;
use folio_sync::Mutex;

use super::traffic::float;
use crate::memory::machine;

/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Clone, Copy, Default)]
pub(super) struct ResourceUsage {
    /// Of the processors that the process may use, in the last complete rate period.
    pub(super) cpu_percent: Option<f64>,
    /// Of the memory that the process may use.
    pub(super) memory_percent: Option<f64>,
    pub(super) cache_bytes: u64,
    /// The entries that were evicted in the last complete minute because the cache was full.
    pub(super) cache_evictions: u64,
}

#[derive(Default)]
pub(super) struct Resources(Mutex<State>);

#[derive(Default)]
struct State {
    last_period: ResourceUsage,
    /// The totals at the start of the current periods.
    cpu_ticks: Option<u64>,
    evictions: u64,
}

/// Returns the user and system time in the text of `/proc/PID/stat`.
fn cpu_ticks(stat: &str) -> Option<u64> {
    // The program's name is in parentheses, and can contain any character.
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().ok()).sum()
}

fn parts(broker: &Broker) -> &FactoryParts {
    broker.ledger_factory().parts()
}

impl Resources {
    /// Ends a rate period that has lasted for `elapsed`. The first call only starts a period.
    pub(super) fn end_period(&self, elapsed: Duration) {
        let ticks = std::fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(cpu_ticks);
        let processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
        let available = elapsed.as_secs_f64() * TICKS_PER_SECOND * float(processors);

        let mut state = self.0.lock();
        let used = ticks.zip(state.cpu_ticks).map(|(now, before)| now.saturating_sub(before));
        state.last_period.cpu_percent = used.map(|used| 100.0 * float(used) / available);
        state.cpu_ticks = ticks;
    }

    pub(super) fn end_minute(&self, broker: &Broker) {
        let evictions = parts(broker).cache.snapshot().pressed.entries;
        let mut state = self.0.lock();
        state.last_period.cache_evictions = evictions - state.evictions;
        state.evictions = evictions;
    }

    pub(super) fn usage(&self, broker: &Broker) -> ResourceUsage {
        let memory = machine::resident_bytes().zip(machine::available_bytes());
        ResourceUsage {
            memory_percent: memory.map(|(used, available)| 100.0 * float(used) / float(available)),
            cache_bytes: parts(broker).cache.snapshot().charged_weight,
            ..self.0.lock().last_period
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cpu_time_is_the_user_and_system_time_without_children() {
        assert_eq!(
            super::cpu_ticks("7 (a) b) S 1 7 7 0 -1 4194304 90 0 3 0 200 30 4000 5000 20 0"),
            Some(230)
        );
    }
}
