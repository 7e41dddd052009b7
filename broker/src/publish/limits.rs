//! Limits that producers share: bytes on their way, and rates. Nothing is refused for them; producers are told to wait, and when to go on.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::Timers;
use folio_sync::{Arc, Mutex, step};

use super::Core;
use crate::options::PublishRate;
use crate::util::retry::later;

/// Producers that wait, each once.
#[derive(Default)]
struct Waiting {
    producers: BTreeMap<usize, Arc<Core>>,
    /// Somebody comes to tell them.
    is_timed: bool,
}

impl Waiting {
    fn add(&mut self, producer: &Arc<Core>) {
        self.producers.insert(Arc::as_ptr(producer).addr(), Arc::clone(producer));
    }
}

/// Tells those who wait to go on; not under the lock.
fn resume(waiting: &Mutex<Waiting>) {
    let producers = std::mem::take(&mut waiting.lock().producers);
    for producer in producers.values() {
        producer.resume();
    }
}

/// How many bytes of payload may be on their way to storage, of all topics together.
///
/// One word has the bytes, and whether somebody waits for there to be fewer; who takes that mark tells all who wait.
pub(crate) struct Budget {
    /// Twice the bytes, and [`WAITED_FOR`].
    word: AtomicU64,
    most: u64,
    waiting: Mutex<Waiting>,
}

/// Somebody waits.
const WAITED_FOR: u64 = 1;

impl Budget {
    pub(crate) fn new(most: u64) -> Self {
        Self { word: AtomicU64::new(0), most, waiting: Mutex::default() }
    }

    /// So many bytes are on their way; whether these are too many now.
    pub(crate) fn take(&self, bytes: usize) -> bool {
        // Relaxed: a number.
        let before = self.word.fetch_add(2 * bytes as u64, Ordering::Relaxed);
        before / 2 + bytes as u64 > self.most
    }

    /// A producer waits until there are half as many as there may be; it is told at once if that is so already.
    pub(crate) fn hold(&self, producer: &Arc<Core>) {
        self.waiting.lock().add(producer);
        // Release: who takes the mark finds the producer.
        let word = step!("budget.hold", self.word.fetch_or(WAITED_FOR, Ordering::Release));
        if word / 2 <= self.most / 2 {
            self.resume();
        }
    }

    /// These bytes are not on their way any more.
    pub(crate) fn give_back(&self, bytes: usize) {
        // Relaxed: a number; the mark is taken by the next operation.
        let before = self.word.fetch_sub(2 * bytes as u64, Ordering::Relaxed);
        if before & WAITED_FOR != 0 && before / 2 - bytes as u64 <= self.most / 2 {
            self.resume();
        }
    }

    fn resume(&self) {
        // Acquire: pairs with the Release of `hold`.
        if self.word.fetch_and(!WAITED_FOR, Ordering::Acquire) & WAITED_FOR != 0 {
            resume(&self.waiting);
        }
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("most", &self.most).finish_non_exhaustive()
    }
}

/// What may be published at once after a pause: as much as in this time.
const BURST: Duration = Duration::from_secs(1);

/// Keeps publishing to a rate, on average.
///
/// One word has the time at which all that was published would have been, had it come at the rate exactly.
pub(crate) struct Pace {
    rate: PublishRate,
    due_nanos: AtomicU64,
    waiting: Mutex<Waiting>,
    clock: Arc<dyn Clock>,
    timers: Arc<dyn Timers>,
}

impl Pace {
    /// None if there is no limit.
    pub(crate) fn new(
        rate: PublishRate,
        clock: &Arc<dyn Clock>,
        timers: &Arc<dyn Timers>,
    ) -> Option<Arc<Self>> {
        (rate != PublishRate::default()).then(|| {
            let (clock, timers) = (Arc::clone(clock), Arc::clone(timers));
            Arc::new(Self { rate, due_nanos: AtomicU64::new(0), waiting: Mutex::default(), clock, timers })
        })
    }

    /// So much is published; how long to wait, if that was too much.
    pub(crate) fn take(&self, messages: u32, bytes: usize) -> Option<Duration> {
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
    pub(crate) fn hold(this: &Arc<Self>, producer: &Arc<Core>, wait: Duration) {
        let mut waiting = this.waiting.lock();
        waiting.add(producer);
        if std::mem::replace(&mut waiting.is_timed, true) {
            return;
        }
        drop(waiting);
        let paced = Arc::clone(this);
        let timer = later(&*this.timers, wait, move || {
            paced.waiting.lock().is_timed = false;
            resume(&paced.waiting);
        });
        if timer.is_none() {
            this.waiting.lock().is_timed = false;
            resume(&this.waiting);
        }
    }
}

impl fmt::Debug for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pace").field("rate", &self.rate).finish_non_exhaustive()
    }
}
