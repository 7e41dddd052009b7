//! Calls the handler, and deals with its errors and panics.

use std::error::Error;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::unwind;

use super::traits::TryHandler;
use crate::failure::{FinishError, Part};
use crate::progress::DROPPED;
use crate::progress::consumer::Consumer;
use crate::queue::Turn;
use crate::shared::{RejectHandler, Shared};

type HandlerError = Box<dyn Error + Send + Sync>;

/// A [`TryHandler`] that takes one dynamic call per batch instead of one per task.
pub(super) trait Runner<T, const N: usize>: Send {
    /// Runs tasks until the turn has no more, `stop` is set, or a task fails or panics.
    fn run_tasks(&mut self, turn: &mut Turn<'_, T, N>, stop: &AtomicBool) -> Result<(), HandlerError>;

    fn end_batch(&mut self) -> Result<(), HandlerError>;
}

impl<T, H: TryHandler<T>, const N: usize> Runner<T, N> for H {
    fn run_tasks(&mut self, turn: &mut Turn<'_, T, N>, stop: &AtomicBool) -> Result<(), HandlerError> {
        // Relaxed: `stop` is only a hint. The queue's `SHUT` flag is authoritative.
        while !stop.load(Ordering::Relaxed)
            && let Some(task) = turn.next()
        {
            self.run(task).map_err(Into::into)?;
        }
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), HandlerError> {
        self.batch_ended().map_err(Into::into)
    }
}

/// The user's callbacks.
pub(super) struct Handlers<T, const N: usize> {
    /// `None` once the handler has failed.
    pub(super) runner: Option<Box<dyn Runner<T, N>>>,
    /// Set for a `TryHandler`, which a panic stops just as an error does.
    pub(super) is_fallible: bool,
    pub(super) on_rejected: RejectHandler<T>,
}

impl<T, const N: usize> Handlers<T, N> {
    /// Runs the tasks of a turn, frees their capacity, and ends their batch. Calls `shut` if the handler fails.
    pub(super) fn run_batch(
        &mut self,
        shared: &Shared<T, N>,
        turn: &mut Turn<'_, T, N>,
        stop: &AtomicBool,
        shut: impl Fn(),
    ) {
        let consumer = &*shared.consumer;

        // The turn has advanced past a task that panics, so the batch continues with the next one.
        while !self.call(consumer, turn, Part::Task, &shut, |runner, turn| runner.run_tasks(turn, stop)) {}

        if turn.len() > 0 {
            shared.release_taken(turn.len(), turn.weight());
            self.call(consumer, turn, Part::BatchEnd, &shut, |runner, _| runner.end_batch());
        }
    }

    /// Calls the handler, unless it has been dropped. Returns `false` if it fails or panics.
    fn call<'q>(
        &mut self,
        consumer: &Consumer,
        turn: &mut Turn<'q, T, N>,
        part: Part,
        shut: impl Fn(),
        call: impl FnOnce(&mut dyn Runner<T, N>, &mut Turn<'q, T, N>) -> Result<(), HandlerError>,
    ) -> bool {
        let Some(runner) = &mut self.runner else { return true };
        let (error, payload) = match unwind::catch(|| call(&mut **runner, turn)) {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => (FinishError::Failed(error.into()), None),
            Err(payload) => (FinishError::panicked(part, &payload), Some(payload)),
        };

        // A batch whose end fails, or never comes, can also undo its earlier tasks.
        let fails_batch = self.is_fallible || part == Part::BatchEnd;
        let taken = turn.positions();
        consumer.progress.record_failure(if fails_batch { taken.start } else { taken.end - 1 }, &error);
        consumer.catch(Part::Drop, || drop(error));

        if self.is_fallible {
            // Shut down first, so that a caller whose reply is dropped with the handler finds the executor closed.
            shut();
            let failed = self.runner.take();
            consumer.catch(Part::Drop, || drop(failed));
        }
        if let Some(payload) = payload {
            consumer.report(part, payload);
        }
        false
    }

    /// Drops the callbacks. Only a `finish` reports a panic in their destructors.
    pub(super) fn dispose(self, consumer: &Consumer) {
        let Self { runner, on_rejected, .. } = self;
        for payload in [unwind::catch(|| drop(runner)), unwind::catch(|| drop(on_rejected))]
            .into_iter()
            .filter_map(Result::err)
        {
            consumer.progress.record_failure(DROPPED - 1, &FinishError::panicked(Part::Drop, &payload));
            consumer.report(Part::Drop, payload);
        }
    }
}
