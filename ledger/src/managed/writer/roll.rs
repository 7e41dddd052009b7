//! From one ledger to the next.
//!
//! The ledger that is open is closed in the store, another one is made, and the list says so; only then does anything here change, and appends go on. If a
//! write had failed, what of the old ledger is confirmed is all that the list says it has: whatever else the store kept is never seen, and is sent
//! again.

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

/// In how many ledgers one after another writes may fail, without one that does not, before the owner of it all is asked.
const MAX_FAILED_WRITES: u32 = 3;

/// The ledger that is open, and how far the way to the next one is.
pub(super) struct Rollover {
    /// The last one of the list.
    pub(super) span: Arc<LedgerSpan>,
    pub(super) created_at: Instant,
    /// Why the last write, or the last roll, failed.
    pub(super) last_error: Option<Box<StoreError>>,
    /// Ledgers in which a write failed since one was confirmed.
    pub(super) failed_writes: u32,
    /// The number of what is waited for, from closing a ledger until the next is open.
    pending_request: Option<u64>,
    request_timer: Option<TimerId>,
    age_timer: Option<TimerId>,
}

impl Rollover {
    pub(super) fn new(segment: Arc<LedgerSpan>, made_at: Instant) -> Self {
        Self {
            span: segment,
            created_at: made_at,
            last_error: None,
            failed_writes: 0,
            pending_request: None,
            request_timer: None,
            age_timer: None,
        }
    }

    /// Whether a store has been asked for something that has not come.
    pub(super) fn has_pending_request(&self) -> bool {
        self.pending_request.is_some()
    }
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Waits for something new; what was waited for before comes too late.
    pub(super) fn begin_request(
        &mut self,
        turn: &Turn<Self>,
        most: Duration,
        late: impl FnOnce(&mut Self, &Turn<Self>) + Send + 'static,
    ) -> u64 {
        self.clear_request();
        let asked = self.next_request_id();
        self.rollover.pending_request = Some(asked);
        self.rollover.request_timer = self.set_timer(turn, most, move |owner, turn| {
            if owner.rollover.pending_request == Some(asked) {
                owner.rollover.request_timer = None;
                late(owner, turn);
            }
        });
        asked
    }

    /// Whether this is what is waited for.
    pub(super) fn is_current_request(&self, asked: u64) -> bool {
        self.rollover.pending_request == Some(asked)
    }

    /// Waits for nothing any more.
    pub(super) fn clear_request(&mut self) {
        self.rollover.pending_request = None;
        let mut alarm = self.rollover.request_timer.take();
        self.cancel_timer(&mut alarm);
    }

    /// Has the store close the ledger that is open; nothing is on its way to it.
    pub(super) fn close_ledger(&mut self, turn: &Turn<Self>) {
        let mut alarm = self.rollover.age_timer.take();
        self.cancel_timer(&mut alarm);
        let most = self.options.metadata_timeout;
        let asked = self.begin_request(turn, most, Self::on_ledger_closed);
        let done = self.store_callback(turn, move |owner, turn, closed: Result<i64, _>| {
            if owner.rollover.pending_request != Some(asked) {
                return;
            }
            match closed {
                Err(StoreError::Fenced { .. }) => owner.fence(),
                // One that cannot be closed is left: the list will say what it has.
                _ => owner.on_ledger_closed(turn),
            }
        });
        let (ledger, epoch) = (self.rollover.span.ledger, self.metadata_writer.record.epoch);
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

    /// Has the store make the next ledger.
    pub(super) fn create_ledger(&mut self, turn: &Turn<Self>) {
        if !self.transition(StateEvent::Create) {
            return;
        }
        let most = self.options.metadata_timeout.saturating_mul(2);
        let asked = self.begin_request(turn, most, move |owner, _| {
            owner.on_create_failed(StoreError::Failed(format!("no ledger was made within {most:?}")));
        });
        let done =
            self.store_callback(turn, move |owner, turn, ledger| owner.on_id_reserved(turn, asked, ledger));
        self.factory.ids().reserve(self.rollover.span.ledger, self.options.metadata_timeout, done);
    }

    fn on_id_reserved(&mut self, turn: &Turn<Self>, asked: u64, ledger: Result<i64, StoreError>) {
        if self.rollover.pending_request != Some(asked) {
            return;
        }
        let ledger = match ledger {
            Ok(ledger) => ledger,
            Err(error) => return self.on_create_failed(error),
        };
        let done = self.store_callback(turn, move |owner, turn, created: Result<(), _>| {
            owner.on_ledger_created(turn, asked, ledger, created);
        });
        let epoch = self.metadata_writer.record.epoch;
        contained(|| self.core.log.create(&self.core.name, ledger, epoch, done));
    }

    fn on_ledger_created(
        &mut self,
        turn: &Turn<Self>,
        asked: u64,
        ledger: i64,
        created: Result<(), StoreError>,
    ) {
        let is_late = self.rollover.pending_request != Some(asked);
        match created {
            Ok(()) if is_late => delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger),
            Ok(()) => self.enqueue_metadata_op(turn, MetadataOp::Roll { request_id: asked, ledger }),
            Err(StoreError::Fenced { .. }) if !is_late => self.fence(),
            Err(error) => {
                if matches!(error, StoreError::Failed(_) | StoreError::Dropped) {
                    // It may be there.
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, ledger);
                }
                if !is_late {
                    self.on_create_failed(error);
                }
            }
        }
    }

    /// The list has the new ledger.
    pub(super) fn on_roll_committed(&mut self, turn: &Turn<Self>, asked: u64, ledger: i64) {
        let (closed_at, segment) =
            (self.metadata_writer.written_at, Arc::new(LedgerSpan::open(ledger, self.confirmed)));
        if self.rollover.span.closed_at() == 0 {
            self.rollover.span.close(self.confirmed, closed_at);
        }
        let gone = self.core.spans.lock().push(Arc::clone(&segment));
        if let Some(gone) = gone {
            delete_ledger(&self.core, self.metadata_writer.record.epoch, gone.ledger);
        }
        self.rollover.span = segment;
        self.cancel_reclaim();
        (self.send_offset, self.sent_bytes) = (self.confirmed, 0);
        self.core.counters.created_ledgers.add(1);
        self.update_gauges_and_trim_at();
        if self.rollover.pending_request == Some(asked) && self.transition(StateEvent::Created) {
            self.clear_request();
            self.rollover.created_at = self.now();
            self.set_age_timer(turn);
        }
        self.request_trim(turn);
    }

    /// The list does not have the new ledger.
    pub(super) fn on_roll_failed(&mut self, asked: u64, error: StoreError) {
        if self.rollover.pending_request == Some(asked) {
            self.on_create_failed(error);
        }
    }

    fn on_create_failed(&mut self, error: StoreError) {
        self.clear_request();
        self.core.counters.failed_creations.add(1);
        if error == StoreError::Full {
            self.on_store_full();
        }
        self.rollover.last_error = Some(Box::new(match error {
            // Of an entry these say that later ones may be appended, which is not so here, and that it is nowhere, which nobody knows; or that it is too large.
            StoreError::Full | StoreError::Busy | StoreError::TooManyFiles | StoreError::TooLarge { .. } => {
                StoreError::Failed(format!("no ledger was made: {error}"))
            }
            error => error,
        }));
        let waited_for = self.queue.lock().unsent_entries > 0;
        self.transition(StateEvent::CreateFailed { has_pending_appends: waited_for });
    }

    /// The owner has done what is to be done after a failure: appends may be tried again.
    pub(crate) fn resume_appends(&mut self) -> LedgerState {
        self.stop.set(false);
        if self.transition(StateEvent::Resume) {
            self.rollover.failed_writes = 0;
        }
        self.state
    }

    /// Closes the ledger when it is old.
    pub(super) fn set_age_timer(&mut self, turn: &Turn<Self>) {
        let ledger = self.rollover.span.ledger;
        let most = jittered(self.options.max_roll_age, ledger);
        self.rollover.age_timer = self.set_timer(turn, most, move |owner, turn| {
            if owner.rollover.span.ledger != ledger || owner.state != LedgerState::Opened {
                return;
            }
            owner.rollover.age_timer = None;
            if owner.send_offset == owner.rollover.span.base {
                // An empty one is as good as a new one.
                return owner.set_age_timer(turn);
            }
            owner.transition(StateEvent::Roll);
        });
    }

    /// Goes on with no roll.
    pub(super) fn cancel_roll(&mut self) {
        self.cancel_reclaim();
        self.clear_request();
        let mut alarm = self.rollover.age_timer.take();
        self.cancel_timer(&mut alarm);
    }

    /// Stops all timers.
    pub(super) fn cancel_timers(&mut self) {
        self.cancel_roll();
        for mut alarm in [self.append_timer.take(), self.retention_timer.take()] {
            self.cancel_timer(&mut alarm);
        }
    }
}

/// Up to 5 % longer, by the ledger's number: those that were made together are not closed together.
fn jittered(age: Duration, ledger: i64) -> Duration {
    // Fibonacci hashing: Knuth, The Art of Computer Programming, 6.4.
    let spread = ledger.cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
    let spread = u32::try_from(spread).unwrap_or(0);
    age.saturating_add((age / 20).saturating_mul(spread) / 256)
}
