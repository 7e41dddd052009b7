//! One caller's wait in the [line](crate::line) for capacity.

use std::task::{Context, Poll, Waker, ready};

use folio_sync::RejectReason;

use super::link::Link;
use crate::budget::Spend;
use crate::failure::Part;
use crate::frame::Frame;
use crate::shared::Shared;
use crate::waiter;

/// A caller's place in the line. Its owner must [cancel](Self::cancel) it before dropping it.
///
/// Once a wait has completed, the capacity belongs to the caller, and the next poll starts a new wait.
#[derive(Default)]
pub(crate) struct Place {
    /// Must not change while the caller is in the line.
    pub(super) weight: u64,
    /// The ID in the line, from the first poll until the last.
    id: Option<u64>,
    pub(crate) spend: Spend,
}

impl Place {
    #[inline]
    pub(crate) fn is_in_line(&self) -> bool {
        self.id.is_some()
    }

    /// Completes once the caller has capacity or the queue is closed.
    #[inline]
    pub(super) fn poll<T, const N: usize>(
        &mut self,
        link: &Link<T, N>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), RejectReason>> {
        let polled = self.poll_as(link, context.waker());
        match polled {
            Poll::Ready(_) => self.spend.end_wait(context),
            Poll::Pending => self.spend.wait(),
        }
        polled
    }

    /// Acquires capacity for a task that is submitted later, and waits only if there is none.
    pub(crate) fn poll_reserve<T, const N: usize>(
        &mut self,
        link: &Link<T, N>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), RejectReason>> {
        if !self.is_in_line() {
            match link.reserve(self.weight) {
                Err(RejectReason::Full) => {}
                reserved => return Poll::Ready(reserved),
            }
        }
        ready!(self.poll(link, context))?;

        // The queue may have been closed since it admitted this caller.
        if link.shared.is_closed() {
            link.shared.release(1, self.weight);
            return Poll::Ready(Err(RejectReason::Closed));
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the outcome of the wait, or arranges for `waiter` to be woken.
    #[inline]
    fn poll_as<T, const N: usize>(
        &mut self,
        link: &Link<T, N>,
        waker: &Waker,
    ) -> Poll<Result<(), RejectReason>> {
        let shared = &*link.shared;
        let outcome = match self.id {
            Some(id) if shared.line.is_admitted(id) => Ok(()),
            Some(id) => ready!(shared.line.poll(id, waker.clone())),
            None => {
                let (id, must_admit) = shared.line.join(&shared.queue.state, self.weight, waker.clone());
                self.id = Some(id);
                if must_admit {
                    shared.admit();
                }
                if !shared.line.is_admitted(id) {
                    link.end_delay();
                    return Poll::Pending;
                }
                Ok(())
            }
        };

        self.id = None;
        Poll::Ready(outcome)
    }

    /// Gives up the place in the line, or the capacity that has been received but not yet reported.
    #[inline]
    pub(crate) fn cancel<T, const N: usize>(&mut self, link: &Link<T, N>) {
        if let Some(id) = self.id.take() {
            leave(&link.shared, id, self.weight);
        }
    }
}

#[cold]
fn leave<T, const N: usize>(shared: &Shared<T, N>, id: u64, weight: u64) {
    if let Some(waker) = shared.line.leave(id) {
        shared.admit();
        shared.consumer.catch(Part::Waker, || drop(waker));
    } else if shared.line.is_admitted(id) {
        shared.release(1, weight);
    }
}

/// A [`Place`] that is cancelled when it is dropped.
pub(super) struct Wait<'a, T, const N: usize> {
    pub(super) link: &'a Link<T, N>,
    pub(super) place: Place,
}

impl<'a, T, const N: usize> Wait<'a, T, N> {
    #[inline]
    pub(super) fn new(link: &'a Link<T, N>, weight: u64) -> Self {
        Self { link, place: Place { weight, ..Place::default() } }
    }

    /// Blocks until the caller has capacity or the queue is closed.
    pub(super) fn block(mut self) -> Result<(), RejectReason> {
        loop {
            if let Poll::Ready(outcome) = self.place.poll_as(self.link, &waiter::thread_waker()) {
                return outcome;
            }

            // Inside a waker, the outer call that would admit this caller cannot go on until it returns.
            if Frame::is_inside(self.link.shared.line.identity()) {
                self.link.shared.admit_now();
            }
            waiter::park(None);
        }
    }
}

impl<T, const N: usize> Drop for Wait<'_, T, N> {
    #[inline]
    fn drop(&mut self) {
        self.place.cancel(self.link);
    }
}
