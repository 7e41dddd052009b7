//! Derives why a topic holds or refuses its producers.

use std::time::Duration;

use folio_ledger::AppendError;
use folio_sync::Arc;
use folio_sync::time::Instant;
use folio_sync::unwind::contained;

use super::limits::RateLimiter;
use super::registry::State;
use super::{AccessMode, ProducerState, Publisher};
use crate::backlog::subscription_cursors;
use crate::error::CloseReason;
use crate::options::BacklogQuotaPolicy;
use crate::stall::{STALL_AFTER, StallCause, throttled_until};

/// How long a failed append is reported if no other follows. Clients retry at least this often.
const FAILURE_PERIOD: Duration = Duration::from_secs(60);

/// What a topic records about the waits and failures of its producers.
#[derive(Default)]
pub(super) struct StallNotes {
    /// Until when the topic's rate, and the broker's, is reported.
    throttled_until: [Option<Instant>; 2],
    /// When the publish buffer last paused a producer.
    buffer_full_at: Option<Instant>,
    /// The last error that closed the producers, its time, and the number of entries appended before it.
    failure: Option<(AppendError, Instant, u64)>,
    /// When publishes were first seen in flight with this number of completed appends.
    pending_since: Option<(Instant, u64)>,
}

impl Publisher {
    fn note(&self, change: impl FnOnce(&mut StallNotes)) {
        change(self.registry.lock().stall_notes.get_or_insert_default());
    }

    pub(super) fn note_throttled(&self, limiter: &Arc<RateLimiter>, wait: Duration) {
        let is_broker_wide =
            self.limiters.broker_rate.as_ref().is_some_and(|other| Arc::ptr_eq(other, limiter));
        let until = throttled_until(self.clock.now(), wait);
        self.note(|notes| notes.throttled_until[usize::from(is_broker_wide)] = Some(until));
    }

    pub(super) fn note_buffer_full(&self) {
        let now = self.clock.now();
        self.note(|notes| notes.buffer_full_at = Some(now));
    }

    pub(super) fn note_failed_append(&self, error: &AppendError) {
        let failure = (error.clone(), self.clock.now(), self.ledger.statistics().appended_entries);
        self.note(|notes| notes.failure = Some(failure));
    }

    /// Returns the causes that hold or refuse producers, each kind at most once.
    pub(crate) fn stalls(&self) -> Vec<StallCause> {
        let (now, appended) = (self.clock.now(), self.ledger.statistics().appended_entries);
        let mut registry = self.registry.lock();
        if registry.state == State::Closed(CloseReason::Terminated) {
            return vec![StallCause::Terminated];
        }
        let (mut causes, is_recovering) = (Vec::new(), registry.state == State::Recovering);
        let pending: u64 = registry.producers().map(|producer| producer.pending()).sum();
        if pending > 0 || registry.stall_notes.is_some() {
            let notes = registry.stall_notes.get_or_insert_default();
            notes.failure.take_if(|(_, at, before)| {
                !is_recovering && (*before != appended || now.since(*at) > FAILURE_PERIOD)
            });
            causes.extend(notes.failure.clone().map(|(error, ..)| StallCause::WriteFailed { error }));
            let completed = appended + self.counters.not_stored.get();
            let earlier = notes.pending_since.filter(|(_, before)| *before == completed);
            notes.pending_since = (pending > 0).then_some(earlier.unwrap_or((now, completed)));
            let elapsed = notes.pending_since.map_or(Duration::ZERO, |(since, _)| now.since(since));
            causes.extend((elapsed >= STALL_AFTER).then_some(StallCause::SlowWrite { pending, elapsed }));
        }
        let live: Vec<_> = registry.live.values().map(Arc::clone).collect();
        let waiting =
            registry.waiting.iter().filter(|request| request.options.access == AccessMode::WaitForExclusive);
        let mut waiting: Vec<_> =
            waiting.map(|request| (request.options.name.clone(), Arc::clone(&request.listener))).collect();
        let throttled_until = registry.stall_notes.as_ref().map(|notes| notes.throttled_until);
        drop(registry);

        causes.extend(self.quota_stall());
        let Some(holder) = live.first() else { return causes };
        waiting.retain(|(_, listener)| {
            let mut is_abandoned = false;
            contained(|| is_abandoned = listener.is_abandoned());
            !is_abandoned
        });
        if let Some((producer, _)) = waiting.first() {
            let (producer, holder, others) = (producer.clone(), holder.name.clone(), waiting.len() - 1);
            causes.push(StallCause::WaitingForExclusive { producer, holder, others });
        }
        causes.extend(throttled_until.and_then(|until| self.rate_stall(until, now)));
        causes.extend(self.buffer_stall(&live, now));
        causes
    }

    fn quota_stall(&self) -> Option<StallCause> {
        let quota = self.exceeded_quota().filter(|quota| quota.then != BacklogQuotaPolicy::DropOldest)?;
        let oldest = subscription_cursors(&self.ledger).min_by_key(|cursor| cursor.mark_deleted)?;
        let bytes = self.ledger.bytes_from(oldest.mark_deleted);
        (bytes > quota.bytes).then_some(StallCause::BacklogQuota { quota, subscription: oldest.name, bytes })
    }

    fn rate_stall(&self, throttled_until: [Option<Instant>; 2], now: Instant) -> Option<StallCause> {
        let limiters = [(self.limiters.topic_rate.get(), false), (self.limiters.broker_rate.as_ref(), true)];
        limiters.into_iter().find_map(|(limiter, is_broker_wide)| {
            let until = throttled_until[usize::from(is_broker_wide)]?;
            let rate = limiter.filter(|_| now < until)?.exceeded_rate(now)?;
            Some(StallCause::PublishRate { rate, is_broker_wide })
        })
    }

    fn buffer_stall(&self, live: &[Arc<ProducerState>], now: Instant) -> Option<StallCause> {
        let limiter = self.limiters.buffer.as_ref().filter(|limiter| limiter.has_paused(live))?;
        // The time is read last, because it is set before a producer is paused.
        let paused_at = self.registry.lock().stall_notes.as_ref()?.buffer_full_at?;
        (now.since(paused_at) >= STALL_AFTER)
            .then_some(StallCause::PublishBufferFull { limit: limiter.max_bytes })
    }
}
