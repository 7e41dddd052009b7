//! A blocking adapter for `FileStorage`, which calls it through the `LogStorage` trait.

use std::mem::take;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Done, Durability, FileStorage, LogStorage, ReadLimits, StoreError,
};

use super::commit::Log;
use crate::fixtures::{Folder, open_store};
use crate::runner::Effort;

/// The epoch of all writes. Ownership never changes in these benchmarks.
pub(super) const EPOCH: u64 = 1;

/// Starts `call`, blocks until it completes and returns its result. Panics if it fails.
pub(super) fn wait<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> T {
    folio_ledger::wait(folio_ledger::ask(call)).expect("the operation should succeed")
}

/// Returns up to `entries` entries of `ledger`, starting at `first`.
pub(super) fn read(store: &dyn LogStorage, ledger: i64, first: i64, entries: usize) -> Vec<Bytes> {
    wait(|done| store.read(ledger, first, ReadLimits { entries, bytes: usize::MAX }, done))
}

/// Tracks and limits in-flight appends across ledgers.
pub(super) struct Appends {
    tell: Sender<Appended>,
    told: Receiver<Appended>,
    under_way: usize,
}

impl Appends {
    pub(super) fn new() -> Self {
        let (tell, told) = channel();
        Self { tell, told, under_way: 0 }
    }

    /// Waits until fewer than `most` appends are in flight, then submits `append`.
    ///
    /// Calls `also` with the last entry ID before the append counts as complete.
    pub(super) fn ask(
        &mut self,
        store: &dyn LogStorage,
        append: Append,
        most: usize,
        also: impl FnOnce(i64) + Send + 'static,
    ) {
        while self.under_way >= most {
            self.wait_for_one();
        }
        let tell = self.tell.clone();
        let done = Done::new(move |answer: Result<Appended, StoreError>| {
            let appended = answer.expect("the operation should succeed");
            assert_eq!(appended.durability, Durability::Synced);
            also(appended.last);
            let _ = tell.send(appended);
        });
        self.under_way += 1;
        store.append(append, done);
    }

    /// Blocks until all in-flight appends have completed.
    pub(super) fn finish(&mut self) {
        while self.under_way > 0 {
            self.wait_for_one();
        }
    }

    fn wait_for_one(&mut self) {
        let _appended = self.told.recv().expect("the append should complete");
        self.under_way -= 1;
    }
}

pub(super) struct Ours {
    store: FileStorage,
    ledger: i64,
    appends: Appends,
    /// Declared last so that the store closes before its directory is removed.
    _folder: Folder,
}

impl Log for Ours {
    fn open(effort: Effort) -> Self {
        let folder = Folder::create();
        Self { store: open_store(&folder, effort), ledger: 0, appends: Appends::new(), _folder: folder }
    }

    fn begin(&mut self, ledger: i64, trimmed: bool) {
        if trimmed && self.ledger > 0 {
            wait(|done| self.store.delete(self.ledger, EPOCH, done));
        }
        wait(|done| self.store.create("benchmark", ledger, EPOCH, done));
        self.ledger = ledger;
    }

    fn commit(&mut self, first: i64, entries: &mut Vec<Bytes>) {
        let append = Append { ledger: self.ledger, epoch: EPOCH, first, entries: take(entries) };
        self.appends.ask(&self.store, append, 1, |_| {});
        self.appends.finish();
    }

    fn read(&mut self, entry: i64) -> Option<Vec<u8>> {
        read(&self.store, self.ledger, entry, 1).first().map(|payload| payload.to_vec())
    }
}
