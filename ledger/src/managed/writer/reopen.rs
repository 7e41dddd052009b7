//! Retains the newest entries for a while after an open, until their readers have had time to return.
//!
//! Opening closes the last ledger, which makes it trimmable at the moment when no non-durable cursor can exist.

use std::ops::RangeInclusive;
use std::time::Duration;

use folio_sync::time::Instant;

use crate::managed::span::LedgerSpans;

/// The ledgers that retention does not trim yet, because the managed ledger has just been opened.
pub(super) struct ReopenGrace {
    ledgers: RangeInclusive<i64>,
    opened_at: Instant,
    period: Duration,
}

impl ReopenGrace {
    /// Protects the last ledger with entries, and the ledgers that were closed less than `period` before it.
    ///
    /// Older ledgers are not protected, so that frequent reopening cannot postpone trimming indefinitely. Returns
    /// `None` if there is nothing to protect.
    pub(super) fn new(spans: &LedgerSpans, period: Duration, opened_at: Instant) -> Option<Self> {
        if period.is_zero() {
            return None;
        }

        let filled = || spans.iter().filter(|span| span.closed_at() != 0 && span.end() > span.base);
        let last = filled().max_by_key(|span| span.ledger)?;
        let is_recent =
            |closed_at| Duration::from_millis(last.closed_at().saturating_sub(closed_at)) < period;
        let first = filled().find(|span| is_recent(span.closed_at()))?;
        Some(Self { ledgers: first.ledger..=last.ledger, opened_at, period })
    }

    /// Returns how much longer `ledger` is protected, or `None` if it is not.
    pub(super) fn remaining(&self, ledger: i64, now: Instant) -> Option<Duration> {
        let remaining = self.period.saturating_sub(now.since(self.opened_at));
        (self.ledgers.contains(&ledger) && !remaining.is_zero()).then_some(remaining)
    }
}
