//! Discards the entries of a subscription that exceed the message TTL or the backlog quota.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{Entry, Position, ReadError, ScanError, ScanOptions, ScanOutcome};
use folio_sync::{Arc, Mutex};

use super::Subscription;
use crate::delivery_limits::Expiry;
use crate::dispatch::{
    DispatchState, ENTRIES, EntryAge, SKIPPED, TtlStart, delivery_time_ms, subscription_event,
};
use crate::publish_time;

/// Returns the payload bytes from a position to the end of the topic. Exact for the start of a ledger.
pub(crate) type BytesFrom = dyn Fn(Position) -> u64 + Send + Sync;

/// Time limit of a backlog scan, so that it ends before the next maintenance run, which continues the work.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

fn bounded_scan() -> ScanOptions {
    ScanOptions { time: Some(SCAN_TIMEOUT), ..ScanOptions::default() }
}

/// Returns the first position after the ledger that contains `position`.
const fn next_ledger(position: Position) -> Position {
    Position { ledger: position.ledger + 1, entry: 0 }
}

/// Returns `true` if a read has failed because an entry is damaged or missing.
pub(super) fn is_damage(error: &ReadError) -> bool {
    matches!(
        error,
        ReadError::Storage(StoreError::Damaged(_) | StoreError::NoSuchLedger(_) | StoreError::NoSuchEntry(_))
    )
}

/// The expired entries at the start of a backlog.
#[derive(Clone, Copy)]
struct Expired {
    /// The first unacknowledged position when the scan began.
    start: Position,
    /// The position after the last expired entry, if there is one.
    end: Option<Position>,
    /// The number of entries that exceed the age quota before they are due.
    before_due: u64,
    /// Whether damage in an old ledger has ended the scan, so that another scan can get further.
    has_met_damage: bool,
}

impl Subscription {
    /// Acknowledges all entries before `end`, and returns how many that discarded.
    ///
    /// `start` is the first unacknowledged position that the caller observed. Does nothing if a seek has
    /// since moved the cursor before it.
    fn discard_before(&self, start: Position, end: Position) -> u64 {
        let cursor = &self.0.state.cursor;
        if cursor.first_unacked() < start {
            return 0;
        }
        // After a failure, the next maintenance run tries again.
        let excluded = self.0.state.exclude_from_replication(end);
        let entries = excluded.and_then(|()| cursor.mark_delete(end)).unwrap_or(0);
        self.0.state.date_advance();
        self.0.demand(ENTRIES | SKIPPED);
        entries
    }

    fn evict_before(&self, start: Position, end: Position) {
        let state = &self.0.state;
        if let entries @ 1.. = self.discard_before(start, end.min(state.protected_from())) {
            state.counters.dropped.add(entries);
            subscription_event!(warn, state, entries, "dropped the oldest entries to meet the backlog quota");
        }
    }

    fn log_scan_failure(&self, result: &Result<ScanOutcome, ScanError>) {
        if let Err(error) = result {
            subscription_event!(warn, self.0.state, %error, "failed to scan the backlog");
        }
    }

    /// Scans the backlog up to `limit`, or up to its first entry that has not expired, and passes the result to `done`.
    ///
    /// An entry that cannot be parsed has no publish time, and is included if a later entry has expired. Once its
    /// ledger has been closed for longer than the TTL, it expires by itself, as does a damaged entry or one that is
    /// dated in the future. A plausible publish time still counts then, because the broker's clock may have been behind.
    /// So does a delivery time.
    ///
    /// `ttl_start` is called for each entry, because a wait can end, and its entry be acknowledged, during the scan.
    fn find_expired(
        &self,
        expiry: Expiry,
        ttl_start: fn(&DispatchState) -> TtlStart,
        limit: Position,
        done: impl FnOnce(&Self, Expired) + Send + 'static,
    ) {
        let start = self.0.state.cursor.first_unacked();
        let limit = limit.min(self.0.state.protected_from());
        let found = Arc::new(Mutex::new(Expired { start, end: None, before_due: 0, has_met_damage: false }));

        let now_ms = expiry.cutoff_ms.saturating_add(expiry.ttl_ms);
        let old_ledgers_end =
            self.0.state.cursor.end_of_ledgers_closed_by(expiry.cutoff_ms, now_ms).min(limit);

        let scan_found = Arc::clone(&found);
        let state = Arc::clone(&self.0.state);
        let visit = move |entry: &Entry| {
            let is_protected = entry.position >= limit;
            let mut age = if is_protected {
                EntryAge::Live
            } else {
                EntryAge::of(&entry.payload, expiry, &mut ttl_start(&state))
            };
            if matches!(age, EntryAge::Live | EntryAge::Unknown)
                && entry.position < old_ledgers_end
                && publish_time::of(&entry.payload).is_none_or(|published_ms| published_ms > now_ms)
                && delivery_time_ms(&entry.payload)
                    .is_none_or(|due_ms| ttl_start(&state).of(0, due_ms) < expiry.cutoff_ms)
            {
                age = EntryAge::Expired;
            }

            if let EntryAge::Expired | EntryAge::ExpiredBeforeDue = age {
                let mut found = scan_found.lock();
                found.end = Some(entry.position.next());
                found.before_due += u64::from(age == EntryAge::ExpiredBeforeDue);
            }
            age != EntryAge::Live
        };

        let subscription = self.clone();
        self.0.state.cursor.scan_then(bounded_scan(), visit, move |result| {
            subscription.log_scan_failure(&result);
            // Even if the scan failed, the entries that it found are expired.
            let mut found = *found.lock();
            let is_damaged = result.is_err_and(|failure| failure.error.as_ref().is_some_and(is_damage));
            if is_damaged && old_ledgers_end > start {
                // If the scan has made no progress, the damage is in the first ledger.
                found.end.get_or_insert(next_ledger(start).min(old_ledgers_end));
                found.has_met_damage = true;
            }
            done(&subscription, found);
        });
    }

    /// Discards expired entries, stopping at the first entry that is not expired.
    pub(crate) fn expire(&self, expiry: Expiry) {
        self.find_expired(
            expiry,
            DispatchState::ttl_start,
            Position::LATEST,
            move |subscription, Expired { start, end, has_met_damage, .. }| {
                let state = &subscription.0.state;

                // The TTL may have been lifted or raised during the scan. Such a change starts its own scan.
                let current = state.delivery_limits.expiry(&*state.clock);
                if current.is_none_or(|current| current.ttl_ms > expiry.ttl_ms) {
                    return;
                }

                let entries = end.map_or(0, |end| subscription.discard_before(start, end));
                state.count_expired(entries);
                state.log_expired();

                if has_met_damage && entries > 0 {
                    subscription.expire(expiry);
                }
            },
        );
    }

    /// Evicts the entries before `limit` that are older than `cutoff`, stopping at the first one that is not.
    ///
    /// Evicts nothing if `is_current` returns `false`, because the quota can change during the scan.
    pub(crate) fn drop_older(
        &self,
        cutoff: Expiry,
        limit: Position,
        is_current: impl FnOnce() -> bool + Send + 'static,
    ) {
        let from_publish = |_: &DispatchState| TtlStart::Publish;
        self.find_expired(cutoff, from_publish, limit, move |subscription, found| {
            if let Some(end) = found.end
                && is_current()
            {
                let state = &subscription.0.state;
                let entries = subscription.discard_before(found.start, end.min(state.protected_from()));
                state.count_evicted(entries, found.before_due);
                state.log_evicted_if_due();
            }
        });
    }

    /// Discards the fewest oldest entries before `end` that bring the backlog down to at most `max_bytes`.
    ///
    /// Stops once `is_current` returns `false`, because the quota can change while the subscription is opened or
    /// scanned. `bytes_from` is dropped at the end.
    pub(crate) fn drop_oldest(
        &self,
        max_bytes: u64,
        end: Position,
        bytes_from: Arc<BytesFrom>,
        is_current: impl Fn() -> bool + Send + 'static,
    ) {
        let cursor = &self.0.state.cursor;
        let mut start = cursor.first_unacked();
        while bytes_from(next_ledger(start)) > max_bytes && is_current() {
            self.evict_before(start, next_ledger(start).min(end));
            let next = cursor.first_unacked();
            if next <= start {
                return;
            }
            start = next;
        }
        // Sizes are only recorded per ledger, so read the entries of the first remaining ledger.
        let sizes = Arc::new(Mutex::new(Vec::new()));
        let (scan_sizes, subscription) = (Arc::clone(&sizes), self.clone());
        let record_size = move |entry: &Entry| {
            let is_same_ledger = entry.position.ledger == start.ledger;
            if is_same_ledger {
                scan_sizes.lock().push((entry.position, entry.payload.len() as u64));
            }
            is_same_ledger
        };
        cursor.scan_then(bounded_scan(), record_size, move |result| {
            subscription.log_scan_failure(&result);
            if !is_current() {
                return;
            }

            let sizes = std::mem::take(&mut *sizes.lock());
            let later_bytes = bytes_from(next_ledger(start));
            let mut bytes = sizes.iter().fold(later_bytes, |sum, (_, bytes)| sum.saturating_add(*bytes));
            let excess = sizes.iter().take_while(|(_, size)| {
                let is_over_quota = bytes > max_bytes;
                bytes -= size;
                is_over_quota
            });
            if let (Some((last, _)), Ok(_)) = (excess.last(), result) {
                subscription.evict_before(start, last.next().min(end));
            }
        });
    }
}
