//! Opens the stored topics whose messages have passed their TTL or retention time, so that those are deleted.
//!
//! Space is freed one ledger at a time, so a topic is due when the close time of one of its ledgers, plus the
//! TTL or the retention time, has passed since the previous sweep. The topic then stays open until it is
//! unloaded as idle.
//!
//! Brokers that share their stores each sweep all topics, and the ownership check lets one of them open each.
//! The others keep a due topic in mind until it has been dealt with, because they may become its owner.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_ledger::{LedgerOpenError, StoredLedger, ask, detach};
use folio_sync::time::Instant;

use super::Broker;
use super::catalog::is_topic;
use crate::error::TopicError;
use crate::options::{TopicOptions, TopicPolicies};
use crate::topic::TopicState;
use crate::util::time::{millis, unix_millis};

/// The minimum time between two sweeps, each of which reads the metadata of all topics.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5 * 60);

#[derive(Default)]
pub(super) struct Sweep {
    is_running: bool,
    started_at: Option<Instant>,
    /// The wall-clock time up to which deadlines have been handled, in milliseconds since the Unix epoch.
    swept_until_ms: u64,
    /// The topics that were due, but were open or could not be opened.
    postponed: BTreeSet<String>,
}

impl Sweep {
    /// Makes the next sweep consider all past deadlines, which new options may have moved.
    pub(super) fn restart(&mut self) {
        self.swept_until_ms = 0;
    }
}

/// Returns `true` if the topic has a deadline after `from_ms` and not after `until_ms`.
fn is_due(stored: &StoredLedger, defaults: &TopicOptions, (from_ms, until_ms): (u64, u64)) -> bool {
    let options = TopicPolicies::stored(&stored.name, &stored.properties).apply_to(defaults);
    let is_retained = |time: &Duration| !time.is_zero() && options.ledger.retention_bytes != Some(0);
    let mut periods =
        [options.message_ttl, options.ledger.retention_time.filter(is_retained)].into_iter().flatten();
    periods.any(|period| {
        let mut deadlines =
            stored.closed_at_ms.iter().map(|closed_at| closed_at.saturating_add(millis(period)));
        // After a crash, the age of the last ledger's messages is unknown until the topic is opened.
        stored.has_open_ledger && from_ms == 0
            || deadlines.any(|deadline| from_ms < deadline && deadline <= until_ms)
    })
}

impl Broker {
    /// Starts a sweep in the background if the broker does housekeeping and the last one is old enough.
    pub(super) fn sweep_if_due(&self) {
        let Some(housekeeping) = &self.0.housekeeping else { return };
        let (now, now_ms) = (self.clock().now(), unix_millis(self.clock()));
        let mut sweep = housekeeping.sweep.lock();
        if sweep.is_running
            || sweep.started_at.is_some_and(|started_at| now.since(started_at) < SWEEP_INTERVAL)
        {
            return;
        }
        (sweep.is_running, sweep.started_at) = (true, Some(now));
        let from_ms = std::mem::replace(&mut sweep.swept_until_ms, now_ms);
        let (broker, postponed) = (self.clone(), std::mem::take(&mut sweep.postponed));
        drop(sweep);
        detach(async move {
            let result = broker.sweep((from_ms, now_ms), &postponed).await;
            let Some(housekeeping) = &broker.0.housekeeping else { return };
            if let (Err(error), false) = (&result, broker.0.registry.lock().is_draining) {
                tracing::warn!(%error, "failed to list the topics for expiry");
            }
            let mut sweep = housekeeping.sweep.lock();
            sweep.is_running = false;
            match result {
                Ok(postponed) => sweep.postponed = postponed,
                Err(_) => sweep.restart(),
            }
        });
    }

    /// Opens and maintains the due topics, one at a time. Returns those that must be considered again.
    async fn sweep(
        &self,
        period_ms: (u64, u64),
        postponed: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, LedgerOpenError> {
        let mut remaining = BTreeSet::new();
        for stored in self.0.context.factory.list().await?.into_iter().filter(|stored| is_topic(&stored.name))
        {
            let defaults = self.topic_defaults(&stored.name).topic;
            let is_overdue = is_due(&stored, &defaults, (1, period_ms.1));
            let is_wanted = if self.ownership_check().is_some() {
                // Another broker can crash at any time, and so leave a ledger open.
                is_due(
                    &stored,
                    &defaults,
                    (if stored.has_open_ledger { 0 } else { period_ms.0 }, period_ms.1),
                ) || is_overdue && postponed.contains(&stored.name)
            } else {
                is_due(&stored, &defaults, period_ms) || postponed.contains(&stored.name)
            };
            if !is_wanted {
                continue;
            }
            if self.0.registry.lock().contains(&stored.name) {
                // The topic may be unloaded before its maintenance has caught up.
                remaining.extend(is_overdue.then_some(stored.name));
                continue;
            }
            match ask(|done| self.get_topic(&stored.name, false, done)).await {
                Ok(topic) => TopicState::run_maintenance(&topic.0),
                Err(TopicError::Shut) => break,
                Err(_) => drop(remaining.insert(stored.name)),
            }
        }
        Ok(remaining)
    }
}
