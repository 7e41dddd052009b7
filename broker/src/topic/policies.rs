//! Applies and stores the policies of an open topic.

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{Done, HELD_PROPERTY, LedgerError, ManagedLedger, Promise, detach};
use folio_sync::{Arc, Job};

use super::{SharedOptions, Topic, TopicState, compaction};
use crate::backlog::DEDUP_CURSOR;
use crate::error::TopicError;
use crate::options::{BacklogQuotaPolicy, DELIVERY_PROPERTY, POLICIES_PROPERTY, TopicOptions, TopicPolicies};
use crate::publish::{EvictionGuard, PendingPublish, Publisher, QuotaEnforcer};
use crate::subscription::Subscription;
use crate::util::StdArc;

/// Whose policies have changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyChange {
    Own,
    /// The change is applied to many topics in turn, so it must not wait for a read of each.
    Inherited,
}

/// Returns the policies that are stored with `ledger`.
pub(super) fn stored(ledger: &ManagedLedger<PendingPublish>) -> TopicPolicies {
    let properties = ledger.properties();
    let mut policies = TopicPolicies::stored(ledger.name(), &properties);

    // An inherited value could delete the sequence IDs, or drop messages. The cursor shows what was in effect.
    if TopicPolicies::has_damaged_deduplication(&properties) {
        policies.deduplication = Some(ledger.cursors().iter().any(|cursor| cursor.name == DEDUP_CURSOR));
    }
    policies
}

impl Topic {
    /// Returns the stored [policies](crate::Broker::set_policies) that override the broker's options.
    pub fn policies(&self) -> TopicPolicies {
        stored(&self.0.ledger)
    }

    /// Persists `policies`, without applying them.
    pub(crate) fn store_policies(&self, policies: &TopicPolicies, done: Done<(), LedgerError>) {
        let (topic, policies) = (self.name().to_owned(), *policies);
        let on_stored = Done::new(move |stored: Result<(), _>| {
            done.complete(stored.inspect(|()| tracing::info!(topic, ?policies, "policies changed")));
        });
        let ledger = self.0.ledger.clone();
        let store_others = move |stored: Result<(), LedgerError>| match stored {
            Ok(()) => {
                ledger.set_property_then(
                    POLICIES_PROPERTY,
                    &policies.encode(&ledger.properties()),
                    on_stored,
                );
            }
            Err(error) => on_stored.complete(Err(error)),
        };
        match policies.encode_delivery(&self.0.ledger.properties()) {
            Some(text) => self.0.ledger.set_property_then(DELIVERY_PROPERTY, &text, Done::new(store_others)),
            None => store_others(Ok(())),
        }
    }

    /// Applies the stored policies on top of `defaults`. Calls must not overlap.
    ///
    /// `done` completes once deduplication and compaction are enabled and, unless the change is inherited, a new age
    /// quota has been checked. It fails if deduplication cannot be enabled.
    pub(crate) fn apply_policies(
        &self,
        defaults: &SharedOptions,
        change: PolicyChange,
        done: Done<(), TopicError>,
    ) {
        let policies = self.policies();
        let options = defaults.with_policies(&policies);
        // First, so that a shorter retention trims nothing that compaction needs.
        let (promise, stored) = Promise::<(), TopicError>::new();
        let threshold = compaction::threshold(&policies.or(defaults.policies), options.contents);
        self.0.set_compaction_threshold(threshold, || promise.complete(Ok(())));
        let (age_promise, age_checked) = Promise::<(), TopicError>::new();
        let done = Done::new(move |result| {
            detach(async move { done.complete(stored.await.and(age_checked.await).and(result)) });
        });
        self.0.ledger.set_retention(options.ledger.retention_time, options.ledger.retention_bytes);
        let tracked_chunks = self.0.publisher.quota.get().is_some();
        TopicState::apply_limits(&self.0, &options);
        let has_new_age_quota = TopicState::set_age_quota(&self.0, &policies.or(defaults.policies));
        if self.0.publisher.set_delivery_policies(&policies.or(defaults.policies)) {
            let open = self.0.subscriptions.lock().all_open();
            open.iter().for_each(Subscription::apply_policies);
        }
        TopicState::expire_and_evict(&self.0, None);

        let publisher = Arc::clone(&self.0.publisher);
        let enforce = move || {
            Publisher::enforce_quota(&publisher);
            if !tracked_chunks && publisher.quota.get().is_some() {
                // The topic's first quota may have closed a producer in the middle of a chunked message.
                detach(async move {
                    Publisher::recover_unfinished(Arc::clone(&publisher)).await;
                    Publisher::enforce_quota(&publisher);
                });
            }
            age_promise.complete(Ok(()));
        };
        if has_new_age_quota {
            TopicState::schedule_age_checks(&self.0);
            match change {
                PolicyChange::Own => TopicState::check_backlog_age(&self.0, enforce),
                PolicyChange::Inherited => {
                    TopicState::check_backlog_age(&self.0, || ());
                    enforce();
                }
            }
        } else {
            enforce();
        }

        Publisher::set_dedup(&self.0.publisher, options.deduplication, self.0.context.memory.clone(), done);
    }
}

impl TopicState {
    /// Makes the TTL, publish rate and backlog quota of `options` take effect.
    pub(super) fn apply_limits(this: &StdArc<Self>, options: &TopicOptions) {
        // A repair lost policies of this topic, so no limit may discard its messages until they are released.
        let awaits_release = this.ledger.properties().contains_key(HELD_PROPERTY);
        if awaits_release {
            let topic = this.ledger.name();
            tracing::warn!(topic, "a repair lost policies; retaining everything until `folio release`");
        }
        let quota = options
            .backlog_quota
            .filter(|quota| !awaits_release || quota.then != BacklogQuotaPolicy::DropOldest);
        this.publisher.delivery_limits.set_ttl(options.message_ttl.filter(|_| !awaits_release));
        this.publisher.limiters.set_topic_rate(
            options.publish_rate,
            &this.context.clock,
            &this.context.timers,
        );
        if quota.is_some() || this.publisher.quota.get().is_some() {
            Self::quota_enforcer(this).set(quota);
        }
    }

    /// Sets the age quota of `policies`, without checking it. Returns `false` if it is unchanged.
    pub(super) fn set_age_quota(this: &StdArc<Self>, policies: &TopicPolicies) -> bool {
        let awaits_release = || this.ledger.properties().contains_key(HELD_PROPERTY);
        let quota = policies
            .age_quota(this.publisher.options.contents)
            .filter(|quota| quota.then != BacklogQuotaPolicy::DropOldest || !awaits_release());
        if quota.is_none() && this.publisher.quota.get().is_none() {
            return false;
        }
        Self::quota_enforcer(this).set_age_quota(quota)
    }

    /// Returns the enforcer of the backlog quotas, and creates it if necessary.
    fn quota_enforcer(this: &StdArc<Self>) -> &QuotaEnforcer {
        this.publisher.quota.get_or_init(|| {
            let (topic, executor) = (StdArc::downgrade(this), Arc::clone(&this.executor));
            // The request comes from the ledger's worker, which should not run the scans.
            let evict = move |guard: EvictionGuard| {
                let topic = topic.clone();
                let _submitted = executor.submit(Job::new(move || {
                    if let Some(topic) = topic.upgrade() {
                        Self::expire_and_evict(&topic, Some(guard));
                    }
                }));
            };
            Box::new(QuotaEnforcer::new(Arc::clone(&this.context.timers), Box::new(evict)))
        })
    }
}
