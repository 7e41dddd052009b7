//! Tests of the archive: the part of a `FileStorage` that is indexed on disk.

mod costs;
mod damage;
mod eviction;
mod large_entries;
mod metadata;
mod model;
mod space;
mod threads;
mod year;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, SimDirectory};
use folio_ledger::storage::{Append, Done, FileOptions, FileStorage, LogStorage, Stepper, StoreError};
use folio_sync::time::Instant;

use crate::support::read;

const MESSAGE_BYTES: usize = 200;

fn message(ledger: i64, entry: i64) -> Bytes {
    let mut message = vec![b'.'; MESSAGE_BYTES];
    let label = format!("<{ledger}:{entry}>");
    message[..label.len()].copy_from_slice(label.as_bytes());
    message.into()
}

fn messages(ledger: i64, entries: Range<i64>) -> Append {
    let first = entries.start;
    Append { ledger, epoch: 1, first, entries: entries.map(|entry| message(ledger, entry)).collect() }
}

fn with_segments(kib: u32) -> FileOptions {
    FileOptions { segment_bytes: kib << 10, ..FileOptions::default() }
}

/// Returns the names of the files that start with `prefix`.
fn files(directory: &impl Directory, prefix: &str) -> Vec<String> {
    let mut names = directory.list().unwrap();
    names.retain(|name| name.starts_with(prefix));
    names.sort();
    names
}

/// A store without threads, whose time passes only when a test says so.
struct Store {
    directory: SimDirectory,
    log: FileStorage<SimDirectory>,
    stepper: Stepper<SimDirectory>,
    options: FileOptions,
    now: Instant,
}

impl Store {
    fn new(options: FileOptions) -> Self {
        Self::open(SimDirectory::new(), options)
    }

    fn open(directory: SimDirectory, options: FileOptions) -> Self {
        let (log, stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
        Self { directory, log, stepper, options, now: Instant::ORIGIN }
    }

    /// Kills the process, and opens the store again.
    fn restart(&mut self) {
        self.directory.kill();
        *self = Self { now: self.now, ..Self::open(self.directory.clone(), self.options.clone()) };
    }

    fn call<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&dyn LogStorage, Done<T>),
    ) -> Result<T, StoreError> {
        let answer = ask(|done| call(&self.log, done));
        self.stepper.step();
        answer.wait()
    }

    /// Makes one call for each ledger, all in one commit, and then lets the background work take a step.
    fn call_each<T: Send + 'static>(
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
    fn interleave(&mut self, ledgers: Range<i64>, entries: i64) {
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
    fn pass(&mut self, period: Duration) {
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

    fn settle(&mut self) {
        self.pass(Duration::from_secs(120));
    }

    #[track_caller]
    fn assert_messages(&self, ledger: i64, entries: i64) {
        assert_eq!(read(&self.log, ledger, 0), Ok(messages(ledger, 0..entries).entries));
    }
}
