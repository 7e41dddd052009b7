//! The stores as one owner sees them: each call is done and answered when the schedule says so, and some go wrong.
//!
//! A call waits until it is *done*, which changes the disk, and then until it is *answered*. The appends of a ledger, and its close, are done in the order in
//! which they were asked, and the appends are answered in it; anything else overtakes. A crash does some of what waits and forgets the rest.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Change, Done, LedgerInfo, LogStorage, MetadataLimits, MetadataStore,
    ReadLimits, Seed, StoreError, Versioned,
};
use folio_sync::{Arc, Mutex};

use super::counts::Counts;
use super::disk::Disk;
use super::payload::Alive;

/// How often something goes wrong, in a thousand calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rates {
    pub(crate) faults: u64,
    /// Calls that are not done for a long time.
    pub(crate) stuck: u64,
    /// Calls that are answered before they return.
    pub(crate) at_once: u64,
}

enum Call {
    Create(String, i64, u64, Done<()>),
    Append(Append, Done<Appended>),
    Read(i64, i64, ReadLimits, Done<Vec<Bytes>>),
    Last(i64, Done<i64>),
    Close(i64, u64, Done<i64>),
    Recover(i64, u64, Done<i64>),
    Delete(i64, u64, Done<()>),
    List(String, Done<Vec<LedgerInfo>>),
    Get(String, Done<Option<Versioned>>),
    Keys(String, Done<Vec<(String, u64)>>),
    Commit(Vec<Change>, Done<Vec<Option<u64>>>),
}

type Answer = Box<dyn FnOnce() + Send>;

enum Stage {
    Asked(Call),
    Done(Answer),
}

struct Waiting {
    /// The ledger whose appends and close keep their order.
    ordered: Option<i64>,
    is_append: bool,
    not_before: u64,
    stage: Stage,
}

struct State {
    seed: Seed,
    rates: Rates,
    waiting: Vec<Waiting>,
    step: u64,
    is_dead: bool,
    counts: Counts,
}

/// The stores of one owner.
pub(crate) struct Session {
    owner: usize,
    disk: Arc<Disk>,
    state: Mutex<State>,
    /// Payloads that were read.
    pub(crate) alive: Alive,
}

/// What goes wrong with one call.
#[derive(Clone)]
enum Fault {
    None,
    /// It is not done.
    Before(StoreError),
    /// It is done, and says something else.
    After(StoreError),
    /// A part is done.
    Torn,
    /// Less is read than there is.
    Short,
}

fn planted() -> StoreError {
    StoreError::Failed("planted".into())
}

/// Does it, or what goes wrong instead.
fn with<T>(fault: Fault, call: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    match fault {
        Fault::Before(error) => Err(error),
        Fault::After(error) => {
            let _lost = call();
            Err(error)
        }
        Fault::None | Fault::Torn | Fault::Short => call(),
    }
}

fn answer<T: Send + 'static>(done: Done<T>, with: Result<T, StoreError>) -> Answer {
    Box::new(move || done.complete(with))
}

impl State {
    /// What goes wrong with a call.
    fn fault(&mut self, call: &Call) -> Fault {
        if !self.seed.happens(self.rates.faults) {
            return Fault::None;
        }
        let (name, fault) = match (call, self.seed.below(6)) {
            (Call::Append(..), 0) => ("fault: append full", Fault::Before(StoreError::Full)),
            (Call::Append(..), 1) => ("fault: append busy", Fault::Before(StoreError::Busy)),
            (Call::Append(..), 2) => ("fault: append not done", Fault::Before(planted())),
            (Call::Append(..), 3) => ("fault: append done, failed", Fault::After(planted())),
            (Call::Append(..), 4) => ("fault: append done, dropped", Fault::After(StoreError::Dropped)),
            (Call::Append(..), _) => ("fault: append torn", Fault::Torn),
            (Call::Create(..), 0) => ("fault: create refused", Fault::Before(StoreError::TooManyLedgers)),
            (Call::Create(..), 1 | 2) => ("fault: create not done", Fault::Before(planted())),
            (Call::Create(..), 3) => ("fault: create full", Fault::Before(StoreError::Full)),
            (Call::Create(..), 4) => ("fault: create done, failed", Fault::After(planted())),
            (Call::Create(..), _) => ("fault: create done, dropped", Fault::After(StoreError::Dropped)),
            (Call::Read(..) | Call::Last(..), 0 | 1) => {
                ("fault: read failed", Fault::Before(StoreError::ReadFailed("planted".into())))
            }
            (Call::Read(..) | Call::Last(..), 2) => ("fault: read busy", Fault::Before(StoreError::Busy)),
            (Call::Read(..) | Call::Last(..), 3) => {
                ("fault: read dropped", Fault::Before(StoreError::Dropped))
            }
            (Call::Read(..) | Call::Last(..), _) => ("fault: read short", Fault::Short),
            (Call::Close(..), 0 | 1) => ("fault: close not done", Fault::Before(planted())),
            (Call::Close(..), 2) => ("fault: close busy", Fault::Before(StoreError::Busy)),
            (Call::Close(..), _) => ("fault: close done", Fault::After(StoreError::Dropped)),
            (Call::Recover(..), 0..3) => ("fault: recover not done", Fault::Before(planted())),
            (Call::Recover(..), _) => ("fault: recover done", Fault::After(planted())),
            (Call::Delete(..), 0..2) => ("fault: delete not done", Fault::Before(planted())),
            (Call::Delete(..), 2) => ("fault: delete busy", Fault::Before(StoreError::Busy)),
            (Call::Delete(..), _) => ("fault: delete done", Fault::After(StoreError::Dropped)),
            (Call::List(..), _) => ("fault: list", Fault::Before(StoreError::ReadFailed("planted".into()))),
            (Call::Get(..) | Call::Keys(..), 0..3) => ("fault: get failed", Fault::Before(planted())),
            (Call::Get(..) | Call::Keys(..), _) => ("fault: get dropped", Fault::Before(StoreError::Dropped)),
            (Call::Commit(..), 0) => ("fault: commit busy", Fault::Before(StoreError::Busy)),
            (Call::Commit(..), 1) => ("fault: commit not done", Fault::Before(planted())),
            (Call::Commit(..), 2) => ("fault: commit done, failed", Fault::After(planted())),
            (Call::Commit(..), 3) => ("fault: commit done, dropped", Fault::After(StoreError::Dropped)),
            (Call::Commit(changes, _), _) => {
                // As one that was written, whose answer was lost, and that was tried again.
                let conflict = StoreError::Conflict { key: changes[0].key.clone(), found: None };
                ("fault: commit done, conflict", Fault::After(conflict))
            }
        };
        self.counts.add(name);
        fault
    }

    /// Which of those that wait is next, if this one was chosen: an earlier one of the same order.
    fn eligible(&self, chosen: usize, patient: bool) -> Option<usize> {
        let same = |at: &usize| self.waiting[*at].ordered == self.waiting[chosen].ordered;
        let at = match (&self.waiting[chosen].stage, self.waiting[chosen].ordered) {
            (_, None) => chosen,
            (Stage::Asked(_), _) => (0..chosen)
                .filter(same)
                .find(|&at| matches!(self.waiting[at].stage, Stage::Asked(_)))
                .unwrap_or(chosen),
            (Stage::Done(_), _) if self.waiting[chosen].is_append => {
                (0..chosen).filter(same).find(|&at| self.waiting[at].is_append).unwrap_or(chosen)
            }
            _ => chosen,
        };
        (!patient || self.waiting[at].not_before <= self.step).then_some(at)
    }
}

impl Session {
    pub(crate) fn new(owner: usize, seed: u64, rates: Rates, disk: &Arc<Disk>) -> Self {
        let state = State {
            seed: Seed::new(seed),
            rates,
            waiting: Vec::new(),
            step: 0,
            is_dead: false,
            counts: Counts::default(),
        };
        Self { owner, disk: Arc::clone(disk), state: Mutex::new(state), alive: Alive::default() }
    }

    pub(crate) fn set_rates(&self, rates: Rates) {
        self.state.lock().rates = rates;
    }

    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().waiting.len()
    }

    pub(crate) fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.state.lock().counts)
    }

    /// Does or answers one of the calls that wait; whether there was one.
    pub(crate) fn step(&self, patient: bool) -> bool {
        let mut state = self.state.lock();
        state.step += 1;
        if state.waiting.is_empty() {
            return false;
        }
        let count = state.waiting.len() as u64;
        let chosen = usize::try_from(state.seed.below(count)).unwrap();
        let Some(at) = state.eligible(chosen, patient) else { return true };
        let Waiting { ordered, is_append, stage, .. } = state.waiting.remove(at);
        let answer = match stage {
            Stage::Done(answer) => answer,
            Stage::Asked(call) => {
                let fault = state.fault(&call);
                let answer = self.apply(&mut state, call, fault);
                let is_behind = is_append
                    && state.waiting[..at].iter().any(|other| other.is_append && other.ordered == ordered);
                let mut not_before = 0;
                // An append may well be answered when it has long been sent to another ledger.
                let often = if is_append { 3 } else { 1 };
                let stuck = state.rates.stuck * often;
                if state.seed.happens(stuck) {
                    let more = state.seed.below(150);
                    not_before = state.step + 30 + more;
                    state.counts.add("fault: answered late");
                }
                if is_behind || not_before > 0 || state.seed.happens(400) {
                    let done = Stage::Done(answer);
                    state.waiting.insert(at, Waiting { ordered, is_append, not_before, stage: done });
                    return true;
                }
                answer
            }
        };
        drop(state);
        answer();
        true
    }

    /// The owner is gone: some of what waits is done all the same, in part perhaps; nothing is answered to anybody who matters.
    pub(crate) fn crash(&self) {
        let mut state = self.state.lock();
        state.is_dead = true;
        let waiting = std::mem::take(&mut state.waiting);
        let mut left: Vec<Answer> = Vec::new();
        for Waiting { stage, .. } in waiting {
            match stage {
                Stage::Done(answer) => left.push(Box::new(move || drop(answer))),
                Stage::Asked(call) => match state.seed.below(3) {
                    0 => {
                        state.counts.add("crash: done unanswered");
                        let answer = self.apply(&mut state, call, Fault::None);
                        left.push(Box::new(move || drop(answer)));
                    }
                    1 if matches!(call, Call::Append(..)) => {
                        state.counts.add("crash: append torn");
                        let answer = self.apply(&mut state, call, Fault::Torn);
                        left.push(Box::new(move || drop(answer)));
                    }
                    _ => {
                        state.counts.add("crash: not done");
                        left.push(Box::new(move || drop(call)));
                    }
                },
            }
        }
        drop(state);
        for drop_it in left {
            drop_it();
        }
    }

    fn apply(&self, state: &mut State, call: Call, fault: Fault) -> Answer {
        let disk = &self.disk;
        match call {
            Call::Create(group, ledger, epoch, done) => {
                answer(done, with(fault, || disk.create(&group, ledger, epoch)))
            }
            Call::Append(mut append, done) => {
                if let Fault::Torn = fault {
                    let kept = state.seed.below(append.entries.len() as u64);
                    append.entries.truncate(usize::try_from(kept).unwrap());
                    if kept > 0 {
                        let _torn = disk.append(append);
                    }
                    return answer(done, Err(planted()));
                }
                answer(done, with(fault, || disk.append(append)))
            }
            Call::Read(ledger, first, mut limits, done) => {
                if let Fault::Short = fault {
                    limits.entries = 1;
                }
                let read = with(fault, || disk.read(ledger, first, limits));
                let wrap = |entries: Vec<Bytes>| {
                    entries.iter().map(|entry| self.alive.wrap(entry.to_vec())).collect::<Vec<_>>()
                };
                answer(done, read.map(wrap))
            }
            Call::Last(ledger, done) => answer(done, with(fault, || disk.last_confirmed(ledger))),
            Call::Close(ledger, epoch, done) => answer(done, with(fault, || disk.close(ledger, epoch))),
            Call::Recover(ledger, epoch, done) => answer(done, with(fault, || disk.recover(ledger, epoch))),
            Call::Delete(ledger, epoch, done) => answer(done, with(fault, || disk.delete(ledger, epoch))),
            Call::List(group, done) => answer(done, with(fault, || disk.list(&group))),
            Call::Get(key, done) => answer(done, with(fault, || disk.get(&key))),
            Call::Keys(prefix, done) => answer(done, with(fault, || disk.keys(&prefix))),
            Call::Commit(changes, done) => answer(done, with(fault, || disk.commit(self.owner, changes))),
        }
    }

    fn ask(&self, ordered: Option<i64>, call: Call) {
        let mut state = self.state.lock();
        if state.is_dead {
            drop(state);
            // Its completion answers that it was dropped.
            return drop(call);
        }
        let (rates, step) = (state.rates, state.step);
        let is_append = matches!(call, Call::Append(..));
        let is_first = ordered.is_none() || !state.waiting.iter().any(|other| other.ordered == ordered);
        if state.seed.happens(rates.at_once) && is_first {
            state.counts.add("answered at once");
            let fault = state.fault(&call);
            let answer = self.apply(&mut state, call, fault);
            drop(state);
            return answer();
        }
        let mut not_before = 0;
        if state.seed.happens(rates.stuck) {
            not_before = step + 50 + state.seed.below(300);
            state.counts.add("fault: stuck");
        }
        state.waiting.push(Waiting { ordered, is_append, not_before, stage: Stage::Asked(call) });
    }
}

impl LogStorage for Session {
    fn capabilities(&self) -> Capabilities {
        self.disk.log().capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        self.ask(None, Call::Create(group.to_owned(), ledger, epoch, done));
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        self.ask(Some(append.ledger), Call::Append(append, done));
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.ask(None, Call::Read(ledger, first, limits, done));
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.ask(None, Call::Last(ledger, done));
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.ask(Some(ledger), Call::Close(ledger, epoch, done));
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.ask(None, Call::Recover(ledger, epoch, done));
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.ask(None, Call::Delete(ledger, epoch, done));
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        self.ask(None, Call::List(group.to_owned(), done));
    }
}

impl MetadataStore for Session {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        self.ask(None, Call::Get(key.to_owned(), done));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.ask(None, Call::Keys(prefix.to_owned(), done));
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.ask(None, Call::Commit(changes, done));
    }

    fn limits(&self) -> MetadataLimits {
        self.disk.limits
    }
}
