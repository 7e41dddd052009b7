//! Terminating, closing and fencing a managed ledger. For deletion, see [`delete_all`](super::delete_all).

use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::LedgerWriter;
use super::delete::delete_ledger;
use super::metadata_op::MetadataOp;
use crate::error::LedgerError;
use crate::managed::state::{LedgerState, StateEvent};
use crate::storage::StoreError;

/// The progress of termination, close and deletion, and the callbacks that wait for them.
pub(super) struct Lifecycle {
    /// The position of the last entry, once termination is committed.
    terminated: Option<Position>,
    terminate_phase: TerminatePhase,
    /// The callbacks of pending `terminate` calls.
    terminate_waiters: Vec<Done<Position, LedgerError>>,
    /// The callbacks of pending `delete` calls.
    pub(super) delete_waiters: Vec<Done<(), LedgerError>>,
    /// The callbacks of pending `close` calls.
    close_waiters: Vec<Done<(), LedgerError>>,
    close_phase: ClosePhase,
    /// Advances `close_phase` after `metadata_timeout`.
    close_timer: Option<TimerId>,
    is_closed: bool,
}

/// The phase of a close, which determines the pending work that it still waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ClosePhase {
    /// No close has been requested.
    NotRequested,
    /// The close waits for all earlier operations. New operations are rejected.
    Draining,
    /// Draining timed out. The close waits only for cursor writes.
    CursorWritesOnly,
    /// Cursor writes timed out too. The close proceeds without waiting.
    Forced,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TerminatePhase {
    Idle,
    /// Termination waits for the in-flight batches to complete.
    Draining,
    /// The current ledger is being closed in the store, or the record is being committed.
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

    /// Returns `true` if a close has been requested.
    pub(super) fn is_close_requested(&self) -> bool {
        self.close_phase > ClosePhase::NotRequested
    }

    /// Returns `true` if termination is waiting only for the in-flight batches.
    pub(super) fn is_terminate_pending(&self) -> bool {
        self.terminate_phase == TerminatePhase::Draining
    }

    /// Returns `true` if a close has timed out waiting for pending appends and metadata operations.
    pub(super) fn is_drain_timed_out(&self) -> bool {
        self.close_phase >= ClosePhase::CursorWritesOnly
    }
}

impl LedgerWriter {
    /// Returns `true` if the managed ledger accepts new metadata operations and cursor writes.
    pub(crate) fn accepts_changes(&self) -> bool {
        self.state.is_readable() && !self.lifecycle.is_close_requested()
    }

    /// Returns the error for an operation that is rejected in the current state.
    pub(crate) fn rejection_error(&self) -> LedgerError {
        match self.state {
            state if state.is_readable() && self.lifecycle.is_close_requested() => LedgerError::Closed,
            LedgerState::Terminated => LedgerError::Terminated,
            LedgerState::Closed => LedgerError::Closed,
            _ => LedgerError::Fenced,
        }
    }

    /// Stops appends permanently, and completes `done` with the position of the last entry.
    pub(crate) fn terminate(&mut self, done: Done<Position, LedgerError>) {
        if let (LedgerState::Terminated, Some(end)) = (self.state, self.lifecycle.terminated) {
            return done.complete(Ok(end));
        }
        if !self.accepts_changes() {
            return done.complete(Err(self.rejection_error()));
        }

        if self.transition(StateEvent::Terminate) {
            // Abandon any ledger that is being created. In-flight batches may still complete.
            self.cancel_roll();
        }

        self.lifecycle.terminate_waiters.push(done);
        if self.lifecycle.terminate_phase == TerminatePhase::Idle {
            self.lifecycle.terminate_phase = TerminatePhase::Draining;
        }
    }

    /// Closes the current ledger in the store, then commits the termination.
    pub(super) fn close_ledger_for_terminate(&mut self, turn: &Turn<Self>) {
        self.lifecycle.terminate_phase = TerminatePhase::Committing;
        let request_id = self.begin_request(turn, self.options.metadata_timeout, Self::commit_terminate);

        let done = self.store_callback(turn, move |writer, turn, result: Result<i64, _>| match result {
            _ if !writer.is_current_request(request_id) => {}
            Err(StoreError::Fenced { .. }) => writer.fence(),
            _ => writer.commit_terminate(turn),
        });

        let ledger = self.rollover.span.ledger;
        let epoch = self.metadata_writer.record.epoch;
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    /// Queues the commit that terminates the managed ledger.
    ///
    /// This also runs if closing the ledger failed, because the ledger list determines the ledger's length.
    fn commit_terminate(&mut self, turn: &Turn<Self>) {
        self.clear_request();
        if self.state == LedgerState::Terminated {
            self.enqueue_metadata_op(turn, MetadataOp::Terminate);
        }
    }

    /// Applies the result of the termination commit and completes the pending `terminate` calls.
    pub(super) fn finish_terminate(&mut self, result: Result<(), StoreError>) {
        self.lifecycle.terminate_phase = TerminatePhase::Idle;
        let result = match result {
            Ok(()) => {
                self.rollover.span.close(self.confirmed, self.metadata_writer.written_at);
                let removed = self.core.spans.lock().pop_empty_last();
                if let Some(removed) = removed {
                    delete_ledger(&self.core, self.metadata_writer.record.epoch, removed.ledger);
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

    /// Stops all writes and fails pending operations, because another owner has opened the managed ledger.
    pub(super) fn fence(&mut self) {
        if self.transition(StateEvent::Fence) {
            self.abort_all(&LedgerError::Fenced);
        } else if self.state == LedgerState::FencedForDeletion {
            // The managed ledger belongs to the new owner, so abandon the deletion.
            self.abort_metadata_ops(&LedgerError::Fenced);
            for done in self.lifecycle.delete_waiters.drain(..) {
                done.complete(Err(LedgerError::Fenced));
            }
        } else if self.state == LedgerState::Closed && !self.lifecycle.is_closed {
            // The new owner recovers the last ledger.
            self.abort_metadata_ops(&LedgerError::Fenced);
            self.finish_close(Err(LedgerError::Fenced));
        }

        self.discard_in_doubt_ledgers();
    }

    /// Starts a close: rejects new operations and gives pending ones `metadata_timeout` to finish.
    pub(crate) fn begin_close(&mut self, turn: &Turn<Self>) {
        if !self.lifecycle.is_close_requested() && self.state != LedgerState::Closed {
            self.enter_close_phase(turn, ClosePhase::Draining);
        }
    }

    fn enter_close_phase(&mut self, turn: &Turn<Self>, phase: ClosePhase) {
        self.lifecycle.close_phase = phase;
        let timeout = self.options.metadata_timeout;
        self.lifecycle.close_timer = self.set_timer(turn, timeout, |writer, turn| {
            writer.lifecycle.close_timer = None;
            if writer.lifecycle.close_phase == ClosePhase::Draining {
                writer.enter_close_phase(turn, ClosePhase::CursorWritesOnly);
                writer.abort_pending_ops(&LedgerError::Closed);
            } else {
                writer.lifecycle.close_phase = ClosePhase::Forced;
            }
        });
    }

    /// Closes the managed ledger once earlier appends and operations have finished, then completes `done`.
    pub(crate) fn close(&mut self, done: Done<(), LedgerError>) {
        if self.lifecycle.is_closed {
            return done.complete(Ok(()));
        }

        self.cursor_writes.request_final_flush(self.lifecycle.close_waiters.is_empty());
        self.lifecycle.close_waiters.push(done);
    }

    /// Returns `true` if a `close` call is pending and its current phase has nothing left to wait for.
    pub(super) fn is_ready_to_close(&self) -> bool {
        let lifecycle = &self.lifecycle;
        let is_requested = !lifecycle.close_waiters.is_empty() && self.state != LedgerState::Closed;
        let has_pending_ops = self.metadata_writer.is_busy()
            || !lifecycle.terminate_waiters.is_empty()
            || !lifecycle.delete_waiters.is_empty();

        let is_blocked = match lifecycle.close_phase {
            ClosePhase::NotRequested | ClosePhase::Draining => {
                has_pending_ops || self.cursor_writes.is_busy()
            }
            ClosePhase::CursorWritesOnly => self.cursor_writes.is_busy(),
            ClosePhase::Forced => false,
        };
        is_requested && !is_blocked
    }

    /// Aborts all pending work, enters the `Closed` state and closes the current ledger if necessary.
    pub(super) fn close_now(&mut self, turn: &Turn<Self>) {
        let previous = self.state;
        let mut timer = self.lifecycle.close_timer.take();
        self.cancel_timer(&mut timer);

        self.transition(StateEvent::Close);
        self.core.deletions.close(&*self.core.timers);
        self.abort_all(&LedgerError::Closed);

        // An uncommitted termination has no effect: the next owner appends after the last confirmed entry.
        let needs_ledger_close =
            previous.is_live() || previous == LedgerState::Terminated && self.lifecycle.terminated.is_none();
        if !needs_ledger_close {
            return self.finish_close(Ok(()));
        }

        let ledger = self.rollover.span.ledger;
        let epoch = self.metadata_writer.record.epoch;
        // The managed ledger closes even if the store fails or times out. The next open then recovers the
        // last ledger.
        let timeout = self.options.metadata_timeout;
        let request_id = self.begin_request(turn, timeout, move |writer, _| {
            let error = StoreError::Failed(format!("closing the ledger timed out after {timeout:?}"));
            writer.finish_close(Err(LedgerError::Storage(error)));
        });

        let done = self.store_callback(turn, move |writer, turn, result: Result<i64, _>| {
            if writer.is_current_request(request_id) {
                writer.on_last_ledger_closed(turn, result);
            }
        });
        contained(|| self.core.log.close(ledger, epoch, done));
    }

    /// Commits the last ledger's confirmed length after the store has closed it, or else finishes the close.
    ///
    /// The commit preserves the confirmed entries and hides any later ones that the store persisted.
    fn on_last_ledger_closed(&mut self, turn: &Turn<Self>, result: Result<i64, StoreError>) {
        self.clear_request();
        match result {
            Ok(last) if last < 0 => self.enqueue_metadata_op(turn, MetadataOp::CloseEmpty),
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

    /// Cancels timers, fails all pending operations with `error` and wakes waiting cursors.
    pub(super) fn abort_all(&mut self, error: &LedgerError) {
        self.cancel_timers();
        self.abort_cursor_writes(error);
        self.abort_pending_ops(error);

        // The handler holds the writer, so dropping it breaks a reference cycle.
        let handler = self.core.request_handler.lock().take();
        drop(handler);
        self.core.close_tails();
    }

    /// Fails pending metadata operations, terminations and deletions, and abandons in-flight batches.
    fn abort_pending_ops(&mut self, error: &LedgerError) {
        self.abort_metadata_ops(error);

        // The outcome of in-flight batches is unknown. Requeue them so that they fail with the unsent ones.
        self.queue.lock().requeue_in_flight();

        for done in self.lifecycle.terminate_waiters.drain(..) {
            done.complete(Err(error.clone()));
        }
        for done in self.lifecycle.delete_waiters.drain(..) {
            done.complete(Err(error.clone()));
        }
    }
}
