//! Decides whether a backlog exceeds the quota on its age.
//!
//! Only a read reveals the age of an entry, but producers are admitted under a lock. A periodic measurement
//! therefore finds the *boundary* before which entries are too old, and admission compares the cursors with it.
//! Acknowledgements thus lift the quota at once, and publishing does no extra work.

use folio_ledger::{CursorInfo, Entry, Position};
use folio_sync::{Arc, Mutex};

use super::Publisher;
use crate::backlog::subscription_cursors;
use crate::delivery_limits::Expiry;
use crate::options::BacklogAgeQuota;
use crate::publish_time;
use crate::util::time::{millis, unix_millis};

/// One age quota of a topic. A changed quota gets a new instance, so work for the previous one has no effect.
pub(crate) struct AgeLimit {
    pub(crate) quota: BacklogAgeQuota,
    /// Held briefly, and never while another lock is taken.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The position after the entries that are too old. `None` if no backlog had any, or if the quota evicts.
    boundary: Option<Position>,
    /// The oldest unacknowledged entry and its publish time, so that an unchanged backlog needs no read.
    oldest: Option<(Position, u64)>,
    is_checking: bool,
}

/// Marks a check of the quota as in progress until it is dropped.
pub(crate) struct AgeCheck(pub(crate) Arc<AgeLimit>);

impl Drop for AgeCheck {
    fn drop(&mut self) {
        self.0.state.lock().is_checking = false;
    }
}

impl AgeLimit {
    pub(super) fn new(quota: BacklogAgeQuota) -> Self {
        Self { quota, state: Mutex::default() }
    }

    /// Returns `None` if a check is in progress, so that checks do not pile up while the store is slow.
    pub(crate) fn begin_check(this: &Arc<Self>) -> Option<AgeCheck> {
        let was_checking = std::mem::replace(&mut this.state.lock().is_checking, true);
        (!was_checking).then(|| AgeCheck(Arc::clone(this)))
    }
}

impl Publisher {
    /// Returns `true` if `limit` has not been replaced or removed.
    pub(crate) fn has_age_limit(&self, limit: &Arc<AgeLimit>) -> bool {
        self.age_limit().is_some_and(|current| Arc::ptr_eq(&current, limit))
    }

    /// Returns the rule that selects the entries that are now too old for `limit`.
    pub(crate) fn age_cutoff(&self, limit: &AgeLimit) -> Expiry {
        let ttl_ms = millis(limit.quota.age());
        Expiry { ttl_ms, cutoff_ms: unix_millis(&*self.clock).saturating_sub(ttl_ms) }
    }

    /// Returns the position after the entries that count towards `limit`.
    ///
    /// Consumers cannot acknowledge what a transaction withholds, so they get the quota's age from its release on.
    pub(crate) fn counted_end(&self, limit: &AgeLimit) -> Position {
        let cutoff_ms = self.age_cutoff(limit).cutoff_ms;

        // In this order, a transaction that begins in between has all its entries after the result.
        let log_end = self.ledger.last_confirmed().next();
        let participants = self.delivery_limits.participants();
        let first_exempt = participants.and_then(|participants| participants.first_withheld_since(cutoff_ms));
        first_exempt.map_or(log_end, |first| first.min(log_end))
    }

    /// Returns the cursor of the subscription with the oldest backlog that counts towards `limit`.
    fn oldest_backlog(&self, limit: &AgeLimit) -> Option<CursorInfo> {
        let end = self.counted_end(limit);
        subscription_cursors(&self.ledger)
            .filter(|cursor| cursor.backlog > 0 && cursor.mark_deleted < end)
            .min_by_key(|cursor| cursor.mark_deleted)
    }

    /// Returns the age quota and the subscription that exceeds it, if that holds or refuses producers.
    pub(super) fn exceeded_age_quota(&self) -> Option<(BacklogAgeQuota, String)> {
        let limit = self.age_limit()?;
        let boundary = limit.state.lock().boundary?;
        let oldest = self.oldest_backlog(&limit)?;
        (oldest.mark_deleted < boundary).then_some((limit.quota, oldest.name))
    }

    /// Updates the boundary of `limit`. If the oldest entry cannot be read, the previous boundary remains.
    pub(crate) async fn measure_age(&self, limit: &AgeLimit) {
        let Some(first) = self.oldest_backlog(limit).map(|cursor| cursor.mark_deleted) else { return };
        let known = limit.state.lock().oldest.filter(|(position, _)| *position == first);
        let published_ms = match known {
            Some((_, published_ms)) => Some(published_ms),
            None => publish_time::read(&self.ledger, first).await,
        };
        let Some(published_ms) = published_ms else { return };

        let Expiry { cutoff_ms, ttl_ms } = self.age_cutoff(limit);
        let now_ms = cutoff_ms.saturating_add(ttl_ms);
        let previous = limit.state.lock().boundary;
        let boundary = if published_ms > now_ms {
            // The producer's clock was ahead, so the ledger's close time counts.
            Some(self.ledger.cursor(first, || ()).end_of_ledgers_closed_by(cutoff_ms, now_ms))
                .filter(|end| *end > first)
        } else if published_ms >= cutoff_ms {
            None
        } else if previous > Some(self.ledger.last_confirmed()) {
            // All entries were too old already.
            previous
        } else {
            Some(self.find_boundary(first, cutoff_ms).await)
        };

        let mut state = limit.state.lock();
        state.oldest = Some((first, published_ms));
        state.boundary = boundary;
    }

    /// Searches for the first entry after `oldest` that was published at `cutoff_ms` or later.
    async fn find_boundary(&self, oldest: Position, cutoff_ms: u64) -> Position {
        let is_young = move |entry: &Entry| {
            entry.position > oldest && publish_time::of(&entry.payload).is_none_or(|time| time >= cutoff_ms)
        };
        let cursor = self.ledger.cursor(oldest, || ());
        let found = cursor.find(is_young).await;
        found.unwrap_or(oldest.next())
    }
}
