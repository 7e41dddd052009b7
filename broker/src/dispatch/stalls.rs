//! Derives why a subscription is not advancing, on the caller's thread.
//!
//! The dispatcher maintains [counters](super::state::DispatchCounters) anyway, and writes [`StallNotes`] only when it
//! fails or is throttled. Just the entries that wait for keys need its private state, so it lists those on
//! [`DIAGNOSE`](super::DIAGNOSE). The values are not read atomically, but those of a stalled dispatcher do not change.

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
    /// Until when a dispatch rate is reported, the rate, and whether it is the topic's.
    pub(super) throttled: Option<(Instant, DispatchRate, bool)>,
    /// When the current takeover delay began.
    pub(super) failover_since: Option<Instant>,
    pub(super) keys: WaitingKeys,
}

/// The oldest entries that waited for their keys at the last diagnosis. Cleared when the consumers change.
#[derive(Clone, Default)]
pub(super) struct WaitingKeys {
    pub(super) causes: Vec<StallCause>,
    /// The idle consumers that entries wait for, sorted.
    pub(super) full_consumers: Vec<ConsumerIndex>,
}

/// A consumer that may receive entries.
struct Observed {
    consumer: Arc<ConsumerState>,
    idle: Duration,
    /// A lower bound on the time since it last acknowledged anything.
    silent: Duration,
    unacked: u64,
}

impl Observed {
    fn is_ready(&self) -> bool {
        !self.consumer.is_blocked() && self.consumer.has_permits() && self.consumer.is_writable()
    }

    fn name(&self) -> String {
        self.consumer.options.name.clone()
    }
}

/// Returns the consumer with the most unacknowledged messages, and the number of the others.
fn worst<'a>(consumers: impl Iterator<Item = &'a Observed> + Clone) -> Option<(&'a Observed, usize)> {
    Some((consumers.clone().min_by_key(|observed| Reverse(observed.unacked))?, consumers.count() - 1))
}

/// Adds why each of the `awaited` consumers is not ready.
fn add_unready(awaited: &[&Observed], options: &SubscriptionOptions, causes: &mut Vec<StallCause>) {
    let select = |is_selected: fn(&ConsumerState) -> bool| {
        worst(awaited.iter().copied().filter(move |observed| is_selected(&observed.consumer)))
    };
    if let Some((&Observed { unacked, ref consumer, .. }, others)) = select(ConsumerState::is_blocked) {
        let (consumer, limit) = (consumer.options.name.clone(), options.max_unacked_per_consumer);
        causes.push(StallCause::ConsumerUnackedLimit { consumer, unacked, limit, others });
    }
    // A client that does not read cannot replenish its permits.
    if let Some((found, others)) = select(|consumer| !consumer.is_writable()) {
        causes.push(StallCause::ConsumerNotWritable { consumer: found.name(), idle: found.idle, others });
    }
    if let Some((found, others)) = select(|consumer| consumer.is_writable() && !consumer.has_permits()) {
        let (consumer, unacked, idle) = (found.name(), found.unacked, found.idle);
        causes.push(StallCause::NoPermits { consumer, unacked, idle, others });
    }
}

impl DispatchState {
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
        Some(self.counters.pauses.get()).filter(|flags| *flags != 0 && self.cursor.unread() > 0).unwrap_or(0)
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
        let (requested, consumers) = {
            let membership = self.membership.lock();
            (membership.options, membership.consumers.clone())
        };
        if consumers.is_empty() {
            return vec![StallCause::NoConsumer];
        }
        let mut options = requested;
        self.delivery_limits.policies().apply(&requested, &mut options);
        let notes = self.stall_notes.get().map(|notes| notes.lock().clone()).unwrap_or_default();
        let now = self.clock.now();
        if let Some(since) = notes.failover_since {
            let cause = StallCause::FailoverDelay { delay: options.takeover_delay };
            return (now.since(since) >= STALL_AFTER).then_some(cause).into_iter().collect();
        }
        let observe = |consumer: Arc<ConsumerState>| {
            let idle = consumer.idle_time(now);
            let silent = idle.max(consumer.holding_time(now));
            let unacked = match (consumer.is_shared, silent >= STALL_AFTER) {
                (true, _) => consumer.unacked.get(),
                (false, true) => self.cursor.read_unacked(),
                (false, false) => 0,
            };
            Observed { consumer, idle, silent, unacked }
        };
        let active: Vec<_> =
            consumers.into_iter().filter(|consumer| consumer.is_active()).map(observe).collect();
        // The unacknowledged counts are outdated until the dispatcher has applied the buffered acks.
        let is_idle = active.iter().all(|observed| observed.idle >= STALL_AFTER) && !self.has_buffered_acks();
        let (has_unread, has_queued) = (self.cursor.unread() > 0, self.counters.held.get() > 0);

        let mut causes = Vec::new();
        if has_unread || has_queued {
            self.add_read_stalls(&notes, now, &mut causes);
        }
        let is_key_shared = matches!(options.kind, SubscriptionType::KeyShared(_));
        let awaits_any = has_unread && !active.iter().any(Observed::is_ready) || has_queued && !is_key_shared;
        let has_keys = |observed: &Observed| {
            let index = observed.consumer.index();
            has_queued && index.is_some_and(|index| notes.keys.full_consumers.binary_search(&index).is_ok())
        };
        let awaited = active.iter().filter(|observed| observed.idle >= STALL_AFTER && !observed.is_ready());
        let awaited: Vec<_> =
            awaited.filter(|observed| is_idle && awaits_any || has_keys(observed)).collect();
        add_unready(&awaited, &options, &mut causes);
        if has_queued {
            self.add_key_stalls(notes.keys.causes, &awaited, &mut causes);
        }
        if is_idle {
            self.add_limit_stalls(&options, &mut causes);
            // The entries of a recent read may not be delivered yet.
            if causes.is_empty() && !has_unread && !has_queued && self.time_since_read(now) >= STALL_AFTER {
                causes.extend(self.unacknowledged(&active, &options, STALL_AFTER));
            }
        }
        if causes.is_empty() {
            causes.extend(self.unacknowledged(&active, &options, STRAGGLER_AFTER));
        }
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
        if let Some((_, rate, is_topic_wide)) = notes.throttled.filter(|(until, ..)| now < *until)
            && let Some(rates) = self.delivery_limits.reads().rates
        {
            // A dispatcher without a ready consumer has not noticed a change of the rate.
            let current = if is_topic_wide { rates.limits.topic } else { rates.limits.subscription };
            causes.extend((rate == current).then_some(StallCause::DispatchRate { rate, is_topic_wide }));
        }
    }

    /// Records that a read or replay begins.
    pub(super) fn note_read(&self, now: Instant) {
        self.counters.read_at.set(now.as_nanos());
    }

    fn time_since_read(&self, now: Instant) -> Duration {
        now.since(Instant::from_nanos(self.counters.read_at.get()))
    }

    /// Adds those of the `noted` causes that have not ended since the dispatcher listed them.
    fn add_key_stalls(&self, noted: Vec<StallCause>, awaited: &[&Observed], causes: &mut Vec<StallCause>) {
        let count = causes.len();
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
        if causes.len() > count && self.pauses() & QUEUE_FULL != 0 {
            causes.push(StallCause::KeyQueueFull { entries: self.counters.held.get() });
        }
    }

    fn add_limit_stalls(&self, options: &SubscriptionOptions, causes: &mut Vec<StallCause>) {
        let (pauses, unacked) = (self.pauses(), self.counters.unacked.get());
        if pauses & SUBSCRIPTION_UNACKED != 0 {
            causes.push(StallCause::SubscriptionUnackedLimit { unacked, limit: options.max_unacked });
        }
        if let Some(limiter) = self.unacked_limiter.as_ref().filter(|_| pauses & BROKER_UNACKED != 0) {
            causes.push(StallCause::BrokerUnackedLimit { unacked, limit: limiter.max() });
        }
    }

    /// Returns a consumer that has held messages for `min_time`, unless a transaction may have acknowledged them.
    fn unacknowledged(
        &self,
        active: &[Observed],
        options: &SubscriptionOptions,
        min_time: Duration,
    ) -> Option<StallCause> {
        // A reader need not acknowledge.
        let is_reader = !options.is_durable && !options.kind.is_shared();
        if is_reader || !self.holders().is_empty() {
            return None;
        }
        let (found, others) =
            worst(active.iter().filter(|observed| observed.unacked > 0 && observed.silent >= min_time))?;
        let (consumer, first) = (found.name(), self.cursor.first_unacked());
        Some(StallCause::Unacknowledged {
            consumer,
            unacked: found.unacked,
            first,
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
        let (entries, next_due_ms) = (self.counters.delayed.get(), self.counters.next_due_ms.get());
        if entries > 0 && next_due_ms > 0 {
            let pauses_reading = self.pauses() & DELAYED_FULL != 0;
            causes.push(StallCause::Delayed { entries, next_due_ms, pauses_reading });
        }
    }
}
