//! The bounds on the entries that a topic's subscriptions and remotes may receive.

use std::time::Duration;

use folio_ledger::Position;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Mutex};

use crate::options::DispatchRates;
use crate::util::time::{millis, unix_millis};

/// The stored form of "no TTL".
const NEVER: u64 = u64::MAX;

/// The maximum read position, dispatch rates and message TTL of a topic. All can change while it is open.
pub(crate) struct DeliveryLimits {
    /// Allocated when a limit is first set, because most topics have none.
    reads: Mutex<Option<Box<ReadLimits>>>,
    ttl_ms: AtomicU64,
}

/// The limits that a dispatcher checks before each read.
#[derive(Clone)]
pub(crate) struct ReadLimits {
    /// No entry after this position is delivered.
    pub(crate) max_position: Position,
    /// Replaced whenever the rates change. `None` if they are unlimited.
    pub(crate) rates: Option<Arc<SharedRates>>,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self { max_position: Position::LATEST, rates: None }
    }
}

/// The dispatch rates of a topic, and how much of the topic's own its subscriptions have used.
pub(crate) struct SharedRates {
    pub(crate) limits: DispatchRates,
    /// The time at which all messages so far would have been delivered at exactly the topic's rate.
    pub(crate) due: Mutex<Instant>,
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
        Self { reads: Mutex::new(None), ttl_ms: AtomicU64::new(NEVER) }
    }

    #[inline]
    pub(crate) fn reads(&self) -> ReadLimits {
        self.reads.lock().as_deref().cloned().unwrap_or_default()
    }

    pub(crate) fn set_max_position(&self, position: Position) {
        self.reads.lock().get_or_insert_default().max_position = position;
    }

    /// Sets the dispatch rates. If they have changed, forgets what was charged so far and returns `true`.
    pub(crate) fn set_rates(&self, limits: DispatchRates) -> bool {
        let limits = (!limits.topic.is_unlimited() || !limits.subscription.is_unlimited()).then_some(limits);
        let mut reads = self.reads.lock();
        let has_changed = limits != reads.as_ref().and_then(|reads| Some(reads.rates.as_ref()?.limits));
        if has_changed {
            reads.get_or_insert_default().rates =
                limits.map(|limits| Arc::new(SharedRates { limits, due: Mutex::new(Instant::ORIGIN) }));
        }
        has_changed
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
