//! Chooses the memory budget, and the defaults that follow from it.

use folio_wire::protocol::FRAME_PADDING;

use super::Settings;
use crate::limits::Limits;
use crate::memory::machine;

/// The smallest budget, in MiB. A process needs more than this for its code and threads.
pub(super) const MIN_BUDGET_MEBIBYTES: u64 = 16;
/// The budget on a system that does not report its memory.
const FALLBACK_BUDGET: u64 = 4 << 30;
const MEBIBYTE: u64 = 1 << 20;

/// Returns the budget for a process that may use `available` bytes.
///
/// The remaining quarter is for the allocator's overhead and the kernel's socket buffers, which a container pays for.
fn default_budget(available: Option<u64>) -> u64 {
    let bytes = available.map_or(FALLBACK_BUDGET, |bytes| bytes / 4 * 3);
    (bytes / MEBIBYTE).max(MIN_BUDGET_MEBIBYTES) * MEBIBYTE
}

/// Returns the budget of a server in this process that has no `memoryBudgetMB`, in bytes.
pub fn default_memory_budget() -> u64 {
    default_budget(machine::available_bytes())
}

/// Returns the default of `max_buffered_bytes`. That of a cluster is larger, because its receipts take longer.
fn default_buffer_bytes(budget: u64, limits: &Limits, is_cluster: bool) -> usize {
    let share = usize::try_from(budget / 32 / MEBIBYTE * MEBIBYTE).unwrap_or(usize::MAX);
    let of_one_server = share.min(Limits::default().max_buffered_bytes);
    let bytes = if is_cluster { 2 * of_one_server } else { of_one_server };

    // The limits have not been validated yet.
    let largest_frame = limits.max_message_bytes.saturating_add(FRAME_PADDING);
    bytes.max(largest_frame.div_ceil(1 << 20).saturating_mul(1 << 20))
}

impl Settings {
    /// Chooses a budget if none is set, and fits the settings that were not chosen to it.
    pub(super) fn apply_memory_budget(&mut self, has_buffer_limit: bool, is_cluster: bool) {
        let budget = *self.memory_budget.get_or_insert_with(default_memory_budget);

        // Lowering this with the budget would make stored messages undeliverable.
        self.max_unpacked_bytes = if has_buffer_limit {
            self.limits.max_buffered_bytes
        } else {
            default_buffer_bytes(u64::MAX, &self.limits, is_cluster)
        };

        let default_buffer = default_buffer_bytes(budget, &self.limits, is_cluster);
        if !has_buffer_limit {
            self.limits.max_buffered_bytes = default_buffer;
        } else if self.limits.max_buffered_bytes > default_buffer
            && self.limits.max_buffered_bytes as u64 > budget / 16
        {
            tracing::warn!(
                "`maxMessagePublishBufferSizeInMB` is more than 1/16 of `memoryBudgetMB`, which is {}, so full \
                 buffers can exceed the budget",
                budget / MEBIBYTE
            );
        }

        // Exceeding this limit disconnects clients, whereas the other buffers only make them wait.
        let quarter = self.budget_share(4);
        self.max_stalled_bytes = self.max_unpacked_bytes.min(quarter).max(self.limits.max_buffered_bytes);

        let max_cache_bytes = budget / 8 * 3;
        if self.cache_bytes > max_cache_bytes && self.cache_bytes != Self::default().cache_bytes {
            tracing::warn!(
                "`memoryBudgetMB` limits the cache to {} MiB, which is less than `managedLedgerCacheSizeMB`",
                max_cache_bytes / MEBIBYTE
            );
        }

        // The budget limits the delayed messages of all subscriptions together.
        self.subscription.max_delayed = usize::MAX;
    }

    /// Lowers the memory for the keys of a compaction run to its share of the budget.
    pub(super) fn fit_compaction_to_budget(&mut self) {
        let share = self.budget_share(16) >> 20 << 20;
        self.compaction.max_key_bytes = self.compaction.max_key_bytes.min(share);
    }

    /// Returns the limit on the output that slow clients retain, and on that of idle WebSocket sessions.
    pub fn max_slow_bytes(&self) -> usize {
        self.budget_share(4).max(self.max_stalled_bytes)
    }

    /// Returns the memory budget divided by `divisor`, in bytes.
    pub(crate) fn budget_share(&self, divisor: u64) -> usize {
        usize::try_from(self.memory_budget.unwrap_or(FALLBACK_BUDGET) / divisor).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_budget_is_three_quarters_of_the_available_memory() {
        assert_eq!(default_budget(Some(512 << 20)), 384 << 20);
        assert_eq!(default_budget(Some((512 << 20) + 4096)), 384 << 20);
        assert_eq!(default_budget(Some(1)), 16 << 20);
        assert_eq!(default_budget(None), 4 << 30);
    }

    #[test]
    fn only_a_buffer_limit_that_was_not_chosen_follows_the_budget() {
        let applied = |mebibytes: u64, has_buffer_limit, is_cluster| {
            let mut settings = Settings { memory_budget: Some(mebibytes << 20), ..Settings::default() };
            settings.apply_memory_budget(has_buffer_limit, is_cluster);
            [settings.limits.max_buffered_bytes, settings.max_stalled_bytes, settings.max_unpacked_bytes]
                .map(|bytes| bytes >> 20)
        };
        assert_eq!(applied(8_192, false, false), [64, 64, 64]);
        assert_eq!(applied(8_192, false, true), [128, 128, 128]);
        assert_eq!(applied(256, false, false), [8, 64, 64]);
        assert_eq!(applied(256, false, true), [16, 64, 128]);
        assert_eq!(applied(16, false, false), [6, 6, 64], "the largest frame must fit");
        assert_eq!(applied(256, true, true), [64, 64, 64]);
    }
}
