//! Pauses an Exclusive or Failover dispatcher at a delayed entry, which later entries must not overtake.
//!
//! The dispatcher retains no entry while it waits. It drops the rest of the read, and reads it again afterwards.

use folio_turn::Demand;

use super::delay::{DelayTimer, delivery_time_ms, due_cutoff_ms, has_passed};
use super::reader::Reader;
use super::stalls::DELAYED_FULL;
use super::{DELAY_DUE, POLICIES, SKIPPED};
use crate::util::time::unix_millis;

/// The wait for the next entry's delivery time.
pub(super) struct OrderedWait {
    due_ms: u64,
    timer: DelayTimer,
}

impl Reader {
    /// Starts waiting for the first of `entries` that is not due, if any, and returns its index.
    ///
    /// The caller must deliver only the entries before it, and continue reading there.
    #[cold]
    pub(super) fn wait_for_first_delayed(
        &mut self,
        entries: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> Option<usize> {
        let cutoff_ms = if self.is_delay_enabled { due_cutoff_ms(self) } else { u64::MAX };
        let mut latest_due_ms = None;
        let mut first_delayed = None;
        for (index, entry) in entries.enumerate() {
            let Some(due_ms) = delivery_time_ms(entry.as_ref()) else { continue };
            if due_ms > cutoff_ms {
                first_delayed = Some((index, due_ms));
                break;
            }
            latest_due_ms = latest_due_ms.max(Some(due_ms));
        }

        // Before the delivery, because later entries need this time once the delayed ones are acknowledged.
        if let Some(due_ms) = latest_due_ms {
            self.record_wait(due_ms);
        }

        let (index, due_ms) = first_delayed?;
        self.ordered_wait = Some(Box::new(OrderedWait { due_ms, timer: DelayTimer::default() }));
        // If every entry has its own delivery time, a full read after each wait would mostly be dropped.
        self.limit_next_read(index + 1);

        let counters = &self.state.counters;
        counters.delayed.set(1);
        counters.next_due_ms.set(due_ms);
        counters.pauses.set(DELAYED_FULL);
        Some(index)
    }

    /// Ends the wait if the entry is due or `demand` may have made it obsolete. Otherwise sets its timer.
    pub(super) fn update_ordered_wait(&mut self, demand: Demand) {
        let Some(due_ms) = self.ordered_wait.as_ref().map(|wait| wait.due_ms) else { return };

        // If the entry must still wait, the next read finds that out.
        if demand.contains(SKIPPED) || demand.contains(POLICIES) || has_passed(self, due_ms) {
            self.end_ordered_wait();
        } else if let Some(wait) = &mut self.ordered_wait {
            if demand.contains(DELAY_DUE) {
                wait.timer.on_fired();
            }
            wait.timer.set(&self.state, Some(due_ms));
        }
    }

    /// Lets the dispatcher read again. Does nothing unless it is waiting.
    pub(super) fn end_ordered_wait(&mut self) {
        let Some(mut wait) = self.ordered_wait.take() else { return };
        wait.timer.set(&self.state, None);
        self.record_wait(wait.due_ms);

        let counters = &self.state.counters;
        counters.delayed.set(0);
        counters.next_due_ms.set(0);
        counters.pauses.set(0);
    }

    /// Records that entries have waited until `due_ms`, or until now if that is earlier.
    fn record_wait(&self, due_ms: u64) {
        if self.state.delivery_limits.has_ttl() {
            self.state.raise_ttl_start(due_ms.min(unix_millis(&*self.state.clock)));
        }
    }
}
