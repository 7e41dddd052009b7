//! Inspects and discards a subscription's backlog on an operator's request.

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{Answer, CursorError, Done, Entry, Position, ScanOptions, ask};
use folio_sync::{Arc, Mutex};

use super::Subscription;
use crate::dispatch::{ENTRIES, SKIPPED};
use crate::error::{CloseReason, SubscribeError};
use crate::util::time::unix_millis;

impl Subscription {
    /// Returns the unacknowledged entry that has `index` others before it, or `None`.
    ///
    /// Reads the backlog up to that entry. Delivery and acknowledgements are not affected.
    pub fn peek(&self, index: u64) -> Answer<Option<Entry>, SubscribeError> {
        ask(|done| {
            if index >= self.0.state.cursor.backlog() {
                return done.complete(Ok(None));
            }
            let mut remaining = index;
            let visit = move |entry: &Entry, found: &mut Option<Entry>| {
                if remaining == 0 {
                    *found = Some(Entry::new(entry.position, entry.payload.to_vec().into()));
                    return false;
                }
                remaining -= 1;
                true
            };
            let batch = usize::try_from(index + 1).unwrap_or(usize::MAX).min(ScanOptions::default().batch);
            self.search(ScanOptions { batch, ..ScanOptions::default() }, visit, done);
        })
    }

    /// Returns `true` if the message at `batch_index` of the entry at `position` has been acknowledged.
    ///
    /// An entry that is not a batch has one message, at index 0. An acknowledgement in an open transaction does
    /// not count.
    pub fn is_acknowledged(&self, position: Position, batch_index: u32) -> bool {
        !self.0.state.unacked(position, false).contains(batch_index)
    }

    /// Returns the number of unacknowledged messages in the entry at `position`, which has `batch_size` messages.
    #[doc(hidden)]
    pub fn unacknowledged_messages(&self, position: Position, batch_size: u32) -> u32 {
        self.0.state.unacked(position, false).count(batch_size)
    }

    pub(crate) fn is_acked_out_of_order(&self, position: Position) -> bool {
        self.0.state.cursor.is_deleted_out_of_order(position)
    }

    /// Returns the number of unacknowledged entries before `end`.
    pub fn backlog_before(&self, end: Position) -> u64 {
        self.0.state.cursor.backlog_before(end)
    }

    /// Returns the position before which [`skip`](Self::skip) would now acknowledge `count` entries.
    pub fn skip_end(&self, count: u64) -> Position {
        self.0.state.cursor.skip_end(count)
    }

    /// Acknowledges the entries before `end`, and returns how many were unacknowledged.
    ///
    /// Unlike [`skip`](Self::skip), this acknowledges nothing more when it is repeated.
    ///
    /// # Errors
    /// Returns a [`CursorError`] if an entry before `end` is not stored yet, or if the cursor cannot accept
    /// acknowledgements, for example during a seek.
    pub fn skip_before(&self, end: Position) -> Result<u64, CursorError> {
        let state = &self.0.state;
        state.exclude_from_replication(end)?;
        let entries = state.skip_with(false, || state.cursor.mark_delete(end))?;
        self.0.demand(ENTRIES | SKIPPED);
        Ok(entries)
    }

    /// Acknowledges the entries before `end` and counts them as expired. Returns their number.
    ///
    /// # Errors
    /// Fails like [`skip_before`](Self::skip_before).
    pub fn expire_before(&self, end: Position) -> Result<u64, CursorError> {
        let state = &self.0.state;
        let entries = self.skip_before(end)?;
        state.count_expired(entries);
        state.log_expired();
        Ok(entries)
    }

    /// [Expires](Self::expire_before) the backlog up to its first entry that was published at or after
    /// `publish_time_ms`, and returns the number of expired entries.
    ///
    /// An entry without a publish time expires only if a later entry does. One that is dated in the future expires if
    /// its ledger was closed before `publish_time_ms`.
    pub fn expire_before_time(&self, publish_time_ms: u64) -> Answer<u64, SubscribeError> {
        ask(|done| {
            let now_ms = unix_millis(&*self.0.state.clock);
            let old_ledgers_end =
                self.0.state.cursor.end_of_ledgers_closed_by(publish_time_ms.saturating_sub(1), now_ms);

            let visit = move |entry: &Entry, end: &mut Option<Position>| {
                let Ok(parsed) = folio_wire::Entry::parse_trusted(&entry.payload) else { return true };
                let published_ms = parsed.metadata.publish_time_ms;
                let is_expired = published_ms < publish_time_ms
                    || published_ms > now_ms && entry.position < old_ledgers_end;
                if is_expired {
                    *end = Some(entry.position.next());
                }
                is_expired
            };
            let subscription = self.clone();
            let start = self.first_unacked();
            let on_scanned = Done::new(move |end: Result<Option<Position>, _>| {
                done.complete(end.and_then(|end| match end {
                    None => Ok(0),
                    // A seek has added entries to the backlog that the scan did not see.
                    Some(_) if subscription.first_unacked() < start => Err(SubscribeError::Moving),
                    Some(end) => subscription.expire_before(end).map_err(SubscribeError::Cursor),
                }));
            });
            self.search(ScanOptions::default(), visit, on_scanned);
        })
    }

    /// Ends a non-durable subscription, and closes its consumers with [`CloseReason::Deleted`].
    ///
    /// Does nothing to a durable one: use [`Topic::force_unsubscribe`](crate::Topic::force_unsubscribe).
    pub fn close_non_durable(&self) {
        if !self.is_durable() {
            self.close(CloseReason::Deleted);
        }
    }

    /// Visits the backlog until `visit` returns `false`, and completes `done` with the value that it set.
    fn search<T: Send + 'static>(
        &self,
        options: ScanOptions,
        mut visit: impl FnMut(&Entry, &mut Option<T>) -> bool + Send + 'static,
        done: Done<Option<T>, SubscribeError>,
    ) {
        let found = Arc::new(Mutex::new(None));
        let (scan_found, retained) = (Arc::clone(&found), self.clone());
        let visit = move |entry: &Entry| visit(entry, &mut scan_found.lock());
        self.0.state.cursor.scan_then(options, visit, move |result| {
            let found = found.lock().take();
            done.complete(result.map(|_| found).map_err(|failure| {
                failure.error.map_or(SubscribeError::Unanswered, |error| SubscribeError::Cursor(error.into()))
            }));
            drop(retained);
        });
    }
}
