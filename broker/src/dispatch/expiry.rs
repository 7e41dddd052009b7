//! Keeps expired entries from being delivered, and counts and logs them and those that the age quota evicts.

use std::time::Duration;

use folio_ledger::Position;
use folio_sync::Mutex;
use folio_sync::time::Instant;
use folio_sync::unwind::drop_all;

use super::{DispatchState, TtlStart, subscription_event};
use crate::consumer::Message;
use crate::delivery_limits::{Expiry, due_ms};
use crate::util::time::unix_millis;

/// The minimum time between two log events about entries that a dispatcher expired, or that the age quota evicted.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The state of an entry under an [`Expiry`] rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryAge {
    Live,
    Expired,
    /// The entry is too old, and its delivery delay was longer than the limit. Only the age quota finds this.
    ExpiredBeforeDue,
    /// The entry is malformed, so it has no publish time.
    Unknown,
}

impl EntryAge {
    /// Returns the state of an encoded entry, and advances `start` to the rule for the entries after it.
    pub(crate) fn of(payload: &[u8], expiry: Expiry, start: &mut TtlStart) -> Self {
        let Ok(entry) = folio_wire::Entry::parse_trusted(payload) else { return Self::Unknown };
        let published_ms = entry.metadata.publish_time_ms;
        let due_ms = due_ms(&entry.metadata);
        *start = start.after(due_ms);

        let start_ms = start.of(published_ms, due_ms);
        if start_ms >= expiry.cutoff_ms {
            Self::Live
        } else if due_ms > start_ms.saturating_add(expiry.ttl_ms) {
            Self::ExpiredBeforeDue
        } else {
            Self::Expired
        }
    }
}

/// The expired or evicted entries that have not been logged yet.
#[derive(Default)]
pub(super) struct ExpiryLog {
    entries: u64,
    /// The evicted entries whose delay was longer than the quota.
    before_due: u64,
    logged_at: Option<Instant>,
}

impl ExpiryLog {
    fn is_due(&self, now: Instant) -> bool {
        self.logged_at.is_none_or(|logged_at| now.since(logged_at) >= LOG_INTERVAL)
    }
}

impl DispatchState {
    /// Acknowledges the expired entries and removes them from `messages`. Returns their positions.
    pub(super) fn remove_expired(&self, messages: &mut Vec<Message>, expiry: Expiry) -> Vec<Position> {
        let mut expired = Vec::new();
        let mut start = self.ttl_start();
        drop_all(messages.extract_if(.., |message| {
            let is_expired = EntryAge::of(&message.payload, expiry, &mut start) == EntryAge::Expired;
            expired.extend(is_expired.then_some(message.position));
            is_expired
        }));
        if let Some(last) = expired.iter().max() {
            // If this fails, the entries expire again when they are next read.
            let deleted =
                self.exclude_from_replication(last.next()).and_then(|()| self.cursor.delete(&expired));
            self.count_expired(deleted.unwrap_or(0));
            let now = self.clock.now();
            if self.expiry_log.lock().is_due(now) {
                self.log_expired();
            }
        }
        expired
    }

    /// Counts `entries` as expired.
    pub(crate) fn count_expired(&self, entries: u64) {
        self.counters.expired.add(entries);
        if entries > 0 {
            self.counters.expired_at_ms.set(unix_millis(&*self.clock));
        }
        self.expiry_log.lock().entries += entries;
    }

    /// Logs the entries that have expired since the last call.
    pub(crate) fn log_expired(&self) {
        let entries = self.take_unlogged(&self.expiry_log).entries;
        if entries > 0 {
            subscription_event!(info, self, entries, "entries expired");
        }
    }

    /// Counts `entries` as evicted by age, of which up to `before_due` had a delay longer than the quota.
    pub(crate) fn count_evicted(&self, entries: u64, before_due: u64) {
        self.counters.dropped.add(entries);
        let mut log = self.eviction_log.lock();
        log.entries += entries;
        log.before_due += before_due.min(entries);
    }

    /// Calls [`log_evicted`](Self::log_evicted), unless that has logged within [`LOG_INTERVAL`].
    pub(crate) fn log_evicted_if_due(&self) {
        let now = self.clock.now();
        if self.eviction_log.lock().is_due(now) {
            self.log_evicted();
        }
    }

    /// Logs the entries that have been evicted by age since the last call.
    pub(crate) fn log_evicted(&self) {
        let ExpiryLog { entries, before_due, .. } = self.take_unlogged(&self.eviction_log);
        if entries > 0 {
            subscription_event!(
                warn,
                self,
                entries,
                before_due,
                "dropped entries older than the backlog quota"
            );
        }
    }

    /// Takes the counts of `log`, and starts its next interval if there are any.
    fn take_unlogged(&self, log: &Mutex<ExpiryLog>) -> ExpiryLog {
        if log.lock().entries == 0 {
            return ExpiryLog::default();
        }
        let logged = ExpiryLog { logged_at: Some(self.clock.now()), ..ExpiryLog::default() };
        std::mem::replace(&mut *log.lock(), logged)
    }
}
