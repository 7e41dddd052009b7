//! Puts a [delay](crate::delay) between a producer's election and the wake-up of the receiver.
//!
//! The receiver of such a channel sets `IDLE` whenever it empties the queue, because the delay starts with the next
//! task even if the receiver is not waiting. It waits on a [signal](crate::signal) instead, which is raised once for
//! each batch that is due. So the queue is idle, or its batch is held, or is due.

use folio_sync::{Arc, Rejected};

use crate::producer::link::{Link, Scheduler};
use crate::queue::Ended;
use crate::queue::word::Ticket;
use crate::shared::{DEFAULT_BLOCK, Shared};
use crate::signal::Signal;

/// The scheduler of a channel with a delay.
pub(super) struct Delayed<T> {
    pub(super) shared: Arc<Shared<T, DEFAULT_BLOCK>>,
    pub(super) due: Arc<Signal>,
}

impl<T: Send + 'static> Scheduler<T> for Delayed<T> {
    fn schedule(&self, _own: Option<Ticket>) -> Result<(), Rejected<T>> {
        let Shared { queue, consumer, delay, .. } = &*self.shared;
        let delay = delay.as_deref().expect("the channel has a delay");

        let this = Self { shared: Arc::clone(&self.shared), due: Arc::clone(&self.due) };
        let end_delay = move || {
            if this.shared.delay.as_ref().is_some_and(|delay| delay.signal()) {
                this.start_held();
            }
        };

        if !delay.try_hold(queue, consumer, end_delay)
            && let Some(receiver) = self.due.raise()
        {
            self.shared.wake(receiver);
        }
        Ok(())
    }

    fn start_held(&self) {
        let _never_refused = self.schedule(None);
    }
}

/// Frees the capacity of a turn that the receiver has committed. Returns `true` if the next task needs no delay.
///
/// The rest of a batch stays due if the turn `is_partial`: an unwritten slot or the caller's own limit has ended it.
#[inline(never)]
pub(super) fn end_turn<T>(link: &Link<T, DEFAULT_BLOCK>, tasks: u32, weight: u64, is_partial: bool) -> bool {
    let shared = &*link.shared;
    let stays_due = is_partial && shared.queued() > 0;
    let has_next_batch = !stays_due && shared.queue.end_turn() == Ended::Again;
    shared.release_taken(tasks, weight);

    if has_next_batch && let Some(scheduler) = &link.scheduler {
        let _never_refused = scheduler.schedule(None);
    }
    stays_due
}
