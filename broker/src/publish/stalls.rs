//! Derives why a topic pauses, blocks or refuses its producers.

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

/// How long a failed append is reported if no other append follows. Clients retry at least this often.
const FAILURE_PERIOD: Duration = Duration::from_secs(60);

/// What a topic records about the waits and failures of its producers.
#[derive(Default)]
pub(super) struct StallNotes {
    throttled_until: ThrottledUntil,
    /// When the publish buffer last paused a producer.
    buffer_full_at: Option<Instant>,
    failure: Option<FailedAppend>,
    last_progress: Option<Progress>,
}

/// Until when each publish rate is reported as a cause.
#[derive(Clone, Copy, Default)]
struct ThrottledUntil {
    topic: Option<Instant>,
    broker: Option<Instant>,
}

/// The last failure that closed the topic's producers.
struct FailedAppend {
    error: AppendError,
    at: Instant,
    /// The number of entries that had been appended. It changes once another append succeeds.
    appended: u64,
}

/// An observation of the topic while publishes were in flight.
#[derive(Clone, Copy)]
struct Progress {
    /// The number of appends that had succeeded or failed.
    completed: u64,
    /// When this number was first observed.
    since: Instant,
}

impl StallNotes {
    /// Returns the last failure, unless the topic has recovered and the failure is old or a later append has
    /// succeeded.
    fn failed_write(&mut self, appended: u64, is_recovering: bool, now: Instant) -> Option<StallCause> {
        let failure = self.failure.as_ref()?;
        let is_outdated = failure.appended != appended || now.since(failure.at) > FAILURE_PERIOD;
        if is_outdated && !is_recovering {
            self.failure = None;
            return None;
        }

        Some(StallCause::WriteFailed { error: failure.error.clone() })
    }

    /// Returns a cause if publishes are `pending`, and the number of `completed` appends has stopped growing.
    ///
    /// Publishes are not timed, so the wait is measured from the first call that observes it.
    fn slow_write(&mut self, pending: u64, completed: u64, now: Instant) -> Option<StallCause> {
        if pending == 0 {
            self.last_progress = None;
            return None;
        }

        let since = match self.last_progress {
            Some(progress) if progress.completed == completed => progress.since,
            _ => now,
        };
        self.last_progress = Some(Progress { completed, since });

        let elapsed = now.since(since);
        if elapsed >= STALL_AFTER { Some(StallCause::SlowWrite { pending, elapsed }) } else { None }
    }
}

impl Publisher {
    /// Changes the notes under the registry's lock, and allocates them on first use.
    fn note(&self, change: impl FnOnce(&mut StallNotes)) {
        change(self.registry.lock().stall_notes.get_or_insert_default());
    }

    /// Records that `limiter` pauses a producer for `wait`.
    pub(super) fn note_throttled(&self, limiter: &Arc<RateLimiter>, wait: Duration) {
        let is_broker_wide = Arc::ptr_eq(&self.limiters.broker_rate, limiter);
        let until = throttled_until(self.clock.now(), wait);

        self.note(|notes| {
            if is_broker_wide {
                notes.throttled_until.broker = Some(until);
            } else {
                notes.throttled_until.topic = Some(until);
            }
        });
    }

    pub(super) fn note_buffer_full(&self) {
        let now = self.clock.now();
        self.note(|notes| notes.buffer_full_at = Some(now));
    }

    pub(super) fn note_failed_append(&self, error: &AppendError) {
        let failure = FailedAppend {
            error: error.clone(),
            at: self.clock.now(),
            appended: self.ledger.statistics().appended_entries,
        };
        self.note(|notes| notes.failure = Some(failure));
    }

    /// Returns the causes that pause, block or refuse producers, each kind at most once.
    pub(crate) fn stalls(&self) -> Vec<StallCause> {
        let now = self.clock.now();
        let appended = self.ledger.statistics().appended_entries;

        let mut registry = self.registry.lock();
        if registry.state == State::Closed(CloseReason::Terminated) {
            return vec![StallCause::Terminated];
        }

        let mut causes = Vec::new();
        let is_recovering = registry.state == State::Recovering;
        let pending: u64 = registry.producers().map(|producer| producer.pending()).sum();

        // Inspecting an idle topic must not allocate its notes.
        if pending > 0 || registry.stall_notes.is_some() {
            let notes = registry.stall_notes.get_or_insert_default();
            let completed = appended + self.counters.not_stored.get();
            causes.extend(notes.failed_write(appended, is_recovering, now));
            causes.extend(notes.slow_write(pending, completed, now));
        }

        // The listeners are user code, so they are cloned here and called after the lock is released.
        let live: Vec<_> = registry.live.values().map(Arc::clone).collect();
        let mut waiting: Vec<_> = registry
            .waiting
            .iter()
            .filter(|request| request.options.access == AccessMode::WaitForExclusive)
            .map(|request| (request.options.name.clone(), Arc::clone(&request.listener)))
            .collect();
        let throttled_until = registry.stall_notes.as_ref().map(|notes| notes.throttled_until);
        drop(registry);

        // The quota also keeps producers from connecting. The remaining causes need a connected producer.
        causes.extend(self.quota_stall());
        if let Some((quota, subscription)) = self.exceeded_age_quota() {
            causes.push(StallCause::BacklogAgeQuota { quota, subscription });
        }
        let Some(holder) = live.first() else { return causes };

        waiting.retain(|(_, listener)| {
            let mut is_abandoned = false;
            contained(|| is_abandoned = listener.is_abandoned());
            !is_abandoned
        });
        if let Some((producer, _)) = waiting.first() {
            causes.push(StallCause::WaitingForExclusive {
                producer: producer.clone(),
                holder: holder.name.clone(),
                others: waiting.len() - 1,
            });
        }

        if let Some(until) = throttled_until {
            causes.extend(self.rate_stall(until, now));
        }
        causes.extend(self.buffer_stall(&live, now));
        causes
    }

    fn quota_stall(&self) -> Option<StallCause> {
        let quota = self.exceeded_quota().filter(|quota| quota.then != BacklogQuotaPolicy::DropOldest)?;
        let oldest = subscription_cursors(&self.ledger).min_by_key(|cursor| cursor.mark_deleted)?;
        let bytes = self.ledger.bytes_from(oldest.mark_deleted);
        if bytes <= quota.bytes {
            return None;
        }

        Some(StallCause::BacklogQuota { quota, subscription: oldest.name, bytes })
    }

    /// Returns the rate that has recently paused a producer. The topic's rate takes precedence.
    fn rate_stall(&self, until: ThrottledUntil, now: Instant) -> Option<StallCause> {
        let exceeded = |limiter: Option<&Arc<RateLimiter>>, until: Option<Instant>| {
            if now < until? { limiter?.exceeded_rate(now) } else { None }
        };

        if let Some(rate) = exceeded(self.limiters.topic_rate.get(), until.topic) {
            return Some(StallCause::PublishRate { rate, is_broker_wide: false });
        }

        let rate = exceeded(Some(&self.limiters.broker_rate), until.broker)?;
        Some(StallCause::PublishRate { rate, is_broker_wide: true })
    }

    fn buffer_stall(&self, live: &[Arc<ProducerState>], now: Instant) -> Option<StallCause> {
        let limiter = self.limiters.buffers.all().find(|limiter| limiter.has_paused(live))?;

        // The time is read last, because it is set before a producer is paused.
        let paused_at = self.registry.lock().stall_notes.as_ref()?.buffer_full_at?;
        if now.since(paused_at) < STALL_AFTER {
            return None;
        }

        Some(StallCause::PublishBufferFull { limit: limiter.max_bytes })
    }
}
