//! How much consumers of all subscriptions have that is not acknowledged.

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Arc, Mutex};

use super::notifier::Notifier;
use crate::dispatch::ENTRIES;

/// A subscription that has more than this part of what there may be, in hundredths, is held when there is too much.
const BLOCKING_SHARE_PERCENT: u64 = 16;

/// Messages that consumers who share them have and have not acknowledged, of all subscriptions.
pub(crate) struct UnackedLimiter {
    max: u64,
    count: AtomicU64,
    /// Who reads on when there is less. Locked for a look.
    blocked: Mutex<Vec<Arc<Notifier>>>,
}

impl UnackedLimiter {
    pub(crate) fn new(most: u64) -> Self {
        Self { max: most.max(1), count: AtomicU64::new(0), blocked: Mutex::default() }
    }

    /// A subscription had so many, and has so many now. Who is held is told when that makes it less than half of what there may be.
    pub(crate) fn update(&self, before: u64, now: u64) {
        // Relaxed: a number. Who takes the lock after this one sees it; who had it before is in the list.
        let all = self.count.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        if now < before
            && self.is_above_resume_level(all)
            && !self.is_above_resume_level(all - (before - now))
        {
            let held = std::mem::take(&mut *self.blocked.lock());
            for notifier in held {
                notifier.notify(ENTRIES);
            }
        }
    }

    /// Whether a subscription that has so many reads nothing more; then it is told when it does again.
    pub(crate) fn block_if_over_limit(&self, is_held: bool, own: u64, notifier: &Arc<Notifier>) -> bool {
        let is_great = own.saturating_mul(100) > self.max.saturating_mul(BLOCKING_SHARE_PERCENT);
        // Relaxed: a guess, which the look under the lock confirms.
        let count = self.count.load(Ordering::Relaxed);
        if !is_great || !self.is_above_resume_level(count) || count < self.max && !is_held {
            return false;
        }
        let mut held = self.blocked.lock();
        if !held.iter().any(|other| Arc::ptr_eq(other, notifier)) {
            held.push(Arc::clone(notifier));
        }
        // Relaxed: whoever has made it less since takes the lock after this, or had it before.
        self.is_above_resume_level(self.count.load(Ordering::Relaxed))
    }

    /// Whether it is too much for who is held to go on.
    fn is_above_resume_level(&self, count: u64) -> bool {
        count.saturating_mul(2) >= self.max
    }
}
