//! Applies and stores the policies of an open topic.

use folio_ledger::Done;
use folio_sync::{Arc, Job};

use super::{Topic, TopicState};
use crate::error::TopicError;
use crate::options::{POLICIES_PROPERTY, TopicOptions, TopicPolicies};
use crate::publish::{EvictionGuard, Publisher, QuotaEnforcer};
use crate::util::StdArc;

impl Topic {
    /// Returns the stored [policies](crate::Broker::set_policies) that override the broker's options.
    pub fn policies(&self) -> TopicPolicies {
        TopicPolicies::stored(self.name(), &self.0.ledger.properties())
    }

    /// Persists `policies` and applies them on top of `defaults`, except for deduplication.
    ///
    /// Completes `done` with `true` if the topic must be reopened to enable or disable deduplication.
    pub(crate) fn set_policies(
        &self,
        policies: &TopicPolicies,
        defaults: Arc<TopicOptions>,
        done: Done<bool, TopicError>,
    ) {
        let topic = self.clone();
        let on_stored = Done::new(move |stored: Result<(), _>| {
            if let Err(error) = stored {
                return done.complete(Err(TopicError::Ledger(error)));
            }
            // Read the policies back, so that the last of several concurrent changes takes effect.
            let options = topic.policies().apply_to(&defaults);
            tracing::info!(topic = topic.name(), policies = ?topic.policies(), "policies changed");
            topic.0.ledger.set_retention(options.ledger.retention_time, options.ledger.retention_bytes);
            TopicState::apply_limits(&topic.0, &options);
            TopicState::expire_and_evict(&topic.0, None);
            Publisher::enforce_quota(&topic.0.publisher);
            done.complete(Ok(options.deduplication.is_some() != topic.0.publisher.dedup.is_some()));
        });
        self.0.ledger.set_property(POLICIES_PROPERTY, &policies.encode(), on_stored);
    }
}

impl TopicState {
    /// Makes the TTL, publish rate and backlog quota of `options` take effect.
    pub(super) fn apply_limits(this: &StdArc<Self>, options: &TopicOptions) {
        this.delivery_limits.set_ttl(options.message_ttl);
        this.publisher.limiters.set_topic_rate(
            options.publish_rate,
            &this.context.clock,
            &this.context.timers,
        );
        if options.backlog_quota.is_none() && this.publisher.quota.get().is_none() {
            return;
        }
        let enforcer = this.publisher.quota.get_or_init(|| {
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
        });
        enforcer.set(options.backlog_quota);
    }
}
