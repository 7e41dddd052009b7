//! The loop over a batch's tasks, compiled for each type of handler.

use folio_sync::atomic::{AtomicBool, Ordering};

use super::{Handler, Linger};
use crate::queue::{Next, Turn};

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

/// A [`Handler`] that takes one dynamic call per batch instead of one per task.
pub(super) trait Runner<T, const N: usize>: Send {
    /// Runs tasks until the turn has no more, a limit is reached, `stop` is set or a task panics.
    fn run_some(
        &mut self,
        turn: &mut Turn<'_, T, N>,
        progress: &mut Progress,
        limits: &Limits,
        stop: &AtomicBool,
    );

    fn end_batch(&mut self);
}

impl<T, H: Handler<T>, const N: usize> Runner<T, N> for H {
    fn run_some(
        &mut self,
        turn: &mut Turn<'_, T, N>,
        progress: &mut Progress,
        limits: &Limits,
        stop: &AtomicBool,
    ) {
        // Relaxed: `stop` is only a hint. The queue's `SHUT` flag is authoritative.
        while progress.items < limits.max_items
            && progress.weight < limits.max_weight
            && !stop.load(Ordering::Relaxed)
        {
            let Next::Item(task, weight) = turn.next() else {
                progress.found_all = true;
                break;
            };
            progress.items += 1;
            progress.weight = progress.weight.saturating_add(weight);
            self.run(task);
        }
    }

    fn end_batch(&mut self) {
        self.batch_ended();
    }
}
