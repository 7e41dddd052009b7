//! Classifies the durable cursors of a topic and checks their backlog against the quota.

use folio_ledger::{CursorInfo, ManagedLedger};

use crate::options::{BacklogQuota, BacklogQuotaPolicy};

/// Name of the cursor that stores the deduplication snapshot. It is not a subscription.
pub(crate) const DEDUP_CURSOR: &str = "folio.deduplication";

/// Returns the durable cursors that belong to subscriptions.
pub(crate) fn subscription_cursors<T: Send + 'static>(
    ledger: &ManagedLedger<T>,
) -> impl Iterator<Item = CursorInfo> {
    ledger.cursors().into_iter().filter(|cursor| cursor.name != DEDUP_CURSOR)
}

/// Returns `true` if the payload bytes from the cursor's first unacknowledged entry on exceed `quota`.
pub(crate) fn exceeds<T: Send + 'static>(
    ledger: &ManagedLedger<T>,
    cursor: &CursorInfo,
    quota: BacklogQuota,
) -> bool {
    ledger.bytes_from(cursor.mark_deleted) > quota.bytes
}

/// Logs a warning for each subscription that exceeds `quota`.
pub(crate) fn log_over_quota<T: Send + 'static>(ledger: &ManagedLedger<T>, quota: BacklogQuota) {
    for cursor in subscription_cursors(ledger).filter(|cursor| exceeds(ledger, cursor, quota)) {
        tracing::warn!(
            topic = ledger.name(),
            subscription = cursor.name,
            backlog_bytes = ledger.bytes_from(cursor.mark_deleted),
            quota_bytes = quota.bytes,
            policy = ?quota.then,
            "backlog quota exceeded"
        );
    }
}

/// Returns the policy to apply if any subscription exceeds `quota`.
pub(crate) fn over_quota<T: Send + 'static>(
    ledger: &ManagedLedger<T>,
    quota: Option<BacklogQuota>,
) -> Option<BacklogQuotaPolicy> {
    let quota = quota?;
    subscription_cursors(ledger).any(|cursor| exceeds(ledger, &cursor, quota)).then_some(quota.then)
}
