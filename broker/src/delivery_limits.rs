//! The bounds on the entries that a topic's subscriptions and remotes may receive.

use std::time::Duration;

use folio_ledger::Position;
use folio_sync::Mutex;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Clock;

use crate::util::time::{millis, unix_millis};

/// The stored form of "no TTL".
const NEVER: u64 = u64::MAX;

/// The maximum read position and the message TTL of a topic. Both can change while it is open.
pub(crate) struct DeliveryLimits {
    /// No entry after this position is delivered.
    pub(crate) max_position: Mutex<Position>,
    ttl_ms: AtomicU64,
}

/// Decides which entries have expired at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    pub(crate) ttl_ms: u64,
    /// Entries published before this time have expired. In milliseconds since the Unix epoch.
    pub(crate) cutoff_ms: u64,
}

// Relaxed throughout: the TTL publishes no other data.
impl DeliveryLimits {
    pub(crate) fn new() -> Self {
        Self { max_position: Mutex::new(Position::LATEST), ttl_ms: AtomicU64::new(NEVER) }
    }

    pub(crate) fn set_ttl(&self, ttl: Option<Duration>) {
        self.ttl_ms.store(ttl.map_or(NEVER, millis), Ordering::Relaxed);
    }

    pub(crate) fn has_ttl(&self) -> bool {
        self.ttl_ms.load(Ordering::Relaxed) != NEVER
    }

    /// Returns the current expiry rule, or `None` if the topic has no TTL.
    #[inline]
    pub(crate) fn expiry(&self, clock: &dyn Clock) -> Option<Expiry> {
        let ttl_ms = self.ttl_ms.load(Ordering::Relaxed);
        (ttl_ms != NEVER).then(|| Expiry { ttl_ms, cutoff_ms: unix_millis(clock).saturating_sub(ttl_ms) })
    }
}
