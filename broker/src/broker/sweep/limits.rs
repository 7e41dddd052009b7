//! Decides from a closed topic's metadata when its ledgers expire, and whether opening it would free any.

use std::time::Duration;

use folio_ledger::{LedgerOptions, StoredLedger};

use crate::broker::StoredTopic;
use crate::options::{BacklogQuotaPolicy, TopicPolicies};
use crate::topic::SharedOptions;
use crate::util::time::millis;

/// The TTL and the retention of one topic. `None` means no limit.
pub(super) struct Limits {
    /// The TTL, or the age at which the backlog quota evicts if that is less.
    message_ttl: Option<Duration>,
    retention_time: Option<Duration>,
    retention_bytes: Option<u64>,
    /// Whether exceeding `retention_bytes` is by itself a reason to open the topic.
    is_size_swept: bool,
}

impl Limits {
    /// Returns the limits of a topic. In a server, `unset` has the time and the size that stand for unset ones.
    pub(super) fn of(
        stored: &StoredLedger,
        defaults: &SharedOptions,
        unset: Option<(Duration, u64)>,
    ) -> Self {
        let policies = TopicPolicies::stored(&stored.name, &stored.properties);
        let options = policies.apply_to(&defaults.topic);
        let age_quota = policies.or(defaults.policies).age_quota(options.contents);
        let evicting = age_quota.filter(|quota| quota.then == BacklogQuotaPolicy::DropOldest);

        let LedgerOptions { mut retention_time, mut retention_bytes, .. } = options.ledger;
        if let Some((time, bytes)) = unset {
            if retention_time == LedgerOptions::UNSET_RETENTION_TIME {
                retention_time = Some(time);
            }
            if retention_bytes == LedgerOptions::UNSET_RETENTION_BYTES {
                retention_bytes = Some(bytes);
            }
        }

        // The store may have managed ledgers that others open with their own retention. Only a choice of the user
        // deletes entries that no client of this broker has touched.
        let has_time = retention_time != LedgerOptions::UNSET_RETENTION_TIME;
        let has_bytes = retention_bytes != LedgerOptions::UNSET_RETENTION_BYTES;
        let is_chosen = has_time || has_bytes;
        let retains_nothing =
            !is_chosen || retention_time == Some(Duration::ZERO) || retention_bytes == Some(0);

        Self {
            message_ttl: options.message_ttl.into_iter().chain(evicting.map(|quota| quota.age())).min(),
            retention_time: retention_time.filter(|_| has_time && !retains_nothing),
            retention_bytes: if retains_nothing { Some(0) } else { retention_bytes.filter(|_| has_bytes) },
            is_size_swept: is_chosen,
        }
    }

    /// Returns the times after a ledger's close at which it may expire.
    fn periods(&self) -> impl Iterator<Item = Duration> {
        [self.message_ttl, self.retention_time].into_iter().flatten()
    }

    pub(super) fn has_deadlines(&self) -> bool {
        self.periods().next().is_some() || self.is_size_swept && self.retention_bytes.is_some()
    }

    /// Returns `true` if the later ledgers alone fill the retained size, so that the oldest is not retained.
    fn is_oversized(&self, stored: &StoredLedger) -> bool {
        let Some((_, later)) = stored.ledger_bytes.split_first() else { return false };
        self.retention_bytes.is_some_and(|max_bytes| later.iter().sum::<u64>() >= max_bytes)
    }

    /// Returns the topic's first deadline after `from_ms`.
    pub(super) fn next_deadline(&self, stored: &StoredLedger, from_ms: u64) -> Option<u64> {
        let deadlines =
            |period| stored.closed_at_ms.iter().map(move |closed_at| deadline(*closed_at, period));

        // A topic that exceeds its retained size has been due since it last grew.
        let outgrown_at =
            stored.closed_at_ms.last().copied().filter(|_| self.is_size_swept && self.is_oversized(stored));
        self.periods().flat_map(deadlines).chain(outgrown_at).filter(|&deadline| deadline > from_ms).min()
    }

    /// Returns `false` if no ledger of the topic would expire or be trimmed at `now_ms`.
    pub(super) fn may_free(&self, stored: &StoredLedger, topic: &StoredTopic, now_ms: u64) -> bool {
        // Only the open topic shows how far these cursors have advanced.
        let has_unreadable_cursor = topic.subscriptions.iter().any(|(cursor, _)| cursor.error.is_some());
        if has_unreadable_cursor || !topic.remotes.is_empty() {
            return true;
        }

        // Internal cursors are ignored, because opening the topic can advance them.
        let backlogs = topic.subscriptions.iter().filter(|(cursor, _)| cursor.backlog > 0);
        let first_needed = backlogs.map(|(cursor, _)| cursor.mark_deleted.ledger).min().unwrap_or(i64::MAX);
        let consumed_count = stored.ledger_ids.partition_point(|ledger| *ledger < first_needed);
        let (consumed, needed) = stored.closed_at_ms.split_at(consumed_count);

        let has_outlived = |ledgers: &[u64], period: Option<Duration>| {
            period
                .is_some_and(|period| ledgers.iter().any(|closed_at| deadline(*closed_at, period) <= now_ms))
        };

        has_outlived(needed, self.message_ttl)
            || has_outlived(consumed, self.retention_time)
            || self.is_oversized(stored) && !consumed.is_empty()
    }
}

fn deadline(closed_at_ms: u64, period: Duration) -> u64 {
    closed_at_ms.saturating_add(millis(period))
}
