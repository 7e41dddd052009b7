//! Runs futures concurrently, and formats numbers. The submodules read text, and the JSON of requests.

pub mod duplicates;
pub mod lenient;
pub mod text;
pub mod unknown;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::task::JoinError;

/// The number of topics or records that one request works on at a time, so that their writes share syncs.
pub(crate) const CONCURRENCY: usize = 32;

/// Runs `tasks`, a bounded number at a time, and returns their results in order.
///
/// Returns the first error, but only after all tasks have completed, because they need not be cancel safe.
pub fn concurrently<T, E>(
    tasks: Vec<impl Future<Output = Result<T, E>>>,
) -> impl Future<Output = Result<Vec<T>, E>> {
    stream::iter(tasks).buffered(CONCURRENCY).collect::<Vec<_>>().map(Result::from_iter)
}

/// Runs `work` on a thread that may block, for a background task. Fails if it panics.
///
/// Never completes if the runtime stops first, so that the task does not report the stop as an error.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match tokio::task::spawn_blocking(work).await {
        Err(error) if error.is_cancelled() => std::future::pending().await,
        result => result,
    }
}

/// Formats an integer with thousands separators.
pub fn number(value: impl std::fmt::Display + Copy) -> String {
    let mut text = value.to_string();
    for index in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(index, ',');
    }
    text
}
