//! Rollover from the current ledger to a new one.
//!
//! The writer closes the current ledger in the store, creates a new one and commits the ledger list. Only
//! then does it switch to the new ledger and resume sending.
//!
//! After a failed write, the list records only the confirmed entries of the old ledger. Any later entries
//! that the store persisted there are never read, and are resent to the new ledger.

use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::delete::delete_ledger;
use super::metadata_op::MetadataOp;
use crate::managed::span::LedgerSpan;
use crate::managed::state::{LedgerState, StateEvent};
use crate::storage::StoreError;

/// The number of consecutive failed writes, each to a different ledger, after which appends fail until
/// `resume_appends` is called.
const MAX_FAILED_WRITES: u32 = 3;

/// The current ledger and the progress of its rollover.
pub(super) struct Rollover {
    /// The current ledger, which is the last in the ledger list.
    pub(super) span: Arc<LedgerSpan>,
    pub(super) created_at: Instant,
    /// The error of the last failed write or rollover.
    pub(super) last_error: Option<Box<StoreError>>,
    /// The number of failed writes since a batch was last confirmed.
    pub(super) failed_writes: u32,
    /// The ID of the pending store request of a rollover, termination, close or deletion.
    pending_request: Option<u64>,
    request_timer: Option<TimerId>,
    age_timer: Option<TimerId>,
}

impl Rollover {
    pub(super) fn new(span: Arc<LedgerSpan>, created_at: Instant) -> Self {
        Self {
            span,
            created_at,
            last_error: None,
            failed_writes: 0,
            pending_request: None,
            request_timer: None,
            age_timer: None,
        }
    }

    /// Returns `true` if a store request is awaiting its response.
    pub(super) fn has_pending_request(&self) -> bool {
        self.pending_request.is_some()
    }
}

impl LedgerWriter {
    /// Registers a new pending request and returns its ID. Any previous request becomes stale.
    ///
    /// Calls `on_timeout` if the request is still pending after `timeout`.
    pub(super) fn begin_request(
        &mut self,
        turn: &Turn<Self>,
        timeout: Duration,
        on_timeout: impl FnOnce(&mut Self, &Turn<Self>) + Send + 'static,
    ) -> u64 {
        self.clear_request();
        let request_id = self.next_request_id();
        self.rollover.pending_request = Some(request_id);

        self.rollover.request_timer = self.set_timer(turn, timeout, move |writer, turn| {
            if writer.rollover.pending_request == Some(request_id) {
                writer.rollover.request_timer = None;
                on_timeout(writer, turn);
            }
        });
        request_id
    }

    /// Returns `true` if `request_id` identifies the pending request.
    pub(super) fn is_current_request(&self, request_id: u64) -> bool {
        self.rollover.pending_request == Some(request_id)
    }

    /// Clears the pending request and cancels its timeout.
    pub(super) fn clear_request(&mut self) {
        self.rollover.pending_request = None;
        let mut timer = self.rollover.request_timer.take();
        self.cancel_timer(&mut timer);
    }

    /// Closes the current ledger in the store. No batch may be in flight.
    pub(super) fn close_ledger(&mut self, turn: &Turn<Self>) {
        let mut timer = self.rollover.age_timer.take();
        self.cancel_timer(&mut timer);

        let timeout = self.options.metadata_timeout;
        let request_id = self.begin_request(turn, timeout, Self::on_ledger_closed);
        let done = self.store_callback(turn, move |writer, turn, result: Result<i64, _>| {
            if writer.rollover.pending_request != Some(request_id) {
                return;
            }

            match result {
                Err(StoreError::Fenced { .. }) => writer.fence(),
                // Continue even if the close failed, because the ledger list determines the ledger's length.
                _ => writer.on_ledger_closed(turn),
            }
        });

        let ledger = self.rollover.span.ledger;
        let epoch = self.metadata_writer.record.epoch;
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    fn on_ledger_closed(&mut self, turn: &Turn<Self>) {
        self.clear_request();
        if !self.transition(StateEvent::LedgerClosed) {
            return;
        }

        if self.rollover.failed_writes >= MAX_FAILED_WRITES {
            self.transition(StateEvent::RetriesExhausted);
            return;
        }
        self.create_ledger(turn);
    }

    /// Reserves an ID for the next ledger and creates it in the store.
    pub(super) fn create_ledger(&mut self, turn: &Turn<Self>) {
        if !self.transition(StateEvent::Create) {
            return;
        }

        let timeout = self.options.metadata_timeout.saturating_mul(2);
        let request_id = self.begin_request(turn, timeout, move |writer, turn| {
            writer.on_create_failed(
                turn,
                StoreError::Failed(format!("creating a ledger timed out after {timeout:?}")),
            );
        });

        let done = self.store_callback(turn, move |writer, turn, ledger| {
            writer.on_id_reserved(turn, request_id, ledger);
        });
        self.factory.ids().reserve(self.rollover.span.ledger, self.options.metadata_timeout, done);
    }

    fn on_id_reserved(&mut self, turn: &Turn<Self>, request_id: u64, ledger: Result<i64, StoreError>) {
        if self.rollover.pending_request != Some(request_id) {
            return;
        }

        let ledger = match ledger {
            Ok(ledger) => ledger,
            Err(error) => return self.on_create_failed(turn, error),
        };

        let done = self.store_callback(turn, move |writer, turn, result: Result<(), _>| {
            writer.on_ledger_created(turn, request_id, ledger, result);
        });
        let epoch = self.metadata_writer.record.epoch;
        contained(|| self.core.log.create(&self.core.name, ledger, epoch, done));
    }

    fn on_ledger_created(
        &mut self,
        turn: &Turn<Self>,
        request_id: u64,
        ledger: i64,
        result: Result<(), StoreError>,
    ) {
        let is_stale = self.rollover.pending_request != Some(request_id);
        match result {
            Ok(()) if is_stale => delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger),
            Ok(()) => self.enqueue_metadata_op(turn, MetadataOp::Roll { request_id, ledger }),
            Err(StoreError::Fenced { .. }) if !is_stale => self.fence(),
            Err(error) => {
                if matches!(error, StoreError::Failed(_) | StoreError::Dropped) {
                    // The ledger may have been created despite the error.
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                }
                if !is_stale {
                    self.on_create_failed(turn, error);
                }
            }
        }
    }

    /// Makes `ledger` the current ledger, after the commit that listed it has succeeded.
    pub(super) fn on_roll_committed(&mut self, turn: &Turn<Self>, request_id: u64, ledger: i64) {
        let closed_at = self.metadata_writer.written_at;
        let span = Arc::new(LedgerSpan::open(ledger, self.confirmed));
        if self.rollover.span.closed_at() == 0 {
            self.rollover.span.close(self.confirmed, closed_at);
        }

        let removed = self.core.spans.lock().push(Arc::clone(&span));
        if let Some(removed) = removed {
            delete_ledger(&self.core, self.metadata_writer.record.epoch, removed.ledger);
        }

        self.rollover.span = span;
        self.roll_retries = 0;
        self.cancel_reclaim();
        self.send_offset = self.confirmed;
        self.sent_bytes = 0;
        self.core.counters.created_ledgers.add(1);
        self.update_gauges_and_trim_at();

        if self.rollover.pending_request == Some(request_id) && self.transition(StateEvent::Created) {
            self.clear_request();
            self.rollover.created_at = self.now();
            self.set_age_timer(turn);
        }

        self.request_trim(turn);
    }

    /// Fails the rollover after its commit has failed, unless the request is stale.
    pub(super) fn on_roll_failed(&mut self, turn: &Turn<Self>, request_id: u64, error: StoreError) {
        if self.rollover.pending_request == Some(request_id) {
            self.on_create_failed(turn, error);
        }
    }

    fn on_create_failed(&mut self, turn: &Turn<Self>, error: StoreError) {
        self.clear_request();
        self.core.counters.failed_creations.add(1);
        if error == StoreError::Full {
            self.on_store_full();
        }

        let is_retried = self.retry_roll_later(turn, &error);
        self.rollover.last_error = Some(Box::new(match error {
            // Wrap errors that would mislead as append errors. `TooLarge` would blame the entry. The others
            // would imply that later appends may succeed, which is false here, and that the entry was not
            // stored, which is unknown.
            StoreError::Full | StoreError::Busy | StoreError::TooManyFiles | StoreError::TooLarge { .. } => {
                StoreError::Failed(format!("could not create a ledger: {error}"))
            }
            error => error,
        }));

        let has_pending_appends = !is_retried && self.queue.lock().unsent_entries > 0;
        self.transition(StateEvent::CreateFailed { has_pending_appends });
    }

    /// Accepts appends again after a failure, and returns the resulting state.
    pub(crate) fn resume_appends(&mut self) -> LedgerState {
        self.stop.set(false);
        if self.transition(StateEvent::Resume) {
            self.rollover.failed_writes = 0;
        }
        self.state
    }

    /// Sets the timer that rolls the current ledger over after `max_roll_age`, plus jitter.
    pub(super) fn set_age_timer(&mut self, turn: &Turn<Self>) {
        let ledger = self.rollover.span.ledger;
        let max_age = jittered(self.options.max_roll_age, ledger);
        self.rollover.age_timer = self.set_timer(turn, max_age, move |writer, _| {
            if writer.rollover.span.ledger != ledger || writer.state != LedgerState::Opened {
                return;
            }

            writer.rollover.age_timer = None;
            // An empty ledger needs no rollover, and no timer until its first entry.
            if writer.send_offset != writer.rollover.span.base {
                writer.transition(StateEvent::Roll);
            }
        });
    }

    /// Sets the age timer again if it has expired while the current ledger was empty.
    #[inline]
    pub(super) fn resume_age_timer(&mut self, turn: &Turn<Self>) {
        if self.rollover.age_timer.is_none() && self.state == LedgerState::Opened {
            self.set_age_timer(turn);
        }
    }

    /// Abandons any rollover in progress and cancels the timers that would start one.
    pub(super) fn cancel_roll(&mut self) {
        self.cancel_reclaim();
        self.clear_request();
        let mut timer = self.rollover.age_timer.take();
        self.cancel_timer(&mut timer);
    }

    /// Cancels the rollover, append and retention timers.
    pub(super) fn cancel_timers(&mut self) {
        self.cancel_roll();
        for mut timer in [self.append_timer.take(), self.retention_timer.take()] {
            self.cancel_timer(&mut timer);
        }
    }
}

/// Returns `age` plus up to 5%, derived from the ledger ID.
///
/// The jitter keeps ledgers that were created together from rolling over together.
fn jittered(age: Duration, ledger: i64) -> Duration {
    // Fibonacci hashing: Knuth, The Art of Computer Programming, 6.4.
    let spread = ledger.cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
    let spread = u32::try_from(spread).unwrap_or(0);
    age.saturating_add((age / 20).saturating_mul(spread) / 256)
}
