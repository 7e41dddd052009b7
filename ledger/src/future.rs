//! Promises, which turn appends into futures.

use std::fmt;

use folio_log::Answer;
use folio_log::storage::Position;
use folio_log::storage::callback::Unanswered;
use folio_log::unstable::Receipt;

use crate::error::AppendError;

/// The sending half of a one-shot channel, which completes an [`Answer`].
///
/// With the default type parameters, a promise is an append token. Use it with the
/// [`Promises`](crate::Promises) sink, or with a custom sink whose token implements `From<Promise>`.
///
/// Dropping an uncompleted promise completes it with [`Unanswered::unanswered`], which for an append is
/// [`AppendError::Rejected`].
// A wrapper rather than a re-export, because `folio-log` cannot name the default error type.
pub struct Promise<T = Position, E: Unanswered = AppendError>(folio_log::unstable::Promise<T, E>);

impl<T, E: Unanswered> Promise<T, E> {
    /// Returns a new promise and the future that it completes.
    pub fn new() -> (Self, Answer<T, E>) {
        let (promise, answer) = folio_log::unstable::Promise::new();
        (Self(promise), answer)
    }

    /// Completes the future with `result` and wakes the task that awaits it.
    pub fn complete(self, result: Result<T, E>) {
        self.0.complete(result);
    }

    /// Returns `true` if the future has returned its result.
    pub fn is_received(&self) -> bool {
        self.0.is_received()
    }

    /// Returns `true` if the future was dropped without having returned a result.
    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Completes the future like [`complete`](Self::complete), but keeps the promise, which can then tell
    /// whether the result [was received](Self::is_received). Does nothing if it is already completed.
    pub fn offer(&self, result: Result<T, E>) {
        self.0.offer(result);
    }

    /// Completes the future with `error`. The `receipt` is received when the future returns it.
    #[doc(hidden)]
    pub fn fail(self, error: E, receipt: Receipt<E>) {
        self.0.fail(error, vec![receipt]);
    }
}

impl<T, E: Unanswered> fmt::Debug for Promise<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A future that resolves to the position of an appended entry. It is woken from the ledger's worker.
pub type AppendFuture = Answer<Position, AppendError>;
