//! Changes the limits that all topics of a running broker share.

use std::num::NonZeroUsize;

use folio_ledger::CacheOptions;

use super::Broker;
use crate::options::PublishRate;

impl Broker {
    /// Changes the [publish rate across all topics](crate::BrokerOptions::publish_rate), including the open ones.
    ///
    /// The producers that the previous rate has paused are resumed.
    pub fn set_publish_rate(&self, mut rate: PublishRate) {
        self.0.options.lock().configured.publish_rate = rate;

        // Resuming calls the producers' listeners, so the lock is not held. Another call can overtake this one.
        loop {
            self.0.context.rate_limiter.set_rate(rate);
            let latest = self.0.options.lock().configured.publish_rate;
            if latest == rate {
                return;
            }
            rate = latest;
        }
    }

    /// Changes [`max_publish_bytes`](crate::BrokerOptions::max_publish_bytes) for all topics.
    ///
    /// The messages that are already in flight do not count towards the new limit. A broker that has had 255 different
    /// limits uses the closest of them, and logs a warning.
    pub fn set_max_publish_bytes(&self, max_bytes: u64) {
        let mut options = self.0.options.lock();
        options.configured.max_publish_bytes = Some(max_bytes);
        self.0.context.publish_buffers.set_limit(max_bytes);
    }

    /// Resizes the cache, as far as the [memory budget](crate::BrokerBuilder::memory_budget) allows.
    ///
    /// A size of 0 disables it. Entries above a smaller size are evicted in the background.
    pub fn set_cache_bytes(&self, bytes: u64) {
        let budget = self.0.housekeeping.as_ref().and_then(|housekeeping| housekeeping.budget.as_ref());
        if let (Some(budget), Some(memory)) = (budget, &self.0.context.memory) {
            budget.configured_cache.lock().budget = bytes;
            self.resize_cache(memory);
        } else {
            let cache = &self.0.context.factory.parts().cache;
            let _closed_by_shutdown = cache.set_options(CacheOptions { budget: bytes, ..cache.options() });
        }
    }

    /// Replaces the [`read_batch`](crate::SubscriptionOptions::read_batch) of every subscription, from its next read.
    ///
    /// `None` restores the subscriptions' own values.
    pub fn override_read_batch(&self, entries: Option<NonZeroUsize>) {
        self.0.context.dispatch.override_read_batch(entries);
    }
}
