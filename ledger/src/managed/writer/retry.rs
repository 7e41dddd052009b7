//! Waits out the outages of a remote store, so that appends are delayed instead of failed.
//!
//! This applies to a log that has a byte limit in its [append
//! window](crate::storage::Capabilities::with_append_window). The appends stay queued, which applies
//! back-pressure to the caller. A close still fails them after `metadata_timeout`.

use std::time::Duration;

use folio_turn::Turn;

use super::LedgerWriter;
use crate::storage::StoreError;

/// The delay before a rejected batch is resent, and before the first retry of a rollover.
const INITIAL_DELAY: Duration = Duration::from_millis(100);
/// How often the delay doubles while rollovers fail.
const MAX_DOUBLINGS: u8 = 5;

impl LedgerWriter {
    /// Returns `true` if queued appends wait for the store to recover.
    pub(super) fn waits_out_outages(&self) -> bool {
        self.factory.capabilities().max_in_flight_bytes != usize::MAX
            && self.options.append_timeout.is_none()
            && !self.rejects_appends()
    }

    /// Requeues the sent batches after the store has rejected the first as `Busy`, and resends them later.
    ///
    /// The store rejects the later batches too, because they would leave a gap.
    pub(super) fn resend_later(&mut self, turn: &Turn<Self>) {
        self.queue.lock().requeue_in_flight();
        self.send_offset = self.confirmed;
        self.sent_bytes = self.rollover.span.bytes();
        if !self.back_off(turn, INITIAL_DELAY) {
            self.on_write_failed(StoreError::Busy);
        }
    }

    /// Delays the next attempt to create a ledger. Returns `false` if the queued appends must fail instead.
    pub(super) fn retry_roll_later(&mut self, turn: &Turn<Self>, error: &StoreError) -> bool {
        let is_outage = matches!(error, StoreError::Dropped | StoreError::ReadFailed(_) | StoreError::Busy);
        if !is_outage || !self.waits_out_outages() {
            return false;
        }

        let delay = INITIAL_DELAY * (1 << self.roll_retries);
        self.roll_retries = (self.roll_retries + 1).min(MAX_DOUBLINGS);
        self.back_off(turn, delay)
    }

    /// Stops sending and creating ledgers for `delay`. Does nothing during a backoff.
    ///
    /// Returns `false` if the timer cannot be set.
    fn back_off(&mut self, turn: &Turn<Self>, delay: Duration) -> bool {
        if !self.is_backing_off {
            self.append_timer = self.set_delay(turn, delay, Self::end_backoff);
            self.is_backing_off = self.append_timer.is_some();
        }
        self.is_backing_off
    }

    fn end_backoff(&mut self) {
        let mut timer = self.append_timer.take();
        self.cancel_timer(&mut timer);
        self.is_backing_off = false;
    }
}
