//! Stores that do what they are told, and a factory over them that the test steps.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Change, Done, LedgerInfo, LogStorage, MemoryMetadata, MetadataLimits,
    MetadataStore, ReadLimits, StoreError, Versioned,
};
use folio_ledger::{
    AppendError, AppendSink, CacheManager, CacheOptions, CursorError, CursorOptions, Entry, FactoryParts,
    LedgerError, LedgerFactory, LedgerOpenError, LedgerOptions, LedgerState, ManagedCursor, ManagedLedger,
    PersistStatus, Position, ReadError, Wait, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use super::scoped_log::ScopedLog;

/// What a store is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Op {
    Create,
    Append,
    Read,
    Close,
    Recover,
    Delete,
    List,
    Get,
    Commit,
}

/// What becomes of one call.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// It is not done, and says so.
    Fails(StoreError),
    /// It is done, if it can be, and says something else.
    Loses(StoreError),
    /// It is done, and answered when it is let go.
    Held,
    /// It is done, if it can be, and says something else when it is let go.
    HeldLoses(StoreError),
    /// It is not done, and says so when it is let go.
    HeldAndFails(StoreError),
    /// It is neither done nor answered before it is let go.
    Stuck,
    /// All is well: what is planned after it is for later calls.
    Works,
}

type Later = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Plan {
    faults: HashMap<Op, VecDeque<Fault>>,
    held: Vec<(Op, Later)>,
    asked: Vec<(Op, i64)>,
}

/// Stores in memory, with a plan.
#[derive(Clone, Default)]
pub(crate) struct Stores(Arc<Inner>);

#[derive(Default)]
struct Inner {
    log: ScopedLog,
    metadata: MemoryMetadata,
    limits: Option<MetadataLimits>,
    plan: Mutex<Plan>,
    /// At most so many entries are read at a time, whatever is asked for.
    most_read: Mutex<Option<usize>>,
}

impl Stores {
    /// Returns stores like a cluster's: the log has a window of `window` bytes, and commits are limited.
    pub(crate) fn remote(window: usize, limits: MetadataLimits) -> Self {
        Self(Arc::new(Inner { log: ScopedLog::remote(window), limits: Some(limits), ..Inner::default() }))
    }

    /// What the next call of a kind comes to.
    pub(crate) fn plan(&self, op: Op, fault: Fault) {
        self.0.plan.lock().faults.entry(op).or_default().push_back(fault);
    }

    /// From now on a read has at most so many entries, whatever is asked for.
    pub(crate) fn read_at_most(&self, entries: usize) {
        *self.0.most_read.lock() = Some(entries);
    }

    /// Nothing is planned any more.
    pub(crate) fn forget_plan(&self) {
        self.0.plan.lock().faults.clear();
    }

    /// Lets go of what is held, in the order it was asked.
    pub(crate) fn let_go(&self) -> usize {
        let held = std::mem::take(&mut self.0.plan.lock().held);
        let count = held.len();
        for (_, later) in held {
            later();
        }
        count
    }

    /// Lets go of the one that was held first.
    pub(crate) fn let_go_first(&self) {
        let (_, later) = self.0.plan.lock().held.remove(0);
        later();
    }

    /// Lets go of the calls of one kind.
    pub(crate) fn let_go_of(&self, op: Op) -> usize {
        let mut plan = self.0.plan.lock();
        let (go, stay) = std::mem::take(&mut plan.held).into_iter().partition(|(held, _)| *held == op);
        plan.held = stay;
        drop(plan);
        let go: Vec<(Op, Later)> = go;
        let count = go.len();
        for (_, later) in go {
            later();
        }
        count
    }

    /// How many have the stores.
    pub(crate) fn references(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    pub(crate) fn held(&self) -> usize {
        self.0.plan.lock().held.len()
    }

    /// What was asked since the last look: what, and of which ledger.
    pub(crate) fn asked(&self) -> Vec<(Op, i64)> {
        std::mem::take(&mut self.0.plan.lock().asked)
    }

    pub(crate) fn asked_of(&self, op: Op) -> Vec<i64> {
        self.asked().into_iter().filter(|(asked, _)| *asked == op).map(|(_, ledger)| ledger).collect()
    }

    /// The ledgers of a group.
    pub(crate) fn ledgers(&self, group: &str) -> Vec<i64> {
        let infos = now(|done| self.0.log.list(group, done)).expect("memory lists");
        infos.into_iter().map(|info| info.ledger).collect()
    }

    /// What is kept under a key.
    pub(crate) fn kept(&self, key: &str) -> Option<Versioned> {
        now(|done| self.0.metadata.get(key, done)).expect("memory reads")
    }

    /// Writes a value, whatever there was.
    pub(crate) fn keep(&self, key: &str, value: &'static [u8]) {
        let change = Change {
            key: key.to_owned(),
            expected: folio_ledger::storage::Expected::Any,
            value: Some(Bytes::from_static(value)),
        };
        now(|done| self.0.metadata.commit(vec![change], done)).expect("memory writes");
    }

    /// Deletes a ledger behind everybody's back.
    pub(crate) fn lose(&self, ledger: i64) {
        now(|done| self.0.log.delete(ledger, u64::MAX, done)).expect("there is one");
    }

    fn call<A: Send + 'static>(
        &self,
        op: Op,
        ledger: i64,
        done: Done<A>,
        work: impl FnOnce(&Inner) -> Result<A, StoreError> + Send + 'static,
    ) {
        let mut plan = self.0.plan.lock();
        plan.asked.push((op, ledger));
        let fault = plan.faults.get_mut(&op).and_then(VecDeque::pop_front);
        match fault {
            None | Some(Fault::Works) => {
                drop(plan);
                done.complete(work(&self.0));
            }
            Some(Fault::Fails(error)) => {
                drop(plan);
                done.complete(Err(error));
            }
            Some(Fault::Loses(error)) => {
                drop(plan);
                drop(work(&self.0));
                done.complete(Err(error));
            }
            Some(Fault::Held) => {
                drop(plan);
                let answer = work(&self.0);
                self.0.plan.lock().held.push((op, Box::new(move || done.complete(answer))));
            }
            Some(Fault::HeldLoses(error)) => {
                drop(plan);
                drop(work(&self.0));
                self.0.plan.lock().held.push((op, Box::new(move || done.complete(Err(error)))));
            }
            Some(Fault::HeldAndFails(error)) => {
                plan.held.push((op, Box::new(move || done.complete(Err(error)))));
            }
            Some(Fault::Stuck) => {
                let stores = self.clone();
                plan.held.push((op, Box::new(move || done.complete(work(&stores.0)))));
            }
        }
    }
}

/// What memory answers in the call.
pub(crate) fn now<A: Send + 'static>(ask: impl FnOnce(Done<A>)) -> Result<A, StoreError> {
    let (tell, told) = std::sync::mpsc::channel();
    ask(Done::new(move |answer| tell.send(answer).expect("the test waits")));
    told.try_recv().expect("memory answers in the call")
}

/// The stores, as the factory has them.
impl LogStorage for Stores {
    fn capabilities(&self) -> Capabilities {
        self.0.log.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        let group = group.to_owned();
        self.call(Op::Create, ledger, done, move |at| now(|done| at.log.create(&group, ledger, epoch, done)));
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        self.call(Op::Append, append.ledger, done, move |at| now(|done| at.log.append(append, done)));
    }

    fn read(&self, ledger: i64, first: i64, mut limits: ReadLimits, done: Done<Vec<Bytes>>) {
        let most = self.0.most_read.lock().unwrap_or(usize::MAX);
        limits.entries = limits.entries.min(most.max(1));
        self.call(Op::Read, ledger, done, move |at| {
            let mut read = now(|done| at.log.read(ledger, first, limits, done))?;
            read.truncate(most);
            Ok(read)
        });
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.0.log.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(Op::Close, ledger, done, move |at| now(|done| at.log.close(ledger, epoch, done)));
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(Op::Recover, ledger, done, move |at| now(|done| at.log.recover(ledger, epoch, done)));
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.call(Op::Delete, ledger, done, move |at| now(|done| at.log.delete(ledger, epoch, done)));
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let group = group.to_owned();
        self.call(Op::List, -1, done, move |at| now(|done| at.log.list(&group, done)));
    }
}

impl MetadataStore for Stores {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let key = key.to_owned();
        self.call(Op::Get, -1, done, move |at| now(|done| at.metadata.get(&key, done)));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.0.metadata.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        if let Some(Err(error)) = self.0.limits.map(|limits| limits.validate(&changes)) {
            return done.complete(Err(error));
        }
        self.call(Op::Commit, -1, done, move |at| now(|done| at.metadata.commit(changes, done)));
    }

    fn limits(&self) -> MetadataLimits {
        self.0.limits.unwrap_or(MetadataLimits::UNLIMITED)
    }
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

    /// The positions that entries were told to be at, all of them.
    #[track_caller]
    pub(crate) fn positions(&self) -> Vec<Position> {
        self.take().into_iter().map(|(_, told)| told.expect("it is appended")).collect()
    }
}

impl AppendSink<i64> for Heard {
    fn appended(&self, token: i64, result: Result<Position, AppendError>, _at: Instant) {
        self.0.lock().push((token, result));
    }
}

/// Answers to one question.
#[derive(Debug)]
pub(crate) struct Answers<A>(std::sync::mpsc::Receiver<A>);

impl<A> Answers<A> {
    pub(crate) fn new(told: std::sync::mpsc::Receiver<A>) -> Self {
        Self(told)
    }

    /// The only one that has come.
    #[track_caller]
    pub(crate) fn once(&self) -> A {
        let answer = self.0.try_recv().expect("it is answered");
        assert!(self.0.try_recv().is_err(), "it is answered once");
        answer
    }

    pub(crate) fn none_yet(&self) -> bool {
        self.0.try_recv().is_err()
    }
}

/// Asks something that is answered by a `Done`.
pub(crate) fn ask<A: Send + 'static, E: folio_ledger::Unanswered + Send + 'static>(
    ask: impl FnOnce(folio_ledger::Done<A, E>),
) -> Answers<Result<A, E>> {
    let (tell, told) = std::sync::mpsc::channel();
    ask(folio_ledger::Done::new(move |answer| {
        // A test may have looked away.
        let _heard = tell.send(answer);
    }));
    Answers(told)
}

pub(crate) fn at(ledger: i64, entry: i64) -> Position {
    Position { ledger, entry }
}

/// What entry number `n` carries.
pub(crate) fn payload(n: i64) -> Bytes {
    Bytes::from(format!("{n:04}"))
}

pub(crate) const NAME: &str = "orders";
pub(crate) const CURSOR: &str = "billing";
pub(crate) const KEY: &str = "ledgers/orders";

pub(crate) fn broken() -> StoreError {
    StoreError::Failed("planted".to_owned())
}

/// A factory whose worker, timers and clock the test steps.
pub(crate) struct World {
    pub(crate) worker: ManualExecutor,
    pub(crate) clock: ManualClock,
    pub(crate) timers: ManualTimers,
    pub(crate) stores: Stores,
    pub(crate) factory: LedgerFactory,
    pub(crate) cache: CacheManager<Bytes>,
    pub(crate) heard: Heard,
    dead: Mutex<Vec<ManagedLedger<i64>>>,
    passes: (ManualExecutor, ManualTimers),
}

/// Nothing goes, whether somebody needs it or not.
pub(crate) fn kept() -> LedgerOptions {
    LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() }
}

/// Ledgers of four entries, closed when they are full.
pub(crate) fn small() -> LedgerOptions {
    LedgerOptions { max_entries_per_ledger: 4, min_roll_age: Duration::ZERO, ..kept() }
}

impl World {
    pub(crate) fn new() -> Self {
        Self::over(Stores::default())
    }

    /// Another process, so to speak.
    pub(crate) fn over(stores: Stores) -> Self {
        Self::with(stores, CacheOptions::default().budget)
    }

    pub(crate) fn uncached() -> Self {
        Self::with(Stores::default(), 0)
    }

    pub(crate) fn with(stores: Stores, budget: u64) -> Self {
        let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
        let timers = ManualTimers::new(&clock);
        let mut options = CacheOptions::default();
        options.budget = budget;
        // Nobody runs its passes.
        let passes = (ManualExecutor::new(), ManualTimers::new(&clock));
        let cache = CacheManager::new(options, passes.0.clone(), passes.1.clone(), clock.clone());
        let cache = cache.expect("the options are good");
        let workers = Workers::one(worker.clone());
        let parts = FactoryParts::new(stores.clone(), stores.clone(), &cache, timers.clone(), workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).expect("the options are good");
        Self {
            worker,
            clock,
            timers,
            stores,
            factory,
            cache,
            heard: Heard::default(),
            dead: Mutex::default(),
            passes,
        }
    }

    /// Asks for the ledger, and runs what can run.
    pub(crate) fn try_open(
        &self,
        options: LedgerOptions,
    ) -> Answers<Result<ManagedLedger<i64>, LedgerOpenError>> {
        let opened = ask(|done| self.factory.open_with(NAME, options, self.heard.clone(), done));
        self.worker.run_all();
        opened
    }

    #[track_caller]
    pub(crate) fn open(&self, options: LedgerOptions) -> ManagedLedger<i64> {
        let ledger = self.try_open(options).once().expect("it opens");
        self.worker.run_all();
        drop(self.stores.asked());
        ledger
    }

    /// A ledger of small ones.
    #[track_caller]
    pub(crate) fn small(&self) -> ManagedLedger<i64> {
        self.open(small())
    }

    /// A ledger whose process dies: nothing closes it before the end of the test.
    pub(crate) fn dies(&self, ledger: ManagedLedger<i64>) {
        self.dead.lock().push(ledger);
    }

    /// Appends entries one by one, each with its own token.
    pub(crate) fn append(&self, ledger: &ManagedLedger<i64>, range: Range<i64>) {
        for n in range {
            ledger.append(payload(n), n);
            self.worker.run_all();
        }
    }

    /// Runs timers that are due after some time, and what they ask for.
    pub(crate) fn wait(&self, time: Duration) {
        self.timers.advance(time);
        self.worker.run_all();
    }

    /// Asks the ledger something, and runs what can run.
    pub(crate) fn ask<A: Send + 'static>(
        &self,
        question: impl FnOnce(folio_ledger::Done<A, LedgerError>),
    ) -> Answers<Result<A, LedgerError>> {
        let answers = ask(question);
        self.worker.run_all();
        answers
    }

    /// Says that appends may be tried again.
    #[track_caller]
    pub(crate) fn ready(&self, ledger: &ManagedLedger<i64>) -> LedgerState {
        self.ask(|done| ledger.resume_appends(done)).once().expect("it answers")
    }

    /// Reads at most so many.
    pub(crate) fn read(&self, cursor: &ManagedCursor, most: usize) -> Result<Vec<Entry>, ReadError> {
        let (tell, told) = std::sync::mpsc::channel();
        cursor.read(most, Vec::new(), move |read| tell.send(read).expect("the test waits"));
        self.worker.run_all();
        Answers(told).once()
    }

    /// Reads all there is: the positions, and the numbers that the entries carry.
    #[track_caller]
    pub(crate) fn read_all(&self, cursor: &ManagedCursor) -> Vec<(Position, i64)> {
        let mut all = Vec::new();
        while cursor.wait() == Wait::More {
            let some = self.read(cursor, 3).expect("it can be read");
            assert!(!some.is_empty(), "there was more");
            all.extend(some.iter().map(|entry| (entry.position, number(entry))));
        }
        all
    }

    /// All entries from the first on.
    #[track_caller]
    pub(crate) fn all(&self, ledger: &ManagedLedger<i64>) -> Vec<(Position, i64)> {
        self.read_all(&ledger.cursor(Position::EARLIEST, || ()))
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // What was dropped is closed, and what still waits is let go of: each keeps the others.
        drop(self.dead.lock().drain(..).collect::<Vec<_>>());
        self.stores.forget_plan();
        for _ in 0..8 {
            self.worker.run_all();
            self.stores.let_go();
        }
        drop(self.timers.close());
        self.worker.run_all();
        drop(self.passes.1.close());
        for executor in [&self.worker, &self.passes.0] {
            while let Some(job) = executor.take_next() {
                drop(job);
            }
        }
        self.stores.let_go();
    }
}

/// Asks for the durable cursor, and runs what can run.
pub(crate) fn try_cursor(
    world: &World,
    ledger: &ManagedLedger<i64>,
    options: CursorOptions,
) -> Answers<Result<ManagedCursor, CursorError>> {
    let opened = ask(|done| ledger.open_cursor(CURSOR, options, || (), done));
    world.worker.run_all();
    opened
}

#[track_caller]
pub(crate) fn cursor(world: &World, ledger: &ManagedLedger<i64>) -> ManagedCursor {
    try_cursor(world, ledger, CursorOptions::default()).once().expect("it opens")
}

/// What the cursor has deleted is written now.
#[track_caller]
pub(crate) fn flush(world: &World, cursor: &ManagedCursor) {
    let kept = ask(|done| cursor.flush(done));
    world.worker.run_all();
    assert_eq!(kept.once(), Ok(PersistStatus::Persisted));
}

/// The number that an entry carries.
#[track_caller]
pub(crate) fn number(entry: &Entry) -> i64 {
    std::str::from_utf8(&entry.payload).expect("a number").parse().expect("a number")
}

/// Entries by their ledgers: how many each has, and the number of the first.
pub(crate) fn layout(ledgers: &[(i64, i64)], mut first: i64) -> Vec<(Position, i64)> {
    let mut all = Vec::new();
    for &(ledger, count) in ledgers {
        all.extend((0..count).map(|entry| (at(ledger, entry), first + entry)));
        first += count;
    }
    all
}
