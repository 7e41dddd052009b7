//! Histograms of the sizes and latencies of appended entries.

use std::time::Duration;

use bytes::Bytes;

/// The entries that a managed ledger has appended since it was opened, by size and by latency.
///
/// A bucket counts the entries above the previous bound and up to its own. The last bucket has no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct AppendStatistics {
    /// The number of entries for each of [`SIZE_BOUNDS`](Self::SIZE_BOUNDS).
    pub sizes: [u64; 9],
    /// The number of entries for each of [`LATENCY_BOUNDS`](Self::LATENCY_BOUNDS).
    ///
    /// An entry's latency lasts from the successful write of its batch being sent until it is confirmed.
    pub latencies: [u64; 10],
    /// The sum of the entries' latencies, in microseconds.
    pub latency_micros: u64,
    /// The time of the last append, in milliseconds since the Unix epoch.
    pub last_append_ms: u64,
}

impl AppendStatistics {
    /// The upper bounds of the size buckets, in bytes. They are those of Pulsar.
    pub const SIZE_BOUNDS: [usize; 8] = [128, 512, 1 << 10, 2 << 10, 4 << 10, 16 << 10, 100 << 10, 1 << 20];
    /// The upper bounds of the latency buckets, in microseconds. They are those of Pulsar.
    pub const LATENCY_BOUNDS: [u64; 9] =
        [500, 1_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 1_000_000];

    /// Counts a batch that was confirmed at `now_ms`.
    pub(super) fn record(&mut self, payloads: &[Bytes], latency: Duration, now_ms: u64) {
        let bucket = |size: usize| Self::SIZE_BOUNDS.partition_point(|bound| *bound < size);
        let (smallest, largest) = payloads
            .iter()
            .fold((usize::MAX, 0), |(min, max), payload| (payload.len().min(min), payload.len().max(max)));
        let entries = payloads.len() as u64;
        let micros = latency.as_micros().try_into().unwrap_or(u64::MAX);

        // The entries of a batch mostly have similar sizes, and then need no search each.
        if bucket(smallest) == bucket(largest) {
            self.sizes[bucket(largest)] += entries;
        } else {
            for payload in payloads {
                self.sizes[bucket(payload.len())] += 1;
            }
        }

        self.latencies[Self::LATENCY_BOUNDS.partition_point(|bound| *bound < micros)] += entries;
        self.latency_micros = self.latency_micros.saturating_add(micros.saturating_mul(entries));
        self.last_append_ms = now_ms;
    }
}
