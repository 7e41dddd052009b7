//! What a topic has written to the store and read from it in the last complete minute.

use std::time::Duration;

use folio_broker::Topic;
use folio_broker::ledger::AppendStatistics;

use super::traffic::float;

/// A ledger's counters, or their increase in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StorageCounts {
    pub(super) appends: AppendStatistics,
    pub(super) written_bytes: u64,
    /// The entries that were read from the store, and not from the cache.
    pub(super) read: u64,
    cache_hits: u64,
}

impl StorageCounts {
    pub(super) fn of(topic: &Topic) -> Self {
        let ledger = topic.ledger();
        Self {
            appends: ledger.append_statistics().unwrap_or_default(),
            written_bytes: ledger.statistics().appended_bytes,
            read: ledger.entries_read_from_store(),
            cache_hits: ledger.entries_read_from_cache(),
        }
    }

    pub(super) fn written(&self) -> u64 {
        self.appends.sizes.iter().sum()
    }

    fn since(mut self, earlier: &Self) -> Self {
        let (appends, before) = (&mut self.appends, &earlier.appends);
        let buckets = appends.sizes.iter_mut().chain(&mut appends.latencies);
        for (count, earlier) in buckets.zip(before.sizes.iter().chain(&before.latencies)) {
            *count -= earlier;
        }
        appends.latency_micros -= before.latency_micros;
        Self {
            written_bytes: self.written_bytes - earlier.written_bytes,
            read: self.read - earlier.read,
            cache_hits: self.cache_hits - earlier.cache_hits,
            ..self
        }
    }
}

/// A topic's use of the store in one period.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StorageActivity {
    pub(super) counts: StorageCounts,
    /// Entries per second.
    pub(super) write_rate: f64,
    pub(super) read_rate: f64,
    pub(super) cache_hit_rate: f64,
}

/// Derives the activity of one instance of a topic from its counters.
#[derive(Default)]
pub(super) struct StorageTally {
    at_start: StorageCounts,
    /// `None` if the topic was idle.
    pub(super) last_period: Option<Box<StorageActivity>>,
}

impl StorageTally {
    /// Ends a period that has lasted for `elapsed`, after which the counters are `totals`.
    pub(super) fn end_period(&mut self, totals: &StorageCounts, elapsed: Duration) {
        self.last_period = (*totals != self.at_start).then(|| {
            let counts = totals.since(&self.at_start);
            let [write_rate, read_rate, cache_hit_rate] = [counts.written(), counts.read, counts.cache_hits]
                .map(|entries| float(entries) / elapsed.as_secs_f64());
            Box::new(StorageActivity { counts, write_rate, read_rate, cache_hit_rate })
        });
        self.at_start = *totals;
    }
}
