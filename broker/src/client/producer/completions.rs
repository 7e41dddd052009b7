//! Reports the results of sends and flushes, and frees the capacity that the sends used.

use std::collections::VecDeque;

use folio_ledger::Promise;
use folio_sync::Mutex;

use super::inbox::{InFlight, ProducerInbox};
use super::settings::SendError;
use super::unreported::UnreportedErrors;
use crate::publish::Published;

/// A flush that is waiting for earlier sends to complete.
struct PendingFlush {
    /// Number of flushes that were requested before this one.
    number: u64,
    /// Number of in-flight messages that were sent before the flush.
    remaining: usize,
    first_error: Option<SendError>,
    promise: Promise<(), SendError>,
}

/// A failed send that a flush reports, unless the send's own future returns the error first.
struct UnreceivedSend {
    /// The number of the first flush that was requested after the send.
    flush: u64,
    error: SendError,
    promise: Promise<Published, SendError>,
}

/// Collects the results of one driver step, so that they are reported together.
pub(super) struct Completions {
    succeeded: Vec<(InFlight, Published)>,
    /// Each failed send, with the number of the first flush that was requested after it.
    failed: Vec<(InFlight, SendError, u64)>,
    flushes: VecDeque<PendingFlush>,
    next_flush: u64,
    /// The first send error that no flush covers yet.
    unflushed_error: Option<SendError>,
    /// The failed flushes whose futures have not returned their error. If one is dropped, the next flush
    /// reports the error instead.
    unreceived: Vec<(SendError, Promise<(), SendError>)>,
    unreceived_sends: Vec<UnreceivedSend>,
    unreported: UnreportedErrors,
}

impl Completions {
    pub(super) fn new(unreported: UnreportedErrors) -> Self {
        Self {
            succeeded: Vec::new(),
            failed: Vec::new(),
            flushes: VecDeque::new(),
            next_flush: 0,
            unflushed_error: None,
            unreceived: Vec::new(),
            unreceived_sends: Vec::new(),
            unreported,
        }
    }

    /// Records a successful send. `index` is the number of earlier messages that are still in flight.
    #[inline]
    pub(super) fn push_success(&mut self, index: usize, send: InFlight, published: Published) {
        self.advance_flushes(index);
        self.succeeded.push((send, published));
    }

    /// Records a failed send. `index` is the number of earlier messages that are still in flight.
    pub(super) fn push_failure(&mut self, index: usize, send: InFlight, error: SendError) {
        let first_waiting = self.flushes.iter_mut().find(|flush| index < flush.remaining);
        let flush = first_waiting.as_ref().map_or(self.next_flush, |flush| flush.number);
        if send.always_fails_flush {
            let slot = first_waiting.map_or(&mut self.unflushed_error, |flush| &mut flush.first_error);
            slot.get_or_insert_with(|| error.clone());
        }
        self.advance_flushes(index);
        self.failed.push((send, error, flush));
    }

    #[inline]
    fn advance_flushes(&mut self, index: usize) {
        for flush in self.flushes.iter_mut().filter(|flush| index < flush.remaining) {
            flush.remaining -= 1;
        }
    }

    /// Records the error of a send that was never in flight.
    pub(super) fn push_rejection(&mut self, error: SendError) {
        self.unflushed_error.get_or_insert(error);
    }

    /// Adds a flush that waits for the `in_flight` oldest messages.
    pub(super) fn push_flush(&mut self, in_flight: usize, promise: Promise<(), SendError>) {
        let first_error = self.unflushed_error.take();
        let number = self.next_flush;
        self.next_flush += 1;
        self.flushes.push_back(PendingFlush { number, remaining: in_flight, first_error, promise });
        // Merge each cancelled flush into the next one, so that repeated timeouts do not accumulate.
        let (mut carried, mut left) = (None, self.flushes.len());
        self.flushes.retain_mut(|flush| {
            left -= 1;
            flush.first_error = carried.take().or(flush.first_error.take());
            let is_merged = left > 0 && flush.promise.is_cancelled();
            if is_merged {
                carried = flush.first_error.take();
            }
            !is_merged
        });
    }

    /// Frees the capacity of the completed sends, then completes them and the flushes that waited for them.
    pub(super) fn report(&mut self, inbox: &Mutex<ProducerInbox>) {
        let mut shutdown_guard = None;
        if let count @ 1.. = self.succeeded.len() + self.failed.len() {
            let succeeded = self.succeeded.iter().map(|(send, _)| send.bytes);
            let bytes: usize = succeeded.chain(self.failed.iter().map(|(send, ..)| send.bytes)).sum();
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
            if !self.failed.is_empty() {
                self.complete_failed();
            }
            waiters.wake();
        }
        while self.flushes.front().is_some_and(|flush| flush.remaining == 0)
            && let Some(flush) = self.flushes.pop_front()
        {
            self.complete_flush(flush);
        }
        // Drop the guard last, because that may shut down the broker.
        drop(shutdown_guard);
    }

    #[cold]
    fn complete_failed(&mut self) {
        // Of the sends whose futures were dropped, one error for each flush is enough.
        let mut covered_flush = None;
        self.unreceived_sends.retain(|send| {
            let is_redundant =
                send.promise.is_cancelled() && covered_flush.replace(send.flush) == Some(send.flush);
            !is_redundant && !send.promise.is_received()
        });
        for (send, error, flush) in self.failed.drain(..) {
            self.unreported.fail_send(&send.promise, error.clone());
            if !send.always_fails_flush {
                self.unreceived_sends.push(UnreceivedSend { flush, error, promise: send.promise });
            }
        }
    }

    fn complete_flush(&mut self, flush: PendingFlush) {
        let mut lost_error = None;
        self.unreceived.retain(|(error, promise)| {
            let is_cancelled = promise.is_cancelled();
            if is_cancelled {
                lost_error.get_or_insert_with(|| error.clone());
            }
            !is_cancelled && !promise.is_received()
        });
        let mut send_error = None;
        for send in self.unreceived_sends.extract_if(.., |send| send.flush <= flush.number) {
            if !send.promise.is_received() {
                send_error.get_or_insert(send.error);
            }
        }
        let Some(error) = lost_error.or(flush.first_error).or(send_error) else {
            return flush.promise.complete(Ok(()));
        };
        self.unreported.fail_flush(&flush.promise, error.clone());
        self.unreceived.push((error, flush.promise));
    }
}
