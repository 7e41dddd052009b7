//! The periodic work of an open topic.

use std::time::Duration;

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::unstable::is_guest_of_server;
use folio_ledger::{Done, Position};
use folio_sync::{Arc, Mutex, arc_dyn};

use super::{SharedOptions, TopicState};
use crate::backlog;
use crate::compact::Compactor;
use crate::memory::{Charge, INCLUDED_LEDGERS, LEDGER_BYTES, Purpose, TOPIC_BYTES};
use crate::options::TopicPolicies;
use crate::publish::{Dedup, EvictionGuard, Publisher};
use crate::subscription::{BytesFrom, Subscription};
use crate::util::StdArc;

impl TopicState {
    /// Returns `true` if the topic needs periodic calls to [`run_maintenance`](Self::run_maintenance).
    pub(crate) fn needs_maintenance(&self) -> bool {
        let limits_backlog = self.publisher.delivery_limits.has_ttl()
            || self.publisher.backlog_quota().is_some()
            || self.publisher.age_limit().is_some();
        self.publisher.dedup().is_some()
            || self.has_sources()
            || limits_backlog
            || self.features.transactions().is_some()
            || self.publisher.has_stale_dedup_cursors()
    }

    /// Expires messages, enforces the backlog quota, and prunes and snapshots the deduplication state.
    ///
    /// Also frees the buffers that a burst of deliveries has left behind, and the cache of an idle topic.
    pub(crate) fn run_maintenance(this: &StdArc<Self>) {
        let now = this.context.clock.now();
        this.delete_stale_dedup_cursors();
        if let Some(enforcer) = this.publisher.quota.get() {
            enforcer.start_period();
        }
        Self::expire_and_evict(this, None);
        if this.publisher.backlog_quota().is_some() {
            Publisher::enforce_quota(&this.publisher);
        }
        Self::check_backlog_age(this, || ());
        Self::maintain_sources(this);
        Self::maintain_transactions(this);
        let subscriptions = this.subscriptions.lock().all_open();
        for subscription in &subscriptions {
            subscription.shrink();
            subscription.0.state.store_redelivery_counts();
            subscription.0.state.log_evicted_if_due();
        }
        this.ledger.release_idle_cache();
        this.charge_ledgers();
        if this.publisher.dedup().is_some_and(|dedup| dedup.maintain(now)) {
            Self::snapshot_sequences(this);
        }
    }

    /// Starts a snapshot of the deduplication state, while messages may be in flight.
    pub(crate) fn snapshot_sequences(this: &StdArc<Self>) {
        let Some(dedup) = this.publisher.dedup() else { return };
        // Before the end is chosen, because a name that is removed later can have entries after the end.
        let awaited = dedup.begin_snapshot();

        // Flush first, so that the deduplication state covers every entry confirmed so far.
        let (topic, snapshot_end) = (StdArc::clone(this), this.ledger.last_confirmed().next());
        this.ledger.flush_then(move || {
            if let Some(dedup) = topic.publisher.dedup() {
                dedup.write_snapshot(snapshot_end, awaited);
            }
        });
    }

    /// Deletes the stored sequence IDs if deduplication is off.
    pub(super) fn delete_stale_dedup_cursors(&self) {
        // The server may have enabled it for the topic's namespace.
        if !is_guest_of_server(&self.context.factory) {
            Publisher::delete_stale_dedup_cursors(&self.publisher);
        }
    }

    /// Applies the message TTL and the `DropOldest` backlog quota to every durable subscription.
    ///
    /// If `eviction` is given, only the quota is applied, and the guard is dropped when that is done.
    pub(crate) fn expire_and_evict(this: &StdArc<Self>, eviction: Option<EvictionGuard>) {
        // Read before the limits, so that a concurrent change makes them count as outdated.
        let quota = this.publisher.backlog_quota();
        let limits = this.publisher.eviction_limits();
        let expiry =
            this.publisher.delivery_limits.expiry(&*this.context.clock).filter(|_| eviction.is_none());
        let eviction = Arc::new(eviction);
        for cursor in backlog::subscription_cursors(&this.ledger) {
            let exceeded_quota =
                limits.filter(|limits| backlog::exceeds(&this.ledger, &cursor, limits.quota));
            if expiry.is_none() && exceeded_quota.is_none() {
                continue;
            }
            let ledger = this.ledger.clone();
            let eviction = Arc::clone(&eviction);
            let bytes_from = move |position| {
                let _in_progress = &eviction;
                ledger.bytes_from(position)
            };
            let publisher = Arc::clone(&this.publisher);
            let is_current = move || publisher.backlog_quota() == quota;

            let on_opened = Done::new(move |subscription: Result<Subscription, _>| {
                let Ok(subscription) = subscription else { return };
                if let Some(limits) = exceeded_quota {
                    subscription.drop_oldest(
                        limits.quota.bytes,
                        limits.end,
                        arc_dyn!(bytes_from => BytesFrom),
                        is_current,
                    );
                }
                if let Some(expiry) = expiry {
                    subscription.expire(expiry);
                }
            });
            Self::subscription(this, &cursor.name, (None, on_opened));
        }
    }

    /// Returns the estimated memory of the topic without its subscriptions.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        TOPIC_BYTES + self.ledger_list_bytes() + self.publisher.dedup().map_or(0, Dedup::tracked_bytes)
    }

    fn ledger_list_bytes(&self) -> u64 {
        LEDGER_BYTES * self.ledger.statistics().ledgers.saturating_sub(INCLUDED_LEDGERS)
    }

    /// Charges the memory of the topic's current ledgers to the budget.
    pub(super) fn charge_ledgers(&self) {
        let Some(memory) = &self.context.memory else { return };

        let bytes = self.ledger_list_bytes();
        if bytes > 0 || self.features.has_slots() {
            let create = || Mutex::new(Charge::new(memory, Purpose::Topics, 0));
            self.features.slots().ledger_charge.get_or_init(create).lock().set(bytes);
        }
    }

    /// Returns `true` if nothing uses the topic.
    pub(crate) fn is_idle(&self) -> bool {
        let has_remotes = self.features.remotes().is_some_and(|remotes| !remotes.statuses().is_empty());
        let withholds_entries = self.publisher.delivery_limits.reads().max_position != Position::LATEST;
        let is_in_use = has_remotes
            || withholds_entries
            || self.publisher.registry.lock().is_in_use()
            || self.has_readers()
            || self.features.transactions().is_some_and(|transactions| !transactions.is_idle())
            || self.features.compactor().is_some_and(|compactor| !Compactor::prepare_unload(compactor));
        !is_in_use
    }

    /// Returns `true` if the topic has messages that nothing retains. A first subscription can still read them until
    /// their ledger is closed, as it is by an unload.
    ///
    /// `defaults` returns the options that the topic currently inherits.
    pub(crate) fn has_unretained_messages(&self, defaults: impl FnOnce() -> SharedOptions) -> bool {
        if self.ledger.statistics().entries == 0
            || backlog::subscription_cursors(&self.ledger).next().is_some()
            || self.features.compactor().is_some_and(|compactor| compactor.snapshots.is_enabled())
        {
            return false;
        }

        let options =
            TopicPolicies::stored(self.ledger.name(), &self.ledger.properties()).apply_to(&defaults().topic);
        options.ledger.retention_time == Some(Duration::ZERO) || options.ledger.retention_bytes == Some(0)
    }
}
