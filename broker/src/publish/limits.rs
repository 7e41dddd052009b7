//! Limits that producers share: bytes on their way, and rates. Nothing is refused for them; producers are told to wait, and when to go on.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Mutex, step};

use super::ProducerState;
use crate::options::PublishRate;
use crate::util::retry::schedule;

/// Producers that wait, each once.
#[derive(Default)]
struct PausedProducers {
    producers: BTreeMap<usize, Arc<ProducerState>>,
    /// Somebody comes to tell them.
    is_resume_scheduled: bool,
}

impl PausedProducers {
    fn add(&mut self, producer: &Arc<ProducerState>) {
        self.producers.insert(Arc::as_ptr(producer).addr(), Arc::clone(producer));
    }
}

/// Tells those who wait to go on; not under the lock.
fn resume(waiting: &Mutex<PausedProducers>) {
    let producers = std::mem::take(&mut waiting.lock().producers);
    for producer in producers.values() {
        producer.resume();
    }
}

/// How many bytes of payload may be on their way to storage, of all topics together.
///
/// One word has the bytes, and whether somebody waits for there to be fewer; who takes that mark tells all who wait.
pub(crate) struct PublishBufferLimiter {
    /// Twice the bytes, and [`WAITED_FOR`].
    word: AtomicU64,
    max_bytes: u64,
    paused: Mutex<PausedProducers>,
}

/// Somebody waits.
const HAS_WAITERS: u64 = 1;

impl PublishBufferLimiter {
    pub(crate) fn new(most: u64) -> Self {
        Self { word: AtomicU64::new(0), max_bytes: most, paused: Mutex::default() }
    }

    /// So many bytes are on their way; whether these are too many now.
    pub(crate) fn acquire(&self, bytes: usize) -> bool {
        // Relaxed: a number.
        let before = self.word.fetch_add(2 * bytes as u64, Ordering::Relaxed);
        before / 2 + bytes as u64 > self.max_bytes
    }

    /// A producer waits until there are half as many as there may be; it is told at once if that is so already.
    pub(crate) fn pause(&self, producer: &Arc<ProducerState>) {
        self.paused.lock().add(producer);
        // Release: who takes the mark finds the producer.
        let word = step!("budget.hold", self.word.fetch_or(HAS_WAITERS, Ordering::Release));
        if word / 2 <= self.max_bytes / 2 {
            self.resume();
        }
    }

    /// These bytes are not on their way any more.
    pub(crate) fn release(&self, bytes: usize) {
        // Relaxed: a number; the mark is taken by the next operation.
        let before = self.word.fetch_sub(2 * bytes as u64, Ordering::Relaxed);
        if before & HAS_WAITERS != 0 && before / 2 - bytes as u64 <= self.max_bytes / 2 {
            self.resume();
        }
    }

    fn resume(&self) {
        // Acquire: pairs with the Release of `hold`.
        if self.word.fetch_and(!HAS_WAITERS, Ordering::Acquire) & HAS_WAITERS != 0 {
            resume(&self.paused);
        }
    }
}

impl fmt::Debug for PublishBufferLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("most", &self.max_bytes).finish_non_exhaustive()
    }
}

/// What may be published at once after a pause: as much as in this time.
const BURST: Duration = Duration::from_secs(1);

/// Keeps publishing to a rate, on average.
///
/// One word has the time at which all that was published would have been, had it come at the rate exactly.
pub(crate) struct RateLimiter {
    rate: PublishRate,
    due_nanos: AtomicU64,
    paused: Mutex<PausedProducers>,
    clock: Arc<dyn Clock>,
    timers: Arc<dyn Timers>,
}

impl RateLimiter {
    /// None if there is no limit.
    pub(crate) fn new(
        rate: PublishRate,
        clock: &Arc<dyn Clock>,
        timers: &Arc<dyn Timers>,
    ) -> Option<Arc<Self>> {
        (rate != PublishRate::default()).then(|| {
            let (clock, timers) = (Arc::clone(clock), Arc::clone(timers));
            Arc::new(Self { rate, due_nanos: AtomicU64::new(0), paused: Mutex::default(), clock, timers })
        })
    }

    /// So much is published; how long to wait, if that was too much.
    pub(crate) fn acquire(&self, messages: u32, bytes: usize) -> Option<Duration> {
        let nanos = |count: u64, rate: u64| {
            let nanos = u128::from(count) * 1_000_000_000;
            nanos.checked_div(rate.into()).map_or(0, |nanos| u64::try_from(nanos).unwrap_or(u64::MAX))
        };
        let takes = nanos(messages.into(), self.rate.messages).max(nanos(bytes as u64, self.rate.bytes));
        let now = self.clock.now().as_nanos();
        let due = |due: u64| Some(due.max(now).saturating_add(takes));
        // Relaxed: a number.
        let before = self.due_nanos.fetch_update(Ordering::Relaxed, Ordering::Relaxed, due);
        let ahead = before.map_or(0, |before| before.max(now).saturating_add(takes) - now);
        let ahead = Instant::from_nanos(ahead).since(Instant::ORIGIN);
        (ahead > BURST).then(|| ahead.saturating_sub(BURST / 2))
    }

    /// A producer waits so long; it is told at once if no timer can be set.
    pub(crate) fn pause(this: &Arc<Self>, producer: &Arc<ProducerState>, wait: Duration) {
        let mut waiting = this.paused.lock();
        waiting.add(producer);
        if std::mem::replace(&mut waiting.is_resume_scheduled, true) {
            return;
        }
        drop(waiting);
        let paced = Arc::clone(this);
        let timer = schedule(&*this.timers, wait, move || {
            paced.paused.lock().is_resume_scheduled = false;
            resume(&paced.paused);
        });
        if timer.is_none() {
            this.paused.lock().is_resume_scheduled = false;
            resume(&this.paused);
        }
    }
}

impl fmt::Debug for RateLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pace").field("rate", &self.rate).finish_non_exhaustive()
    }
}

/// Limits that hold back producers.
pub(crate) struct PublishLimiters {
    pub(crate) buffer: Option<Arc<PublishBufferLimiter>>,
    /// The topic's own, and that of all topics.
    pub(crate) rates: [Option<Arc<RateLimiter>>; 2],
}
