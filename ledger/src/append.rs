//! Append requests and the sinks that receive their results.

use std::vec::Drain;

use bytes::Bytes;
use folio_log::storage::Position;
use folio_log::unstable::{Effect, Epoch, Failures, Receipt};
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::unwind::{self, contained, drop_all, for_each_contained};
use folio_sync::{Arc, RejectReason};

use crate::error::AppendError;
use crate::future::Promise;

pub(crate) type AppendFailures = Arc<Failures<AppendError>>;

/// One receipt for each failed append, or none if the sink receives the errors itself.
pub(crate) type Receipts = Vec<Receipt<AppendError>>;

/// Receives the result of each append, together with the token that was passed to it.
///
/// Each append is reported once. The calling thread depends on how far the entry got:
///
/// - If it was stored, or the store failed it: the ledger's worker.
/// - If it was rejected before reaching the store: the appending thread, the worker, or the thread that shuts
///   down the worker.
/// - If the store responded after the worker shut down: any thread.
///
/// A sink must not block, and should hand slow work to another thread. Its panics are caught and discarded.
pub trait AppendSink<T>: Send + Sync + 'static {
    /// Handles the result of one append: the entry's position or an error.
    ///
    /// `at` is the time when the entry's batch completed or the entry was rejected.
    fn appended(&self, token: T, result: Result<Position, AppendError>, at: Instant);

    /// Handles a batch of successful appends, in append order.
    ///
    /// The default implementation calls [`appended`](Self::appended) for each entry. Override it to do work
    /// once per batch, such as updating a counter.
    ///
    /// Tokens that remain in `entries` on return are dropped. If this method panics, it is called again with
    /// the remaining entries. If it consumed none before panicking, the first is passed to `appended`
    /// instead.
    fn all_appended(&self, entries: &mut Appended<'_, T>, at: Instant) {
        for (token, position) in entries {
            self.appended(token, Ok(position), at);
        }
    }

    /// Returns a conversion if the sink only completes promises, so that callers learn of errors from futures.
    #[doc(hidden)]
    fn token_to_promise(&self) -> Option<fn(T) -> Promise> {
        None
    }
}

/// An iterator over the tokens and positions of an appended batch, in append order.
#[derive(Debug)]
pub struct Appended<'a, T> {
    tokens: Drain<'a, T>,
    next: Position,
}

impl<T> Appended<'_, T> {
    /// Returns the next token without consuming it, or `None` if the iterator is exhausted.
    #[inline]
    pub fn peek(&self) -> Option<&T> {
        self.tokens.as_slice().first()
    }
}

impl<T> Iterator for Appended<'_, T> {
    type Item = (T, Position);

    #[inline]
    fn next(&mut self) -> Option<(T, Position)> {
        let token = self.tokens.next()?;
        let position = self.next;
        self.next = position.next();
        Some((token, position))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.tokens.size_hint()
    }
}

impl<T> ExactSizeIterator for Appended<'_, T> {}

/// A sink that treats each token as a callback and calls it with the append's result.
///
/// All tokens of a managed ledger have the same type. To append from several call sites, box the closures or
/// use [`Promises`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Callbacks;

impl<F: FnOnce(Result<Position, AppendError>, Instant) + Send + 'static> AppendSink<F> for Callbacks {
    fn appended(&self, token: F, result: Result<Position, AppendError>, at: Instant) {
        token(result, at);
    }
}

/// A sink that completes [`Promise`] tokens, for a managed ledger whose appends all return futures.
#[derive(Clone, Copy, Debug, Default)]
pub struct Promises;

impl AppendSink<Promise> for Promises {
    fn appended(&self, promise: Promise, result: Result<Position, AppendError>, _at: Instant) {
        promise.complete(result);
    }

    fn token_to_promise(&self) -> Option<fn(Promise) -> Promise> {
        Some(std::convert::identity)
    }
}

/// An append that is submitted to the ledger's worker.
pub(crate) struct AppendRequest<T> {
    pub(crate) payload: Bytes,
    pub(crate) token: T,
    pub(crate) started: Epoch,
}

/// Reports a successful batch to `sink`. `next` is the position of the batch's first entry.
pub(crate) fn notify_appended<T: 'static>(
    sink: &dyn AppendSink<T>,
    tokens: Drain<'_, T>,
    next: Position,
    at: Instant,
) {
    let mut entries = Appended { tokens, next };
    while let remaining @ 1.. = entries.len() {
        if let Err(payload) = unwind::catch(|| sink.all_appended(&mut entries, at)) {
            unwind::discard(payload);
            // If the sink consumed nothing, report one entry separately so that this loop terminates.
            if entries.len() == remaining
                && let Some((token, position)) = entries.next()
            {
                contained(|| sink.appended(token, Ok(position), at));
            }
        } else {
            // Drop the unconsumed tokens one at a time, because each drop may panic.
            drop_all(&mut entries);
        }
    }
}

/// Records the failure of `count` appends, if their callers learn of it from futures.
pub(crate) fn record_failed<T: 'static>(
    sink: &dyn AppendSink<T>,
    count: usize,
    error: &AppendError,
    failures: &AppendFailures,
    started: Epoch,
) -> Receipts {
    if sink.token_to_promise().is_none() {
        return Receipts::new();
    }

    // After a final error, later appends fail with that error itself.
    let effect = if error.is_final() { Effect::FailsFlushes } else { Effect::BlocksAppends };
    (0..count).map(|_| Failures::record(failures, error, started, effect)).collect()
}

/// Reports failed appends to `sink`, with their [`receipts`](record_failed).
pub(crate) fn notify_failed<T: 'static>(
    sink: &dyn AppendSink<T>,
    tokens: impl IntoIterator<Item = T>,
    error: &AppendError,
    receipts: Receipts,
    at: Instant,
) {
    match sink.token_to_promise() {
        Some(to_promise) => for_each_contained(tokens.into_iter().zip(receipts), |(token, receipt)| {
            to_promise(token).fail(error.clone(), receipt);
        }),
        None => for_each_contained(tokens, |token| sink.appended(token, Err(error.clone()), at)),
    }
}

/// Reports appends that are rejected before they reach the store.
pub(crate) struct AppendRejecter<T> {
    pub(crate) sink: Arc<dyn AppendSink<T>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) stop: StopFlag,
    pub(crate) failures: AppendFailures,
}

impl<T> Clone for AppendRejecter<T> {
    fn clone(&self) -> Self {
        Self {
            sink: Arc::clone(&self.sink),
            clock: Arc::clone(&self.clock),
            stop: self.stop.clone(),
            failures: Arc::clone(&self.failures),
        }
    }
}

/// Records that an append failed, so that later appends fail too. Holds `None` without `stop_after_failure`.
///
/// The flag is set before the failure is reported and before another thread takes over the queue, so every
/// append queued after the failed one observes it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopFlag(Option<Arc<AtomicBool>>);

impl StopFlag {
    pub(crate) fn new(enabled: bool) -> Self {
        Self(enabled.then(Arc::default))
    }

    pub(crate) fn set(&self, stopped: bool) {
        if let Some(stop) = &self.0 {
            // Relaxed: the queue operations order this store before any append that is queued later.
            stop.store(stopped, Ordering::Relaxed);
        }
    }

    /// Returns `true` if a failure must fail the appends that have started, because nothing else will.
    ///
    /// For a sink, the flag does that, or it was done for the failure from which this one follows. A caller with futures
    /// may know of neither, and so may have started more appends, which a resume in progress would let pass.
    pub(crate) fn leaves_gap_after(&self, error: &AppendError, has_cause: bool, receipts: &Receipts) -> bool {
        let has_futures = !receipts.is_empty();
        !error.is_final() && (has_futures || (self.0.is_none() && !has_cause))
    }

    pub(crate) fn is_set(&self) -> bool {
        // Relaxed: see `set`.
        self.0.as_ref().is_some_and(|stop| stop.load(Ordering::Relaxed))
    }
}

/// Returns the error of an append that the executor has rejected.
pub(crate) fn rejection_error(reason: RejectReason) -> AppendError {
    match reason {
        RejectReason::Closed => AppendError::Closed,
        reason => AppendError::Rejected(reason),
    }
}

impl<T: 'static> AppendRejecter<T> {
    /// Fails an append that no other has followed yet.
    pub(crate) fn refuse(&self, payload: Bytes, token: T, error: &AppendError) {
        contained(|| drop(payload));
        self.reject([token], error, self.record(1, error, self.failures.epoch()));
    }

    /// Fails an append that has started after the close, which therefore does not report the error.
    pub(crate) fn refuse_after_close(&self, payload: Bytes, token: T) {
        contained(|| drop(payload));
        contained(|| self.sink.appended(token, Err(AppendError::Closed), self.clock.now()));
    }

    pub(crate) fn record(&self, count: usize, error: &AppendError, started: Epoch) -> Receipts {
        record_failed(&*self.sink, count, error, &self.failures, started)
    }

    pub(crate) fn reject(
        &self,
        tokens: impl IntoIterator<Item = T>,
        error: &AppendError,
        receipts: Receipts,
    ) {
        self.stop.set(true);
        notify_failed(&*self.sink, tokens, error, receipts, self.clock.now());
    }
}
