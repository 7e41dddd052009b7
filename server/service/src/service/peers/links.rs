//! Reuses the connections of frequent calls to other brokers, and limits their number.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use http::Uri;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::security::http::Connection;

/// Leaves most connections of a broker's admin port to its clients and to other calls.
const MAX_LINKS_PER_BROKER: usize = 8;
/// Less than the time after which a broker closes an idle connection.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);

struct Pool {
    turns: Arc<Semaphore>,
    /// Each with the time of its last use.
    idle: Mutex<Vec<(Connection, Instant)>>,
}

impl Pool {
    /// Closes the connections that have been idle for too long. Returns `true` if any remains.
    fn prune(&self) -> bool {
        let mut idle = self.idle.lock();
        idle.retain(|(link, since)| since.elapsed() < MAX_IDLE_TIME && !link.is_closed());
        !idle.is_empty()
    }
}

#[derive(Default)]
pub(super) struct Links(Mutex<HashMap<Uri, Arc<Pool>>>);

/// The right to use one connection to a broker.
pub(super) struct Reservation {
    pool: Arc<Pool>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Links {
    /// Waits until fewer than [`MAX_LINKS_PER_BROKER`] calls to `url` are in flight.
    pub(super) async fn turn(&self, url: &Uri) -> Reservation {
        let pool = {
            let mut pools = self.0.lock();
            pools.retain(|_, pool| pool.prune() || Arc::strong_count(pool) > 1);
            let new =
                || Pool { turns: Arc::new(Semaphore::new(MAX_LINKS_PER_BROKER)), idle: Mutex::default() };
            Arc::clone(pools.entry(url.clone()).or_insert_with(|| Arc::new(new())))
        };
        Reservation { _permit: Arc::clone(&pool.turns).acquire_owned().await.ok(), pool }
    }
}

impl Reservation {
    pub(super) fn take_idle(&self) -> Option<Connection> {
        self.pool.prune();
        self.pool.idle.lock().pop().map(|(link, _)| link)
    }

    /// Leaves `link`, whose last response is complete, to the next call.
    pub(super) fn finish(self, link: Connection) {
        self.pool.idle.lock().push((link, Instant::now()));
    }
}
