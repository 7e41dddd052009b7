//! The ends of a managed ledger: terminated, closed, fenced; [deleted](super::delete_all).

use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::delete::delete_ledger;
use super::metadata_op::MetadataOp;
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::state::{LedgerState, StateEvent};
use crate::position::Position;
use crate::storage::StoreError;

/// How far an end is, and who waits for it.
pub(super) struct Lifecycle {
    /// Where it ends, if that is written.
    terminated: Option<Position>,
    terminate_phase: TerminatePhase,
    /// Who waits to hear where it ends.
    terminate_waiters: Vec<Done<Position, LedgerError>>,
    /// Who waits to hear that it is gone.
    pub(super) delete_waiters: Vec<Done<(), LedgerError>>,
    /// Who waits to hear that it is closed.
    close_waiters: Vec<Done<(), LedgerError>>,
    close_phase: ClosePhase,
    /// Fires when what holds a close up has had its time.
    close_timer: Option<TimerId>,
    is_closed: bool,
}

/// How much a close still waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ClosePhase {
    /// Nobody wants it closed.
    NotRequested,
    /// For what was asked before; what is asked now is refused.
    Draining,
    /// For cursors that are being written.
    CursorWritesOnly,
    /// For nothing.
    Forced,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TerminatePhase {
    Idle,
    /// What was sent is being settled.
    Draining,
    /// The store closes the ledger, or the list is written.
    Committing,
}

impl Lifecycle {
    pub(super) fn new(terminated: Option<Position>) -> Self {
        Self {
            terminated,
            terminate_phase: TerminatePhase::Idle,
            terminate_waiters: Vec::new(),
            delete_waiters: Vec::new(),
            close_waiters: Vec::new(),
            close_phase: ClosePhase::NotRequested,
            close_timer: None,
            is_closed: false,
        }
    }

    /// Whether it is to be closed.
    pub(super) fn is_close_requested(&self) -> bool {
        self.close_phase > ClosePhase::NotRequested
    }

    /// Whether nothing but what was sent holds it up.
    pub(super) fn is_terminate_pending(&self) -> bool {
        self.terminate_phase == TerminatePhase::Draining
    }

    /// Whether appends that are not settled have had their time.
    pub(super) fn is_drain_timed_out(&self) -> bool {
        self.close_phase >= ClosePhase::CursorWritesOnly
    }
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Whether what somebody asks for now is done.
    pub(crate) fn accepts_changes(&self) -> bool {
        self.state.is_readable() && !self.lifecycle.is_close_requested()
    }

    /// Why nothing is changed any more.
    pub(crate) fn rejection_error(&self) -> LedgerError {
        match self.state {
            state if state.is_readable() && self.lifecycle.is_close_requested() => LedgerError::Closed,
            LedgerState::Terminated => LedgerError::Terminated,
            LedgerState::Closed => LedgerError::Closed,
            _ => LedgerError::Fenced,
        }
    }

    /// Appends nothing more, for good; `done` hears the position of the last entry.
    pub(crate) fn terminate(&mut self, done: Done<Position, LedgerError>) {
        if let (LedgerState::Terminated, Some(end)) = (self.state, self.lifecycle.terminated) {
            return done.complete(Ok(end));
        }
        if !self.accepts_changes() {
            return done.complete(Err(self.rejection_error()));
        }
        if self.transition(StateEvent::Terminate) {
            // A ledger that is being made comes too late. What was sent has its time.
            self.cancel_roll();
        }
        self.lifecycle.terminate_waiters.push(done);
        if self.lifecycle.terminate_phase == TerminatePhase::Idle {
            self.lifecycle.terminate_phase = TerminatePhase::Draining;
        }
    }

    /// Closes the last ledger; then the end is written.
    pub(super) fn close_ledger_for_terminate(&mut self, turn: &Turn<Self>) {
        self.lifecycle.terminate_phase = TerminatePhase::Committing;
        let asked = self.begin_request(turn, self.options.metadata_timeout, Self::commit_terminate);
        let done = self.store_callback(turn, move |owner, turn, closed: Result<i64, _>| match closed {
            _ if !owner.is_current_request(asked) => {}
            Err(StoreError::Fenced { .. }) => owner.fence(),
            _ => owner.commit_terminate(turn),
        });
        let (ledger, epoch) = (self.rollover.span.ledger, self.metadata_writer.record.epoch);
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    /// The last ledger is closed, or cannot be: the list will say what it has.
    fn commit_terminate(&mut self, turn: &Turn<Self>) {
        self.clear_request();
        if self.state == LedgerState::Terminated {
            self.enqueue_metadata_op(turn, MetadataOp::Terminate);
        }
    }

    /// The end is written, or is not.
    pub(super) fn finish_terminate(&mut self, result: Result<(), StoreError>) {
        self.lifecycle.terminate_phase = TerminatePhase::Idle;
        let result = match result {
            Ok(()) => {
                self.rollover.span.close(self.confirmed, self.metadata_writer.written_at);
                let gone = self.core.spans.lock().pop_empty_last();
                if let Some(gone) = gone {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, gone.ledger);
                }
                let end = self.core.last_confirmed();
                self.lifecycle.terminated = Some(end);
                self.update_gauges_and_trim_at();
                self.core.close_tails();
                Ok(end)
            }
            Err(error) => Err(LedgerError::Storage(error)),
        };
        for done in self.lifecycle.terminate_waiters.drain(..) {
            done.complete(result.clone());
        }
    }

    /// Another owner has come: nothing is changed here any more.
    pub(super) fn fence(&mut self) {
        if self.transition(StateEvent::Fence) {
            self.abort_all(&LedgerError::Fenced);
        } else if self.state == LedgerState::FencedForDeletion {
            // What was to be deleted is another's.
            self.abort_metadata_ops(&LedgerError::Fenced);
            for done in self.lifecycle.delete_waiters.drain(..) {
                done.complete(Err(LedgerError::Fenced));
            }
        } else if self.state == LedgerState::Closed && !self.lifecycle.is_closed {
            // Its last ledger is the other's to recover.
            self.abort_metadata_ops(&LedgerError::Fenced);
            self.finish_close(Err(LedgerError::Fenced));
        }
    }

    /// It is to be closed: from now on nothing else is begun, and what was begun has its time.
    pub(crate) fn begin_close(&mut self, turn: &Turn<Self>) {
        if !self.lifecycle.is_close_requested() && self.state != LedgerState::Closed {
            self.enter_close_phase(turn, ClosePhase::Draining);
        }
    }

    fn enter_close_phase(&mut self, turn: &Turn<Self>, haste: ClosePhase) {
        self.lifecycle.close_phase = haste;
        let most = self.options.metadata_timeout;
        self.lifecycle.close_timer = self.set_timer(turn, most, |owner, turn| {
            owner.lifecycle.close_timer = None;
            if owner.lifecycle.close_phase == ClosePhase::Draining {
                owner.enter_close_phase(turn, ClosePhase::CursorWritesOnly);
                owner.abort_pending_ops(&LedgerError::Closed);
            } else {
                owner.lifecycle.close_phase = ClosePhase::Forced;
            }
        });
    }

    /// Closes it, after all that was appended before and what else it was asked for.
    pub(crate) fn close(&mut self, done: Done<(), LedgerError>) {
        if self.lifecycle.is_closed {
            return done.complete(Ok(()));
        }
        self.cursor_writes.request_final_flush(self.lifecycle.close_waiters.is_empty());
        self.lifecycle.close_waiters.push(done);
    }

    /// Whether it is to be closed, and nothing that it was asked for is on its way.
    pub(super) fn is_ready_to_close(&self) -> bool {
        let ending = &self.lifecycle;
        let is_asked = !ending.close_waiters.is_empty() && self.state != LedgerState::Closed;
        let is_changing = self.metadata_writer.is_busy()
            || !ending.terminate_waiters.is_empty()
            || !ending.delete_waiters.is_empty();
        let is_held_up = match ending.close_phase {
            ClosePhase::NotRequested | ClosePhase::Draining => is_changing || self.cursor_writes.is_busy(),
            ClosePhase::CursorWritesOnly => self.cursor_writes.is_busy(),
            ClosePhase::Forced => false,
        };
        is_asked && !is_held_up
    }

    /// Closes it now.
    pub(super) fn close_now(&mut self, turn: &Turn<Self>) {
        let was = self.state;
        let mut alarm = self.lifecycle.close_timer.take();
        self.cancel_timer(&mut alarm);
        self.transition(StateEvent::Close);
        self.core.deletions.close(&*self.core.timers);
        self.abort_all(&LedgerError::Closed);
        // An end that is not written is none: whoever opens it next goes on, behind what was acknowledged.
        let goes_on = was.is_live() || was == LedgerState::Terminated && self.lifecycle.terminated.is_none();
        if !goes_on {
            return self.finish_close(Ok(()));
        }
        let (ledger, epoch) = (self.rollover.span.ledger, self.metadata_writer.record.epoch);
        // It is closed, whatever the store says, or does not say: its ledger is recovered when it is opened again.
        let most = self.options.metadata_timeout;
        let asked = self.begin_request(turn, most, move |owner, _| {
            let error = StoreError::Failed(format!("the ledger was not closed within {most:?}"));
            owner.finish_close(Err(LedgerError::Storage(error)));
        });
        let done = self.store_callback(turn, move |owner, turn, closed: Result<i64, _>| {
            if owner.is_current_request(asked) {
                owner.on_last_ledger_closed(turn, closed);
            }
        });
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    /// The list says what the last ledger has: that is not forgotten, and whatever else the store kept is never seen.
    fn on_last_ledger_closed(&mut self, turn: &Turn<Self>, closed: Result<i64, StoreError>) {
        self.clear_request();
        match closed {
            // One that never had an entry is found to be empty.
            Ok(last) if last < 0 => self.finish_close(Ok(())),
            Ok(_) => self.enqueue_metadata_op(turn, MetadataOp::Close),
            Err(error) => self.finish_close(Err(LedgerError::Storage(error))),
        }
    }

    pub(super) fn finish_close(&mut self, result: Result<(), LedgerError>) {
        self.clear_request();
        self.lifecycle.is_closed = true;
        let result =
            self.cursor_writes.take_failure().map_or(result, |error| Err(LedgerError::Storage(error)));
        for done in self.lifecycle.close_waiters.drain(..) {
            done.complete(result.clone());
        }
    }

    /// What waits for something is told that it does not come.
    pub(super) fn abort_all(&mut self, why: &LedgerError) {
        self.cancel_timers();
        self.abort_cursor_writes(why);
        self.abort_pending_ops(why);
        // It keeps this.
        let asks = self.core.request_handler.lock().take();
        drop(asks);
        self.core.close_tails();
    }

    /// Whoever waits for an append, or a change, is told that it does not come.
    fn abort_pending_ops(&mut self, why: &LedgerError) {
        self.abort_metadata_ops(why);
        // What was sent is failed with what gathers: nobody here can say what became of it.
        self.queue.lock().requeue_in_flight();
        for done in self.lifecycle.terminate_waiters.drain(..) {
            done.complete(Err(why.clone()));
        }
        for done in self.lifecycle.delete_waiters.drain(..) {
            done.complete(Err(why.clone()));
        }
    }
}
