//! Works on a bounded number of topics at a time.

use futures_util::{StreamExt, stream};

use super::api::{Error, Result};

/// The number of topics in progress at a time.
pub(super) const CONCURRENCY: usize = 16;
/// The number of topics in a row that may fail before a step gives up, because a server is probably down.
const MAX_FAILURES_IN_A_ROW: usize = 2 * CONCURRENCY;

/// Runs `step` for each of `topics`, and then calls `on_done` with any error. Returns the topics that have succeeded.
pub(in crate::cli) async fn for_each<T, R>(
    topics: impl IntoIterator<Item = T>,
    step: impl AsyncFn(&T) -> Result<R>,
    on_done: impl Fn(&T, Option<&Error>),
) -> Result<Vec<(T, R)>> {
    let step = &step;
    let steps = stream::iter(topics).map(|topic| async move {
        let result = Box::pin(step(&topic)).await;
        (topic, result)
    });
    let mut steps = steps.buffer_unordered(CONCURRENCY);

    let mut results = Vec::new();
    let mut failures_in_a_row = 0;
    while let Some((topic, result)) = steps.next().await {
        on_done(&topic, result.as_ref().err());
        match result {
            Ok(value) => {
                failures_in_a_row = 0;
                results.push((topic, value));
            }
            Err(_) => failures_in_a_row += 1,
        }

        if failures_in_a_row == MAX_FAILURES_IN_A_ROW {
            return Err(Error::new(format!(
                "stopped, because {failures_in_a_row} topics in a row have failed"
            )));
        }
    }
    Ok(results)
}
