//! Statistics of a store and of its logs.

use std::collections::HashMap;
use std::time::Duration;

use folio_sync::atomic::{AtomicU64, Ordering};

use super::contents::Contents;
use super::driver::Core;
use super::registry::SharedLog;

/// The sizes and the syncs of a [store](crate::LogStore::stats) or of [one log](crate::Log::stats).
///
/// ```
/// # let directory = tempfile::tempdir()?;
/// let log = folio_log::Log::open(directory.path())?;
/// log.blocking_append("entry")?;
///
/// let stats = log.store().stats();
/// assert_eq!((stats.retained_bytes, stats.queued_bytes, stats.syncs), (5, 0, 1));
/// println!("{} bytes on disk, {:?} in syncs", stats.disk_bytes, stats.sync_time);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStats {
    /// For a store, the size of its files, including the free ones.
    ///
    /// For a log, the size of the files that have its entries. Logs share files, so their figures do not add up.
    pub disk_bytes: u64,
    /// The size of the payloads of the entries and of the values.
    pub retained_bytes: u64,
    /// The size of the unfinished changes, as [`max_queued_bytes`](crate::LogStoreBuilder::max_queued_bytes) counts it.
    pub queued_bytes: u64,
    /// The number of syncs that have made changes durable since the store was opened.
    ///
    /// A sync that logs share counts for each of them. The syncs of new files and of compaction are not counted.
    pub syncs: u64,
    /// The total duration of those syncs.
    pub sync_time: Duration,
}

/// Requires the `serde` feature.
#[cfg(feature = "serde")]
impl serde_core::Serialize for LogStats {
    fn serialize<S: serde_core::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde_core::ser::SerializeStruct;

        // The pattern is exhaustive, so that a new field cannot be forgotten.
        let Self { disk_bytes, retained_bytes, queued_bytes, syncs, sync_time } = self;
        let mut fields = serializer.serialize_struct("LogStats", 5)?;
        fields.serialize_field("disk_bytes", disk_bytes)?;
        fields.serialize_field("retained_bytes", retained_bytes)?;
        fields.serialize_field("queued_bytes", queued_bytes)?;
        fields.serialize_field("syncs", syncs)?;
        fields.serialize_field("sync_time", sync_time)?;
        fields.end()
    }
}

/// The totals of syncs. They publish no other data, so all orderings are Relaxed.
#[derive(Default)]
pub(crate) struct SyncTotals {
    count: AtomicU64,
    nanoseconds: AtomicU64,
}

impl SyncTotals {
    pub(crate) fn add(&self, duration: Duration) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.nanoseconds.fetch_add(duration.as_nanos().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn to_stats(&self) -> LogStats {
        LogStats {
            syncs: self.count.load(Ordering::Relaxed),
            sync_time: Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed)),
            ..LogStats::default()
        }
    }
}

pub(crate) fn of_store(core: &Core) -> LogStats {
    let mut stats = core.registry.syncs.to_stats();
    stats.disk_bytes = core.files.total_bytes();
    stats.queued_bytes = core.control.lock().queue.bytes() as u64;
    for log in core.registry.all() {
        stats.retained_bytes += retained_bytes(&log.state.lock().contents);
    }
    stats
}

pub(crate) fn of_log(log: &SharedLog) -> LogStats {
    let state = log.state.lock();
    let segments = state.contents.spans.iter().map(|span| (span.segment.number, span.segment.size));
    LogStats {
        disk_bytes: segments.collect::<HashMap<_, _>>().values().sum(),
        retained_bytes: retained_bytes(&state.contents),
        queued_bytes: state.queued_bytes as u64,
        ..log.syncs.to_stats()
    }
}

fn retained_bytes(contents: &Contents) -> u64 {
    contents.value.len() as u64 + contents.spans.iter().map(|span| span.payload_bytes).sum::<u64>()
}
