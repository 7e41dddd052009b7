//! Limits the total size of the messages that are being returned to clients.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::StatusCode;
use folio_broker::ledger::Entry;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::response::memory_for;
use crate::admin::{Admin, Failure};

/// The number of requests that may read an entry at a time, before its size is known.
const MAX_READS: usize = 8;
/// Smaller responses are limited only by the number of connections, so that stalled clients cannot delay them.
const MIN_COUNTED_BYTES: usize = 64 << 10;
/// How long a request waits for its turn.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The memory of all routes that return messages.
pub(super) struct Budget {
    reads: Semaphore,
    /// One permit for each byte. Created by the first request, which knows the server's limits.
    bytes: OnceLock<Arc<Semaphore>>,
}

impl Default for Budget {
    fn default() -> Self {
        Self { reads: Semaphore::new(MAX_READS), bytes: OnceLock::new() }
    }
}

/// An entry, and the permits for the response to it.
pub(super) struct Admitted {
    pub(super) entry: Entry,
    pub(super) permits: Option<OwnedSemaphorePermit>,
}

impl Budget {
    /// Returns the entry that `read` finds, once there is memory for its response.
    ///
    /// A request that has to wait drops the entry, and reads it again. A response that is larger than the limit
    /// waits until it is the only one.
    pub(super) async fn admit<F: Future<Output = Result<Entry, Failure>>>(
        &self,
        admin: &Admin,
        read: impl Fn() -> F,
    ) -> Result<Admitted, Failure> {
        let max = admin.service.limits.max_buffered_bytes.min(Semaphore::MAX_PERMITS);
        let (bytes, deadline) =
            (self.bytes.get_or_init(|| Arc::new(Semaphore::new(max))), Instant::now() + MAX_WAIT);
        let busy = || {
            let reason = format!("other requests for messages are using the limit of {max} buffered bytes");
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason)
        };
        let mut reserved = None;
        loop {
            let turn = timeout_at(deadline, self.reads.acquire()).await.map_err(|_| busy())?;
            let entry = read().await?;
            let needed = memory_for(&entry);
            if needed < MIN_COUNTED_BYTES {
                return Ok(Admitted { entry, permits: None });
            }
            let count = u32::try_from(needed.min(max)).unwrap_or(u32::MAX);
            let permits = reserved
                .take()
                .filter(|permits: &OwnedSemaphorePermit| permits.num_permits() >= count as usize)
                .or_else(|| Arc::clone(bytes).try_acquire_many_owned(count).ok());
            if permits.is_some() {
                return Ok(Admitted { entry, permits });
            }
            drop((entry, turn));
            let acquired = timeout_at(deadline, Arc::clone(bytes).acquire_many_owned(count)).await;
            reserved = acquired.map_err(|_| busy())?.ok();
        }
    }
}
