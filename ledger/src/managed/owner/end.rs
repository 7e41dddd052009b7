//! The ends of a managed ledger: terminated, closed, fenced; [deleted](super::delete_all).

use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::Owner;
use super::change::Change;
use super::delete::delete_ledger;
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::state::{Cause, LedgerState};
use crate::position::Position;
use crate::storage::StoreError;

/// How far an end is, and who waits for it.
pub(super) struct Ending {
    /// Where it ends, if that is written.
    terminated: Option<Position>,
    step: Step,
    /// Who waits to hear where it ends.
    terminating: Vec<Done<Position, LedgerError>>,
    /// Who waits to hear that it is gone.
    pub(super) deleting: Vec<Done<(), LedgerError>>,
    /// Who waits to hear that it is closed.
    closing: Vec<Done<(), LedgerError>>,
    haste: Haste,
    /// Fires when what holds a close up has had its time.
    alarm: Option<TimerId>,
    is_closed: bool,
}

/// How much a close still waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Haste {
    /// Nobody wants it closed.
    None,
    /// For what was asked before; what is asked now is refused.
    Begun,
    /// For cursors that are being written.
    Late,
    /// For nothing.
    Over,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    None,
    /// What was sent is being settled.
    Settling,
    /// The store closes the ledger, or the list is written.
    Asked,
}

impl Ending {
    pub(super) fn of(terminated: Option<Position>) -> Self {
        Self {
            terminated,
            step: Step::None,
            terminating: Vec::new(),
            deleting: Vec::new(),
            closing: Vec::new(),
            haste: Haste::None,
            alarm: None,
            is_closed: false,
        }
    }

    /// Whether it is to be closed.
    pub(super) fn is_expected(&self) -> bool {
        self.haste > Haste::None
    }

    /// Whether nothing but what was sent holds it up.
    pub(super) fn is_to_begin(&self) -> bool {
        self.step == Step::Settling
    }

    /// Whether appends that are not settled have had their time.
    pub(super) fn is_late(&self) -> bool {
        self.haste >= Haste::Late
    }
}

impl<T: Send + 'static> Owner<T> {
    /// Whether what somebody asks for now is done.
    pub(crate) fn takes_changes(&self) -> bool {
        self.state.is_readable() && !self.ending.is_expected()
    }

    /// Why nothing is changed any more.
    pub(crate) fn ended(&self) -> LedgerError {
        match self.state {
            state if state.is_readable() && self.ending.is_expected() => LedgerError::Closed,
            LedgerState::Terminated => LedgerError::Terminated,
            LedgerState::Closed => LedgerError::Closed,
            _ => LedgerError::Fenced,
        }
    }

    /// Appends nothing more, for good; `done` hears the position of the last entry.
    pub(crate) fn terminate(&mut self, done: Done<Position, LedgerError>) {
        if let (LedgerState::Terminated, Some(end)) = (self.state, self.ending.terminated) {
            return done.tell(Ok(end));
        }
        if !self.takes_changes() {
            return done.tell(Err(self.ended()));
        }
        if self.go(Cause::Terminate) {
            // A ledger that is being made comes too late. What was sent has its time.
            self.stop_roll();
        }
        self.ending.terminating.push(done);
        if self.ending.step == Step::None {
            self.ending.step = Step::Settling;
        }
    }

    /// Closes the last ledger; then the end is written.
    pub(super) fn end_ledger(&mut self, turn: &Turn<Self>) {
        self.ending.step = Step::Asked;
        let asked = self.expect(turn, self.options.metadata_timeout, Self::write_end);
        let done = self.answer(turn, move |owner, turn, closed: Result<i64, _>| match closed {
            _ if !owner.is_expected(asked) => {}
            Err(StoreError::Fenced { .. }) => owner.fence(),
            _ => owner.write_end(turn),
        });
        let (ledger, epoch) = (self.rolling.segment.ledger, self.register.record.epoch);
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    /// The last ledger is closed, or cannot be: the list will say what it has.
    fn write_end(&mut self, turn: &Turn<Self>) {
        self.forget_roll();
        if self.state == LedgerState::Terminated {
            self.change(turn, Change::Terminate);
        }
    }

    /// The end is written, or is not.
    pub(super) fn terminated(&mut self, result: Result<(), StoreError>) {
        self.ending.step = Step::None;
        let result = match result {
            Ok(()) => {
                self.rolling.segment.close(self.confirmed, self.register.written_at);
                let gone = self.core.segments.lock().leave_empty_last();
                if let Some(gone) = gone {
                    delete_ledger(&self.core, self.register.record.epoch, gone.ledger);
                }
                let end = self.core.last_confirmed();
                self.ending.terminated = Some(end);
                self.count_ledgers();
                self.core.end();
                Ok(end)
            }
            Err(error) => Err(LedgerError::Storage(error)),
        };
        for done in self.ending.terminating.drain(..) {
            done.tell(result.clone());
        }
    }

    /// Another owner has come: nothing is changed here any more.
    pub(super) fn fence(&mut self) {
        if self.go(Cause::Fence) {
            self.give_up(&LedgerError::Fenced);
        } else if self.state == LedgerState::FencedForDeletion {
            // What was to be deleted is another's.
            self.write_no_more(&LedgerError::Fenced);
            for done in self.ending.deleting.drain(..) {
                done.tell(Err(LedgerError::Fenced));
            }
        } else if self.state == LedgerState::Closed && !self.ending.is_closed {
            // Its last ledger is the other's to recover.
            self.write_no_more(&LedgerError::Fenced);
            self.closed(Err(LedgerError::Fenced));
        }
    }

    /// It is to be closed: from now on nothing else is begun, and what was begun has its time.
    pub(crate) fn expect_close(&mut self, turn: &Turn<Self>) {
        if !self.ending.is_expected() && self.state != LedgerState::Closed {
            self.hurry(turn, Haste::Begun);
        }
    }

    fn hurry(&mut self, turn: &Turn<Self>, haste: Haste) {
        self.ending.haste = haste;
        let most = self.options.metadata_timeout;
        self.ending.alarm = self.alarm(turn, most, |owner, turn| {
            owner.ending.alarm = None;
            if owner.ending.haste == Haste::Begun {
                owner.hurry(turn, Haste::Late);
                owner.end_changes(&LedgerError::Closed);
            } else {
                owner.ending.haste = Haste::Over;
            }
        });
    }

    /// Closes it, after all that was appended before and what else it was asked for.
    pub(crate) fn close(&mut self, done: Done<(), LedgerError>) {
        if self.ending.is_closed {
            return done.tell(Ok(()));
        }
        self.saves.begin_last(self.ending.closing.is_empty());
        self.ending.closing.push(done);
    }

    /// Whether it is to be closed, and nothing that it was asked for is on its way.
    pub(super) fn is_to_close(&self) -> bool {
        let ending = &self.ending;
        let is_asked = !ending.closing.is_empty() && self.state != LedgerState::Closed;
        let is_changing =
            self.register.is_busy() || !ending.terminating.is_empty() || !ending.deleting.is_empty();
        let is_held_up = match ending.haste {
            Haste::None | Haste::Begun => is_changing || self.saves.is_busy(),
            Haste::Late => self.saves.is_busy(),
            Haste::Over => false,
        };
        is_asked && !is_held_up
    }

    /// Closes it now.
    pub(super) fn close_now(&mut self, turn: &Turn<Self>) {
        let was = self.state;
        let mut alarm = self.ending.alarm.take();
        self.cancel(&mut alarm);
        self.go(Cause::Close);
        self.core.retries.end(&*self.core.timers);
        self.give_up(&LedgerError::Closed);
        // An end that is not written is none: whoever opens it next goes on, behind what was acknowledged.
        let goes_on = was.is_live() || was == LedgerState::Terminated && self.ending.terminated.is_none();
        if !goes_on {
            return self.closed(Ok(()));
        }
        let (ledger, epoch) = (self.rolling.segment.ledger, self.register.record.epoch);
        // It is closed, whatever the store says, or does not say: its ledger is recovered when it is opened again.
        let most = self.options.metadata_timeout;
        let asked = self.expect(turn, most, move |owner, _| {
            let error = StoreError::Failed(format!("the ledger was not closed within {most:?}"));
            owner.closed(Err(LedgerError::Storage(error)));
        });
        let done = self.answer(turn, move |owner, turn, closed: Result<i64, _>| {
            if owner.is_expected(asked) {
                owner.last_ledger_closed(turn, closed);
            }
        });
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    /// The list says what the last ledger has: that is not forgotten, and whatever else the store kept is never seen.
    fn last_ledger_closed(&mut self, turn: &Turn<Self>, closed: Result<i64, StoreError>) {
        self.forget_roll();
        match closed {
            // One that never had an entry is found to be empty.
            Ok(last) if last < 0 => self.closed(Ok(())),
            Ok(_) => self.change(turn, Change::Close),
            Err(error) => self.closed(Err(LedgerError::Storage(error))),
        }
    }

    pub(super) fn closed(&mut self, result: Result<(), LedgerError>) {
        self.forget_roll();
        self.ending.is_closed = true;
        let result = self.saves.take_failure().map_or(result, |error| Err(LedgerError::Storage(error)));
        for done in self.ending.closing.drain(..) {
            done.tell(result.clone());
        }
    }

    /// What waits for something is told that it does not come.
    pub(super) fn give_up(&mut self, why: &LedgerError) {
        self.stop_alarms();
        self.end_cursors(why);
        self.end_changes(why);
        // It keeps this.
        let asks = self.core.asks.lock().take();
        drop(asks);
        self.core.end();
    }

    /// Whoever waits for an append, or a change, is told that it does not come.
    fn end_changes(&mut self, why: &LedgerError) {
        self.write_no_more(why);
        // What was sent is failed with what gathers: nobody here can say what became of it.
        self.line.lock().send_again();
        for done in self.ending.terminating.drain(..) {
            done.tell(Err(why.clone()));
        }
        for done in self.ending.deleting.drain(..) {
            done.tell(Err(why.clone()));
        }
    }
}
