//! Statistics of a topic.

/// What a topic has done and has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicStatistics {
    /// Messages that were stored since it was opened.
    pub messages: u64,
    /// Bytes of payload that were stored since it was opened.
    pub bytes: u64,
    /// Messages that were there already.
    pub duplicates: u64,
    /// Messages of which it was not known whether they are there.
    pub undecided: u64,
    /// Messages that were refused: they were too large, or their producer was closed.
    pub refused: u64,
    /// Messages that were not stored.
    pub not_stored: u64,
    /// How often all producers were closed since a message was not stored.
    pub fences: u64,
    /// How often a producer was told to wait.
    pub held_producers: u64,
    /// Entries of which it could not be read who had published them, as the topic was opened.
    pub unreadable_entries: u64,
    /// How often the numbers by which duplicates are known were not kept; it is tried again.
    pub failed_snapshots: u64,
    /// How often something that is not needed any more was not let go of; it is tried again.
    pub failed_cleanups: u64,
    /// Its producers: their names, and how many messages each has on their way.
    pub producers: Vec<(String, u64)>,
}
