//! Messages that a subscription lets go of, since they are too old or too many.

use std::time::Duration;

use folio_ledger::{Entry, Position, ScanError, ScanOptions, ScanOutcome};
use folio_sync::{Arc, Counter, Mutex};

use super::Subscription;
use crate::dispatch::{ENTRIES, SKIPPED, subscription_event};

/// How many bytes of payload there are from a position on: exactly, from where one of its ledgers begins.
pub(crate) type BytesFrom = dyn Fn(Position) -> u64 + Send + Sync;

/// How long one look reads at most, so that it ends before the next; that one goes on.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

fn bounded_scan() -> ScanOptions {
    ScanOptions { time: Some(SCAN_TIMEOUT), ..ScanOptions::default() }
}

/// Where the next ledger begins.
const fn next_ledger(position: Position) -> Position {
    Position { ledger: position.ledger + 1, entry: 0 }
}

impl Subscription {
    /// Lets go of all before this position, unless the subscription has gone back since its mark was here.
    ///
    /// Returns the number of entries discarded.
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

    /// Lets go of messages that were published before this time, up to the first one that was not.
    ///
    /// Those that cannot be read have no time: they go with one behind them that is too old.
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
            // What was seen before a failure is too old, too.
            let end = end.lock().take();
            let state = &subscription.0.state;
            if let Some(end) = end
                && let entries @ 1.. = subscription.discard_before(mark, end, &state.counters.expired)
            {
                subscription_event!(info, state, entries, "entries expired");
            }
        });
    }

    /// Lets go of the oldest messages, no more than it takes until the others have at most so many bytes.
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
        // Of the ledger that it is in only the entries themselves tell how large they are.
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
