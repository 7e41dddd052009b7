//! Completion callbacks for asynchronous operations.

use std::fmt;

use folio_sync::unwind;

/// An error type that can report that an operation was dropped before it completed.
pub trait Unanswered {
    /// Returns the error to report when a [`Done`] or a promise is dropped uncompleted.
    fn unanswered() -> Self;
}

/// A callback that receives the result of an asynchronous operation.
///
/// The callback is called once, on any thread. Dropping a `Done` without completing it calls the callback
/// with [`Unanswered::unanswered`]. A panic in the callback is caught and discarded.
///
/// [`storage::Done`](crate::storage::Done) is this type with `StoreError` as its error.
///
/// ```
/// use folio_log::storage::{Done, StoreError};
///
/// let (sender, receiver) = std::sync::mpsc::channel();
/// let done = Done::new(move |result: Result<i64, StoreError>| sender.send(result).unwrap());
/// done.complete(Ok(7));
/// assert_eq!(receiver.recv(), Ok(Ok(7)));
/// ```
pub struct Done<T, E: Unanswered>(Option<Callback<T, E>>);

type Callback<T, E> = Box<dyn FnOnce(Result<T, E>) + Send>;

impl<T, E: Unanswered> Done<T, E> {
    /// Creates a `Done` that passes the result to `callback`, which must not block.
    pub fn new(callback: impl FnOnce(Result<T, E>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    /// Calls the callback with `result` on the current thread.
    pub fn complete(mut self, result: Result<T, E>) {
        self.invoke(result);
    }

    fn invoke(&mut self, result: Result<T, E>) {
        let Some(callback) = self.0.take() else { return };
        unwind::contained(move || callback(result));
    }
}

impl<T, E: Unanswered> Drop for Done<T, E> {
    fn drop(&mut self) {
        self.invoke(Err(E::unanswered()));
    }
}

impl<T, E: Unanswered> fmt::Debug for Done<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done").finish_non_exhaustive()
    }
}
