//! The broker that holds the non-persistent topics in memory, and the limits on that memory.

use std::sync::Arc;
use std::time::Duration;

use folio_broker::ledger::Position;
use folio_broker::ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_broker::{BacklogQuotaPolicy, Broker, BrokerOptions, CacheOptions, Topic};

use super::settings::delay_policy;
use super::{Topics, broker_options, inherit};
use crate::config::Settings;
use crate::limits;
use crate::policy::Policies;
use crate::refusal::Refusal;

/// The backlog at which a subscription loses its oldest messages.
const BACKLOG_BYTES: u64 = 8 << 20;
/// The age at which a topic's ledger is closed, and so is freed once no subscription needs it.
const LEDGER_AGE: Duration = Duration::from_secs(2);

fn backlog_quota(settings: &Settings) -> u64 {
    BACKLOG_BYTES.max(2 * limits::max_frame_bytes(&settings.limits) as u64)
}

/// Returns the size of all messages at which publishes fail.
fn max_stored_bytes(settings: &Settings) -> u64 {
    (settings.budget_share(4) as u64).max(4 * backlog_quota(settings))
}

/// Creates the store of the non-persistent messages.
pub(super) fn new_store(settings: &Settings) -> Arc<MemoryStorage> {
    let max_bytes = usize::try_from(max_stored_bytes(settings)).unwrap_or(usize::MAX);
    let max_entry_bytes = limits::max_entry_bytes(&settings.limits);
    Arc::new(MemoryStorage::with_max_bytes(max_bytes).allowing_entry_bytes(max_entry_bytes))
}

impl Topics {
    /// Fails if the non-persistent topics may have no room for another message.
    ///
    /// A failed append closes its producer, and the protocol has no field for the reason. The client learns it from
    /// this refusal when it reconnects, and resends its messages once there is room.
    pub(crate) fn check_non_persistent_room(&self) -> Result<(), Refusal> {
        let max_bytes = max_stored_bytes(&self.settings);
        let needed = self.non_persistent_store.used_bytes() + limits::max_entry_bytes(&self.settings.limits);
        if needed as u64 <= max_bytes {
            return Ok(());
        }
        Err(Refusal::temporary(format!(
            "non-persistent messages have filled their {} MiB of the server's memory budget; \
             wait for their consumers, or raise `memoryBudgetMB`",
            max_bytes >> 20
        )))
    }

    pub(super) fn start_non_persistent(&self) -> Result<Broker, folio_broker::Error> {
        let settings = &self.settings;
        let mut options = broker_options(BrokerOptions::default(), &settings.limits);
        options.topic.ledger.max_bytes_per_ledger = 1 << 20;
        options.topic.ledger.min_roll_age = Duration::ZERO;
        options.topic.ledger.max_roll_age = LEDGER_AGE;
        let policies = delay_policy(settings)
            .retention(Duration::ZERO, 0)
            .backlog_quota(backlog_quota(settings), BacklogQuotaPolicy::DropOldest);

        let mut cache = CacheOptions::default();
        cache.budget = cache.budget.min(settings.budget_share(32) as u64);

        // With a budget, the broker counts its memory. The server charges that to the persistent broker's budget.
        self.member
            .restrict(&self.catalog, Broker::builder())
            .threads(1)
            .memory_budget(settings.budget_share(1) as u64)
            .cache(cache)
            .delete_on_unload(true)
            .split_hash_ranges(!settings.uses_consistent_hashing)
            .hash_failover_partitions(settings.hashes_failover_partitions)
            .options(options)
            .default_policies(policies)
            .inherited_policies(inherit(&self.policies, Policies::of_non_persistent))
            .with_stores(Arc::clone(&self.non_persistent_store), MemoryMetadata::new())
    }
}

/// Measures the non-persistent topics once a second, and drops their older messages while they take too much memory.
#[derive(Default)]
pub(crate) struct Monitor {
    /// The topics with a backlog and their ends at the previous pass, if the store was more than half full then.
    ends: Vec<(Topic, Position)>,
}

impl Monitor {
    /// Returns the memory of the non-persistent topics, in bytes.
    pub(crate) fn pass(&mut self, topics: &Topics) -> u64 {
        let Some(broker) = topics.non_persistent_broker() else { return 0 };
        let stored_bytes = topics.non_persistent_store.used_bytes() as u64;

        // Delivery is at most once, so slow consumers lose messages before all producers are refused.
        let earlier_ends = std::mem::take(&mut self.ends);
        if stored_bytes > max_stored_bytes(&topics.settings) / 2 {
            for (topic, end) in earlier_ends {
                drop_messages_before(&topic, end);
            }
            broker.visit_open_topics(|topic| {
                if topic.backlog() > 0 {
                    self.ends.push((topic.clone(), topic.ledger().last_confirmed().next()));
                }
            });
        }

        // Cached and queued entries share their payloads with the store.
        stored_bytes + broker.memory_usage().map_or(0, |usage| usage.topics + usage.indexes)
    }
}

fn drop_messages_before(topic: &Topic, end: Position) {
    for subscription in topic.subscriptions() {
        topic.existing_subscription(&subscription.name).on_complete(move |opened| {
            // After a failure, the next pass tries again.
            let _dropped = opened.map(|subscription| subscription.expire_before(end));
        });
    }
}
