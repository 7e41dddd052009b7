//! The loop over a batch's tasks, compiled for each type of handler.

use std::error::Error;

use folio_sync::atomic::{AtomicBool, Ordering};

use super::core::Core;
use super::{Linger, TryHandler};
use crate::queue::Turn;

/// The error of a [`TryHandler`].
pub(super) type HandlerError = Box<dyn Error + Send + Sync>;

/// The validated limits of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) max_items: u32,
    /// `u64::MAX` means unlimited.
    pub(super) max_weight: u64,
    pub(super) linger: Linger,
}

/// The number and total weight of the tasks that a batch has run so far.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) items: u32,
    pub(super) weight: u64,
    /// Set if the batch ran out of tasks before reaching a limit.
    pub(super) found_all: bool,
}

/// A [`TryHandler`] that takes one dynamic call per batch instead of one per task.
pub(super) trait Runner<T, const N: usize>: Send {
    /// Runs tasks until the turn has no more, a limit is reached, `stop` is set or a task fails or panics.
    fn run_some(
        &mut self,
        turn: &mut Turn<'_, T, N>,
        progress: &mut Progress,
        limits: &Limits,
        stop: &AtomicBool,
    ) -> Result<(), HandlerError>;

    /// Like [`run_some`](Self::run_some), but also keeps to a strict limit on the weight.
    ///
    /// That takes one call for each task, because a check inside the loop would slow every other batch.
    fn run_within_limits(
        &mut self,
        turn: &mut Turn<'_, T, N>,
        progress: &mut Progress,
        core: &Core<T, N>,
    ) -> Result<(), HandlerError> {
        let Core { limits, stop, .. } = core;
        if !core.is_weight_strict {
            return self.run_some(turn, progress, limits, stop);
        }

        while progress.items < limits.max_items {
            let Some(weight) = turn.next_weight() else {
                progress.found_all = true;
                break;
            };
            if progress.items > 0 && progress.weight.saturating_add(weight) > limits.max_weight {
                break;
            }

            let one_more = Limits { max_items: progress.items + 1, ..*limits };
            self.run_some(turn, progress, &one_more, stop)?;
            if progress.items < one_more.max_items {
                break;
            }
        }
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), HandlerError>;
}

impl<T, H: TryHandler<T>, const N: usize> Runner<T, N> for H {
    #[inline(never)]
    fn run_some(
        &mut self,
        turn: &mut Turn<'_, T, N>,
        progress: &mut Progress,
        limits: &Limits,
        stop: &AtomicBool,
    ) -> Result<(), HandlerError> {
        // Relaxed: `stop` is only a hint. The queue's `SHUT` flag is authoritative.
        while progress.items < limits.max_items
            && progress.weight < limits.max_weight
            && !stop.load(Ordering::Relaxed)
        {
            let ran = turn.next_with(|task, weight| {
                progress.items += 1;
                progress.weight = progress.weight.saturating_add(weight);
                self.run(task)
            });

            let Some(result) = ran else {
                progress.found_all = true;
                break;
            };
            result.map_err(Into::into)?;
        }
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), HandlerError> {
        self.batch_ended().map_err(Into::into)
    }
}
