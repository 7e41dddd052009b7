//! Waiting for room in the queue, in the order of arrival.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use folio_sync::Arc;
use folio_sync::unwind::for_each_contained;
use smallvec::SmallVec;

use super::change::Change;
use super::driver::Core;

/// Queues `change` once there is room for it. If the future is dropped before that, the change has no effect.
pub(crate) async fn submit_when_ready(core: &Core, change: Change) {
    let mut waiter = Waiter { core, change: Some(change), generations: SmallVec::new(), ticket: None };
    poll_fn(|context| waiter.poll(context)).await;
}

struct Waiter<'a> {
    core: &'a Core,
    change: Option<Change>,
    /// The generation of failures in the log of each append, when the call began.
    generations: SmallVec<u64, 2>,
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
                drop(control);
                change.refuse(error);
                return Poll::Ready(());
            }
            self.generations = change.appended_logs().map(|log| log.failures.generation()).collect();
            self.change = Some(change);
        }

        let queue = &mut control.queue;
        let is_first = queue.waiters.keys().next() == self.ticket.as_ref();
        if let Some(mut change) = self.change.take_if(|change| is_first && queue.has_room_for(change)) {
            self.apply_failures(&mut change);
            if change.has_failed() {
                drop(control);
                change.complete();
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

    /// Fails `change` if an earlier append to one of its logs has failed since the call began.
    fn apply_failures(&self, change: &mut Change) {
        let logs = change.appended_logs().zip(&self.generations);
        let failed: Vec<_> = logs
            .filter_map(|(log, generation)| Some((Arc::as_ptr(log), log.failure_after(*generation)?)))
            .collect();
        let Some((_, first)) = failed.first() else { return };

        change.set_error(first.error.clone().for_later_append());
        change.record_error(|log, error| match failed.iter().find(|(other, _)| *other == Arc::as_ptr(log)) {
            Some((_, cause)) => cause.generation,
            None => log.fail_started_appends(error).generation,
        });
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
