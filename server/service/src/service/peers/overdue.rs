//! Limits the reads that wait for a broker which does not respond.
//!
//! Each holds one of the admin API's few permits, and monitoring tools keep sending more.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::limits::Total;
use crate::refusal::Refusal;

const OVERDUE_AFTER: Duration = Duration::from_secs(2);
const MAX_OVERDUE: usize = 16;

/// Counts the reads of one kind that have taken longer than [`OVERDUE_AFTER`].
#[derive(Default)]
pub(super) struct Overdue(Total);

fn too_many() -> Refusal {
    Refusal::temporary(format!(
        "{MAX_OVERDUE} requests are already waiting for a broker to respond; retry later"
    ))
}

impl Overdue {
    /// Fails if no further read may become overdue.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        if self.0.get() < MAX_OVERDUE { Ok(()) } else { Err(too_many()) }
    }

    /// Awaits `read`. Drops it and fails if it becomes overdue while too many others are.
    pub(super) async fn limit<T>(
        &self,
        read: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let mut read = pin!(read);
        if let Ok(result) = timeout(OVERDUE_AFTER, &mut read).await {
            return result;
        }

        let _counted = self.0.try_add_one(MAX_OVERDUE).ok_or_else(too_many)?;
        read.await
    }
}
