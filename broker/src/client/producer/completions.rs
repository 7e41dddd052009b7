//! Reports the results of sends and flushes, and frees the capacity that the sends used.

use std::collections::VecDeque;

use folio_sync::Mutex;

use super::inbox::{Barrier, BarrierAction, InFlight, ProducerInbox};
use super::settings::SendError;
use super::unreported::UnreportedErrors;
use crate::publish::Published;

struct PendingBarrier {
    /// The number of in-flight messages that were sent before the barrier.
    remaining: usize,
    barrier: Barrier,
}

/// Collects the results of one driver step, so that they are reported together.
pub(super) struct Completions {
    succeeded: Vec<(InFlight, Published)>,
    failed: Vec<(InFlight, SendError)>,
    barriers: VecDeque<PendingBarrier>,
    unreported: UnreportedErrors,
}

impl Completions {
    pub(super) fn new(unreported: UnreportedErrors) -> Self {
        Self { succeeded: Vec::new(), failed: Vec::new(), barriers: VecDeque::new(), unreported }
    }

    /// Records a successful send. `index` is the number of earlier messages that are still in flight.
    #[inline]
    pub(super) fn push_success(&mut self, index: usize, send: InFlight, published: Published) {
        self.advance_barriers(index);
        self.succeeded.push((send, published));
    }

    /// Records a failed send. `index` is the number of earlier messages that are still in flight.
    pub(super) fn push_failure(&mut self, index: usize, send: InFlight, error: SendError) {
        self.advance_barriers(index);
        self.failed.push((send, error));
    }

    #[inline]
    fn advance_barriers(&mut self, index: usize) {
        for pending in self.barriers.iter_mut().filter(|pending| index < pending.remaining) {
            pending.remaining -= 1;
        }
    }

    /// Adds a barrier that waits for the `in_flight` oldest messages.
    pub(super) fn push_barrier(&mut self, in_flight: usize, barrier: Barrier) {
        // A cancelled flush has no effect, and repeated timeouts must not accumulate.
        self.barriers.retain(|PendingBarrier { barrier, .. }| {
            !(matches!(barrier.action, BarrierAction::Flush(_)) && barrier.promise.is_cancelled())
        });
        self.barriers.push_back(PendingBarrier { remaining: in_flight, barrier });
    }

    /// Frees the capacity of the completed sends, then completes them and the barriers that waited for them.
    pub(super) fn report(&mut self, inbox: &Mutex<ProducerInbox>) {
        let mut shutdown_guard = None;
        if let count @ 1.. = self.succeeded.len() + self.failed.len() {
            let succeeded = self.succeeded.iter().map(|(send, _)| send.bytes);
            let bytes: usize = succeeded.chain(self.failed.iter().map(|(send, _)| send.bytes)).sum();
            let mut inbox = inbox.lock();
            inbox.in_flight -= count;
            inbox.in_flight_bytes -= bytes;
            inbox.update_charge();
            let waiters = inbox.capacity_waiters.take();
            if inbox.in_flight == 0 {
                shutdown_guard = inbox.shutdown_guard.take();
            }
            drop(inbox);
            for (send, published) in self.succeeded.drain(..) {
                send.promise.complete(Ok(published));
            }
            for (send, error) in self.failed.drain(..) {
                self.unreported.fail_send(send.promise, send.started, error);
            }
            waiters.wake();
        }
        while let Some(pending) = self.barriers.pop_front_if(|pending| pending.remaining == 0) {
            self.complete_barrier(pending.barrier);
        }
        // Drop the guard last, because that may shut down the broker.
        drop(shutdown_guard);
    }

    fn complete_barrier(&self, Barrier { action, promise }: Barrier) {
        match action {
            BarrierAction::Flush(end) => promise.complete(self.unreported.failures.check_before(end)),
            BarrierAction::ClearFailures(resume) => {
                resume.finish();
                promise.complete(Ok(()));
            }
        }
    }
}
