//! How a subscription is, and what it tells.

/// What a subscription has done and has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriptionStatistics {
    /// Entries that are not acknowledged.
    pub backlog: u64,
    /// Acknowledged entries that there was no room for when that was last written: they come again after a restart.
    pub left_out: u64,
    /// Entries that were not read since the subscription was opened, or last went back.
    pub unread: u64,
    /// Entries that were delivered.
    pub delivered: u64,
    /// Entries that are held for consumers without permits.
    pub held: u64,
    /// How often all that was not acknowledged came again.
    pub rewinds: u64,
    /// Reads whose messages were dropped, since nobody was to have them any more as they came.
    pub disowned_reads: u64,
    /// Reads that failed.
    pub failed_reads: u64,
    /// How often the executor did not take the dispatcher, which is offered again later.
    pub refusals: u64,
    /// Entries that the [filter](SubscriptionOptions::filter) had acknowledged.
    pub filtered: u64,
    /// Entries that consumers would have had come again without having them.
    pub ignored: u64,
    /// Entries that were let go since they were too old.
    pub expired: u64,
    /// Entries that were let go since there was more to read than may be.
    pub dropped: u64,
    /// Entries that are not to be delivered yet.
    pub delayed: u64,
    /// Messages that consumers have and have not acknowledged, where they share them. What they have acknowledged since the dispatcher last looked may still count.
    pub unacked: u64,
    /// The permits of all consumers that share messages.
    pub permits: i64,
    /// Whether the next entries are being read.
    pub is_reading: bool,
    /// Whether entries are being read that were read before.
    pub is_rereading: bool,
    /// The consumers that have joined.
    pub consumers: Vec<ConsumerStatistics>,
}

/// What a consumer has had and has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStatistics {
    /// Its name.
    pub name: String,
    /// Whether it gets messages.
    pub is_active: bool,
    /// Messages that it was given.
    pub delivered: u64,
    /// Its permits, as the dispatcher knows them.
    pub permits: i64,
    /// How often it panicked as it was called. What it was given then counts as delivered.
    pub panics: u64,
    /// Messages that it has and has not acknowledged, as the dispatcher knows it, where they are shared.
    pub unacked: u64,
}
