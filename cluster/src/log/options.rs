//! The settings of the log store.

use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct LogOptions {
    /// The time in which the writer [earns](super::budget) one PUT, and the longest that an append waits for one.
    pub(crate) flush_interval: Duration,
    /// The size at which an object is uploaded before the interval has passed.
    pub(crate) object_bytes: usize,
    /// The size of the unconfirmed appends beyond which the store answers `Busy`.
    pub(crate) buffer_bytes: usize,
    /// The size of the cache of entries and tables that were read from the bucket.
    pub(crate) cache_bytes: usize,
    /// The time between two garbage collections. A span also ends once it is this old.
    pub(crate) collect_interval: Duration,
    /// The time between two copies of etcd in the bucket, or 0 for none.
    pub(crate) backup_interval: Duration,
    /// How long the uncommitted objects of a retired writer are kept.
    pub(crate) debris_time: Duration,
    pub(crate) max_entry_bytes: usize,
    /// The part of etcd's storage quota that is for this cluster.
    pub(crate) etcd_quota_bytes: u64,
    /// Whether recovery skips missing objects instead of failing, as it must after etcd has been restored.
    pub(crate) recover_with_missing_objects: bool,
    /// Whether etcd may be incomplete, as during a repair or an import, so that nothing is collected or copied.
    pub(crate) is_repairing: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            flush_interval: Duration::from_millis(100),
            object_bytes: 8 << 20,
            buffer_bytes: 512 << 20,
            cache_bytes: 128 << 20,
            collect_interval: Duration::from_secs(60),
            backup_interval: Duration::from_secs(60),
            debris_time: Duration::from_hours(7 * 24),
            max_entry_bytes: (5 << 20) + (64 << 10),
            etcd_quota_bytes: 2 << 30,
            recover_with_missing_objects: false,
            is_repairing: false,
        }
    }
}
