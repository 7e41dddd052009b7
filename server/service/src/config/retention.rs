//! The server's retention, whose two limits are each the operator's or the default.
//!
//! An operator's limit applies to all messages that no subscription needs. A default one applies only to a topic whose
//! messages are consumed, by a durable subscription, a remote or a compaction.

use std::time::Duration;

use folio_broker::ledger::LedgerOptions;

use super::Settings;

/// The time and the size that apply unless the operator sets them.
pub(crate) const DEFAULT_RETENTION: (Duration, u64) = (Duration::from_hours(4), 1 << 30);
/// The time and the size that retain everything.
pub(crate) const UNLIMITED_RETENTION: (Duration, u64) = (Duration::MAX, u64::MAX);

impl Settings {
    /// Returns the retention of a topic that has no policy for it, given whether anything consumes that topic.
    pub(crate) fn retention(&self, is_consumed: bool) -> (Duration, u64) {
        let (unset_time, unset_bytes) = if is_consumed { DEFAULT_RETENTION } else { UNLIMITED_RETENTION };
        let LedgerOptions { retention_time: time, retention_bytes: bytes, .. } = self.broker.topic.ledger;

        (
            if time == LedgerOptions::UNSET_RETENTION_TIME {
                unset_time
            } else {
                time.unwrap_or(Duration::MAX)
            },
            if bytes == LedgerOptions::UNSET_RETENTION_BYTES {
                unset_bytes
            } else {
                bytes.unwrap_or(u64::MAX)
            },
        )
    }

    /// Sets the operator's time, or restores the default.
    pub(super) fn set_retention_time(&mut self, time: Option<Duration>) {
        self.broker.topic.ledger.retention_time =
            time.map_or(LedgerOptions::UNSET_RETENTION_TIME, |time| (time != Duration::MAX).then_some(time));
    }

    /// Sets the operator's size, or restores the default.
    pub(super) fn set_retention_bytes(&mut self, bytes: Option<u64>) {
        self.broker.topic.ledger.retention_bytes =
            bytes.map_or(LedgerOptions::UNSET_RETENTION_BYTES, |bytes| (bytes != u64::MAX).then_some(bytes));
    }
}
