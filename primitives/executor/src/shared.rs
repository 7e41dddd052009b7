//! The state that a queue's producers and its consumer share.

use std::cell::Cell;
use std::task::Waker;

use folio_sync::{Arc, RejectReason, Rejected};

use crate::delay::Delay;
use crate::failure::{FinishError, Part};
use crate::frame::Frame;
use crate::line::{Line, RETAINED_ENTRIES};
use crate::progress::consumer::Consumer;
use crate::queue::word::{CLOSED, WAITING};
use crate::queue::{Limits, MAX_WEIGHT, Queue, Turn};

/// The default upper limit on the number of tasks per queue block.
pub const DEFAULT_BLOCK: usize = 128;

folio_sync::thread_local! {
    /// An empty list for the waiters that this thread admits, so that it need not allocate one each time.
    static WOKEN: Cell<Vec<Waker>> = Cell::new(Vec::new());
}

/// A function that returns a task's weight.
pub(crate) type Weigher<T> = Box<dyn Fn(&T) -> u64 + Send + Sync>;
/// A function that receives the accepted tasks that will not run.
pub(crate) type RejectHandler<T> = Box<dyn FnMut(Rejected<T>) + Send>;

/// The order of the fields is fixed, so that the settings share a cache line with nothing that a batch writes.
#[repr(C)]
pub(crate) struct Shared<T, const N: usize> {
    pub(crate) queue: Queue<T, N>,

    pub(crate) weigher: Option<Weigher<T>>,
    /// `None` if batches start as soon as they can.
    pub(crate) delay: Option<Box<Delay>>,
    pub(crate) consumer: Arc<Consumer>,
    pub(crate) limits: Limits,
    pub(crate) line: Line,
}

impl<T, const N: usize> Shared<T, N> {
    #[inline]
    pub(crate) fn weigh(&self, task: &T) -> u64 {
        self.weigher.as_ref().map_or(0, |weigher| self.call_weigher(weigher, task))
    }

    #[inline(never)]
    fn call_weigher(&self, weigher: &Weigher<T>, task: &T) -> u64 {
        // Cap the weight to what a slot can store, so that a batch releases what was acquired.
        self.consumer.catch(Part::Weigher, || weigher(task)).unwrap_or(0).min(MAX_WEIGHT)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.state.load().has(CLOSED)
    }

    /// Returns the number of tasks that a receiver has not taken, or whose handler's batch has not ended.
    pub(crate) fn queued(&self) -> usize {
        let (_, outstanding) = self.queue.outstanding();
        // A handler's batch frees its capacity before it ends.
        let queued = (outstanding.end - outstanding.start).min(self.line.max_tasks.into());
        usize::try_from(queued).unwrap_or(usize::MAX)
    }

    /// Returns capacity, and wakes the callers that receive it.
    #[inline]
    pub(crate) fn release(&self, tasks: u32, weight: u64) {
        if self.line.release(&self.queue.state, tasks, weight) {
            self.admit();
        }
    }

    /// Returns the capacity of tasks that have been taken from the queue.
    #[inline]
    pub(crate) fn release_taken(&self, tasks: u32, weight: u64) {
        if let Some(delay) = &self.delay {
            delay.add_weight(weight.wrapping_neg());
        }
        self.release(tasks, weight);
    }

    /// Gives the free capacity to the callers in the line, and wakes them.
    #[inline(never)]
    pub(crate) fn admit(&self) {
        // A waker can drop its caller, which releases the capacity again.
        if !Frame::leave_to_outer(self.line.identity()) {
            self.admit_now();
        }
    }

    /// Like [`admit`](Self::admit), also if it is called from a waker that an earlier call has woken.
    pub(crate) fn admit_now(&self) {
        Frame::repeat(self.line.identity(), || {
            let mut woken = WOKEN.try_with(Cell::take).unwrap_or_default();
            self.line.admit(&self.queue.state, &mut woken);
            woken.drain(..).for_each(|waiter| self.wake(waiter));

            if woken.capacity() <= RETAINED_ENTRIES {
                let _retained = WOKEN.try_with(|spare| spare.set(woken));
            }
        });
    }

    #[inline]
    pub(crate) fn wake(&self, waiter: Waker) {
        self.consumer.catch(Part::Waker, || waiter.wake());
    }

    /// Sets `CLOSED` and `flags`, and wakes the callers that wait for capacity or for the close.
    pub(crate) fn close(&self, flags: u64) {
        if self.queue.state.set(CLOSED | flags).has(WAITING) {
            self.admit();
        }
        self.consumer.run(self.consumer.progress.take_closing());
    }

    /// Passes the rest of a turn's tasks to `on_rejected`, and records that they did not succeed.
    pub(crate) fn reject(
        &self,
        turn: &mut Turn<'_, T, N>,
        reason: RejectReason,
        on_rejected: &mut RejectHandler<T>,
    ) {
        if turn.remaining() == 0 {
            return;
        }
        self.consumer.progress.record_failure(turn.positions().end, &FinishError::Rejected(reason));

        let mut released_weight = turn.weight();
        while let Some(task) = turn.wait_for_next() {
            self.release_taken(1, turn.weight() - released_weight);
            released_weight = turn.weight();

            let reject = |_: &Frame| {
                self.consumer.catch(Part::RejectHandler, || on_rejected(Rejected::new(task, reason)))
            };
            Frame::within(self.consumer.identity(), true, reject);
        }
    }
}
