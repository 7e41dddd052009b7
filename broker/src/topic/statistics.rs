//! Statistics of a topic.

/// A snapshot of a topic's statistics. Counters start at 0 when the topic is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct TopicStatistics {
    /// Number of messages stored.
    pub messages: u64,
    /// Number of payload bytes stored.
    pub bytes: u64,
    /// Number of publishes and replicated entries that deduplication recognized as already stored.
    pub duplicates: u64,
    /// Number of publishes that failed with [`PublishError::Unknown`](crate::PublishError::Unknown), because
    /// a possible duplicate was still in flight.
    pub undecided: u64,
    /// Number of publishes rejected for their size, delivery delay or sequence ID, or because their producer
    /// was closed.
    pub refused: u64,
    /// Number of publishes whose append to the ledger failed.
    pub not_stored: u64,
    /// Number of times all producers were closed because an append failed.
    pub fences: u64,
    /// Number of times a producer was paused by backpressure.
    pub held_producers: u64,
    /// Number of entries whose producer could not be identified during deduplication recovery.
    pub unreadable_entries: u64,
    /// Number of failed attempts to persist the deduplication snapshot. The write is retried.
    pub failed_snapshots: u64,
    /// Number of failed attempts to delete an obsolete deduplication cursor. The deletion is retried.
    pub failed_cleanups: u64,
    /// The name of each producer and its number of in-flight messages.
    pub producers: Vec<(String, u64)>,
}
