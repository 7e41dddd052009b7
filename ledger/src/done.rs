//! The answer to one call.

use std::fmt;

use folio_sync::unwind;

/// An error that says that a call was dropped unanswered.
pub trait Unanswered {
    /// It was.
    fn unanswered() -> Self;
}

/// A callback that hears the result of one asynchronous call: called once, on any thread. `storage::Done` is this one with a store's error.
///
/// Whoever drops it unanswered has answered [`Unanswered::unanswered`]. A panic of what it calls ends there.
///
/// ```
/// use folio_ledger::storage::{Done, StoreError};
///
/// let (tell, told) = std::sync::mpsc::channel();
/// let done = Done::new(move |answer: Result<i64, StoreError>| tell.send(answer).unwrap());
/// done.complete(Ok(7));
/// assert_eq!(told.recv(), Ok(Ok(7)));
/// ```
pub struct Done<T, E: Unanswered>(Option<Callback<T, E>>);

type Callback<T, E> = Box<dyn FnOnce(Result<T, E>) + Send>;

impl<T, E: Unanswered> Done<T, E> {
    /// Calls this with the answer. It must not block.
    pub fn new(call: impl FnOnce(Result<T, E>) + Send + 'static) -> Self {
        Self(Some(Box::new(call)))
    }

    /// Answers.
    pub fn complete(mut self, answer: Result<T, E>) {
        self.invoke(answer);
    }

    fn invoke(&mut self, answer: Result<T, E>) {
        let Some(call) = self.0.take() else { return };
        unwind::contained(move || call(answer));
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
