//! Limits on in-flight bytes and publish rates, shared between producers.
//!
//! These limits never reject a message. They pause producers and resume them later.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicU8, AtomicU64, Ordering};
use folio_sync::shard::Watermark;
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Mutex, OnceLock};

use super::ProducerState;
use crate::options::PublishRate;
use crate::util::retry::schedule;

/// A set of paused producers, keyed by address.
#[derive(Default)]
struct PausedProducers {
    producers: BTreeMap<usize, Arc<ProducerState>>,
    /// Whether a timer is set to resume the producers.
    is_resume_scheduled: bool,
}

impl PausedProducers {
    fn add(&mut self, producer: &Arc<ProducerState>) {
        self.producers.insert(Arc::as_ptr(producer).addr(), Arc::clone(producer));
    }
}

/// Empties the set and resumes its producers, after releasing the lock.
fn resume(paused: &Mutex<PausedProducers>) {
    let producers = std::mem::take(&mut paused.lock().producers);
    for producer in producers.values() {
        producer.resume();
    }
}

/// Limits the payload bytes in flight to storage, across all topics.
///
/// Threads count against credit of their own, so that they rarely write to shared memory. See [`Watermark`].
pub(crate) struct PublishBufferLimiter {
    pub(super) max_bytes: u64,
    bytes: Watermark,
    paused: Mutex<PausedProducers>,
}

impl PublishBufferLimiter {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, bytes: Watermark::new(max_bytes), paused: Mutex::default() }
    }

    /// Adds `bytes` to the in-flight count. Returns `true` if the producer must be paused.
    #[inline]
    pub(crate) fn acquire(&self, bytes: usize) -> bool {
        self.bytes.acquire(bytes as u64, || resume(&self.paused))
    }

    /// Pauses `producer` until at most half of the limit is in flight, which may resume it immediately.
    pub(crate) fn pause(&self, producer: &Arc<ProducerState>) {
        self.paused.lock().add(producer);
        self.bytes.wait(|| resume(&self.paused));
    }

    /// Returns the bytes in flight, plus what threads have reserved in advance.
    pub(crate) fn reserved(&self) -> u64 {
        self.bytes.reserved()
    }

    /// Returns `true` if any of `producers` is paused.
    pub(super) fn has_paused(&self, producers: &[Arc<ProducerState>]) -> bool {
        let paused = self.paused.lock();
        producers.iter().any(|producer| paused.producers.contains_key(&Arc::as_ptr(producer).addr()))
    }

    /// Subtracts `bytes` from the in-flight count, and resumes paused producers at half of the limit.
    pub(crate) fn release(&self, bytes: usize) {
        self.bytes.release(bytes as u64, || resume(&self.paused));
    }
}

impl fmt::Debug for PublishBufferLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublishBufferLimiter")
            .field("reserved", &self.bytes.reserved())
            .finish_non_exhaustive()
    }
}

/// Identifies one of a broker's [`PublishBuffers`]. The default stands for no limit.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BufferIndex(u8);

/// The buffer limiters of a broker, one for each limit that it has had.
///
/// A limiter cannot be resized: the credit that threads hold under a larger limit could keep producers paused under a
/// smaller one. New messages therefore use another limiter, and each message releases the one that has counted it.
/// None is freed, so that neither step needs a lock or a reference count.
pub(crate) struct PublishBuffers {
    current: AtomicU8,
    /// The first is never set.
    limiters: [OnceLock<Box<PublishBufferLimiter>>; 1 << u8::BITS],
}

impl PublishBuffers {
    pub(crate) fn new(max_bytes: Option<u64>) -> Arc<Self> {
        let buffers = Self { current: AtomicU8::new(0), limiters: std::array::from_fn(|_| OnceLock::new()) };
        if let Some(max_bytes) = max_bytes {
            buffers.set_limit(max_bytes);
        }
        Arc::new(buffers)
    }

    #[inline]
    pub(super) fn current_index(&self) -> BufferIndex {
        // Acquire: the limiter is visible; pairs with the Release in `set_limit`.
        BufferIndex(self.current.load(Ordering::Acquire))
    }

    #[inline]
    pub(super) fn get(&self, index: BufferIndex) -> Option<&PublishBufferLimiter> {
        self.limiters[usize::from(index.0)].get().map(|limiter| &**limiter)
    }

    pub(super) fn current(&self) -> Option<&PublishBufferLimiter> {
        self.get(self.current_index())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &PublishBufferLimiter> {
        (1..=u8::MAX).map_while(|index| self.get(BufferIndex(index)))
    }

    /// Applies `max_bytes` to the next messages, or the closest earlier limit if there is no space for another.
    pub(crate) fn set_limit(&self, max_bytes: u64) {
        let distance = |index: &u8| {
            let create = || Box::new(PublishBufferLimiter::new(max_bytes));
            self.limiters[usize::from(*index)].get_or_init(create).max_bytes.abs_diff(max_bytes)
        };
        let index = (1..=u8::MAX).find(|index| distance(index) == 0).unwrap_or_else(|| {
            tracing::warn!(
                max_bytes,
                "the publish buffer has had too many sizes; using the closest until a restart"
            );
            (1..=u8::MAX).min_by_key(distance).expect("the range is not empty")
        });

        // Release: publishes the limiter; pairs with the Acquire in `current_index`.
        self.current.store(index, Ordering::Release);
    }

    /// Returns the current limiter's [reserved](PublishBufferLimiter::reserved) bytes.
    ///
    /// The others are left out, because their unused credit would count forever.
    pub(crate) fn reserved(&self) -> u64 {
        self.current().map_or(0, PublishBufferLimiter::reserved)
    }
}

/// The burst allowance after an idle period, expressed as time at the configured rate.
const BURST: Duration = Duration::from_secs(1);

/// Limits the average publish rate.
///
/// `due_nanos` is the time at which all messages so far would have been published at exactly that rate.
pub(crate) struct RateLimiter {
    messages_per_second: AtomicU64,
    bytes_per_second: AtomicU64,
    due_nanos: AtomicU64,
    paused: Mutex<PausedProducers>,
    clock: Arc<dyn Clock>,
    timers: Arc<dyn Timers>,
}

impl RateLimiter {
    pub(crate) fn new(rate: PublishRate, clock: &Arc<dyn Clock>, timers: &Arc<dyn Timers>) -> Arc<Self> {
        Arc::new(Self {
            messages_per_second: AtomicU64::new(rate.messages),
            bytes_per_second: AtomicU64::new(rate.bytes),
            due_nanos: AtomicU64::new(0),
            paused: Mutex::default(),
            clock: Arc::clone(clock),
            timers: Arc::clone(timers),
        })
    }

    #[inline]
    fn is_limited(&self) -> bool {
        self.rate() != PublishRate::default()
    }

    #[inline]
    fn rate(&self) -> PublishRate {
        // Relaxed: the limits publish no other data.
        let [messages, bytes] =
            [&self.messages_per_second, &self.bytes_per_second].map(|limit| limit.load(Ordering::Relaxed));
        PublishRate { messages, bytes }
    }

    /// Returns the rate if publishing is ahead of it.
    pub(super) fn exceeded_rate(&self, now: Instant) -> Option<PublishRate> {
        // Relaxed: the time publishes no other data.
        let is_ahead = self.due_nanos.load(Ordering::Relaxed) > now.as_nanos();
        Some(self.rate()).filter(|rate| is_ahead && *rate != PublishRate::default())
    }

    /// Changes the rate, forgets what was charged at the previous one, and resumes the paused producers.
    pub(crate) fn set_rate(&self, rate: PublishRate) {
        if rate == self.rate() {
            return;
        }
        // Relaxed: see `rate`.
        self.messages_per_second.store(rate.messages, Ordering::Relaxed);
        self.bytes_per_second.store(rate.bytes, Ordering::Relaxed);
        self.due_nanos.store(0, Ordering::Relaxed);
        // The pending timer may be far away, so the next pause sets its own.
        self.paused.lock().is_resume_scheduled = false;
        resume(&self.paused);
    }

    /// Charges a publish against the rate. Returns how long to pause if the burst allowance is exceeded.
    pub(crate) fn acquire(&self, messages: u32, bytes: usize) -> Option<Duration> {
        let nanos = |count: u64, rate: u64| {
            let nanos = u128::from(count) * 1_000_000_000;
            nanos.checked_div(rate.into()).map_or(0, |nanos| u64::try_from(nanos).unwrap_or(u64::MAX))
        };
        let rate = self.rate();
        let cost_nanos = nanos(messages.into(), rate.messages).max(nanos(bytes as u64, rate.bytes));
        let now = self.clock.now().as_nanos();
        let due = |due: u64| Some(due.max(now).saturating_add(cost_nanos));
        // Relaxed: the time publishes no other data.
        let previous = self.due_nanos.try_update(Ordering::Relaxed, Ordering::Relaxed, due);
        let ahead = previous.map_or(0, |previous| previous.max(now).saturating_add(cost_nanos) - now);
        let ahead = Instant::from_nanos(ahead).since(Instant::ORIGIN);
        (ahead > BURST).then(|| ahead.saturating_sub(BURST / 2))
    }

    /// Pauses `producer` for `wait`, or until the resume timer fires if that is already set.
    ///
    /// Resumes the producer immediately if the timer cannot be set.
    pub(crate) fn pause(this: &Arc<Self>, producer: &Arc<ProducerState>, wait: Duration) {
        let mut paused = this.paused.lock();
        paused.add(producer);
        if std::mem::replace(&mut paused.is_resume_scheduled, true) {
            return;
        }
        drop(paused);
        let limiter = Arc::clone(this);
        let timer = schedule(&*this.timers, wait, move || {
            limiter.paused.lock().is_resume_scheduled = false;
            resume(&limiter.paused);
        });
        if timer.is_none() {
            this.paused.lock().is_resume_scheduled = false;
            resume(&this.paused);
        }
    }
}

impl fmt::Debug for RateLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimiter").field("rate", &self.rate()).finish_non_exhaustive()
    }
}

/// The shared limiters that apply to the producers of a topic.
pub(crate) struct PublishLimiters {
    pub(crate) buffers: Arc<PublishBuffers>,
    /// Set once the topic has had a rate limit of its own.
    pub(crate) topic_rate: OnceLock<Arc<RateLimiter>>,
    /// Only read while it has no limit, so that topics do not contend for it.
    pub(crate) broker_rate: Arc<RateLimiter>,
}

impl PublishLimiters {
    #[inline]
    pub(super) fn has_rates(&self) -> bool {
        self.broker_rate.is_limited() || self.topic_rate.get().is_some()
    }

    pub(super) fn rates(&self) -> impl Iterator<Item = &Arc<RateLimiter>> {
        self.topic_rate.get().into_iter().chain(self.broker_rate.is_limited().then_some(&self.broker_rate))
    }

    /// Removes the topic's rate limit and the broker's.
    pub(crate) fn lift_rates(&self) {
        self.rates().for_each(|limiter| limiter.set_rate(PublishRate::default()));
    }

    /// Sets the topic's own rate limit. Calls must not overlap.
    pub(crate) fn set_topic_rate(&self, rate: PublishRate, clock: &Arc<dyn Clock>, timers: &Arc<dyn Timers>) {
        if let Some(limiter) = self.topic_rate.get() {
            limiter.set_rate(rate);
        } else if rate != PublishRate::default() {
            self.topic_rate.get_or_init(|| RateLimiter::new(rate, clock, timers));
        }
    }
}
