//! The bounds on the entries that a topic's subscriptions and remotes may receive.

use std::time::Duration;

use folio_ledger::{Entry, ManagedCursor, Position};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::unwind::drop_all;
use folio_sync::{Arc, Mutex};
use folio_wire::Metadata;

use crate::options::{DeliveryPolicies, DispatchRates, TopicPolicies};
use crate::snapshot::Snapshots;
use crate::stall::StallCause;
use crate::transaction::{CheckedEntries, Participants};
use crate::util::time::{millis, unix_millis};

/// The stored form of "no TTL".
const NEVER: u64 = u64::MAX;
/// A published message counts towards a relative rate for the rest of its window, and for the next one.
const METER_WINDOW: Duration = Duration::from_secs(1);

/// The maximum read position, dispatch policies, message TTL, snapshots and transactions of a topic. All can change.
pub(crate) struct DeliveryLimits {
    /// Allocated when a limit is first set, because most topics have none.
    optional: Mutex<Option<Box<Optional>>>,
    ttl_ms: AtomicU64,
}

#[derive(Default)]
struct Optional {
    reads: ReadLimits,
    policies: DeliveryPolicies,
    meter: PublishMeter,
    snapshots: Option<Arc<Snapshots>>,
    participants: Option<Arc<Participants>>,
}

/// The limits that a dispatcher checks before each read.
#[derive(Clone)]
pub(crate) struct ReadLimits {
    /// No entry after this position is delivered. A transaction can lower it during a read.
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
    pub(crate) usage: Mutex<RateUsage>,
}

/// How much of a dispatch rate has been used.
#[derive(Clone, Copy)]
pub(crate) struct RateUsage {
    /// The time at which all messages so far would have been delivered at exactly the rate.
    pub(crate) due: Instant,
    /// The published messages and bytes that a relative rate has used up.
    pub(crate) credited: [u64; 2],
}

impl RateUsage {
    pub(crate) const NONE: Self = Self { due: Instant::ORIGIN, credited: [0; 2] };
}

/// The numbers of messages and bytes that were published since a topic first had a relative rate.
#[derive(Clone, Copy, Default)]
pub(crate) struct PublishTotals {
    pub(crate) total: [u64; 2],
    /// The part of `total` that is too old to count towards a rate.
    expired: [u64; 2],
}

impl PublishTotals {
    /// Returns the messages and bytes that have not expired, and are not among the first `credited`.
    pub(crate) fn unused(&self, credited: [u64; 2]) -> [u64; 2] {
        [0, 1].map(|index| self.total[index].saturating_sub(credited[index].max(self.expired[index])))
    }
}

#[derive(Default)]
struct PublishMeter {
    totals: PublishTotals,
    /// The number of the current window, and the total at its start.
    window: (u128, [u64; 2]),
}

impl PublishMeter {
    /// Expires the windows before the previous one, and returns the totals.
    fn advance(&mut self, now: Instant) -> &mut PublishTotals {
        let (window, (previous, start)) = (u128::from(now.as_nanos()) / METER_WINDOW.as_nanos(), self.window);
        if window > previous {
            self.totals.expired = if window == previous + 1 { start } else { self.totals.total };
            self.window = (window, self.totals.total);
        }
        &mut self.totals
    }
}

/// Decides which entries have expired at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    pub(crate) ttl_ms: u64,
    /// Entries whose TTL started before this time have expired. In milliseconds since the Unix epoch.
    pub(crate) cutoff_ms: u64,
}

/// Returns the delivery time in `metadata`, or 0 if it has none. An entry's TTL does not start before that time.
pub(crate) fn due_ms(metadata: &Metadata<'_>) -> u64 {
    metadata.deliver_at_ms.and_then(|due_ms| u64::try_from(due_ms).ok()).unwrap_or(0)
}

// Relaxed throughout: the TTL publishes no other data.
impl DeliveryLimits {
    pub(crate) fn new() -> Self {
        Self { optional: Mutex::new(None), ttl_ms: AtomicU64::new(NEVER) }
    }

    #[inline]
    pub(crate) fn reads(&self) -> ReadLimits {
        let optional = self.optional.lock();
        let Some(optional) = optional.as_ref() else { return ReadLimits::default() };
        let mut reads = optional.reads.clone();
        if let Some(participants) = &optional.participants {
            reads.max_position = reads.max_position.min(participants.stable());
        }
        reads
    }

    /// Returns the topic's transactions, or `None` if it has never used any.
    #[inline]
    pub(crate) fn participants(&self) -> Option<Arc<Participants>> {
        self.optional.lock().as_ref()?.participants.clone()
    }

    /// Returns the transaction that has withheld the entry at `next` for long enough to count as a stall.
    pub(crate) fn transaction_stall(&self, next: Position) -> Option<StallCause> {
        let (id, after) = self.participants()?.stalling_writer()?;
        (next > after).then_some(StallCause::OpenTransaction { id, first: next })
    }

    pub(crate) fn set_participants(&self, participants: Arc<Participants>) {
        self.optional.lock().get_or_insert_default().participants = Some(participants);
    }

    /// Removes the uncommitted entries from a read of `cursor`, and returns the positions of the aborted ones.
    ///
    /// The cursor is moved back to the first entry that an open transaction withholds.
    #[inline]
    pub(crate) fn remove_uncommitted(
        &self,
        cursor: &ManagedCursor,
        entries: &mut Vec<Entry>,
    ) -> Vec<Position> {
        let Some(participants) = self.participants() else { return Vec::new() };
        let CheckedEntries { stable_count, aborted } = participants.check(entries);

        if let Some(withheld) = entries.get(stable_count) {
            cursor.seek(withheld.position);
            drop_all(entries.drain(stable_count..));
        }
        if !aborted.is_empty() {
            drop_all(entries.extract_if(.., |entry| aborted.binary_search(&entry.position).is_ok()));
        }
        aborted
    }

    pub(crate) fn set_max_position(&self, position: Position) {
        self.optional.lock().get_or_insert_default().reads.max_position = position;
    }

    /// Returns the topic's snapshots, or `None` if it has not used compaction since it was opened.
    pub(crate) fn snapshots(&self) -> Option<Arc<Snapshots>> {
        self.optional.lock().as_ref()?.snapshots.clone()
    }

    pub(crate) fn set_snapshots(&self, snapshots: Arc<Snapshots>) {
        self.optional.lock().get_or_insert_default().snapshots = Some(snapshots);
    }

    pub(crate) fn policies(&self) -> DeliveryPolicies {
        self.optional.lock().as_ref().map_or_default(|optional| optional.policies)
    }

    /// Sets the policies that dispatchers enforce, and returns `true` if they have changed.
    ///
    /// A change of the rates forgets what was charged so far.
    pub(crate) fn set_policies(&self, policies: &TopicPolicies) -> bool {
        let (limits, policies) = (policies.dispatch_rates(), policies.delivery());
        let limits = (!limits.topic.is_unlimited() || !limits.subscription.is_unlimited()).then_some(limits);
        let mut optional = self.optional.lock();
        if optional.is_none() && limits.is_none() && policies == DeliveryPolicies::default() {
            return false;
        }
        let optional = optional.get_or_insert_default();
        let has_new_rates = limits != optional.reads.rates.as_ref().map(|rates| rates.limits);
        if has_new_rates {
            optional.reads.rates =
                limits.map(|limits| Arc::new(SharedRates { limits, usage: Mutex::new(RateUsage::NONE) }));
        }
        std::mem::replace(&mut optional.policies, policies) != policies || has_new_rates
    }

    #[cold]
    pub(crate) fn record_published(&self, now: Instant, messages: u64, bytes: u64) {
        let mut optional = self.optional.lock();
        let total = &mut optional.get_or_insert_default().meter.advance(now).total;
        *total = [total[0].saturating_add(messages), total[1].saturating_add(bytes)];
    }

    /// Returns what has been [recorded](Self::record_published).
    pub(crate) fn published(&self, now: Instant) -> PublishTotals {
        self.optional.lock().as_mut().map_or_default(|optional| *optional.meter.advance(now))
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
