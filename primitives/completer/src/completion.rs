//! The `Completion` trait and its implementations.

use std::fmt;

use folio_sync::RejectReason;

/// A callback that finishes an operation by delivering its result or reporting a rejection.
///
/// The completer calls exactly one of the two methods, unless it returns the completion in an error.
///
/// Any `FnOnce() + Send + 'static` closure is a completion. A closure that is rejected after being queued is
/// simply dropped. To be notified of rejection, use [`refusable`] or implement this trait.
pub trait Completion: Send + 'static {
    /// Delivers the result.
    ///
    /// Called on any thread that the policy allows, possibly inside the call that started the operation. It
    /// must not block. If it panics, the panic is caught and the result counts as delivered.
    fn run(self);

    /// Fails the operation because the completion was rejected and will never run.
    ///
    /// Called on the thread that detects the rejection, possibly during unwinding. It must not block or retry
    /// the operation synchronously.
    fn refused(self, reason: RejectReason);
}

impl<F: FnOnce() + Send + 'static> Completion for F {
    #[inline]
    fn run(self) {
        self();
    }

    /// Drops the closure.
    #[inline]
    fn refused(self, _reason: RejectReason) {}
}

/// A completion made of a value, a delivery callback and a rejection callback.
///
/// Created by [`refusable`].
#[must_use = "the operation never finishes unless its completion is run or rejected"]
pub struct Refusable<T, D, R> {
    value: T,
    deliver: D,
    refuse: R,
}

/// Creates a completion that passes `value` to `deliver` if it runs, or to `refuse` if it is rejected.
///
/// ```
/// use folio_completer::{InlineCompleter, RejectReason, refusable};
///
/// let (tx, rx) = std::sync::mpsc::channel();
/// let read = refusable(
///     (vec!["an entry"], tx),
///     |(entries, tx)| tx.send(Ok(entries)).unwrap(),
///     |(_entries, tx), reason| tx.send(Err(reason)).unwrap(),
/// );
///
/// // This spawner drops every job, like a runtime that has shut down.
/// let completer = InlineCompleter::builder_with_spawner(drop).depth_limit(1).build();
/// let inner = completer.clone();
/// completer.complete(move || drop(inner.complete(read))).unwrap();
/// assert_eq!(rx.recv(), Ok(Err(RejectReason::Closed)));
/// ```
pub fn refusable<T, D, R>(value: T, deliver: D, refuse: R) -> Refusable<T, D, R>
where
    T: Send + 'static,
    D: FnOnce(T) + Send + 'static,
    R: FnOnce(T, RejectReason) + Send + 'static,
{
    Refusable { value, deliver, refuse }
}

impl<T, D, R> Refusable<T, D, R> {
    /// Returns the value without calling either callback.
    pub fn into_value(self) -> T {
        self.value
    }
}

impl<T, D, R> Completion for Refusable<T, D, R>
where
    T: Send + 'static,
    D: FnOnce(T) + Send + 'static,
    R: FnOnce(T, RejectReason) + Send + 'static,
{
    #[inline]
    fn run(self) {
        (self.deliver)(self.value);
    }

    fn refused(self, reason: RejectReason) {
        (self.refuse)(self.value, reason);
    }
}

impl<T: fmt::Debug, D, R> fmt::Debug for Refusable<T, D, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Refusable").field("value", &self.value).finish_non_exhaustive()
    }
}
