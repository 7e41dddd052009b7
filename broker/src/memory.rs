//! Divides a broker's memory budget, and counts what draws from it.
//!
//! *Standing* memory is what topics, subscriptions and clients hold for as long as they exist. It cannot be dropped,
//! so it has a limit at which new clients are refused. Most of it is estimated. *Elastic* memory holds entries that
//! can be read again, and gets what the standing memory leaves.
//!
//! | Part | Share of the budget |
//! |---|---|
//! | Standing and elastic memory | 3/4, of which standing memory may take up to 5/8 of the budget |
//! | The producer names of deduplication, which are standing memory | 1/4 |
//! | Compaction | 1/16 |
//! | Metadata cache, and messages being stored | 1/32 each |
//! | The application's buffers, or the queues of its client consumers | 1/8 |
//! | The queues of client producers, in addition to the whole | 1/16 |
//!
//! Each buffer has a limit of its own, so no buffer waits for another to be released, and none can deadlock. The
//! limits on queues also have a maximum, which applies to a broker without a budget too.
//!
//! The counters change when a topic, subscription or client comes or goes, and with each read for a client consumer,
//! and when a queue has changed by many bytes. They are `Relaxed`, because they publish no other data.

use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use folio_sync::timers::Timers;
use folio_sync::{Arc, OnceLock};

use crate::util::retry::schedule;

/// The estimated memory of an open topic that has been written to and read.
pub(crate) const TOPIC_BYTES: u64 = 15 << 10;
/// The number of ledgers that [`TOPIC_BYTES`] includes.
pub(crate) const INCLUDED_LEDGERS: u64 = 8;
/// The memory of each further ledger in the lists of an open topic.
pub(crate) const LEDGER_BYTES: u64 = 128;
/// The estimated memory of an open subscription, without its indexes.
pub(crate) const SUBSCRIPTION_BYTES: u64 = 8 << 10;

/// More queued payloads than this do not make delivery faster. Applies to each kind of queue.
const MAX_QUEUED_BYTES: u64 = 128 << 20;
/// Lets a few reads of the largest size run at once.
const MIN_READ_BYTES: u64 = 16 << 20;

/// The time between a change and the balancing pass that follows it.
pub(crate) const BALANCE_DELAY: Duration = Duration::from_millis(50);
/// The same time after two passes that could not reduce an excess, because each pass visits all topics.
const FUTILE_BALANCE_DELAY: Duration = Duration::from_secs(1);

/// What a [`Charge`] pays for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Open topics and subscriptions.
    Topics,
    /// The producer names that deduplication tracks.
    Names,
    /// The positions of queued, delayed and unacknowledged entries, and tables of hashes.
    Indexes,
    /// The application's [reservations](MemoryReservation).
    Reserved,
    /// The payloads of the entries that shared dispatchers have queued.
    Queued,
    /// The queues of client consumers, and the reads that are in flight for them.
    Prefetched,
    /// The messages that client producers have in flight.
    Sending,
}

impl Purpose {
    fn is_standing(self) -> bool {
        matches!(self, Self::Topics | Self::Names | Self::Indexes | Self::Reserved)
    }
}

/// The limits on elastic memory, for the current standing memory.
pub(crate) struct ElasticLimits {
    pub(crate) cache: u64,
    pub(crate) reads: u64,
    pub(crate) queued: u64,
}

/// The budget of one broker.
pub(crate) struct Memory {
    budget: u64,
    /// The bytes that are charged, by [`Purpose`].
    charged: [AtomicU64; 7],
    timers: Arc<dyn Timers>,
    /// Resizes the cache and unloads idle topics. Runs on a timer.
    balance: OnceLock<Box<dyn Fn() + Send + Sync>>,
    is_balance_scheduled: AtomicBool,
    /// The number of consecutive passes that had an excess, and unloaded no topic.
    futile_passes: AtomicU64,
}

impl Memory {
    pub(crate) fn new(budget: u64, timers: Arc<dyn Timers>) -> Self {
        Self {
            budget,
            charged: std::array::from_fn(|_| AtomicU64::new(0)),
            timers,
            balance: OnceLock::new(),
            is_balance_scheduled: AtomicBool::new(false),
            futile_passes: AtomicU64::new(0),
        }
    }

    /// Returns the counters for the queues of a broker that has no budget.
    pub(crate) fn without_budget(timers: Arc<dyn Timers>) -> Self {
        Self::new(u64::MAX, timers)
    }

    pub(crate) fn budget(&self) -> u64 {
        self.budget
    }

    pub(crate) fn charged(&self, purpose: Purpose) -> u64 {
        self.charged[purpose as usize].load(Ordering::Relaxed)
    }

    fn standing(&self) -> u64 {
        let purposes = [Purpose::Topics, Purpose::Names, Purpose::Indexes, Purpose::Reserved];
        purposes.into_iter().map(|purpose| self.charged(purpose)).sum()
    }

    /// Returns the standing memory at which new clients are refused.
    pub(crate) fn standing_limit(&self) -> u64 {
        self.budget / 8 * 5
    }

    /// Returns the standing memory above three quarters of its limit, for which idle topics are unloaded.
    pub(crate) fn excess(&self) -> u64 {
        self.standing().saturating_sub(self.standing_limit() / 4 * 3)
    }

    /// Returns the memory of producer names at which topics forget some.
    pub(crate) fn names_limit(&self) -> u64 {
        self.budget / 4
    }

    /// Returns `true` if indexes should not grow. The rest of the standing limit is left for clients.
    pub(crate) fn are_indexes_full(&self) -> bool {
        self.standing() >= self.standing_limit() / 8 * 7
    }

    pub(crate) fn elastic_limits(&self) -> ElasticLimits {
        let available = self.budget / 4 * 3 - self.standing().min(self.standing_limit());
        // The remaining eighth is for the cache, which can exceed its limit by a quarter until it has evicted.
        ElasticLimits {
            cache: available / 2,
            reads: (available / 4).max(MIN_READ_BYTES),
            queued: (available / 8).min(MAX_QUEUED_BYTES),
        }
    }

    /// Returns the limit on the queues of all client consumers together.
    pub(crate) fn prefetch_limit(&self) -> u64 {
        (self.budget / 8).min(MAX_QUEUED_BYTES)
    }

    /// Returns `true` if messages may be read for a client consumer before its application asks for them.
    ///
    /// The second half of the limit is left for the consumers whose applications are waiting.
    pub(crate) fn allows_prefetch(&self) -> bool {
        self.charged(Purpose::Prefetched) < self.prefetch_limit() / 2
    }

    /// Returns `true` if the queues of all client producers together are below their limit.
    pub(crate) fn allows_sending(&self) -> bool {
        self.charged(Purpose::Sending) < (self.budget / 16).min(MAX_QUEUED_BYTES)
    }

    /// Returns `true` if `bytes` more of standing memory stay within the limit. Otherwise tries to make room.
    pub(crate) fn admits(this: &Arc<Self>, bytes: u64) -> bool {
        let has_room = this.standing().saturating_add(bytes) <= this.standing_limit();
        if !has_room {
            Self::request_balance(this);
        }
        has_room
    }

    /// Charges `bytes`, even if that exceeds a limit.
    pub(crate) fn add(this: &Arc<Self>, purpose: Purpose, bytes: u64) {
        let previous = this.charged[purpose as usize].fetch_add(bytes, Ordering::Relaxed);

        let step = (this.budget / 64).max(1);
        let has_crossed_step = previous / step != (previous + bytes) / step;
        if purpose.is_standing() && (has_crossed_step || this.excess() > 0) {
            Self::request_balance(this);
        }
    }

    /// Releases `bytes`. The cache gets them at the next balancing pass, at the latest with the next maintenance.
    pub(crate) fn subtract(&self, purpose: Purpose, bytes: u64) {
        self.charged[purpose as usize].fetch_sub(bytes, Ordering::Relaxed);
    }

    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn set_balance(&self, balance: impl Fn() + Send + Sync + 'static) {
        self.balance.get_or_init(|| Box::new(balance));
    }

    /// Records whether a balancing pass had an excess, and unloaded no topic.
    pub(crate) fn record_pass(&self, is_futile: bool) {
        if is_futile {
            self.futile_passes.fetch_add(1, Ordering::Relaxed);
        } else {
            self.futile_passes.store(0, Ordering::Relaxed);
        }
    }

    /// Sets the timer for a balancing pass, unless it is set.
    ///
    /// A pass may miss the charge of a request that found the timer set. The next charge requests another.
    pub(crate) fn request_balance(this: &Arc<Self>) {
        if this.is_balance_scheduled.swap(true, Ordering::Relaxed) {
            return;
        }

        // The first pass may only have marked the topics that the second unloads.
        let was_futile = this.futile_passes.load(Ordering::Relaxed) >= 2;
        let delay = if was_futile { FUTILE_BALANCE_DELAY } else { BALANCE_DELAY };
        let memory = Arc::clone(this);
        let timer = schedule(&*this.timers, delay, move || {
            memory.is_balance_scheduled.store(false, Ordering::Relaxed);
            if let Some(balance) = memory.balance.get() {
                balance();
            }
        });
        if timer.is_none() {
            this.is_balance_scheduled.store(false, Ordering::Relaxed);
        }
    }
}

/// Bytes that count against a budget until this is dropped.
pub(crate) struct Charge {
    memory: Arc<Memory>,
    purpose: Purpose,
    bytes: u64,
}

impl Charge {
    /// Charges `bytes`, even if that exceeds a limit.
    pub(crate) fn new(memory: &Arc<Memory>, purpose: Purpose, bytes: u64) -> Self {
        let mut charge = Self { memory: Arc::clone(memory), purpose, bytes: 0 };
        charge.set(bytes);
        charge
    }

    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Changes the amount. Touches no shared counter if it is unchanged.
    #[inline]
    pub(crate) fn set(&mut self, bytes: u64) {
        let previous = std::mem::replace(&mut self.bytes, bytes);
        if bytes > previous {
            Memory::add(&self.memory, self.purpose, bytes - previous);
        } else if bytes < previous {
            self.memory.subtract(self.purpose, previous - bytes);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Memory of the application that counts against a broker's budget until this is dropped.
///
/// Returned by [`Broker::reserve_memory`](crate::Broker::reserve_memory).
#[must_use = "the memory is released when the reservation is dropped"]
pub struct MemoryReservation(pub(crate) Option<Charge>);

impl MemoryReservation {
    /// Changes the reserved amount to `bytes`, even if the budget has no room.
    ///
    /// This is for memory that the application has already allocated. The broker shrinks its buffers to match, and
    /// refuses new clients at the limit.
    pub fn resize(&mut self, bytes: u64) {
        if let Some(charge) = &mut self.0 {
            charge.set(bytes);
        }
    }
}

impl fmt::Debug for MemoryReservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemoryReservation").field(&self.0.as_ref().map_or(0, Charge::bytes)).finish()
    }
}

/// Where the memory of a broker with a [budget](crate::BrokerBuilder::memory_budget) is, in bytes.
///
/// Returned by [`Broker::memory_usage`](crate::Broker::memory_usage). The fields are not read atomically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct MemoryUsage {
    /// The budget.
    pub budget: u64,
    /// Cached entries.
    pub cache: u64,
    /// Entries that are being read from the store, or that callback consumers hold since.
    pub reads: u64,
    /// Messages that are being stored.
    pub publishing: u64,
    /// Entries that wait for a Shared or `Key_Shared` consumer.
    pub queued: u64,
    /// Messages in the queues of [client consumers](crate::client::Consumer), and the reads in flight for them.
    pub prefetched: u64,
    /// Messages that [client producers](crate::client::Producer) have in flight, except for the first few of each.
    pub sending: u64,
    /// The positions of queued, delayed and unacknowledged entries, and the tables of `Key_Shared` subscriptions.
    pub indexes: u64,
    /// An estimate for the open topics and subscriptions, and for the producer names that deduplication tracks.
    pub topics: u64,
    /// The application's [reservations](crate::Broker::reserve_memory).
    pub reserved: u64,
    /// The sum of `indexes`, `topics` and `reserved` at which producers, subscriptions and reservations are refused.
    pub admission_limit: u64,
}
