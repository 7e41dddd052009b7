//! Enforces the backlog quota while producers publish.
//!
//! The backlog is not measured for every message. After each measurement, the *headroom* says how many more
//! bytes can be stored before the quota could be exceeded. The next measurement is taken when it runs out.
//!
//! The entries that open transactions withhold do not count, up to [`MAX_WITHHELD_BYTES`]. No consumer can
//! acknowledge them, so a transaction that is larger than the quota would wait for itself, or evict itself.

use std::time::Duration;

use folio_ledger::Position;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Mutex, step};

use super::registry::{DeferredCallbacks, ProducerRegistry};
use super::unfinished::Unfinished;
use super::{AgeLimit, Publisher};
use crate::backlog::{largest_backlog, log_over_quota};
use crate::error::CloseReason;
use crate::options::{BacklogAgeQuota, BacklogQuota, BacklogQuotaPolicy};
use crate::util::retry::schedule;

/// How often blocked producers check whether the backlog has fallen below the quota.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
/// With `DropOldest`, the backlog may exceed the quota by this fraction of it between evictions. Each
/// eviction reads the oldest ledger, which would be too costly for every write.
const EVICTION_SLACK_DIVISOR: u64 = 8;
/// The size of the withheld entries that the quota exempts. It bounds what a forgotten transaction lets pile up.
const MAX_WITHHELD_BYTES: u64 = 256 << 20;

/// Starts dropping the oldest entries of the subscriptions that exceed the quota.
pub(crate) type Evict = dyn Fn(EvictionGuard) + Send + Sync;

/// The backlog quotas of a topic that has or has had one.
pub(crate) struct QuotaEnforcer {
    state: Mutex<State>,
    /// Held briefly, and never while another lock is taken.
    pub(super) unfinished: Mutex<Unfinished>,
    timers: Arc<dyn Timers>,
    evict: Box<Evict>,
}

#[derive(Default)]
struct State {
    quota: Option<BacklogQuota>,
    age_limit: Option<Arc<AgeLimit>>,
    headroom: u64,
    /// The number of bytes stored since the last measurement began.
    stored: u64,
    /// The backlog that eviction leaves for chunked messages and ended transactions: of this maintenance period,
    /// and of the last one.
    reserved: [u64; 2],
    is_evicting: bool,
    is_recheck_scheduled: bool,
}

impl State {
    /// Returns the backlog above which `quota` takes effect.
    fn limit(&self, quota: BacklogQuota) -> u64 {
        let reserved = self.reserved.into_iter().filter(|_| quota.then == BacklogQuotaPolicy::DropOldest);
        reserved.fold(quota.bytes, u64::max)
    }
}

impl QuotaEnforcer {
    pub(crate) fn new(timers: Arc<dyn Timers>, evict: Box<Evict>) -> Self {
        Self { state: Mutex::default(), unfinished: Mutex::default(), timers, evict }
    }

    pub(crate) fn set(&self, quota: Option<BacklogQuota>) {
        let mut state = self.state.lock();
        (state.quota, state.headroom) = (quota, 0);
    }

    /// Replaces the age quota. Returns `false` if it is unchanged.
    pub(crate) fn set_age_quota(&self, quota: Option<BacklogAgeQuota>) -> bool {
        let mut state = self.state.lock();
        let has_changed = state.age_limit.as_ref().map(|limit| limit.quota) != quota;
        if has_changed {
            state.age_limit = quota.map(|quota| Arc::new(AgeLimit::new(quota)));
        }
        has_changed
    }

    /// Makes eviction leave a backlog of `bytes` until the second maintenance run from now.
    pub(super) fn reserve(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.reserved[0] = state.reserved[0].max(bytes);
    }

    /// Starts a maintenance period, which ends the oldest [reservations](Self::reserve).
    pub(crate) fn start_period(&self) {
        let mut state = self.state.lock();
        (state.reserved, state.headroom) = ([0, state.reserved[0]], 0);
    }

    /// Makes the next write measure the backlog, which may have grown without a write.
    pub(crate) fn invalidate(&self) {
        self.state.lock().headroom = 0;
    }
}

/// The limits of one eviction.
#[derive(Clone, Copy)]
pub(crate) struct EvictionLimits {
    /// The quota, enlarged by the reserved and the exempt bytes.
    pub(crate) quota: BacklogQuota,
    /// The first position that must not be evicted.
    pub(crate) end: Position,
}

/// Marks an eviction as in progress until it is dropped.
pub(crate) struct EvictionGuard(Arc<Publisher>);

impl Drop for EvictionGuard {
    fn drop(&mut self) {
        if let Some(enforcer) = self.0.quota.get() {
            enforcer.state.lock().is_evicting = false;
            // The writes during the eviction may have used up the headroom again.
            Publisher::charge_quota(&self.0, enforcer, 0);
        }
    }
}

impl Publisher {
    /// Returns the current backlog quota.
    pub(crate) fn backlog_quota(&self) -> Option<BacklogQuota> {
        self.quota.get()?.state.lock().quota
    }

    /// Returns the current quota on the age of backlogs.
    pub(crate) fn age_limit(&self) -> Option<Arc<AgeLimit>> {
        self.quota.get()?.state.lock().age_limit.clone()
    }

    /// Returns the position of the first entry that open transactions withhold, if any transaction publishes.
    fn first_withheld(&self) -> Option<Position> {
        let stable = self.delivery_limits.participants()?.stable();
        (stable != Position::LATEST).then(|| stable.next())
    }

    /// Returns the size of the withheld entries that do not count towards the quota.
    fn exempt_bytes(&self) -> u64 {
        self.first_withheld().map_or(0, |first| self.ledger.bytes_from(first).min(MAX_WITHHELD_BYTES))
    }

    /// Returns the part of the largest backlog that counts towards the quota.
    fn counted_backlog(&self) -> u64 {
        // In this order, a concurrent write of a transaction cannot make the result too large.
        let backlog = largest_backlog(&self.ledger);
        backlog.saturating_sub(self.exempt_bytes())
    }

    /// Returns the quota if a subscription exceeds it.
    pub(super) fn exceeded_quota(&self) -> Option<BacklogQuota> {
        self.backlog_quota().filter(|quota| self.counted_backlog() > quota.bytes)
    }

    /// Returns what eviction must enforce now, if the policy is to drop the oldest entries.
    pub(crate) fn eviction_limits(&self) -> Option<EvictionLimits> {
        let enforcer = self.quota.get()?;

        // A transaction that begins during the eviction has all its entries after the present end.
        let log_end = self.ledger.last_confirmed().next();
        let exempt_bytes = self.exempt_bytes();
        let first_exempt = self.first_withheld().filter(|_| exempt_bytes < MAX_WITHHELD_BYTES);

        // Read last, because an ending transaction makes its reservation before it loses its exemption.
        let state = enforcer.state.lock();
        let quota = state.quota.filter(|quota| quota.then == BacklogQuotaPolicy::DropOldest)?;
        Some(EvictionLimits {
            quota: BacklogQuota { bytes: state.limit(quota).saturating_add(exempt_bytes), ..quota },
            end: first_exempt.unwrap_or(log_end),
        })
    }

    /// Gives consumers time to read the withheld entries before eviction applies. Call this before releasing them.
    pub(crate) fn reserve_withheld(&self) {
        if let Some(enforcer) = self.quota.get() {
            // Twice the size, which is an estimate, also leaves room for the next messages.
            enforcer.reserve(2 * self.exempt_bytes());
        }
    }

    /// Returns how the exceeded quotas treat new producers. If one holds and the other refuses, they are refused.
    pub(super) fn blocking_policy(&self) -> Option<BacklogQuotaPolicy> {
        let by_size = self.exceeded_quota().map(|quota| quota.then);
        let by_age = self.exceeded_age_quota().map(|(quota, _)| quota.then);
        [BacklogQuotaPolicy::RefuseProducers, BacklogQuotaPolicy::HoldProducers]
            .into_iter()
            .find(|policy| [by_size, by_age].contains(&Some(*policy)))
    }

    /// Returns `true` if new producers must wait because a subscription exceeds the quota.
    pub(crate) fn is_blocking_producers(&self) -> bool {
        self.blocking_policy() == Some(BacklogQuotaPolicy::HoldProducers)
    }

    /// Returns `true` if new producers must wait or are rejected because a subscription exceeds the quota.
    pub(crate) fn is_blocked_by_quota(&self) -> bool {
        self.blocking_policy().is_some()
    }

    /// Counts newly stored bytes, and applies the quota's policy if a subscription now exceeds it.
    pub(super) fn charge_quota(this: &Arc<Self>, enforcer: &QuotaEnforcer, bytes: u64) {
        let mut state = enforcer.state.lock();
        state.stored = state.stored.saturating_add(bytes);
        let Some(quota) = state.quota.filter(|_| state.stored > state.headroom && !state.is_evicting) else {
            return;
        };
        state.stored = 0;
        let limit = state.limit(quota);
        drop(state);
        let backlog = this.counted_backlog();
        let drops_oldest = quota.then == BacklogQuotaPolicy::DropOldest;
        let slack = if drops_oldest { quota.bytes / EVICTION_SLACK_DIVISOR } else { 0 };
        let must_evict = drops_oldest && backlog > limit;
        let mut state = enforcer.state.lock();
        if state.quota != Some(quota) || state.is_evicting {
            return;
        }
        state.headroom = limit.saturating_sub(backlog).saturating_add(slack);
        state.is_evicting = must_evict;
        drop(state);
        if must_evict {
            (enforcer.evict)(EvictionGuard(Arc::clone(this)));
        } else if backlog > limit && this.registry.lock().live() > 0 {
            this.close_for_quota(quota);
        }
    }

    fn close_for_quota(&self, quota: BacklogQuota) {
        let mut registry = step!("quota.close", self.registry.lock());

        // The backlog may have been consumed, and a producer admitted, since the caller measured it.
        if self.exceeded_quota() != Some(quota) {
            return;
        }

        let deferred = self.close_producers(&mut registry);
        let is_finishing = deferred.closed.is_empty() && registry.live() > 0;
        drop(registry);
        if !is_finishing {
            log_over_quota(&self.ledger, quota);
        }
        deferred.run(self.ledger.name());
    }

    fn close_for_age(&self) {
        // Under the lock, so that no producer is closed that was admitted after the backlog had been consumed.
        let mut registry = self.registry.lock();
        let Some((quota, subscription)) = self.exceeded_age_quota() else { return };
        let deferred = self.close_producers(&mut registry);
        drop(registry);

        let topic = self.ledger.name();
        if !deferred.closed.is_empty() {
            let quota_age = quota.age();
            tracing::warn!(topic, subscription, ?quota_age, policy = ?quota.then, "backlog quota exceeded");
        }
        deferred.run(topic);
    }

    /// Closes all producers, except those that must finish a chunked message.
    fn close_producers(&self, registry: &mut ProducerRegistry) -> DeferredCallbacks {
        let mut deferred = DeferredCallbacks::default();
        registry.close_if(|name| !self.has_unfinished_message(name), CloseReason::Quota, &mut deferred);
        deferred
    }

    /// Closes the producers if a backlog quota requires it, then reconsiders waiting requests.
    pub(crate) fn enforce_quota(this: &Arc<Self>) {
        if let Some(quota) =
            this.exceeded_quota().filter(|quota| quota.then != BacklogQuotaPolicy::DropOldest)
        {
            this.close_for_quota(quota);
        }
        this.close_for_age();
        Self::admit_waiting(this);
    }

    /// Sets the timer that admits blocked producers once the backlog is within the quota.
    pub(super) fn schedule_quota_recheck(this: &Arc<Self>) {
        let Some(enforcer) = this.quota.get() else { return };
        if std::mem::replace(&mut enforcer.state.lock().is_recheck_scheduled, true) {
            return;
        }
        let publisher = Arc::clone(this);
        let recheck = move || {
            if Arc::strong_count(&publisher) == 1 {
                // The topic was dropped. Dropping the publisher too fails the requests.
                return;
            }
            if let Some(enforcer) = publisher.quota.get() {
                enforcer.state.lock().is_recheck_scheduled = false;
            }
            publisher.remove_dead_requests(|_| true);
            Self::admit_waiting(&publisher);
        };
        if schedule(&*enforcer.timers, RECHECK_INTERVAL, recheck).is_none() {
            // Maintenance reconsiders the requests instead.
            enforcer.state.lock().is_recheck_scheduled = false;
        }
    }
}
