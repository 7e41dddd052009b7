//! The completion callback for storage requests.

use super::error::StoreError;
use crate::done::Unanswered;

/// A callback that receives the result of a storage request.
///
/// If it is dropped without being completed, it receives [`StoreError::Dropped`].
pub type Done<T> = crate::done::Done<T, StoreError>;

impl Unanswered for StoreError {
    #[inline]
    fn unanswered() -> Self {
        Self::Dropped
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use std::sync::mpsc;

    use super::*;

    #[test]
    fn callback_runs_once_on_completion_or_drop() {
        let (sender, receiver) = mpsc::channel();
        let callback = |sender: mpsc::Sender<_>| Done::new(move |result| sender.send(result).unwrap());
        callback(sender.clone()).complete(Ok(3));
        drop(callback(sender));
        assert_eq!(receiver.iter().collect::<Vec<_>>(), [Ok(3), Err(StoreError::Dropped)]);
    }

    #[test]
    fn callback_panic_is_contained() {
        let panics = || std::panic::resume_unwind(Box::new("injected panic"));
        Done::<()>::new(move |_| panics()).complete(Ok(()));
        drop(Done::<()>::new(move |_| panics()));
    }
}
