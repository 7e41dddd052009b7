//! Enforces the broker-wide limit on unacknowledged messages.

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Arc, Mutex};

use super::notifier::Notifier;
use crate::dispatch::ENTRIES;

/// When the limit is reached, subscriptions with more than this percentage of it are blocked.
const BLOCKING_SHARE_PERCENT: u64 = 16;

/// Counts the delivered, unacknowledged messages of all Shared and `Key_Shared` subscriptions.
pub(crate) struct UnackedLimiter {
    max: u64,
    count: AtomicU64,
    /// The dispatchers to wake when the count falls below half of `max`. The lock is held only briefly.
    blocked: Mutex<Vec<Arc<Notifier>>>,
}

impl UnackedLimiter {
    pub(crate) fn new(max: u64) -> Self {
        Self { max: max.max(1), count: AtomicU64::new(0), blocked: Mutex::default() }
    }

    pub(super) fn max(&self) -> u64 {
        self.max
    }

    /// Changes one subscription's part of the count from `previous` to `current`.
    ///
    /// Wakes the blocked subscriptions if this brings the count below half of the limit.
    pub(crate) fn update(&self, previous: u64, current: u64) {
        // Relaxed: a dispatcher that locks `blocked` after this thread sees the new count, and one that
        // locked it earlier is in the list.
        let total = self.count.fetch_add(current.wrapping_sub(previous), Ordering::Relaxed);
        if current < previous
            && self.is_above_resume_level(total)
            && !self.is_above_resume_level(total - (previous - current))
        {
            let blocked = std::mem::take(&mut *self.blocked.lock());
            for notifier in blocked {
                notifier.notify(ENTRIES);
            }
        }
    }

    /// Returns `true` if a subscription with `unacked` messages must not read new entries.
    ///
    /// In that case, `notifier` is woken when the count falls below half of the limit.
    pub(crate) fn block_if_over_limit(
        &self,
        was_blocked: bool,
        unacked: u64,
        notifier: &Arc<Notifier>,
    ) -> bool {
        let exceeds_share = unacked.saturating_mul(100) > self.max.saturating_mul(BLOCKING_SHARE_PERCENT);
        // Relaxed: a decision to block is checked again under the lock.
        let count = self.count.load(Ordering::Relaxed);
        if !exceeds_share || !self.is_above_resume_level(count) || count < self.max && !was_blocked {
            return false;
        }
        let mut blocked = self.blocked.lock();
        if !blocked.iter().any(|other| Arc::ptr_eq(other, notifier)) {
            blocked.push(Arc::clone(notifier));
        }
        // Relaxed: a thread that lowers the count either locks later and finds the notifier, or locked
        // earlier, which makes its update visible here.
        self.is_above_resume_level(self.count.load(Ordering::Relaxed))
    }

    /// Returns `true` if `count` is at least half of the limit, which is too high to resume reading.
    fn is_above_resume_level(&self, count: u64) -> bool {
        count.saturating_mul(2) >= self.max
    }
}
