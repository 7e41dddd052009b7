//! Waiting for room in the queue, in the order of arrival.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use folio_sync::unwind::for_each_contained;
use smallvec::SmallVec;

use super::change::Change;
use super::driver::{Core, refuse};
use super::error::LogError;
use crate::failures::Epoch;

/// Queues `change` once there is room for it. If the future is dropped before that, the change has no effect.
pub(crate) async fn submit_when_ready(core: &Core, change: Change) {
    let mut waiter = Waiter { core, change: Some(change), epochs: SmallVec::new(), ticket: None };
    poll_fn(|context| waiter.poll(context)).await;
}

struct Waiter<'a> {
    core: &'a Core,
    change: Option<Change>,
    /// The epoch of the log of each append, when the call began.
    epochs: SmallVec<Epoch, 2>,
    /// Its key among the queue's waiters, once it has had to wait.
    ticket: Option<u64>,
}

impl Waiter<'_> {
    fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        // Cloning or dropping a waker runs arbitrary code, so do both outside the lock.
        let waker = context.waker().clone();
        let mut control = self.core.control.lock();

        // The writer records a failure under this lock, so it comes either before both steps or after them.
        if let Some(change) = self.change.take_if(|_| self.ticket.is_none()) {
            if let Err(error) = change.check_earlier_appends() {
                refuse(control, change, error);
                return Poll::Ready(());
            }
            self.epochs = change.appended_logs().map(|log| log.failures.epoch()).collect();
            self.change = Some(change);
        }

        let queue = &mut control.queue;
        let is_first = queue.waiters.keys().next() == self.ticket.as_ref();
        if let Some(change) = self.change.take_if(|change| is_first && queue.has_room_for(change)) {
            if let Some(cause) = self.failure_while_waiting(&change) {
                // The calls that wait after this one have begun before its caller has the error.
                for log in change.appended_logs() {
                    log.failures.fail_started(&cause);
                }
                refuse(control, change, cause.for_later_append());
            } else {
                self.core.enqueue(control, change);
            }
            return Poll::Ready(());
        }

        let ticket = *self.ticket.get_or_insert_with(|| queue.take_ticket());
        let previous = queue.waiters.insert(ticket, Some(waker));
        drop(control);
        drop(previous);
        Poll::Pending
    }

    /// Returns the error of an earlier append to a log of `change` that has failed since the call began.
    ///
    /// An append that was refused meanwhile is a later one, and so does not count.
    fn failure_while_waiting(&self, change: &Change) -> Option<LogError> {
        change.appended_logs().zip(&self.epochs).find_map(|(log, began)| log.failures.cause_since(*began))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let mut control = self.core.control.lock();
        let own = control.queue.waiters.remove(&ticket);
        let next = control.queue.take_first_waker();
        drop(control);

        drop(own);
        for_each_contained(next, Waker::wake);
    }
}
