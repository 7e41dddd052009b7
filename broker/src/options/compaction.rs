//! Settings of topic compaction.

use std::time::Duration;

/// Settings of [topic compaction](crate::Topic::compact), for all topics of a broker.
///
/// ```
/// use std::time::Duration;
///
/// use folio_broker::{Broker, CompactionOptions};
///
/// let mut options = CompactionOptions::default();
/// options.tombstone_retention = Duration::from_secs(7 * 24 * 3_600);
/// let broker = Broker::builder().compaction(options).in_memory()?;
/// # Ok::<(), folio_broker::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompactionOptions {
    /// The interval at which each topic is checked for a run that is due. Defaults to 1 minute.
    ///
    /// With 0, topics are compacted only on request, and retain their uncompacted messages until then.
    pub check_interval: Duration,
    /// How long a deletion is retained after it was first compacted. Defaults to 24 hours.
    ///
    /// It also stays while it is in the backlog of a durable subscription. A reader that resumes later can miss it.
    pub tombstone_retention: Duration,
    /// Whether messages without a key are retained. Defaults to `false`.
    pub retains_keyless: bool,
    /// The memory for the keys of one pass, in bytes. At most 512 MiB are used. Defaults to 32 MiB.
    ///
    /// If the new keys need more, a run takes several passes, each of which rewrites the snapshot.
    pub max_key_bytes: usize,
}

impl Default for CompactionOptions {
    fn default() -> Self {
        Self {
            check_interval: Duration::from_secs(60),
            tombstone_retention: Duration::from_hours(24),
            retains_keyless: false,
            max_key_bytes: 32 << 20,
        }
    }
}
