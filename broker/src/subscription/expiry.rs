//! Messages that a subscription lets go of, since they are too old or too many.

use std::time::Duration;

use folio_ledger::{Entry, Position, ScanOptions};
use folio_sync::{Arc, Counter, Mutex};

use super::Subscription;
use crate::dispatch::{DispatchCounters, ENTRIES, SKIPPED};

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
    fn discard_before(
        &self,
        mark: Position,
        before: Position,
        count: impl Fn(&DispatchCounters) -> &Counter,
    ) {
        let shared = &self.0.state;
        if shared.cursor.first_unacked() >= mark {
            // What cannot be done now is with the next look.
            count(&shared.counters).add(shared.cursor.mark_delete(before).unwrap_or(0));
            self.0.demand(ENTRIES | SKIPPED);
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
        self.0.state.cursor.scan(bounded_scan(), is_old, move |_| {
            // What was seen before a failure is too old, too.
            let end = end.lock().take();
            if let Some(end) = end {
                subscription.discard_before(mark, end, |counts| &counts.expired);
            }
        });
    }

    /// Lets go of the oldest messages, no more than it takes until the others have at most so many bytes.
    pub(crate) fn drop_oldest(&self, most: u64, bytes_from: Arc<BytesFrom>) {
        let cursor = &self.0.state.cursor;
        let mut mark = cursor.first_unacked();
        while bytes_from(next_ledger(mark)) > most {
            self.discard_before(mark, next_ledger(mark), |counts| &counts.dropped);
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
            let sizes = std::mem::take(&mut *sizes.lock());
            let behind = bytes_from(next_ledger(mark));
            let mut bytes = sizes.iter().fold(behind, |sum, (_, bytes)| sum.saturating_add(*bytes));
            let too_many = sizes.iter().take_while(|(_, size)| {
                let is_one = bytes > most;
                bytes -= size;
                is_one
            });
            if let (Some((last, _)), Ok(_)) = (too_many.last(), scanned) {
                subscription.discard_before(mark, last.next(), |counts| &counts.dropped);
            }
        });
    }
}
