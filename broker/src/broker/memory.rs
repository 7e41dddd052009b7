//! Keeps a broker within its memory budget, by resizing the cache, forgetting producer names and unloading idle topics.

use folio_ledger::CacheOptions;
use folio_sync::{Arc, Mutex};

use super::Broker;
use super::maintenance::IdleTopic;
use crate::memory::{BALANCE_DELAY, Charge, Memory, MemoryReservation, MemoryUsage, Purpose};
use crate::topic::TopicState;
use crate::util::StdArc;

/// A broker's budget, and the sizes that the cache had before the budget reduced them.
pub(super) struct Budget {
    pub(super) bytes: u64,
    pub(super) configured_cache: Mutex<CacheOptions>,
}

/// Returns the highest cap on each of `sizes` with which their sum is at most `total`.
fn fair_share(mut sizes: Vec<u64>, mut total: u64) -> u64 {
    sizes.sort_unstable();
    for (index, size) in sizes.iter().enumerate() {
        let share = total / (sizes.len() - index) as u64;
        if *size > share {
            return share;
        }
        total -= size;
    }
    u64::MAX
}

impl Broker {
    /// Returns where the broker's memory is, or `None` if it has no [budget](crate::BrokerBuilder::memory_budget).
    pub fn memory_usage(&self) -> Option<MemoryUsage> {
        let context = &self.0.context;
        let memory = context.memory.as_ref()?;
        let cache = context.factory.parts().cache.snapshot();
        Some(MemoryUsage {
            budget: memory.budget(),
            cache: cache.charged_weight,
            reads: cache.reads.in_use,
            publishing: context.publish_buffers.reserved(),
            queued: memory.charged(Purpose::Queued),
            prefetched: memory.charged(Purpose::Prefetched),
            sending: memory.charged(Purpose::Sending),
            indexes: memory.charged(Purpose::Indexes),
            topics: memory.charged(Purpose::Topics) + memory.charged(Purpose::Names),
            reserved: memory.charged(Purpose::Reserved),
            admission_limit: memory.standing_limit(),
        })
    }

    /// Counts `bytes` of the application's memory, such as that of a connection, against the broker's budget.
    ///
    /// Returns `None` if the [budget](crate::BrokerBuilder::memory_budget) has no room. The broker then unloads idle
    /// topics, so a later call may succeed. Concurrent calls can together exceed the room. Without a budget, this
    /// always succeeds.
    ///
    /// ```
    /// let broker = folio_broker::Broker::builder().memory_budget(256 << 20).in_memory()?;
    /// let reservation = broker.reserve_memory(100 << 20);
    /// assert!(reservation.is_some() && broker.reserve_memory(100 << 20).is_none());
    /// # Ok::<(), folio_broker::Error>(())
    /// ```
    pub fn reserve_memory(&self, bytes: u64) -> Option<MemoryReservation> {
        let Some(memory) = &self.0.context.memory else { return Some(MemoryReservation(None)) };
        Memory::admits(memory, bytes)
            .then(|| MemoryReservation(Some(Charge::new(memory, Purpose::Reserved, bytes))))
    }

    /// Returns the counters that the queues of all dispatchers and clients share.
    pub(crate) fn queue_memory(&self) -> &Arc<Memory> {
        &self.0.context.dispatch.queue_memory
    }

    /// Applies the budget to the cache, and again whenever the standing memory has grown.
    #[cfg(not(any(loom, shuttle)))]
    pub(super) fn start_balancing(&self) {
        let Some(memory) = &self.0.context.memory else { return };
        let inner = StdArc::downgrade(&self.0);
        memory.set_balance(move || {
            if let Some(inner) = inner.upgrade() {
                Self(inner).balance_memory();
            }
        });
        self.balance_memory();
    }

    /// Gives the cache what the standing memory leaves, and unloads idle topics if that is too much.
    pub(super) fn balance_memory(&self) {
        let Some(memory) = &self.0.context.memory else { return };
        let is_forgetting = self.forget_excess_names(memory);
        self.resize_cache(memory);

        let has_excess = memory.excess() > 0;
        let has_unloaded = has_excess && self.unload_oldest_idle(memory);
        memory.record_pass((has_excess || is_forgetting) && !has_unloaded);
        if is_forgetting || (has_excess && !self.0.registry.lock().idle_since.is_empty()) {
            // Another pass drops the names that this one has removed, and unloads the topics that it has only marked.
            Memory::request_balance(memory);
        }
    }

    /// Makes the topics with the most producer names forget some, if the names exceed their limit.
    ///
    /// Returns `true` if removed names are still in memory, because the snapshot without them is not persisted yet.
    fn forget_excess_names(&self, memory: &Memory) -> bool {
        let limit = memory.names_limit();
        if memory.charged(Purpose::Names) <= limit {
            return false;
        }

        let topics = self.0.registry.lock().open();
        let sizes = topics.iter().filter_map(|topic| Some(topic.0.publisher.dedup()?.tracked_bytes()));
        let sizes: Vec<_> = sizes.collect();
        // Going below the limit leaves room for the next names, so that not each of them causes snapshots.
        let is_over_limit = sizes.iter().sum::<u64>() > limit;
        let max_bytes = if is_over_limit { fair_share(sizes, limit / 8 * 7) } else { u64::MAX };

        let mut is_forgetting = false;
        for topic in &topics {
            let Some(dedup) = topic.0.publisher.dedup() else { continue };
            if dedup.shrink(max_bytes, topic.name()) {
                TopicState::snapshot_sequences(&topic.0);
            }
            is_forgetting |= dedup.has_removed_names();
        }
        is_forgetting
    }

    pub(super) fn resize_cache(&self, memory: &Memory) {
        let Some(budget) = self.0.housekeeping.as_ref().and_then(|housekeeping| housekeeping.budget.as_ref())
        else {
            return;
        };
        let configured = *budget.configured_cache.lock();
        let limits = memory.elastic_limits();
        let cache = &self.0.context.factory.parts().cache;

        let current = cache.options();
        let mut options = current;
        options.budget = configured.budget.min(limits.cache);
        options.reads.budget = match configured.reads.budget {
            0 => limits.reads,
            bytes => bytes.min(limits.reads),
        };
        if options != current {
            let _closed_by_shutdown = cache.set_options(options);
        }
    }

    /// Unloads as many idle topics as the excess needs, longest idle first. Returns `false` if it unloads none.
    ///
    /// A topic is unloaded only if an earlier pass has found it idle too, so that one in brief use stays open.
    fn unload_oldest_idle(&self, memory: &Arc<Memory>) -> bool {
        // Memory is no reason to delete a topic.
        let may_unload = self.0.housekeeping.as_ref().is_some_and(|housekeeping| {
            housekeeping.unload_idle_after.is_some() && !housekeeping.delete_on_unload
        });
        if !may_unload {
            return false;
        }

        let mut idle = self.mark_idle_topics();
        // The registry has the other reference. A topic with more is not unloaded.
        idle.retain(|idle| StdArc::strong_count(&idle.topic.0) <= 2);

        let now = self.clock().now();
        idle.retain(|idle| idle.since.is_some_and(|since| now.since(since) >= BALANCE_DELAY));
        idle.sort_by_key(|idle| (idle.has_unretained_messages, idle.since));

        // Going below the threshold leaves room for the next topics, so that not each of them causes a pass.
        let mut bytes = memory.excess() + memory.standing_limit() / 8;
        for IdleTopic { topic, since, .. } in &idle {
            bytes = bytes.saturating_sub(topic.0.estimated_bytes());
            self.unload_idle(topic, *since);
            if bytes == 0 {
                break;
            }
        }
        !idle.is_empty()
    }
}
