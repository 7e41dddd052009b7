//! Entries on their way to the ledger's worker, and who hears of them.

use std::vec::Drain;

use bytes::Bytes;
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::unwind::{self, contained, drop_all, for_each_contained};
use folio_sync::{Arc, RejectReason, Rejected};

use crate::error::AppendError;
use crate::position::Position;

/// Hears what becomes of entries, by the token that each was appended with.
///
/// Called once for each: on the ledger's worker for an entry that was appended or that storage failed; on the caller's thread, or whoever shuts the
/// worker, for one that never came so far; and for one that storage answers after the worker is shut, on whatever thread that happens. It must not block, and should leave everything that takes time to another thread. A panic ends there.
pub trait AppendSink<T>: Send + Sync + 'static {
    /// The entry's position, or why it has none; `at` is when storage had answered for its batch, or when it was refused.
    fn appended(&self, token: T, result: Result<Position, AppendError>, at: Instant);

    /// Entries that were appended together, in their order: told one by one unless this does otherwise, such as to count them at once.
    ///
    /// Tokens that are left are dropped; after a panic it is called again with those that are. If it had taken none, the first of them is [told](Self::appended) alone.
    fn all_appended(&self, entries: &mut Appended<'_, T>, at: Instant) {
        for (token, position) in entries {
            self.appended(token, Ok(position), at);
        }
    }
}

/// Entries that were appended together, in their order: the token of each, and its position.
#[derive(Debug)]
pub struct Appended<'a, T> {
    tokens: Drain<'a, T>,
    next: Position,
}

impl<T> Appended<'_, T> {
    /// The token of the next one.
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

/// A sink for tokens that are functions: each is called with its result.
///
/// All appends of a ledger pass functions of one type: to append in several places box them, or use [`Promises`](crate::Promises).
#[derive(Clone, Copy, Debug, Default)]
pub struct Callbacks;

impl<F: FnOnce(Result<Position, AppendError>, Instant) + Send + 'static> AppendSink<F> for Callbacks {
    fn appended(&self, token: F, result: Result<Position, AppendError>, at: Instant) {
        token(result, at);
    }
}

/// An entry on its way to the worker.
pub(crate) struct AppendRequest<T> {
    pub(crate) payload: Bytes,
    pub(crate) token: T,
}

/// Tells of entries that were appended together, from this position on.
pub(crate) fn notify_appended<T: 'static>(
    sink: &dyn AppendSink<T>,
    tokens: Drain<'_, T>,
    next: Position,
    at: Instant,
) {
    let mut entries = Appended { tokens, next };
    while let left @ 1.. = entries.len() {
        if let Err(payload) = unwind::catch(|| sink.all_appended(&mut entries, at)) {
            unwind::discard(payload);
            // It would panic for ever.
            if entries.len() == left
                && let Some((token, position)) = entries.next()
            {
                contained(|| sink.appended(token, Ok(position), at));
            }
        } else {
            // What it has left is dropped one by one, each of which may panic.
            drop_all(&mut entries);
        }
    }
}

/// Tells of entries that never came to storage.
pub(crate) struct AppendRejecter<T> {
    pub(crate) sink: Arc<dyn AppendSink<T>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) stop: StopFlag,
}

impl<T> Clone for AppendRejecter<T> {
    fn clone(&self) -> Self {
        Self { sink: Arc::clone(&self.sink), clock: Arc::clone(&self.clock), stop: self.stop.clone() }
    }
}

/// Whether an entry was refused, so that none behind it is appended; none if that does not matter.
///
/// It is raised before anybody hears of the refusal, and before the queue is anybody else's: whatever is queued behind what was refused finds it raised.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopFlag(Option<Arc<AtomicBool>>);

impl StopFlag {
    pub(crate) fn new(matters: bool) -> Self {
        Self(matters.then(Arc::default))
    }

    pub(crate) fn set(&self, stopped: bool) {
        if let Some(stop) = &self.0 {
            // Relaxed: what is queued later is so by operations that order this before it.
            stop.store(stopped, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        // Relaxed: as above.
        self.0.as_ref().is_some_and(|stop| stop.load(Ordering::Relaxed))
    }
}

impl<T: 'static> AppendRejecter<T> {
    /// One that the executor did not take.
    pub(crate) fn on_rejected(&self, rejected: Rejected<AppendRequest<T>>) {
        let AppendRequest { payload, token } = rejected.value;
        contained(|| drop(payload));
        self.reject(token, rejected.reason);
    }

    pub(crate) fn reject(&self, token: T, reason: RejectReason) {
        let error = match reason {
            RejectReason::Closed => AppendError::Closed,
            reason => AppendError::Rejected(reason),
        };
        self.reject_all([token], &error);
    }

    /// One that is larger than storage takes.
    pub(crate) fn reject_too_large(&self, add: AppendRequest<T>, most: usize) {
        let AppendRequest { payload, token } = add;
        let bytes = payload.len();
        contained(|| drop(payload));
        self.reject_all([token], &AppendError::TooLarge { bytes, most });
    }

    pub(crate) fn reject_all(&self, tokens: impl IntoIterator<Item = T>, error: &AppendError) {
        self.stop.set(true);
        let at = self.clock.now();
        for_each_contained(tokens, |token| self.sink.appended(token, Err(error.clone()), at));
    }
}
