//! Discards the entries of a subscription that exceed the message TTL or the backlog quota.

use std::time::Duration;

use folio_ledger::{Entry, Position, ScanError, ScanOptions, ScanOutcome};
use folio_sync::{Arc, Counter, Mutex};

use super::Subscription;
use crate::dispatch::{ENTRIES, SKIPPED, subscription_event};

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

impl Subscription {
    /// Acknowledges all entries before `end`, and returns how many that discarded.
    ///
    /// `start` is the first unacknowledged position that the caller observed. Does nothing if a seek has
    /// since moved the cursor before it.
    fn discard_before(&self, mark: Position, before: Position, counter: &Counter) -> u64 {
        let cursor = &self.0.state.cursor;
        if cursor.first_unacked() < mark {
            return 0;
        }
        // After a failure, the next maintenance run tries again.
        let entries = cursor.mark_delete(before).unwrap_or(0);
        counter.add(entries);
        self.0.demand(ENTRIES | SKIPPED);
        entries
    }

    fn evict_before(&self, mark: Position, before: Position) {
        let state = &self.0.state;
        if let entries @ 1.. = self.discard_before(mark, before, &state.counters.dropped) {
            subscription_event!(warn, state, entries, "dropped the oldest entries to meet the backlog quota");
        }
    }

    fn log_scan_failure(&self, result: &Result<ScanOutcome, ScanError>) {
        if let Err(error) = result {
            subscription_event!(warn, self.0.state, %error, "failed to scan the backlog");
        }
    }

    /// Discards entries published before `cutoff_ms`, stopping at the first entry that is not expired.
    ///
    /// An entry that cannot be parsed has no publish time, and is discarded when a later entry expires.
    pub(crate) fn expire(&self, before_ms: u64) {
        let mark = self.0.state.cursor.first_unacked();
        let end = Arc::new(Mutex::new(None));
        let (seen, subscription) = (Arc::clone(&end), self.clone());
        let is_old = move |entry: &Entry| {
            let read = folio_wire::Entry::parse_trusted(&entry.payload);
            let is_old = read.as_ref().map(|read| read.metadata.publish_time_ms < before_ms);
            if let Ok(true) = is_old {
                *seen.lock() = Some(entry.position.next());
            }
            is_old.unwrap_or(true)
        };
        self.0.state.cursor.scan(bounded_scan(), is_old, move |scanned| {
            subscription.log_scan_failure(&scanned);
            // Even if the scan failed, the entries that it found are expired.
            let end = end.lock().take();
            let state = &subscription.0.state;
            if let Some(end) = end
                && let entries @ 1.. = subscription.discard_before(mark, end, &state.counters.expired)
            {
                subscription_event!(info, state, entries, "entries expired");
            }
        });
    }

    /// Discards the fewest oldest entries that bring the backlog down to at most `max_bytes`.
    pub(crate) fn drop_oldest(&self, most: u64, bytes_from: Arc<BytesFrom>) {
        let cursor = &self.0.state.cursor;
        let mut mark = cursor.first_unacked();
        while bytes_from(next_ledger(mark)) > most {
            self.evict_before(mark, next_ledger(mark));
            let next = cursor.first_unacked();
            if next <= mark {
                return;
            }
            mark = next;
        }
        // Sizes are only recorded per ledger, so read the entries of the first remaining ledger.
        let sizes = Arc::new(Mutex::new(Vec::new()));
        let (seen, subscription) = (Arc::clone(&sizes), self.clone());
        let see = move |entry: &Entry| {
            let is_here = entry.position.ledger == mark.ledger;
            if is_here {
                seen.lock().push((entry.position, entry.payload.len() as u64));
            }
            is_here
        };
        cursor.scan(bounded_scan(), see, move |scanned| {
            subscription.log_scan_failure(&scanned);
            let sizes = std::mem::take(&mut *sizes.lock());
            let behind = bytes_from(next_ledger(mark));
            let mut bytes = sizes.iter().fold(behind, |sum, (_, bytes)| sum.saturating_add(*bytes));
            let too_many = sizes.iter().take_while(|(_, size)| {
                let is_one = bytes > most;
                bytes -= size;
                is_one
            });
            if let (Some((last, _)), Ok(_)) = (too_many.last(), scanned) {
                subscription.evict_before(mark, last.next());
            }
        });
    }
}
