//! An in-memory log store with seeded latency and fault injection.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_sync::timers::Timers;
use folio_sync::{Arc, Job, Mutex};

use super::memory::MemoryStorage;
use super::{Append, Appended, Capabilities, Done, LedgerInfo, LogStorage, ReadLimits, Seed, StoreError};

/// The latency and fault rates of a [`FaultyStorage`].
#[derive(Clone, Debug)]
pub struct Faults {
    /// The range from which the latency of each request is drawn.
    pub latency: Range<Duration>,
    /// The number of appends per 1,000 that fail without storing any entry.
    pub failed_appends: u64,
    /// The number of appends per 1,000 that fail after storing only a prefix of the batch, possibly empty.
    pub torn_appends: u64,
    /// The number of appends per 1,000 that report failure after storing the whole batch.
    pub lost_answers: u64,
    /// The number of reads per 1,000 that fail.
    pub failed_reads: u64,
}

/// A [`MemoryStorage`] with seeded latency and fault injection.
///
/// Each request has its own latency, so requests can complete out of order. Appends to one ledger still
/// complete in order. After an injected append failure, further appends to that ledger fail until it is
/// recovered.
pub struct FaultyStorage {
    inner: MemoryStorage,
    timers: Box<dyn Timers>,
    faults: Faults,
    state: Arc<Mutex<State>>,
}

struct State {
    seed: Seed,
    failed_ledgers: HashSet<i64>,
    /// The pending append completions of each ledger, in submission order.
    append_completions: HashMap<i64, VecDeque<Job>>,
}

impl FaultyStorage {
    /// Creates an empty store that schedules its completions on `timers`.
    pub fn new(seed: u64, faults: Faults, timers: impl Timers + 'static) -> Self {
        let state = State {
            seed: Seed::new(seed),
            failed_ledgers: HashSet::new(),
            append_completions: HashMap::new(),
        };
        Self {
            inner: MemoryStorage::new(),
            timers: Box::new(timers),
            faults,
            state: Arc::new(Mutex::new(state)),
        }
    }

    fn next_latency(&self) -> Duration {
        let Range { start, end } = self.faults.latency;
        let span = u64::try_from(end.saturating_sub(start).as_nanos()).unwrap_or(u64::MAX);
        start + Duration::from_nanos(self.state.lock().seed.below(span))
    }

    fn schedule(&self, job: Job) {
        if let Err(rejected) = self.timers.once(self.next_latency(), job) {
            rejected.into_inner().run();
        }
    }

    fn schedule_completion<T: Send + 'static>(&self, done: Done<T>, result: Result<T, StoreError>) {
        self.schedule(Job::new(move || done.complete(result)));
    }

    fn append_now(&self, mut append: Append) -> Result<Appended, StoreError> {
        let failed = |reason: &str| Err(StoreError::Failed(reason.into()));
        let mut state = self.state.lock();
        if state.failed_ledgers.contains(&append.ledger) {
            return failed("an earlier append to this ledger failed");
        }
        let faults = &self.faults;
        let (failed_below, torn_below) = (faults.failed_appends, faults.failed_appends + faults.torn_appends);
        let stored = match state.seed.below(1000) {
            roll if roll < failed_below => 0,
            roll if roll < torn_below => {
                let count = state.seed.below(append.entries.len() as u64);
                usize::try_from(count).unwrap_or(0)
            }
            roll if roll < torn_below + faults.lost_answers => append.entries.len(),
            _ => {
                drop(state);
                return self.inner.append_now(&mut append);
            }
        };
        let ledger = append.ledger;
        append.entries.truncate(stored);
        // If the inner store rejects the append, return its error instead of injecting a fault.
        if stored > 0 {
            self.inner.append_now(&mut append)?;
        }
        state.failed_ledgers.insert(ledger);
        drop(state);
        failed("injected fault")
    }
}

impl LogStorage for FaultyStorage {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        let created = call_inline(|done| self.inner.create(group, ledger, epoch, done));
        self.schedule_completion(done, created);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let ledger = append.ledger;
        let result = self.append_now(append);
        let job = Job::new(move || done.complete(result));
        self.state.lock().append_completions.entry(ledger).or_default().push_back(job);
        let state = Arc::clone(&self.state);
        self.schedule(Job::new(move || {
            let completion = state.lock().append_completions.get_mut(&ledger).and_then(VecDeque::pop_front);
            if let Some(completion) = completion {
                completion.run();
            }
        }));
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        let fails = self.state.lock().seed.happens(self.faults.failed_reads);
        let read = if fails {
            Err(StoreError::ReadFailed("injected fault".into()))
        } else {
            call_inline(|done| self.inner.read(ledger, first, limits, done))
        };
        self.schedule_completion(done, read);
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        let last = call_inline(|done| self.inner.last_confirmed(ledger, done));
        self.schedule_completion(done, last);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        let closed = call_inline(|done| self.inner.close(ledger, epoch, done));
        self.schedule_completion(done, closed);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        let recovered = call_inline(|done| self.inner.recover(ledger, epoch, done));
        if recovered.is_ok() {
            self.state.lock().failed_ledgers.remove(&ledger);
        }
        self.schedule_completion(done, recovered);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        let deleted = call_inline(|done| self.inner.delete(ledger, epoch, done));
        if deleted.is_ok() {
            self.state.lock().failed_ledgers.remove(&ledger);
        }
        self.schedule_completion(done, deleted);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let list = call_inline(|done| self.inner.list(group, done));
        self.schedule_completion(done, list);
    }

    fn payload_bytes(&self, ledger: i64, done: Done<Option<u64>>) {
        let bytes = call_inline(|done| self.inner.payload_bytes(ledger, done));
        self.schedule_completion(done, bytes);
    }
}

/// Returns the result of a request that completes before `call` returns.
pub(super) fn call_inline<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> Result<T, StoreError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    call(Done::new(move |result| drop(sender.send(result))));
    receiver.try_recv().unwrap_or(Err(StoreError::Dropped))
}

impl fmt::Debug for FaultyStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyStorage").field("faults", &self.faults).finish_non_exhaustive()
    }
}
