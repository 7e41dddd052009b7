//! In-memory stores whose calls a test can fail, hold and count.
#![allow(clippy::missing_panics_doc, reason = "a panic fails the test that misuses the stores")]

use std::collections::{HashMap, VecDeque};
use std::fmt;

use bytes::Bytes;
use folio_sync::{Arc, Mutex};

use super::faulty::call_inline;
use super::{
    Append, Appended, Capabilities, Change, Done, Expected, LedgerInfo, LogStorage, MemoryMetadata,
    MemoryStorage, MetadataLimits, MetadataStore, ReadLimits, StoreError, Versioned,
};

/// A store operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the variants are named after the methods of the stores")]
pub enum Op {
    Create,
    Append,
    /// Recorded before an append that is hinted as uncached. It takes no faults.
    Uncached,
    Read,
    /// Counted, but not recorded.
    LastConfirmed,
    Close,
    Recover,
    Delete,
    List,
    Get,
    /// [`MetadataStore::list`]. Counted, but not recorded.
    ListKeys,
    Commit,
}

/// How a store handles one call. Held calls complete when the test releases them.
#[derive(Clone, Debug)]
pub enum Fault {
    /// Fails without applying the operation.
    Fail(StoreError),
    /// Applies the operation, but reports this error.
    ApplyThenFail(StoreError),
    /// Applies the operation and holds its response.
    HoldResponse,
    /// Applies the operation and holds this error as its response.
    ApplyThenHoldError(StoreError),
    /// Holds this error as the response, without applying the operation.
    HoldError(StoreError),
    /// Holds the request: the operation is applied only on release.
    Stall,
    /// Handles the call normally, so that the next fault applies to a later call.
    Pass,
}

type HeldCall = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct FaultState {
    queued_faults: HashMap<Op, VecDeque<Fault>>,
    /// The faults of the calls for which no fault is queued.
    lasting_faults: HashMap<Op, Fault>,
    held: Vec<(Op, HeldCall)>,
    calls: Vec<(Op, i64)>,
    call_count: u64,
}

impl FaultState {
    /// Records a call, and returns its fault.
    fn begin_call(&mut self, op: Op, ledger: i64) -> Option<Fault> {
        self.call_count += 1;
        if !matches!(op, Op::LastConfirmed | Op::ListKeys) {
            self.calls.push((op, ledger));
        }

        let queued = self.queued_faults.get_mut(&op).and_then(VecDeque::pop_front);
        queued.or_else(|| self.lasting_faults.get(&op).cloned())
    }
}

/// An in-memory log and metadata store that record calls and inject faults.
#[derive(Clone)]
pub struct FaultyStores(Arc<Inner>);

struct Inner {
    log: Box<dyn LogStorage>,
    metadata: MemoryMetadata,
    limits: Option<MetadataLimits>,
    state: Mutex<FaultState>,
    /// Caps the number of entries that one read returns.
    read_limit: Mutex<Option<usize>>,
}

impl FaultyStores {
    /// Wraps `log`, which must complete each call before it returns. Commits that exceed `limits` are rejected.
    pub fn new(log: impl LogStorage, limits: Option<MetadataLimits>) -> Self {
        Self(Arc::new(Inner {
            log: Box::new(log),
            metadata: MemoryMetadata::new(),
            limits,
            state: Mutex::default(),
            read_limit: Mutex::default(),
        }))
    }

    /// Queues `fault` for a call of `op`. Each call takes one fault from the queue.
    pub fn inject(&self, op: Op, fault: Fault) {
        self.0.state.lock().queued_faults.entry(op).or_default().push_back(fault);
    }

    /// Applies `fault` to every call of `ops` until the faults are cleared. A queued fault takes precedence.
    pub fn inject_always(&self, ops: &[Op], fault: &Fault) {
        self.0.state.lock().lasting_faults.extend(ops.iter().map(|op| (*op, fault.clone())));
    }

    /// Makes every later read return at most `entries` entries.
    pub fn limit_reads(&self, entries: usize) {
        *self.0.read_limit.lock() = Some(entries);
    }

    /// Removes all faults. Calls that are already held stay held.
    pub fn clear_faults(&self) {
        let mut state = self.0.state.lock();
        state.queued_faults.clear();
        state.lasting_faults.clear();
    }

    /// Removes all faults, and releases the held calls.
    pub fn heal(&self) {
        self.clear_faults();
        self.release_all();
    }

    /// Releases all held calls in order, and returns their number.
    pub fn release_all(&self) -> usize {
        let held = std::mem::take(&mut self.0.state.lock().held);
        let count = held.len();
        for (_, complete) in held {
            complete();
        }
        count
    }

    /// Releases the oldest held call.
    pub fn release_first(&self) {
        let (_, complete) = self.0.state.lock().held.remove(0);
        complete();
    }

    /// Releases the held calls of `op`, and returns their number.
    pub fn release_all_of(&self, op: Op) -> usize {
        let released: Vec<_> = self.0.state.lock().held.extract_if(.., |(held, _)| *held == op).collect();
        let count = released.len();
        for (_, complete) in released {
            complete();
        }
        count
    }

    /// Returns the number of handles to these stores.
    pub fn ref_count(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    /// Returns the number of held calls.
    pub fn held_count(&self) -> usize {
        self.0.state.lock().held.len()
    }

    /// Returns and resets the number of calls to both stores.
    pub fn take_call_count(&self) -> u64 {
        std::mem::take(&mut self.0.state.lock().call_count)
    }

    /// Returns and clears the recorded calls, each with its ledger ID or -1.
    pub fn take_calls(&self) -> Vec<(Op, i64)> {
        std::mem::take(&mut self.0.state.lock().calls)
    }

    /// Clears all recorded calls and returns the ledger IDs of those of `op`.
    pub fn take_calls_of(&self, op: Op) -> Vec<i64> {
        self.take_calls().into_iter().filter(|(called, _)| *called == op).map(|(_, ledger)| ledger).collect()
    }

    /// Returns the IDs of the ledgers in `group`.
    pub fn ledgers(&self, group: &str) -> Vec<i64> {
        let infos = call_inline(|done| self.0.log.list(group, done)).expect("listing succeeds");
        infos.into_iter().map(|info| info.ledger).collect()
    }

    /// Reads a metadata value, bypassing faults.
    pub fn get_metadata(&self, key: &str) -> Option<Versioned> {
        call_inline(|done| self.0.metadata.get(key, done)).expect("the read succeeds")
    }

    /// Overwrites a metadata value, bypassing faults.
    pub fn put_metadata(&self, key: &str, value: &'static [u8]) {
        let change =
            Change { key: key.to_owned(), expected: Expected::Any, value: Some(Bytes::from_static(value)) };
        call_inline(|done| self.0.metadata.commit(vec![change], done)).expect("the commit succeeds");
    }

    /// Deletes a ledger from the log without its owner's knowledge.
    pub fn lose_ledger(&self, ledger: i64) {
        call_inline(|done| self.0.log.delete(ledger, u64::MAX, done)).expect("the ledger exists");
    }

    fn call<A: Send + 'static>(
        &self,
        op: Op,
        ledger: i64,
        done: Done<A>,
        request: impl FnOnce(&Inner, Done<A>) + Send + 'static,
    ) {
        let work = move |inner: &Inner| call_inline(|done| request(inner, done));

        let mut state = self.0.state.lock();
        match state.begin_call(op, ledger) {
            None | Some(Fault::Pass) => {
                drop(state);
                done.complete(work(&self.0));
            }
            Some(Fault::Fail(error)) => {
                drop(state);
                done.complete(Err(error));
            }
            Some(Fault::ApplyThenFail(error)) => {
                drop(state);
                drop(work(&self.0));
                done.complete(Err(error));
            }
            Some(Fault::HoldResponse) => {
                drop(state);
                let result = work(&self.0);
                self.0.state.lock().held.push((op, Box::new(move || done.complete(result))));
            }
            Some(Fault::ApplyThenHoldError(error)) => {
                drop(state);
                drop(work(&self.0));
                self.0.state.lock().held.push((op, Box::new(move || done.complete(Err(error)))));
            }
            Some(Fault::HoldError(error)) => {
                state.held.push((op, Box::new(move || done.complete(Err(error)))));
            }
            Some(Fault::Stall) => {
                let stores = self.clone();
                state.held.push((op, Box::new(move || done.complete(work(&stores.0)))));
            }
        }
    }
}

impl Default for FaultyStores {
    fn default() -> Self {
        Self::new(MemoryStorage::new(), None)
    }
}

impl fmt::Debug for FaultyStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyStores").finish_non_exhaustive()
    }
}

impl LogStorage for FaultyStores {
    fn capabilities(&self) -> Capabilities {
        self.0.log.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        let group = group.to_owned();
        self.call(Op::Create, ledger, done, move |inner, done| inner.log.create(&group, ledger, epoch, done));
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        self.call(Op::Append, append.ledger, done, move |inner, done| inner.log.append(append, done));
    }

    fn append_uncached(&self, append: Append, done: Done<Appended>) {
        self.0.state.lock().calls.push((Op::Uncached, append.ledger));
        self.append(append, done);
    }

    fn read(&self, ledger: i64, first: i64, mut limits: ReadLimits, done: Done<Vec<Bytes>>) {
        let limit = self.0.read_limit.lock().unwrap_or(usize::MAX);
        limits.entries = limits.entries.min(limit.max(1));
        self.call(Op::Read, ledger, done, move |inner, done| {
            let mut read = call_inline(|done| inner.log.read(ledger, first, limits, done));
            if let Ok(entries) = &mut read {
                entries.truncate(limit);
            }
            done.complete(read);
        });
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.call(Op::LastConfirmed, ledger, done, move |inner, done| inner.log.last_confirmed(ledger, done));
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(Op::Close, ledger, done, move |inner, done| inner.log.close(ledger, epoch, done));
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(Op::Recover, ledger, done, move |inner, done| inner.log.recover(ledger, epoch, done));
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.call(Op::Delete, ledger, done, move |inner, done| inner.log.delete(ledger, epoch, done));
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let group = group.to_owned();
        self.call(Op::List, -1, done, move |inner, done| inner.log.list(&group, done));
    }
}

impl MetadataStore for FaultyStores {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let key = key.to_owned();
        self.call(Op::Get, -1, done, move |inner, done| inner.metadata.get(&key, done));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        let prefix = prefix.to_owned();
        self.call(Op::ListKeys, -1, done, move |inner, done| inner.metadata.list(&prefix, done));
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        if let Some(Err(error)) = self.0.limits.map(|limits| limits.validate(&changes)) {
            return done.complete(Err(error));
        }
        self.call(Op::Commit, -1, done, move |inner, done| inner.metadata.commit(changes, done));
    }

    fn limits(&self) -> MetadataLimits {
        self.0.limits.unwrap_or(MetadataLimits::UNLIMITED)
    }
}
