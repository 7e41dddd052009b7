//! Checks the quota on the age of a topic's backlogs, and applies its policy.

use std::time::Duration;

use folio_ledger::{Done, detach};
use folio_sync::Arc;

use super::TopicState;
use crate::backlog;
use crate::options::BacklogQuotaPolicy;
use crate::publish::{AgeCheck, AgeLimit, Publisher};
use crate::subscription::Subscription;
use crate::util::StdArc;
use crate::util::retry::schedule;

/// How often a quota is checked within the age that it allows.
const CHECKS_PER_AGE: u32 = 10;
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maintenance checks every quota at least this often, so only a shorter interval needs a timer.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl TopicState {
    /// Measures the backlog of a topic that is being opened, so that the quota applies to its first producer.
    pub(super) async fn recover_backlog_age(&self) {
        let limit = self.publisher.age_limit();
        if let Some(limit) = limit.filter(|limit| limit.quota.then != BacklogQuotaPolicy::DropOldest) {
            self.publisher.measure_age(&limit).await;
        }
    }

    /// Checks the current quota periodically, until it is replaced or the topic is closed.
    pub(super) fn schedule_age_checks(this: &StdArc<Self>) {
        let Some(limit) = this.publisher.age_limit() else { return };
        let interval = (limit.quota.age() / CHECKS_PER_AGE).max(MIN_CHECK_INTERVAL);
        if interval >= MAX_CHECK_INTERVAL {
            return;
        }

        let topic = StdArc::downgrade(this);
        schedule(&*this.context.timers, interval, move || {
            if let Some(topic) = topic.upgrade()
                && topic.publisher.has_age_limit(&limit)
                && topic.ledger_close_reason().is_none()
            {
                Self::schedule_age_checks(&topic);
                Self::check_backlog_age(&topic, || ());
            }
        });
    }

    /// Applies the age quota, if there is one. Calls `done` once producers are closed, or eviction has started.
    pub(super) fn check_backlog_age(this: &StdArc<Self>, done: impl FnOnce() + Send + 'static) {
        let Some(check) = this.publisher.age_limit().as_ref().and_then(AgeLimit::begin_check) else {
            return done();
        };
        if check.0.quota.then == BacklogQuotaPolicy::DropOldest {
            Self::evict_by_age(this, check);
            return done();
        }

        let publisher = Arc::clone(&this.publisher);
        detach(async move {
            publisher.measure_age(&check.0).await;
            drop(check);
            Publisher::enforce_quota(&publisher);
            done();
        });
    }

    /// Drops the entries that are too old from every backlog. `check` is dropped when that is done.
    fn evict_by_age(this: &StdArc<Self>, check: AgeCheck) {
        let cutoff = this.publisher.age_cutoff(&check.0);
        let end = this.publisher.counted_end(&check.0);
        let check = Arc::new(check);

        for cursor in backlog::subscription_cursors(&this.ledger).filter(|cursor| cursor.backlog > 0) {
            let publisher = Arc::clone(&this.publisher);
            let check = Arc::clone(&check);
            let on_opened = Done::new(move |subscription: Result<Subscription, _>| {
                if let Ok(subscription) = subscription {
                    subscription.drop_older(cutoff, end, move || publisher.has_age_limit(&check.0));
                }
            });
            Self::subscription(this, &cursor.name, (None, on_opened));
        }
    }
}
