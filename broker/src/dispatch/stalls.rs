//! Derives why a subscription is not advancing, on the caller's thread.
//!
//! Most causes follow from [counters](super::state::DispatchCounters) that the dispatcher maintains anyway.
//! The dispatcher writes [`StallNotes`] only when it fails or is throttled. Finding the entries that wait for
//! keys needs its private state, so it lists these entries on [`DIAGNOSE`](super::DIAGNOSE).
//!
//! The values are not read atomically. That is enough, because they do not change during a stall.

use std::cmp::Reverse;
use std::time::Duration;

use folio_ledger::ReadError;
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex, MutexGuard};

use super::shared::ConsumerIndex;
use super::{ConsumerState, DispatchState};
use crate::options::{DispatchRate, SubscriptionOptions, SubscriptionType};
use crate::stall::{STALL_AFTER, StallCause};

/// The flags in [`DispatchCounters::pauses`](super::state::DispatchCounters::pauses).
pub(super) const SUBSCRIPTION_UNACKED: u64 = 1;
pub(super) const BROKER_UNACKED: u64 = 1 << 1;
pub(super) const QUEUE_FULL: u64 = 1 << 2;
pub(super) const DELAYED_FULL: u64 = 1 << 3;

/// How long a consumer must acknowledge nothing to be reported while entries are still being delivered.
const STRAGGLER_AFTER: Duration = Duration::from_secs(10);

/// What a dispatcher records about its rare waits.
#[derive(Clone, Default)]
pub(super) struct StallNotes {
    pub(super) read_error: Option<ReadError>,
    pub(super) throttled: Option<Throttled>,
    /// When the current takeover delay began.
    pub(super) failover_since: Option<Instant>,
    pub(super) keys: WaitingKeys,
}

/// The dispatch rate that the dispatcher last waited for.
#[derive(Clone, Copy)]
pub(super) struct Throttled {
    /// Until when the rate is reported as a cause.
    pub(super) until: Instant,
    pub(super) rate: DispatchRate,
    /// Whether the rate is the topic's, rather than the subscription's.
    pub(super) is_topic_wide: bool,
}

/// The oldest entries that waited for their keys at the last diagnosis. Cleared when the consumers change.
#[derive(Clone, Default)]
pub(super) struct WaitingKeys {
    pub(super) causes: Vec<StallCause>,
    /// The idle consumers that entries wait for, sorted.
    pub(super) full_consumers: Vec<ConsumerIndex>,
}

/// An active consumer, as observed at one moment.
struct ObservedConsumer {
    consumer: Arc<ConsumerState>,
    /// A lower bound on the time since the consumer last received or acknowledged anything.
    idle: Duration,
    /// A lower bound on the time since the consumer last acknowledged anything.
    silent: Duration,
    unacked: u64,
}

impl ObservedConsumer {
    fn is_ready(&self) -> bool {
        !self.consumer.is_blocked() && self.consumer.has_permits() && self.consumer.is_writable()
    }

    fn name(&self) -> String {
        self.consumer.options.name.clone()
    }
}

/// Returns the consumer with the most unacknowledged messages, and the number of the others.
fn worst<'a>(
    consumers: impl Iterator<Item = &'a ObservedConsumer> + Clone,
) -> Option<(&'a ObservedConsumer, usize)> {
    let worst = consumers.clone().min_by_key(|observed| Reverse(observed.unacked))?;
    Some((worst, consumers.count() - 1))
}

/// Adds the reasons why the `awaited` consumers are not ready, with the worst consumer for each reason.
fn add_unready(awaited: &[&ObservedConsumer], options: &SubscriptionOptions, causes: &mut Vec<StallCause>) {
    let select = |is_selected: fn(&ConsumerState) -> bool| {
        worst(awaited.iter().copied().filter(move |observed| is_selected(&observed.consumer)))
    };

    if let Some((found, others)) = select(ConsumerState::is_blocked) {
        causes.push(StallCause::ConsumerUnackedLimit {
            consumer: found.name(),
            unacked: found.unacked,
            limit: options.max_unacked_per_consumer,
            others,
        });
    }

    if let Some((found, others)) = select(|consumer| !consumer.is_writable()) {
        causes.push(StallCause::ConsumerNotWritable { consumer: found.name(), idle: found.idle, others });
    }

    // A client that does not read cannot replenish its permits, so it is reported only as not writable.
    if let Some((found, others)) = select(|consumer| consumer.is_writable() && !consumer.has_permits()) {
        causes.push(StallCause::NoPermits {
            consumer: found.name(),
            unacked: found.unacked,
            idle: found.idle,
            others,
        });
    }
}

impl DispatchState {
    /// Locks the notes, and allocates them on first use.
    pub(super) fn stall_notes(&self) -> MutexGuard<'_, StallNotes> {
        self.stall_notes.get_or_init(Box::<Mutex<_>>::default).lock()
    }

    /// Calls `clear` with the notes, unless nothing was ever noted.
    pub(super) fn clear_stall_notes(&self, clear: impl FnOnce(&mut StallNotes)) {
        if let Some(notes) = self.stall_notes.get() {
            clear(&mut notes.lock());
        }
    }

    /// Returns `true` if entries are queued for the consumers of a `Key_Shared` subscription.
    pub(crate) fn has_waiting_keys(&self) -> bool {
        self.counters.held.get() > 0
            && matches!(self.membership.lock().options.kind, SubscriptionType::KeyShared(_))
    }

    /// Returns the flags of the limits that keep unread entries from being read.
    fn pauses(&self) -> u64 {
        let flags = self.counters.pauses.get();
        if flags != 0 && self.cursor.unread() > 0 { flags } else { 0 }
    }

    /// Returns `true` if the subscription's or the broker's limit on unacknowledged messages pauses reading.
    pub(crate) fn is_blocked(&self) -> bool {
        self.pauses() & (SUBSCRIPTION_UNACKED | BROKER_UNACKED) != 0
    }

    /// Returns the causes that keep the backlog from being delivered and acknowledged, each kind at most once.
    pub(crate) fn stalls(&self) -> Vec<StallCause> {
        if self.cursor.backlog() == 0 {
            return Vec::new();
        }

        let membership = self.membership.lock();
        let requested = membership.options;
        let consumers = membership.consumers.clone();
        drop(membership);
        if consumers.is_empty() {
            return vec![StallCause::NoConsumer];
        }

        let mut options = requested;
        self.delivery_limits.policies().apply(&requested, &mut options);
        let notes = self.stall_notes.get().map_or_default(|notes| notes.lock().clone());
        let now = self.clock.now();

        // Nothing is delivered during a takeover delay, so no other cause applies.
        if let Some(since) = notes.failover_since {
            if now.since(since) < STALL_AFTER {
                return Vec::new();
            }
            return vec![StallCause::FailoverDelay { delay: options.takeover_delay }];
        }

        let active: Vec<_> = consumers
            .into_iter()
            .filter(|consumer| consumer.is_active())
            .map(|consumer| self.observe(consumer, now))
            .collect();
        self.delivery_stalls(&active, &options, notes, now)
    }

    fn observe(&self, consumer: Arc<ConsumerState>, now: Instant) -> ObservedConsumer {
        let idle = consumer.idle_time(now);
        let silent = idle.max(consumer.holding_time(now));

        // For a single active consumer, the cursor must count the entries. No cause reports the count before
        // `STALL_AFTER`, so a healthy consumer skips that work.
        let unacked = if consumer.is_shared {
            consumer.unacked.get()
        } else if silent >= STALL_AFTER {
            self.cursor.read_unacked()
        } else {
            0
        };

        ObservedConsumer { consumer, idle, silent, unacked }
    }

    /// Returns the causes of a subscription that has a backlog and consumers.
    fn delivery_stalls(
        &self,
        active: &[ObservedConsumer],
        options: &SubscriptionOptions,
        notes: StallNotes,
        now: Instant,
    ) -> Vec<StallCause> {
        // The unacknowledged counts are outdated until the dispatcher has applied the buffered acks.
        let is_idle = active.iter().all(|observed| observed.idle >= STALL_AFTER) && !self.has_buffered_acks();
        let has_unread = self.cursor.unread() > 0;
        let has_queued = self.counters.held.get() > 0;

        let mut causes = Vec::new();
        if has_unread || has_queued {
            self.add_read_stalls(&notes, now, &mut causes);
        }

        // An unready consumer is a cause only if entries wait for it: either no consumer is making progress,
        // or the entries have keys that no other consumer may receive.
        let is_key_shared = matches!(options.kind, SubscriptionType::KeyShared(_));
        let awaits_any =
            (has_unread && !active.iter().any(ObservedConsumer::is_ready)) || (has_queued && !is_key_shared);
        let has_keys = |observed: &ObservedConsumer| {
            let index = observed.consumer.index();
            has_queued && index.is_some_and(|index| notes.keys.full_consumers.binary_search(&index).is_ok())
        };
        let awaited: Vec<_> = active
            .iter()
            .filter(|observed| observed.idle >= STALL_AFTER && !observed.is_ready())
            .filter(|observed| (is_idle && awaits_any) || has_keys(observed))
            .collect();

        add_unready(&awaited, options, &mut causes);
        if has_queued {
            self.add_key_stalls(notes.keys.causes, &awaited, &mut causes);
        }

        if is_idle {
            self.add_limit_stalls(options, &mut causes);

            // The entries of a recent read may not be delivered yet.
            if causes.is_empty() && !has_unread && !has_queued && self.time_since_read(now) >= STALL_AFTER {
                causes.extend(self.unacknowledged(active, options, STALL_AFTER));
            }
        }
        if causes.is_empty() {
            causes.extend(self.unacknowledged(active, options, STRAGGLER_AFTER));
        }

        // Added last, so that these causes do not hide a consumer that fails to acknowledge.
        if is_idle {
            self.add_deferred(&mut causes);
        }
        causes
    }

    /// Adds what keeps entries from being read, whatever the consumers do.
    fn add_read_stalls(&self, notes: &StallNotes, now: Instant, causes: &mut Vec<StallCause>) {
        let is_reading = self.counters.reading.get() + self.counters.replaying.get() > 0;
        let elapsed = self.time_since_read(now);
        if let Some(error) = notes.read_error.clone() {
            causes.push(StallCause::ReadFailed { error });
        } else if is_reading && elapsed >= STALL_AFTER {
            causes.push(StallCause::SlowRead { elapsed });
        }

        causes.extend(self.delivery_limits.transaction_stall(self.cursor.position()));

        if let Some(Throttled { until, rate, is_topic_wide }) = notes.throttled
            && now < until
            && let Some(rates) = self.delivery_limits.reads().rates
        {
            // A dispatcher without a ready consumer has not noticed a change of the rate.
            let current = if is_topic_wide { rates.limits.topic } else { rates.limits.subscription };
            if rate == current {
                causes.push(StallCause::DispatchRate { rate, is_topic_wide });
            }
        }
    }

    /// Records that a read or replay begins.
    pub(super) fn note_read(&self, now: Instant) {
        self.counters.read_at.set(now.as_nanos());
    }

    fn time_since_read(&self, now: Instant) -> Duration {
        now.since(Instant::from_nanos(self.counters.read_at.get()))
    }

    /// Adds the `noted` causes that still apply. Some may have ended since the dispatcher listed them.
    fn add_key_stalls(
        &self,
        noted: Vec<StallCause>,
        awaited: &[&ObservedConsumer],
        causes: &mut Vec<StallCause>,
    ) {
        let count_before = causes.len();
        causes.extend(noted.into_iter().filter(|cause| match cause {
            StallCause::KeyDraining { position, held, .. } => {
                !self.cursor.is_deleted(*position) && !self.cursor.is_deleted(*held)
            }
            StallCause::KeyWithoutConsumer { position, .. } => !self.cursor.is_deleted(*position),
            StallCause::KeyConsumerFull { position, consumer, .. } => {
                awaited.iter().any(|observed| observed.consumer.options.name == *consumer)
                    && !self.cursor.is_deleted(*position)
            }
            _ => false,
        }));

        // A full queue is reported only together with a key that is stuck in it.
        if causes.len() > count_before && self.pauses() & QUEUE_FULL != 0 {
            causes.push(StallCause::KeyQueueFull { entries: self.counters.held.get() });
        }
    }

    /// Adds the subscription's and the broker's limit on unacknowledged messages, if they pause reading.
    fn add_limit_stalls(&self, options: &SubscriptionOptions, causes: &mut Vec<StallCause>) {
        let pauses = self.pauses();
        let unacked = self.counters.unacked.get();

        if pauses & SUBSCRIPTION_UNACKED != 0 {
            causes.push(StallCause::SubscriptionUnackedLimit { unacked, limit: options.max_unacked });
        }
        if pauses & BROKER_UNACKED != 0
            && let Some(limiter) = &self.unacked_limiter
        {
            causes.push(StallCause::BrokerUnackedLimit { unacked, limit: limiter.max() });
        }
    }

    /// Returns the cause for a consumer that has messages, and has acknowledged nothing for `min_time`.
    fn unacknowledged(
        &self,
        active: &[ObservedConsumer],
        options: &SubscriptionOptions,
        min_time: Duration,
    ) -> Option<StallCause> {
        // A reader need not acknowledge, and an open transaction may already have acknowledged the messages.
        let is_reader = !options.is_durable && !options.kind.is_shared();
        if is_reader || !self.holders().is_empty() {
            return None;
        }

        let (found, others) =
            worst(active.iter().filter(|observed| observed.unacked > 0 && observed.silent >= min_time))?;
        Some(StallCause::Unacknowledged {
            consumer: found.name(),
            unacked: found.unacked,
            first: self.cursor.first_unacked(),
            idle: found.silent,
            others,
        })
    }

    /// Adds the entries that wait for a commit or for their delivery time.
    fn add_deferred(&self, causes: &mut Vec<StallCause>) {
        let holders = self.holders();
        if let Some(&id) = holders.keys().next() {
            causes.push(StallCause::PendingAcks { id, others: holders.len() - 1 });
        }

        let entries = self.counters.delayed.get();
        let next_due_ms = self.counters.next_due_ms.get();
        if entries > 0 && next_due_ms > 0 {
            let pauses_reading = self.pauses() & DELAYED_FULL != 0;
            causes.push(StallCause::Delayed { entries, next_due_ms, pauses_reading });
        }
    }
}
