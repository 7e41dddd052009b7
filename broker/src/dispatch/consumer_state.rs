//! The state that a consumer's handle shares with the dispatcher.

use std::time::Duration;

use folio_sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::unwind::{self, contained};
use folio_sync::{Arc, Counter, OnceLock, arc_dyn, step};

use super::ack_gate::AckGate;
use super::batches::{ClientTraits, EntryLimits};
use super::key_filter::KeyFilter;
use super::shared::ConsumerIndex;
use super::{ReaderEnd, TtlStart};
use crate::consumer::{Batch, BatchAcks, Consumer, Filter, WriteStatus};
use crate::options::{ConsumerOptions, SubscriptionType};

/// The value of `progress_at` and `acked_at_ms` after an acknowledgement whose time is not known.
const UNTIMED: u64 = u64::MAX;

/// What a dispatcher knows about a [client consumer](crate::client::Consumer), beyond its callbacks.
pub(crate) struct EmbeddedClient {
    pub(crate) is_reader: bool,
    pub(crate) end: Option<Arc<ReaderEnd>>,
    /// Returns `false` if the application is waiting for a message. Otherwise returns `true`, which the dispatcher
    /// must treat like [`WriteStatus::Later`].
    pub(crate) pause_unless_awaited: Box<dyn Fn() -> bool + Send + Sync>,
}

/// The callbacks, permits and status of a consumer that has joined a subscription.
pub(crate) struct ConsumerState {
    pub(crate) options: ConsumerOptions,
    pub(crate) callbacks: Arc<dyn Consumer>,
    /// Permits that the dispatcher has not yet collected. Negative if the consumer was overdrawn when it
    /// became inactive.
    granted: AtomicI64,
    pub(crate) epoch: AtomicU64,
    /// Number of deliveries that returned [`WriteStatus::Later`]. Each is matched by one completed write.
    deferred_writes: AtomicU64,
    completed_writes: AtomicU64,
    is_closed: AtomicBool,
    /// The status last passed to [`Consumer::active`]: 0 for none yet, 1 for inactive, 2 for active.
    notified_active: AtomicU8,
    /// The epoch in which the end of the topic was last reported, plus 1, or 0 if it has not been.
    notified_end: AtomicU64,
    notified_finished: AtomicBool,
    pub(crate) delivered: Counter,
    /// Number of pending messages whose redelivery the consumer has requested.
    pub(crate) redelivered: Counter,
    /// Number of callbacks that panicked.
    pub(crate) panics: Counter,
    /// Available permits. Like `unacked`, this is a copy that the dispatcher updates for statistics.
    pub(crate) permits: Counter,
    pub(crate) unacked: Counter,
    /// 1 while the limit on unacknowledged messages blocks the consumer. Also a copy.
    blocked: Counter,
    /// When the consumer joined, or last received or acknowledged anything, in nanoseconds of the clock.
    progress_at: Counter,
    /// The time of the first delivery since the last acknowledgement, or 0 if there has been none.
    holding_since: Counter,
    /// When the consumer last acknowledged anything, in milliseconds since the Unix epoch, or 0.
    acked_at_ms: Counter,
    /// Whether the subscription is Shared or `Key_Shared`.
    pub(crate) is_shared: bool,
    /// Whether the consumer reads the compacted snapshot.
    pub(crate) is_compacted: bool,
    /// `None` for a consumer of the callback API.
    pub(super) embedded: Option<EmbeddedClient>,
    /// The filter that the consumer requests for its subscription.
    pub(crate) filter: Option<Filter>,
    /// Set if an Exclusive consumer receives only some keys.
    pub(crate) key_filter: OnceLock<Arc<KeyFilter>>,
    /// Set if the consumer stands for a remote client.
    batch_acks: OnceLock<BatchAcks>,
    /// Set if the server knows more about that client's library.
    client_traits: OnceLock<ClientTraits>,
    pub(crate) ack_gate: AckGate,
    /// In a Failover subscription, how far the consumer is from its topic on the hash ring.
    pub(super) ring_distance: OnceLock<u32>,
    /// The consumer's index in the shared dispatcher plus 1, or 0 for none. Only the dispatcher uses it.
    index: AtomicU32,
}

// Relaxed throughout: these counters and flags publish no other data. The demand that is recorded after a
// change provides the ordering.
impl ConsumerState {
    pub(crate) fn new(
        options: ConsumerOptions,
        callbacks: Arc<dyn Consumer>,
        kind: SubscriptionType,
        is_compacted: bool,
        embedded: Option<EmbeddedClient>,
        filter: Option<Filter>,
    ) -> Self {
        Self {
            callbacks,
            granted: AtomicI64::new(0),
            epoch: AtomicU64::new(options.epoch),
            options,
            deferred_writes: AtomicU64::new(0),
            completed_writes: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            notified_active: AtomicU8::new(0),
            notified_end: AtomicU64::new(0),
            notified_finished: AtomicBool::new(false),
            delivered: Counter::default(),
            redelivered: Counter::default(),
            panics: Counter::default(),
            permits: Counter::default(),
            unacked: Counter::default(),
            blocked: Counter::default(),
            progress_at: Counter::default(),
            holding_since: Counter::default(),
            acked_at_ms: Counter::default(),
            is_shared: kind.is_shared(),
            is_compacted,
            embedded,
            filter,
            key_filter: OnceLock::new(),
            batch_acks: OnceLock::new(),
            client_traits: OnceLock::new(),
            ack_gate: AckGate::default(),
            ring_distance: OnceLock::new(),
            index: AtomicU32::new(0),
        }
    }

    /// Returns `true` if a delayed entry holds back all later entries for this consumer.
    pub(super) fn waits_in_order(&self) -> bool {
        !self.is_shared && self.embedded.as_ref().is_some_and(|client| !client.is_reader)
    }

    /// Returns the rule by which the consumer's messages expire.
    pub(crate) fn ttl_start(&self) -> TtlStart {
        if self.waits_in_order() { TtlStart::AfterWait { until_ms: 0 } } else { TtlStart::Due }
    }

    #[inline]
    pub(crate) fn batch_acks(&self) -> Option<BatchAcks> {
        self.batch_acks.get().copied()
    }

    /// Returns `true` if the consumer's client may send [running](super::batches::Copies::record_running) ack sets.
    #[inline]
    pub(crate) fn may_send_running_ack_sets(&self) -> bool {
        self.batch_acks() == Some(BatchAcks::AwaitOmitted)
            || self.client_traits.get().is_some_and(|traits| traits.sends_running_ack_sets)
    }

    pub(crate) fn set_batch_acks(&self, acks: BatchAcks) {
        self.batch_acks.get_or_init(|| acks);
    }

    pub(crate) fn set_client_traits(&self, traits: ClientTraits) {
        self.client_traits.get_or_init(|| traits);
    }

    /// Returns the limits that each rewritten batch for this consumer must meet.
    pub(super) fn limits(&self) -> &EntryLimits {
        self.client_traits.get().map_or(&EntryLimits::NONE, |traits| &traits.limits)
    }

    /// Returns `true` if the consumer's client may never acknowledge a batch from which a message is omitted.
    #[inline]
    pub(super) fn awaits_omitted(&self) -> bool {
        self.batch_acks() == Some(BatchAcks::AwaitOmitted)
            || self.client_traits.get().is_some_and(|traits| traits.awaits_omitted)
    }

    /// Adds `permits` for the dispatcher to collect. Returns `true` if there were no uncollected permits.
    pub(crate) fn grant(&self, permits: i64) -> bool {
        step!("dispatch.grant", self.granted.fetch_add(permits, Ordering::Relaxed)) == 0
    }

    pub(crate) fn index(&self) -> Option<ConsumerIndex> {
        self.index
            .load(Ordering::Relaxed)
            .checked_sub(1)
            .and_then(|index| ConsumerIndex::try_from(index).ok())
    }

    pub(crate) fn set_index(&self, index: Option<ConsumerIndex>) {
        self.index.store(index.map_or(0, |index| u32::from(index) + 1), Ordering::Relaxed);
    }

    pub(crate) fn take_granted(&self) -> i64 {
        if self.granted.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        step!("dispatch.take", self.granted.swap(0, Ordering::Relaxed))
    }

    /// Returns `true` if the consumer has permits, whether or not the dispatcher has collected them.
    pub(super) fn has_permits(&self) -> bool {
        self.permits.get().cast_signed().saturating_add(self.granted.load(Ordering::Relaxed)) > 0
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.get() != 0
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        self.blocked.set(is_blocked.into());
    }

    /// Records that the consumer has joined.
    pub(crate) fn note_progress(&self, now: Instant) {
        self.progress_at.set(now.as_nanos());
    }

    /// Records that the consumer has received entries.
    pub(super) fn note_delivery(&self, now: Instant) {
        self.note_progress(now);
        if self.holding_since.get() == 0 {
            self.holding_since.set(now.as_nanos().max(1));
        }
    }

    /// Returns how long the consumer has been receiving without acknowledging anything.
    pub(super) fn holding_time(&self, now: Instant) -> Duration {
        match self.holding_since.get() {
            0 => Duration::ZERO,
            nanos => now.since(Instant::from_nanos(nanos)),
        }
    }

    /// Records an acknowledgement without reading the clock. The next [`idle_time`](Self::idle_time) dates it.
    #[inline]
    pub(crate) fn note_ack(&self) {
        self.progress_at.set(UNTIMED);
        self.acked_at_ms.set(UNTIMED);
        self.holding_since.set(0);
    }

    /// Returns the time of the last acknowledgement. One that has not been dated yet gets the time `now_ms`.
    pub(crate) fn date_ack(&self, now_ms: u64) -> u64 {
        match self.acked_at_ms.get() {
            UNTIMED => {
                self.acked_at_ms.set(now_ms);
                now_ms
            }
            acked_at_ms => acked_at_ms,
        }
    }

    /// Returns a lower bound on the time since the consumer last made progress.
    pub(crate) fn idle_time(&self, now: Instant) -> Duration {
        match self.progress_at.get() {
            UNTIMED => {
                self.note_progress(now);
                Duration::ZERO
            }
            nanos => now.since(Instant::from_nanos(nanos)),
        }
    }

    /// Records a delivery that returned [`WriteStatus::Later`].
    pub(crate) fn defer_write(&self) {
        self.deferred_writes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn complete_write(&self) {
        self.completed_writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns `true` if all deferred writes have completed, including those from an earlier active period.
    pub(crate) fn is_writable(&self) -> bool {
        self.completed_writes.load(Ordering::Relaxed) >= self.deferred_writes.load(Ordering::Relaxed)
    }

    /// Stops delivery to the consumer. Returns `false` if it was already closed.
    pub(crate) fn close(&self) -> bool {
        !step!("dispatch.close", self.is_closed.swap(true, Ordering::Relaxed))
    }

    /// Returns `true` if the consumer is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Invokes a callback unless the consumer is closed. A panic is caught and counted.
    pub(crate) fn call(&self, call: impl FnOnce(&dyn Consumer)) {
        if !self.is_closed() {
            let succeeded = unwind::catch(|| call(&*self.callbacks)).map_err(unwind::discard).is_ok();
            self.panics.add(u64::from(!succeeded));
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.notified_active.load(Ordering::Relaxed) == 2
    }

    pub(crate) fn notify_active(&self, is_active: bool) {
        let status = 1 + u8::from(is_active);
        if self.notified_active.swap(status, Ordering::Relaxed) != status {
            self.call(|consumer| consumer.active(is_active));
        }
    }

    /// Returns `true` if the end of the topic was last reported for the deliveries of `epoch`.
    pub(crate) fn has_ended_in(&self, epoch: u64) -> bool {
        self.notified_end.load(Ordering::Relaxed) == epoch.saturating_add(1)
    }

    /// Reports the end of the topic, once for each epoch.
    pub(crate) fn notify_end(&self, epoch: u64) {
        if !self.has_ended_in(epoch) {
            self.notified_end.store(epoch.saturating_add(1), Ordering::Relaxed);
            self.call(Consumer::ended);
        }
    }

    /// Reports, once, that the whole terminated topic is acknowledged.
    pub(crate) fn notify_finished(&self) {
        if !self.notified_finished.swap(true, Ordering::Relaxed) {
            self.call(Consumer::finished);
        }
    }
}

impl Drop for ConsumerState {
    /// Catches a panic in the consumer's destructor, so it cannot interrupt the code that drops the state.
    fn drop(&mut self) {
        let callbacks = std::mem::replace(&mut self.callbacks, arc_dyn!(NoopConsumer => dyn Consumer));
        contained(|| drop(callbacks));
    }
}

/// A placeholder that lets `drop` move the real consumer out.
struct NoopConsumer;

impl Consumer for NoopConsumer {
    fn deliver(&self, _batch: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }
}
