//! A stepped store, and ways to fill and damage it. The ledger's tests share this file through a symbolic link.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::SimDirectory;
use folio_log::storage::{Append, Done, FileOptions, FileStorage, LogStorage, Stepper, StoreError};
use folio_sync::time::Instant;

pub(super) const MESSAGE_BYTES: usize = 200;

/// The length of each ledger of [`archived_store`].
pub(super) const ENTRIES: i64 = 40;

pub(super) fn message(ledger: i64, entry: i64) -> Bytes {
    let mut message = vec![b'.'; MESSAGE_BYTES];
    let label = format!("<{ledger}:{entry}>");
    message[..label.len()].copy_from_slice(label.as_bytes());
    message.into()
}

pub(super) fn messages(ledger: i64, entries: Range<i64>) -> Append {
    let first = entries.start;
    Append { ledger, epoch: 1, first, entries: entries.map(|entry| message(ledger, entry)).collect() }
}

pub(super) fn with_segments(kib: u32) -> FileOptions {
    FileOptions { segment_bytes: kib << 10, ..FileOptions::default() }
}

/// A store without threads, whose time passes only when a test says so.
pub(super) struct Store {
    pub(super) directory: SimDirectory,
    pub(super) log: FileStorage<SimDirectory>,
    pub(super) stepper: Stepper<SimDirectory>,
    pub(super) options: FileOptions,
    pub(super) now: Instant,
}

impl Store {
    pub(super) fn new(options: FileOptions) -> Self {
        Self::open(SimDirectory::new(), options)
    }

    pub(super) fn open(directory: SimDirectory, options: FileOptions) -> Self {
        let (log, stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
        Self { directory, log, stepper, options, now: Instant::ORIGIN }
    }

    /// Kills the process, and opens the store again.
    pub(super) fn restart(&mut self) {
        self.directory.kill();
        *self = Self { now: self.now, ..Self::open(self.directory.clone(), self.options.clone()) };
    }

    pub(super) fn call<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&dyn LogStorage, Done<T>),
    ) -> Result<T, StoreError> {
        let answer = ask(|done| call(&self.log, done));
        self.stepper.step();
        answer.wait()
    }

    /// Makes one call for each ledger, all in one commit, and then lets the background work take a step.
    pub(super) fn call_each<T: Send + 'static>(
        &mut self,
        ledgers: Range<i64>,
        call: impl Fn(&dyn LogStorage, i64, Done<T>),
    ) {
        let answers: Vec<_> = ledgers.map(|ledger| ask(|done| call(&self.log, ledger, done))).collect();
        self.stepper.step();
        for answer in answers {
            answer.wait().unwrap();
        }
        self.stepper.maintain(self.now);
    }

    /// Creates ledgers, and appends `entries` messages to each in turn.
    pub(super) fn interleave(&mut self, ledgers: Range<i64>, entries: i64) {
        self.call_each(ledgers.clone(), |log, ledger, done| {
            log.create(&format!("topic-{ledger}"), ledger, 1, done);
        });
        for entry in 0..entries {
            self.call_each(ledgers.clone(), |log, ledger, done| {
                log.append(messages(ledger, entry..entry + 1), done);
            });
        }
    }

    /// Runs the background work that becomes due in `period`.
    pub(super) fn pass(&mut self, period: Duration) {
        let end = self.now + period;
        for _ in 0..100_000 {
            match self.stepper.maintain(self.now) {
                Some(delay) if self.now + delay < end => {
                    self.now = self.now + delay + Duration::from_micros(1);
                }
                _ => {
                    self.now = end;
                    return;
                }
            }
        }
        panic!("the background work does not end");
    }

    pub(super) fn settle(&mut self) {
        self.pass(Duration::from_secs(120));
    }
}

/// Returns a closed store with the ledgers 1 to 59, of which the first are evicted. Ledger 0 is deleted.
pub(super) fn archived_store() -> SimDirectory {
    let mut store = Store::new(with_segments(128));
    for first in [0, 20, 40] {
        store.interleave(first..first + 20, ENTRIES);
        store.settle();
        if first == 0 {
            store.call(|log, done| log.delete(0, 1, done)).unwrap();
        }
    }

    store.stepper.finish();
    store.directory.kill();
    store.directory
}

pub(super) fn flip(directory: &SimDirectory, name: &str, offset: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = directory.bytes(name);
    let offset = offset(&bytes);
    bytes[offset] ^= 1;
    directory.put(name, bytes);
}

pub(super) fn offset_of(label: &'static str) -> impl FnOnce(&[u8]) -> usize {
    move |bytes| bytes.windows(label.len()).position(|window| window == label.as_bytes()).unwrap()
}
