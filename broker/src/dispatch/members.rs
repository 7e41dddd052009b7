//! The consumers of a subscription, and which of them get messages.

use std::ops::RangeInclusive;

use folio_sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use folio_sync::unwind::{self, contained};
use folio_sync::{Arc, Counter, arc_dyn, step};

use super::acking::AckGate;
use super::shared::{ConsumerIndex, MAX_SHARED_CONSUMERS};
use crate::consumer::{Batch, Consumer, Handed};
use crate::error::{Closed, SubscribeError};
use crate::options::{ConsumerOptions, KeyShared, Kind, SubscriptionOptions};
use crate::util::hash::murmur3_32;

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
    pub(crate) fn new(options: ConsumerOptions, consumer: Arc<dyn Consumer>, kind: Kind) -> Self {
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
    fn deliver(&self, _batch: Batch<'_>) -> Handed {
        Handed::On
    }
}

/// What a subscription can do for consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionPhase {
    Open,
    /// It goes to another place; who wants to join comes again.
    Seeking,
    Closed(Closed),
}

/// Who has joined.
pub(crate) struct Membership {
    /// Whoever asks for the subscription while nobody has joined decides.
    pub(crate) options: SubscriptionOptions,
    pub(crate) phase: SubscriptionPhase,
    pub(crate) consumers: Vec<Arc<ConsumerState>>,
    /// How often the last one has left.
    generation: u64,
}

/// Who has joined those who share messages.
pub(crate) struct MembershipUpdate {
    pub(crate) options: SubscriptionOptions,
    pub(crate) generation: u64,
    pub(crate) joined: Vec<Arc<ConsumerState>>,
}

/// How many places each consumer has on the ring.
const RING_POINTS: u32 = 100;

impl Membership {
    pub(crate) fn new(options: SubscriptionOptions) -> Self {
        Self { options, phase: SubscriptionPhase::Open, consumers: Vec::new(), generation: 0 }
    }

    /// Takes these options if nobody has joined, and refuses another kind if somebody has.
    pub(crate) fn adopt_options(
        &mut self,
        options: Option<&SubscriptionOptions>,
    ) -> Result<(), SubscribeError> {
        let Some(options) = options else { return Ok(()) };
        if self.consumers.is_empty() {
            self.options = *options;
        }
        if self.options.kind.is_compatible_with(&options.kind) {
            Ok(())
        } else {
            Err(SubscribeError::OtherKind)
        }
    }

    /// How many there may be.
    pub(crate) fn max_consumers(&self) -> usize {
        let most = self.options.max_consumers.max(1);
        match self.options.kind {
            Kind::Exclusive => 1,
            Kind::Failover => most,
            Kind::Shared | Kind::KeyShared(_) => most.min(MAX_SHARED_CONSUMERS),
        }
    }

    /// Whether a consumer may have these hashes, if it is to have its own.
    pub(crate) fn accepts_hashes(&self, hashes: &[RangeInclusive<u16>]) -> bool {
        if !matches!(self.options.kind, Kind::KeyShared(KeyShared { is_sticky: true, .. })) {
            return true;
        }
        let taken = self.consumers.iter().flat_map(|member| &member.options.hashes);
        let mut all: Vec<_> = taken.chain(hashes).map(|range| (range.start(), range.end())).collect();
        all.sort_unstable();
        let are_apart = all.windows(2).all(|next| next[0].1 < next[1].0);
        are_apart && !hashes.is_empty() && !hashes.iter().any(RangeInclusive::is_empty)
    }

    /// What the dispatcher of those who share messages looks at.
    pub(crate) fn pending_update(&self) -> MembershipUpdate {
        // Those who have no seat yet are the last ones that have joined.
        let last =
            self.consumers.iter().rev().take_while(|member| member.is_shared && member.index().is_none());
        let mut joined: Vec<_> = last.filter(|member| !member.is_closed()).map(Arc::clone).collect();
        joined.reverse();
        MembershipUpdate { options: self.options, generation: self.generation, joined }
    }

    /// Whether nobody else has joined.
    pub(crate) fn is_alone(&self, member: &Arc<ConsumerState>) -> bool {
        self.consumers.iter().all(|other| Arc::ptr_eq(other, member))
    }

    /// A consumer has left.
    pub(crate) fn remove(&mut self, member: &Arc<ConsumerState>) {
        if let Some(at) = self.consumers.iter().position(|other| Arc::ptr_eq(other, member)) {
            self.consumers.remove(at);
            self.generation += u64::from(self.consumers.is_empty());
        }
    }

    /// All leave.
    pub(crate) fn remove_all(&mut self) -> Vec<Arc<ConsumerState>> {
        self.generation += 1;
        std::mem::take(&mut self.consumers)
    }

    /// Who gets all messages now, of this topic.
    pub(crate) fn active_consumer(&self, topic: &str) -> Option<Arc<ConsumerState>> {
        match self.options.kind {
            Kind::Exclusive => self.consumers.first().map(Arc::clone),
            Kind::Failover => self.failover_consumer(topic),
            Kind::Shared | Kind::KeyShared(_) => None,
        }
    }

    fn failover_consumer(&self, topic: &str) -> Option<Arc<ConsumerState>> {
        let priority = self.consumers.iter().map(|member| member.options.priority).min()?;
        let first = self.consumers.iter().filter(|member| member.options.priority == priority);
        let mut first: Vec<_> = first.collect();
        // Who joined first comes first of those with the same name.
        first.sort_by(|one, other| one.options.name.cmp(&other.options.name));
        let partition = topic.rsplit_once("-partition-").and_then(|(_, number)| number.parse::<usize>().ok());
        let chosen = if let Some(partition) = partition {
            partition % first.len()
        } else {
            let places = |(at, member): (usize, &&Arc<ConsumerState>)| {
                let name = member.options.name.clone();
                (0..RING_POINTS).map(move |place| (murmur3_32(format!("{name}{place}").as_bytes()), at))
            };
            let ring: Vec<_> = first.iter().enumerate().flat_map(places).collect();
            let topic = murmur3_32(topic.as_bytes());
            // The next place on the ring, which begins again behind the last one.
            let next = ring.iter().filter(|(place, _)| *place >= topic).min();
            next.or_else(|| ring.iter().min())?.1
        };
        first.get(chosen).map(|member| Arc::clone(member))
    }
}
