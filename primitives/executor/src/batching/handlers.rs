//! Calls the handler, and deals with its errors and panics.

use folio_sync::{Rejected, unwind};

use super::core::Core;
use super::handler::{Closure, NeverFails};
use super::outcome::Outcome;
use super::runner::{HandlerError, Progress, Runner};
use super::{FinishError, Part};
use crate::queue::Turn;

/// User callbacks and their outcome, which may only be accessed while holding the queue's turn.
pub(super) struct Handlers<T, const N: usize> {
    pub(super) run: Box<dyn Runner<T, N>>,
    pub(super) reject: Box<dyn FnMut(Rejected<T>) + Send>,
    /// Set if the user supplied a `TryHandler`, which a panic stops just as an error does.
    pub(super) is_fallible: bool,
    pub(super) outcome: Outcome,
}

impl<T: 'static, const N: usize> Handlers<T, N> {
    pub(super) fn new(run: Box<dyn Runner<T, N>>) -> Self {
        Self { run, reject: Box::new(drop), is_fallible: false, outcome: Outcome::default() }
    }

    /// Returns a runner to replace a handler that is about to be dropped. Does not allocate.
    pub(super) fn placeholder() -> Box<dyn Runner<T, N>> {
        Box::new(NeverFails(Closure(drop)))
    }
}

impl<T: Send + 'static, const N: usize> Core<T, N> {
    /// Calls `f` with the handlers and `turn`, which must be a turn of this executor's queue.
    pub(super) fn with_handlers<'q, R>(
        &self,
        turn: &mut Turn<'q, T, N>,
        f: impl FnOnce(&mut Handlers<T, N>, &mut Turn<'q, T, N>) -> R,
    ) -> R {
        self.handlers.with_mut(|handlers| {
            // SAFETY: holding `turn` gives exclusive access to the handlers. User code that re-enters the executor
            // cannot obtain another turn, and no caller nests this function.
            f(unsafe { &mut *handlers }, turn)
        })
    }

    /// Runs tasks until the batch ends.
    pub(super) fn run_tasks(&self, turn: &mut Turn<'_, T, N>, progress: &mut Progress) {
        // After a task panics, continue the batch with the next task.
        while let Err(payload) = unwind::catch(|| self.run_some(turn, progress)) {
            self.handler_panicked(turn, Part::Task, payload);
        }
    }

    /// Runs tasks until the batch ends, or a task fails or panics.
    fn run_some(&self, turn: &mut Turn<'_, T, N>, progress: &mut Progress) {
        let result =
            self.with_handlers(turn, |handlers, turn| handlers.run.run_within_limits(turn, progress, self));
        if let Err(error) = result {
            self.handler_failed(turn, error);
        }
    }

    /// Calls [`Handler::batch_ended`](super::Handler::batch_ended).
    pub(super) fn end_batch(&self, turn: &mut Turn<'_, T, N>) {
        match self.with_handlers(turn, |handlers, _| unwind::catch(|| handlers.run.end_batch())) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.handler_failed(turn, error),
            Err(payload) => self.handler_panicked(turn, Part::BatchEnd, payload),
        }
    }

    #[cold]
    fn handler_failed(&self, turn: &mut Turn<'_, T, N>, error: HandlerError) {
        self.with_handlers(turn, |handlers, _| {
            handlers.outcome.record_failure(|| FinishError::Failed(error.into()));
        });
        self.stop_handler(turn);
    }

    #[cold]
    fn handler_panicked(&self, turn: &mut Turn<'_, T, N>, part: Part, payload: unwind::Payload) {
        let is_fallible = self.with_handlers(turn, |handlers, _| {
            handlers.outcome.record_panic(part, &payload);
            handlers.is_fallible
        });
        if is_fallible {
            self.stop_handler(turn);
        }
        self.report(part, payload);
    }

    /// Shuts the executor down and drops its failed handler. The running batch then rejects the queued tasks.
    fn stop_handler(&self, turn: &mut Turn<'_, T, N>) {
        // Shut down first, so that a caller whose reply channel is dropped with the handler finds the executor
        // closed.
        self.shut();

        let failed = self
            .with_handlers(turn, |handlers, _| std::mem::replace(&mut handlers.run, Handlers::placeholder()));
        if let Err(payload) = unwind::catch(|| drop(failed)) {
            self.report(Part::Drop, payload);
        }
    }
}
