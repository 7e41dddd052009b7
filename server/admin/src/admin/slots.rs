//! Limits the number of HTTP connections, without letting clients that have no token take all of them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// The number of open connections at which new ones wait.
const MAX_CONNECTIONS: usize = 128;
/// The number of client requests that a broker of a cluster serves at a time.
///
/// These may be waiting for calls between brokers, so they must leave connections free for those calls.
pub(super) const MAX_CLUSTER_REQUESTS: usize = MAX_CONNECTIONS / 2;
/// The time that a connection has to make an authenticated request, before a waiting one can replace it.
const GRACE: Duration = Duration::from_secs(1);

/// The right to keep a connection open.
pub(super) struct Slot {
    is_authenticated: AtomicBool,
    eviction: Notify,
    _permit: OwnedSemaphorePermit,
}

impl Slot {
    /// Protects the connection from eviction.
    pub(super) fn mark_authenticated(&self) {
        // Relaxed: the flag publishes no other data.
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Completes when the connection must be closed to make room for another.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

pub(super) struct Slots {
    permits: Arc<Semaphore>,
    /// The connections that may not have authenticated, oldest first, each with the end of its grace period.
    candidates: VecDeque<(Instant, Weak<Slot>)>,
}

impl Slots {
    pub(super) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)), candidates: VecDeque::new() }
    }

    /// Waits for a free slot, and evicts connections that have not authenticated until there is one.
    pub(super) async fn acquire(&mut self) -> Option<Arc<Slot>> {
        let mut acquiring = std::pin::pin!(Arc::clone(&self.permits).acquire_owned());
        let permit = loop {
            // Relaxed: see `mark_authenticated`.
            let is_candidate = |slot: Arc<Slot>| !slot.is_authenticated.load(Ordering::Relaxed);
            self.candidates.retain(|(_, slot)| slot.upgrade().is_some_and(is_candidate));
            let Some((deadline, oldest)) = self.candidates.front() else { break acquiring.await };
            if let Ok(permit) = timeout_at(*deadline, &mut acquiring).await {
                break permit;
            }
            if let Some(slot) = oldest.upgrade().filter(|slot| is_candidate(Arc::clone(slot))) {
                slot.eviction.notify_one();
                drop(slot);
                break acquiring.await;
            }
        };
        let slot = Slot { is_authenticated: false.into(), eviction: Notify::new(), _permit: permit.ok()? };
        let slot = Arc::new(slot);
        self.candidates.push_back((Instant::now() + GRACE, Arc::downgrade(&slot)));
        Some(slot)
    }
}
