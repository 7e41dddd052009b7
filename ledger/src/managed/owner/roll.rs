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

use super::Owner;
use super::change::Change;
use super::delete::delete_ledger;
use crate::managed::segment::Segment;
use crate::managed::state::{Cause, LedgerState};
use crate::storage::StoreError;

/// In how many ledgers one after another writes may fail, without one that does not, before the owner of it all is asked.
const MOST_FAILED_WRITES: u32 = 3;

/// The ledger that is open, and how far the way to the next one is.
pub(super) struct Rolling {
    /// The last one of the list.
    pub(super) segment: Arc<Segment>,
    pub(super) made_at: Instant,
    /// Why the last write, or the last roll, failed.
    pub(super) failure: Option<Box<StoreError>>,
    /// Ledgers in which a write failed since one was confirmed.
    pub(super) failed_writes: u32,
    /// The number of what is waited for, from closing a ledger until the next is open.
    asked: Option<u64>,
    alarm: Option<TimerId>,
    age_alarm: Option<TimerId>,
}

impl Rolling {
    pub(super) fn new(segment: Arc<Segment>, made_at: Instant) -> Self {
        Self { segment, made_at, failure: None, failed_writes: 0, asked: None, alarm: None, age_alarm: None }
    }

    /// Whether a store has been asked for something that has not come.
    pub(super) fn is_asked(&self) -> bool {
        self.asked.is_some()
    }
}

impl<T: Send + 'static> Owner<T> {
    /// Waits for something new; what was waited for before comes too late.
    pub(super) fn expect(
        &mut self,
        turn: &Turn<Self>,
        most: Duration,
        late: impl FnOnce(&mut Self, &Turn<Self>) + Send + 'static,
    ) -> u64 {
        self.forget_roll();
        let asked = self.ask();
        self.rolling.asked = Some(asked);
        self.rolling.alarm = self.alarm(turn, most, move |owner, turn| {
            if owner.rolling.asked == Some(asked) {
                owner.rolling.alarm = None;
                late(owner, turn);
            }
        });
        asked
    }

    /// Whether this is what is waited for.
    pub(super) fn is_expected(&self, asked: u64) -> bool {
        self.rolling.asked == Some(asked)
    }

    /// Waits for nothing any more.
    pub(super) fn forget_roll(&mut self) {
        self.rolling.asked = None;
        let mut alarm = self.rolling.alarm.take();
        self.cancel(&mut alarm);
    }

    /// Has the store close the ledger that is open; nothing is on its way to it.
    pub(super) fn close_ledger(&mut self, turn: &Turn<Self>) {
        let mut alarm = self.rolling.age_alarm.take();
        self.cancel(&mut alarm);
        let most = self.options.metadata_timeout;
        let asked = self.expect(turn, most, Self::ledger_closed);
        let done = self.answer(turn, move |owner, turn, closed: Result<i64, _>| {
            if owner.rolling.asked != Some(asked) {
                return;
            }
            match closed {
                Err(StoreError::Fenced { .. }) => owner.fence(),
                // One that cannot be closed is left: the list will say what it has.
                _ => owner.ledger_closed(turn),
            }
        });
        let (ledger, epoch) = (self.rolling.segment.ledger, self.register.record.epoch);
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    fn ledger_closed(&mut self, turn: &Turn<Self>) {
        self.forget_roll();
        if !self.go(Cause::LedgerClosed) {
            return;
        }
        if self.rolling.failed_writes >= MOST_FAILED_WRITES {
            self.go(Cause::GivenUp);
            return;
        }
        self.create_ledger(turn);
    }

    /// Has the store make the next ledger.
    pub(super) fn create_ledger(&mut self, turn: &Turn<Self>) {
        if !self.go(Cause::Create) {
            return;
        }
        let most = self.options.metadata_timeout.saturating_mul(2);
        let asked = self.expect(turn, most, move |owner, _| {
            owner.creation_failed(StoreError::Failed(format!("no ledger was made within {most:?}")));
        });
        let done = self.answer(turn, move |owner, turn, ledger| owner.number_reserved(turn, asked, ledger));
        self.factory.ids().reserve(self.rolling.segment.ledger, self.options.metadata_timeout, done);
    }

    fn number_reserved(&mut self, turn: &Turn<Self>, asked: u64, ledger: Result<i64, StoreError>) {
        if self.rolling.asked != Some(asked) {
            return;
        }
        let ledger = match ledger {
            Ok(ledger) => ledger,
            Err(error) => return self.creation_failed(error),
        };
        let done = self.answer(turn, move |owner, turn, created: Result<(), _>| {
            owner.ledger_created(turn, asked, ledger, created);
        });
        let epoch = self.register.record.epoch;
        contained(|| self.core.log.create(&self.core.name, ledger, epoch, done));
    }

    fn ledger_created(
        &mut self,
        turn: &Turn<Self>,
        asked: u64,
        ledger: i64,
        created: Result<(), StoreError>,
    ) {
        let is_late = self.rolling.asked != Some(asked);
        match created {
            Ok(()) if is_late => delete_ledger(&self.core, self.register.record.epoch, ledger),
            Ok(()) => self.change(turn, Change::Roll { asked, ledger }),
            Err(StoreError::Fenced { .. }) if !is_late => self.fence(),
            Err(error) => {
                if matches!(error, StoreError::Failed(_) | StoreError::Dropped) {
                    // It may be there.
                    delete_ledger(&self.core, self.register.record.epoch, ledger);
                }
                if !is_late {
                    self.creation_failed(error);
                }
            }
        }
    }

    /// The list has the new ledger.
    pub(super) fn rolled(&mut self, turn: &Turn<Self>, asked: u64, ledger: i64) {
        let (closed_at, segment) =
            (self.register.written_at, Arc::new(Segment::open(ledger, self.confirmed)));
        if self.rolling.segment.closed_at() == 0 {
            self.rolling.segment.close(self.confirmed, closed_at);
        }
        let gone = self.core.segments.lock().push(Arc::clone(&segment));
        if let Some(gone) = gone {
            delete_ledger(&self.core, self.register.record.epoch, gone.ledger);
        }
        self.rolling.segment = segment;
        self.cancel_reclaim();
        (self.sent, self.sent_bytes) = (self.confirmed, 0);
        self.core.counts.created_ledgers.add(1);
        self.count_ledgers();
        if self.rolling.asked == Some(asked) && self.go(Cause::Created) {
            self.forget_roll();
            self.rolling.made_at = self.now();
            self.set_age_alarm(turn);
        }
        self.trim(turn);
    }

    /// The list does not have the new ledger.
    pub(super) fn not_rolled(&mut self, asked: u64, error: StoreError) {
        if self.rolling.asked == Some(asked) {
            self.creation_failed(error);
        }
    }

    fn creation_failed(&mut self, error: StoreError) {
        self.forget_roll();
        self.core.counts.failed_creations.add(1);
        if error == StoreError::Full {
            self.store_is_full();
        }
        self.rolling.failure = Some(Box::new(match error {
            // Of an entry these say that later ones may be appended, which is not so here, and that it is nowhere, which nobody knows; or that it is too large.
            StoreError::Full | StoreError::Busy | StoreError::TooManyFiles | StoreError::TooLarge { .. } => {
                StoreError::Failed(format!("no ledger was made: {error}"))
            }
            error => error,
        }));
        let waited_for = self.line.lock().gathering > 0;
        self.go(Cause::CreateFailed { waited_for });
    }

    /// The owner has done what is to be done after a failure: appends may be tried again.
    pub(crate) fn ready(&mut self) -> LedgerState {
        self.stop.set(false);
        if self.go(Cause::Ready) {
            self.rolling.failed_writes = 0;
        }
        self.state
    }

    /// Closes the ledger when it is old.
    pub(super) fn set_age_alarm(&mut self, turn: &Turn<Self>) {
        let ledger = self.rolling.segment.ledger;
        let most = jittered(self.options.max_roll_age, ledger);
        self.rolling.age_alarm = self.alarm(turn, most, move |owner, turn| {
            if owner.rolling.segment.ledger != ledger || owner.state != LedgerState::Opened {
                return;
            }
            owner.rolling.age_alarm = None;
            if owner.sent == owner.rolling.segment.base {
                // An empty one is as good as a new one.
                return owner.set_age_alarm(turn);
            }
            owner.go(Cause::Roll);
        });
    }

    /// Goes on with no roll.
    pub(super) fn stop_roll(&mut self) {
        self.cancel_reclaim();
        self.forget_roll();
        let mut alarm = self.rolling.age_alarm.take();
        self.cancel(&mut alarm);
    }

    /// Stops all timers.
    pub(super) fn stop_alarms(&mut self) {
        self.stop_roll();
        for mut alarm in [self.append_alarm.take(), self.retention_alarm.take()] {
            self.cancel(&mut alarm);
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
