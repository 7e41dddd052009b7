//! Recognizes an action of the console that a browser has sent again by itself.
//!
//! A browser does that if a connection that it has used before closes without a response. The second request would
//! publish twice, or report that it has changed nothing.

use std::collections::VecDeque;

use axum::http::{HeaderMap, StatusCode};
use folio_sync::Mutex;

use super::Failure;

/// The header with the random number that the script gives to each action.
const ACTION_HEADER: &str = "x-folio-action";
const MAX_REMEMBERED: usize = 1_024;

/// The numbers of the latest actions.
#[derive(Default)]
pub(super) struct Repeats(Mutex<VecDeque<u64>>);

impl Repeats {
    /// Fails if a request with the same number has been received, with a status that leaves its result open.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Failure> {
        let number = headers.get(ACTION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let Some(number) = number else { return Ok(()) };

        let mut latest = self.0.lock();
        if latest.contains(&number) {
            let reason = "the server has received the request, but its response was lost";
            return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, reason));
        }

        latest.truncate(MAX_REMEMBERED - 1);
        latest.push_front(number);
        Ok(())
    }
}
