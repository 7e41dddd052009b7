//! Runs futures in the background.

use folio_ledger::{Answer, Promise, Unanswered, detach};

/// [Detaches](detach) `future`, and returns its result. It continues if the result is dropped.
pub(crate) fn spawn<T: Send + 'static, E: Unanswered + Send + 'static>(
    future: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Answer<T, E> {
    let (promise, result) = Promise::new();
    detach(async move { promise.complete(future.await) });
    result
}
