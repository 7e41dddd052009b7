//! A store that counts and misbehaves on demand, a sink that remembers, and a ledger between them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Done, LedgerInfo, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits,
    StoreError,
};
use folio_ledger::{
    AppendError, AppendSink, CacheManager, CacheOptions, Entry, FactoryParts, Handover, LedgerFactory,
    LedgerOpenError, LedgerOptions, ManagedCursor, ManagedLedger, Policy, Position, ReadError, Wait, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant as Moment;
use folio_sync::{Arc, Executor, Mutex, SerialExecutor, arc_dyn};

/// The number of the first ledger in all tests.
pub(crate) const ID: i64 = 0;

/// Waits until something is so.
#[track_caller]
pub(crate) fn until(what: &str, so: impl Fn() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < Duration::from_secs(60), "waited too long until {what}");
        std::thread::yield_now();
    }
}

/// Asks something and waits for the answer, on whichever thread that comes.
///
/// `ThreadSanitizer` does not see into a channel of the standard library, where one thread waits for another.
#[track_caller]
pub(crate) fn wait_for<A: Send + 'static>(ask: impl FnOnce(Box<dyn FnOnce(A) + Send>)) -> A {
    let answer = Arc::new(Mutex::new(None));
    let told = Arc::clone(&answer);
    ask(Box::new(move |value| *told.lock() = Some(value)));
    until("it is answered", || answer.lock().is_some());
    let answer = answer.lock().take();
    answer.expect("nobody else takes it")
}

/// Panics without the noise of a panic hook.
pub(crate) fn go_off() -> ! {
    resume_unwind(Box::new("planted"));
}

/// Goes off when it is dropped.
pub(crate) struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        go_off();
    }
}

pub(crate) fn at(entry: i64) -> Position {
    Position { ledger: ID, entry }
}

/// What entry number `n` carries.
pub(crate) fn payload(n: i64) -> Bytes {
    Bytes::from(n.to_string())
}

/// Entries as readers get them.
pub(crate) fn entries(range: Range<i64>) -> Vec<Entry> {
    range.map(|n| Entry::new(at(n), payload(n))).collect()
}

/// What one token was told.
pub(crate) type Told = (i64, Result<Position, AppendError>);

/// Remembers what it was told, in order.
#[derive(Clone, Default)]
pub(crate) struct Heard(Arc<Mutex<Vec<Told>>>);

impl Heard {
    pub(crate) fn take(&self) -> Vec<Told> {
        std::mem::take(&mut *self.0.lock())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl AppendSink<i64> for Heard {
    fn appended(&self, token: i64, result: Result<Position, AppendError>, _at: Moment) {
        self.0.lock().push((token, result));
    }
}

/// What tokens are told whose entries have their own numbers.
pub(crate) fn appended(range: Range<i64>) -> Vec<Told> {
    range.map(|n| (n, Ok(at(n)))).collect()
}

/// What tokens are told whose entries were not appended.
pub(crate) fn failed(range: Range<i64>, error: &AppendError) -> Vec<Told> {
    range.map(|n| (n, Err(error.clone()))).collect()
}

/// What the store was asked: the first entry, and how many; or a ledger's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Append(Position, usize),
    Read(Position, usize),
    Create(i64),
    Close(i64),
    Delete(i64),
}

/// How the store answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mood {
    #[default]
    Good,
    Fails,
    Panics,
    /// Reads one entry too few.
    Short,
}

type Hook = Box<dyn Fn() + Send + Sync>;

/// A store in memory that tells what it was asked.
#[derive(Clone, Default)]
pub(crate) struct Shelf(Arc<Inner>);

#[derive(Default)]
struct Inner {
    memory: MemoryStorage,
    /// How many entries each ledger has.
    ledgers: Mutex<BTreeMap<i64, usize>>,
    asked: Mutex<Vec<Asked>>,
    moods: Mutex<Moods>,
    on_append: Mutex<Option<Arc<Hook>>>,
    answers: Mutex<Answers>,
}

#[derive(Clone, Copy, Default)]
struct Moods {
    mood: Mood,
    /// As it makes ledgers.
    creates: Mood,
    /// How many appends more fail.
    failing: usize,
}

/// Answers to appends that are told later.
#[derive(Default)]
struct Answers {
    is_held: bool,
    held: Vec<Held>,
}

/// An append that waits for its answer.
pub(crate) struct Held {
    appended: Appended,
    done: Done<Appended>,
}

impl Held {
    pub(crate) fn tell(self, answer: Result<(), StoreError>) {
        self.done.complete(answer.map(|()| self.appended));
    }
}

/// The error of a store that fails.
pub(crate) fn broken() -> StoreError {
    StoreError::Failed("planted".to_owned())
}

impl Shelf {
    pub(crate) fn asked(&self) -> Vec<Asked> {
        std::mem::take(&mut *self.0.asked.lock())
    }

    pub(crate) fn reads(&self) -> Vec<(i64, usize)> {
        let asked = self.asked().into_iter();
        asked
            .filter_map(
                |asked| {
                    if let Asked::Read(first, count) = asked { Some((first.entry, count)) } else { None }
                },
            )
            .collect()
    }

    pub(crate) fn set(&self, mood: Mood) {
        self.0.moods.lock().mood = mood;
    }

    /// Makes ledgers so.
    pub(crate) fn set_creates(&self, mood: Mood) {
        self.0.moods.lock().creates = mood;
    }

    /// Fails so many appends.
    pub(crate) fn fail_next(&self, count: usize) {
        self.0.moods.lock().failing = count;
    }

    /// Has this called in each append, after the entries are kept.
    pub(crate) fn on_append(&self, hook: impl Fn() + Send + Sync + 'static) {
        *self.0.on_append.lock() = Some(Arc::new(Box::new(hook)));
    }

    /// Answers appends no more by itself.
    pub(crate) fn hold(&self) {
        self.0.answers.lock().is_held = true;
    }

    /// The appends that wait for their answers, in order.
    pub(crate) fn held(&self) -> Vec<Held> {
        std::mem::take(&mut self.0.answers.lock().held)
    }

    /// How many entries it has, of all ledgers.
    pub(crate) fn len(&self) -> usize {
        self.0.ledgers.lock().values().sum()
    }

    /// The ledgers that it has.
    pub(crate) fn ledgers(&self) -> Vec<i64> {
        self.0.ledgers.lock().keys().copied().collect()
    }

    fn ask(&self, asked: Asked) -> Result<Mood, StoreError> {
        self.0.asked.lock().push(asked);
        let moods = *self.0.moods.lock();
        match if matches!(asked, Asked::Create(_)) { moods.creates } else { moods.mood } {
            Mood::Fails => Err(broken()),
            Mood::Panics => go_off(),
            mood => Ok(mood),
        }
    }

    /// Whether this append fails of those that are to.
    fn fails(&self) -> bool {
        let failing = &mut self.0.moods.lock().failing;
        let fails = *failing > 0;
        *failing = failing.saturating_sub(1);
        fails
    }
}

/// What memory answers, which it does in the call.
fn answer<T: Send + 'static>(ask: impl FnOnce(Done<T>)) -> Result<T, StoreError> {
    let (tell, told) = mpsc::channel();
    ask(Done::new(move |answer| tell.send(answer).expect("it is waited for")));
    told.try_recv().expect("memory answers in the call")
}

impl LogStorage for Shelf {
    fn capabilities(&self) -> Capabilities {
        self.0.memory.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        if let Err(error) = self.ask(Asked::Create(ledger)) {
            return done.complete(Err(error));
        }
        let created = answer(|done| self.0.memory.create(group, ledger, epoch, done));
        self.0.ledgers.lock().insert(ledger, 0);
        done.complete(created);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let (ledger, count) = (append.ledger, append.entries.len());
        let asked = self.ask(Asked::Append(Position { ledger, entry: append.first }, count));
        if self.fails() {
            return done.complete(Err(broken()));
        }
        if let Err(error) = asked {
            return done.complete(Err(error));
        }
        let hook = self.0.on_append.lock().clone();
        let appended = answer(|done| self.0.memory.append(append, done)).expect("memory takes what follows");
        *self.0.ledgers.lock().entry(ledger).or_default() += count;
        if let Some(hook) = hook {
            hook();
        }
        let mut answers = self.0.answers.lock();
        if answers.is_held {
            answers.held.push(Held { appended, done });
        } else {
            drop(answers);
            done.complete(Ok(appended));
        }
    }

    fn read(&self, ledger: i64, first: i64, mut limits: ReadLimits, done: Done<Vec<Bytes>>) {
        match self.ask(Asked::Read(Position { ledger, entry: first }, limits.entries)) {
            Ok(mood) => {
                limits.entries -= usize::from(mood == Mood::Short);
                self.0.memory.read(ledger, first, limits, done);
            }
            Err(error) => done.complete(Err(error)),
        }
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.0.memory.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.0.asked.lock().push(Asked::Close(ledger));
        self.0.memory.close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.0.memory.recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        if let Err(error) = self.ask(Asked::Delete(ledger)) {
            return done.complete(Err(error));
        }
        self.0.ledgers.lock().remove(&ledger);
        self.0.memory.delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        self.0.memory.list(group, done);
    }
}

/// Batches of so many.
pub(crate) fn batched(items: usize) -> Handover {
    Handover::Batched { items, bytes: 0 }
}

/// What caches; nobody runs its passes.
pub(crate) fn manager(clock: &ManualClock, budget: u64) -> CacheManager<Bytes> {
    let mut options = CacheOptions::default();
    options.budget = budget;
    let manager = CacheManager::new(options, ManualExecutor::new(), ManualTimers::new(clock), clock.clone());
    manager.expect("the options are good")
}

/// Reads complete inline, and on the worker where they cannot; ledgers are closed as soon as they are full.
pub(crate) fn inline(worker: impl SerialExecutor + 'static) -> LedgerOptions {
    LedgerOptions {
        completion: Policy::Inline,
        overflow: Some(arc_dyn!(worker => dyn Executor)),
        min_roll_age: Duration::ZERO,
        ..LedgerOptions::default()
    }
}

/// Opens a managed ledger whose list is kept in memory; `run` is called once, for a worker that runs in steps.
pub(crate) fn try_open<T: Send + 'static>(
    options: LedgerOptions,
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    (worker, timers): (impl SerialExecutor + 'static, ManualTimers),
    sink: impl AppendSink<T>,
    run: impl FnOnce(),
) -> Result<ManagedLedger<T>, LedgerOpenError> {
    let parts = FactoryParts::new(log, MemoryMetadata::new(), cache, timers, Workers::one(worker));
    let factory = LedgerFactory::new(LedgerOptions::default(), parts).expect("the defaults are good");
    wait_for(|tell| {
        factory.open_with("ledger", options, sink, folio_ledger::Done::new(tell));
        run();
    })
}

/// Opens one on a worker that runs in steps.
pub(crate) fn open<T: Send + 'static>(
    options: LedgerOptions,
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    worker: &ManualExecutor,
    sink: impl AppendSink<T>,
) -> ManagedLedger<T> {
    let timers = ManualTimers::new(&ManualClock::new());
    let ledger = try_open(options, log, cache, (worker.clone(), timers), sink, || {
        worker.run_all();
    });
    ledger.expect("it can be opened")
}

/// Opens one on a worker of a thread.
pub(crate) fn open_on<T: Send + 'static>(
    options: LedgerOptions,
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    worker: impl SerialExecutor + 'static,
    sink: impl AppendSink<T>,
) -> ManagedLedger<T> {
    let timers = ManualTimers::new(&ManualClock::new());
    try_open(options, log, cache, (worker, timers), sink, || ()).expect("it can be opened")
}

/// How many entries are confirmed, of all ledgers that there are.
pub(crate) fn confirmed<T: Send + 'static>(ledger: &ManagedLedger<T>) -> i64 {
    let count = ledger.entries_between(Position::EARLIEST, Position::LATEST);
    i64::try_from(count).expect("entries in memory are few")
}

/// A ledger whose worker the test steps.
pub(crate) struct Scene {
    pub(crate) worker: ManualExecutor,
    pub(crate) clock: ManualClock,
    pub(crate) timers: ManualTimers,
    pub(crate) storage: Shelf,
    pub(crate) heard: Heard,
    pub(crate) ledger: ManagedLedger<i64>,
    _ends: Ends,
    _quiet: Quiet,
}

/// Drops what an executor still has, which would keep the executor alive; to be dropped after the ledger.
pub(crate) struct Ends(pub(crate) ManualExecutor);

/// Drops the jobs that timers still have, which would keep them alive; the same.
pub(crate) struct Quiet(pub(crate) ManualTimers);

impl Drop for Quiet {
    fn drop(&mut self) {
        drop(self.0.close());
    }
}

impl Drop for Ends {
    fn drop(&mut self) {
        // What was dropped is closed.
        self.0.run_all();
        while let Some(job) = self.0.take_next() {
            drop(job);
        }
    }
}

impl Scene {
    pub(crate) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(crate) fn with(change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::on(ManualExecutor::new(), change)
    }

    /// Nothing is cached.
    pub(crate) fn uncached() -> Self {
        Self::over(ManualExecutor::new(), 0, |_| ())
    }

    /// Each of its ledgers gets so many entries.
    pub(crate) fn of_ledgers(entries: u64) -> Self {
        Self::with(|options| options.max_entries_per_ledger = entries)
    }

    pub(crate) fn on(worker: ManualExecutor, change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::over(worker, CacheOptions::default().budget, change)
    }

    fn over(worker: ManualExecutor, budget: u64, change: impl FnOnce(&mut LedgerOptions)) -> Self {
        let (clock, storage, heard) = (ManualClock::new(), Shelf::default(), Heard::default());
        let timers = ManualTimers::new(&clock);
        let mut options = inline(worker.clone());
        change(&mut options);
        let cache = &manager(&clock, budget);
        let around = (worker.clone(), timers.clone());
        let ledger = try_open(options, storage.clone(), cache, around, heard.clone(), || {
            worker.run_all();
        });
        let ledger = ledger.expect("it can be opened");
        drop(storage.asked());
        Self {
            _ends: Ends(worker.clone()),
            _quiet: Quiet(timers.clone()),
            worker,
            clock,
            timers,
            storage,
            heard,
            ledger,
        }
    }

    /// Gives entries to the ledger, whose worker does not run.
    pub(crate) fn give(&self, range: Range<i64>) {
        range.for_each(|n| self.ledger.append(payload(n), n));
    }

    /// Appends entries, and forgets what storage was asked and the sink was told.
    pub(crate) fn fill(&self, range: Range<i64>) {
        self.give(range);
        self.worker.run_all();
        drop((self.storage.asked(), self.heard.take()));
    }

    /// Drops entries of the first ledger from the cache.
    pub(crate) fn uncache(&self, range: Range<i64>) {
        self.ledger.cache().range_cache().remove_range((ID, range.start)..(ID, range.end));
    }

    /// A cursor, and how often it was told.
    pub(crate) fn cursor(&self, first: i64) -> (ManagedCursor, Calls) {
        self.cursor_at(at(first))
    }

    pub(crate) fn cursor_at(&self, first: Position) -> (ManagedCursor, Calls) {
        let calls = Calls::default();
        let told = calls.clone();
        (self.ledger.cursor(first, move || told.note()), calls)
    }

    /// How many entries are confirmed, of all ledgers that there are.
    pub(crate) fn confirmed(&self) -> i64 {
        confirmed(&self.ledger)
    }
}

/// Counts calls.
#[derive(Clone, Default)]
pub(crate) struct Calls(Arc<Mutex<usize>>);

impl Calls {
    pub(crate) fn note(&self) {
        *self.0.lock() += 1;
    }

    pub(crate) fn count(&self) -> usize {
        *self.0.lock()
    }
}

/// What a read is told.
pub(crate) type Read = Result<Vec<Entry>, ReadError>;

/// What a read came to.
#[derive(Clone, Default)]
pub(crate) struct Answer(Arc<Mutex<Vec<Read>>>);

impl Answer {
    /// Asks for a read.
    pub(crate) fn of(cursor: &ManagedCursor, most: usize) -> Self {
        let answer = Self::default();
        let told = answer.clone();
        cursor.read(most, Vec::new(), move |result| told.0.lock().push(result));
        answer
    }

    pub(crate) fn is_there(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// The answer, which must have come exactly once.
    #[track_caller]
    pub(crate) fn once(&self) -> Read {
        let mut told = self.0.lock();
        assert_eq!(told.len(), 1, "a read is told what it came to once");
        told.remove(0)
    }
}

/// Reads inside the call.
#[track_caller]
pub(crate) fn read(cursor: &ManagedCursor, most: usize) -> Read {
    Answer::of(cursor, most).once()
}

/// Reads until there is nothing more.
pub(crate) fn read_all(cursor: &ManagedCursor) -> Vec<Entry> {
    let mut all = Vec::new();
    while cursor.wait() == Wait::More {
        let mut some = read(cursor, 10).expect("it can be read");
        assert!(!some.is_empty(), "there was more");
        all.append(&mut some);
    }
    all
}
