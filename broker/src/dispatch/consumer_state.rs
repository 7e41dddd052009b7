//! The state that a consumer's handle shares with the dispatcher.

use folio_sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use folio_sync::unwind::{self, contained};
use folio_sync::{Arc, Counter, arc_dyn, step};

use super::ack_gate::AckGate;
use super::shared::ConsumerIndex;
use crate::consumer::{Batch, Consumer, WriteStatus};
use crate::options::{ConsumerOptions, SubscriptionType};

/// A consumer that has joined.
pub(crate) struct ConsumerState {
    pub(crate) options: ConsumerOptions,
    pub(crate) callbacks: Arc<dyn Consumer>,
    /// Permits that it gave and the dispatcher has not taken yet; below zero what it was given beyond them when it was active before.
    granted: AtomicI64,
    pub(crate) epoch: AtomicU64,
    /// How many times it was given messages that it did not hand on at once, and how many of these are written since.
    deferred_writes: AtomicU64,
    completed_writes: AtomicU64,
    is_closed: AtomicBool,
    /// What it was told: 0 nothing, 1 that it is not active, 2 that it is.
    notified_active: AtomicU8,
    notified_end: AtomicBool,
    pub(crate) delivered: Counter,
    /// Calls of it that ended in a panic.
    pub(crate) panics: Counter,
    /// What the dispatcher last knew of its permits, and of the messages that it has not acknowledged.
    pub(crate) permits: Counter,
    pub(crate) unacked: Counter,
    /// Whether others get messages, too.
    pub(crate) is_shared: bool,
    pub(crate) ack_gate: AckGate,
    /// One more than its seat among them; 0 for none. The dispatcher's alone.
    index: AtomicU32,
}

// Relaxed, all that is not explained: numbers and flags; the demand that comes with them orders what else there is.
impl ConsumerState {
    pub(crate) fn new(options: ConsumerOptions, consumer: Arc<dyn Consumer>, kind: SubscriptionType) -> Self {
        Self {
            callbacks: consumer,
            granted: AtomicI64::new(0),
            epoch: AtomicU64::new(options.epoch),
            options,
            deferred_writes: AtomicU64::new(0),
            completed_writes: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            notified_active: AtomicU8::new(0),
            notified_end: AtomicBool::new(false),
            delivered: Counter::default(),
            panics: Counter::default(),
            permits: Counter::default(),
            unacked: Counter::default(),
            is_shared: kind.is_shared(),
            ack_gate: AckGate::default(),
            index: AtomicU32::new(0),
        }
    }

    /// Gives permits; whether the dispatcher had taken all before.
    pub(crate) fn grant(&self, permits: i64) -> bool {
        step!("dispatch.grant", self.granted.fetch_add(permits, Ordering::Relaxed)) == 0
    }

    pub(crate) fn index(&self) -> Option<ConsumerIndex> {
        self.index.load(Ordering::Relaxed).checked_sub(1).and_then(|seat| ConsumerIndex::try_from(seat).ok())
    }

    pub(crate) fn set_index(&self, seat: Option<ConsumerIndex>) {
        self.index.store(seat.map_or(0, |seat| u32::from(seat) + 1), Ordering::Relaxed);
    }

    pub(crate) fn take_granted(&self) -> i64 {
        if self.granted.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        step!("dispatch.take", self.granted.swap(0, Ordering::Relaxed))
    }

    /// What it was given is to be written later.
    pub(crate) fn defer_write(&self) {
        self.deferred_writes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn complete_write(&self) {
        self.completed_writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether all is written that it was given, also when it was active before.
    pub(crate) fn is_writable(&self) -> bool {
        self.completed_writes.load(Ordering::Relaxed) >= self.deferred_writes.load(Ordering::Relaxed)
    }

    /// Nothing is delivered to it any more; false if that was so already.
    pub(crate) fn close(&self) -> bool {
        !step!("dispatch.close", self.is_closed.swap(true, Ordering::Relaxed))
    }

    /// Looked at before each call.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Calls the consumer, unless it has left.
    pub(crate) fn call(&self, call: impl FnOnce(&dyn Consumer)) {
        if !self.is_closed() {
            let is_well = unwind::catch(|| call(&*self.callbacks)).map_err(unwind::discard).is_ok();
            self.panics.add(u64::from(!is_well));
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.notified_active.load(Ordering::Relaxed) == 2
    }

    pub(crate) fn notify_active(&self, is_active: bool) {
        let now = 1 + u8::from(is_active);
        if self.notified_active.swap(now, Ordering::Relaxed) != now {
            self.call(|consumer| consumer.active(is_active));
        }
    }

    pub(crate) fn notify_end(&self) {
        if !self.notified_end.swap(true, Ordering::Relaxed) {
            self.call(Consumer::ended);
        }
    }
}

impl Drop for ConsumerState {
    /// Whoever lets go of it last is in the middle of something: the consumer's panic ends here.
    fn drop(&mut self) {
        let consumer = std::mem::replace(&mut self.callbacks, arc_dyn!(NoopConsumer => dyn Consumer));
        contained(|| drop(consumer));
    }
}

/// Stands where a consumer was.
struct NoopConsumer;

impl Consumer for NoopConsumer {
    fn deliver(&self, _batch: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }
}
