//! Caches the list of the other brokers, so that connecting clients cause at most one read of etcd each second.

use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::Urls;
use crate::refusal::Refusal;

const READ_INTERVAL: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Snapshot {
    brokers: Arc<[Urls]>,
    requested_at: Instant,
    expires_at: Instant,
}

#[derive(Default)]
pub(super) struct MemberCache {
    latest: Mutex<Option<Snapshot>>,
    /// Held by the task that reads the list for all that wait.
    reading: tokio::sync::Mutex<()>,
}

impl MemberCache {
    /// Returns a recent list that `is_sufficient` accepts, or else the result of the next read.
    ///
    /// A caller therefore never misses a broker that has just joined. If the read fails, the previous list stays.
    pub(super) async fn get(
        &self,
        is_sufficient: impl Fn(&[Urls]) -> bool,
        read: impl Future<Output = Result<Vec<Urls>, Refusal>>,
    ) -> Arc<[Urls]> {
        let called_at = Instant::now();
        let is_usable = |snapshot: &Snapshot| {
            snapshot.requested_at > called_at
                || called_at < snapshot.expires_at && is_sufficient(&snapshot.brokers)
        };
        if let Some(snapshot) = self.latest().filter(is_usable) {
            return snapshot.brokers;
        }

        let _reading = self.reading.lock().await;
        let previous = match self.latest() {
            Some(snapshot) if is_usable(&snapshot) => return snapshot.brokers,
            Some(snapshot) => {
                sleep_until(snapshot.expires_at).await;
                snapshot.brokers
            }
            None => Arc::default(),
        };

        let requested_at = Instant::now();
        let brokers = match timeout(READ_TIMEOUT, read).await {
            Ok(Ok(brokers)) => brokers.into(),
            Ok(Err(_)) | Err(_) => previous,
        };
        let expires_at = Instant::now() + READ_INTERVAL;
        *self.latest.lock() = Some(Snapshot { brokers: Arc::clone(&brokers), requested_at, expires_at });
        brokers
    }

    fn latest(&self) -> Option<Snapshot> {
        self.latest.lock().clone()
    }
}
