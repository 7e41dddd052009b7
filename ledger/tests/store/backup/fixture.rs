//! A store whose log changes only when a test steps it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::{fs, thread};

use bytes::Bytes;
use folio_ledger::storage::backup::{BackupSource, back_up};
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{
    Append, Change, Done, Expected, FileOptions, FileStorage, LogStorage, METADATA_FILE, MetadataStore,
    ReadLimits, RedbMetadata, RedbOptions, Stepper, StoreError, Versioned, inspect_log,
};
use folio_ledger::{BackupError, BackupReport, ask, wait};

pub(super) const SEGMENT_BYTES: u32 = 64 << 10;
/// The number of requests after which a backup has its snapshot, and has read none of it.
pub(super) const STARTED: usize = 2;

#[derive(Clone, Default, PartialEq)]
pub(super) struct Contents {
    pub(super) ledgers: BTreeMap<i64, Vec<Bytes>>,
    values: BTreeMap<String, Versioned>,
    /// The value that a backup adds, which is not among `values`.
    pub(super) restored: Option<Versioned>,
}

pub(super) struct Store {
    source: BackupSource,
    pub(super) stepper: Stepper<RealDirectory>,
    log: FileStorage,
    metadata: RedbMetadata,
}

impl Store {
    pub(super) fn open(path: &Path) -> Self {
        fs::create_dir_all(path).unwrap();
        let options = FileOptions { segment_bytes: SEGMENT_BYTES, ..FileOptions::default() };
        let (log, stepper, _) = FileStorage::open_stepped(RealDirectory::new(path), options).unwrap();
        let metadata = RedbMetadata::open(path.join(METADATA_FILE), &RedbOptions::default()).unwrap();
        Self { source: BackupSource::new(&log, &metadata), stepper, log, metadata }
    }

    pub(super) fn change<T: Send + 'static>(
        &mut self,
        request: impl FnOnce(&FileStorage, Done<T>),
    ) -> Result<T, StoreError> {
        let answer = ask(|done| request(&self.log, done));
        self.stepper.step();
        wait(answer)
    }

    /// Creates ledgers of about a fifth of a segment, whose entries consist of `byte`.
    pub(super) fn fill(&mut self, ledgers: Range<i64>, byte: u8) {
        for ledger in ledgers {
            self.change(|log, done| log.create("group", ledger, 1, done)).unwrap();
            let append = Append { ledger, epoch: 1, first: 0, entries: vec![vec![byte; 3_000].into(); 4] };
            self.change(|log, done| log.append(append, done)).unwrap();
        }
    }

    pub(super) fn delete(&mut self, ledgers: Range<i64>) {
        for ledger in ledgers {
            self.change(|log, done| log.delete(ledger, 1, done)).unwrap();
        }
    }

    pub(super) fn set(&self, keys: impl Iterator<Item = u32>, value: Option<&[u8]>) {
        let value = value.map(Bytes::copy_from_slice);
        // These keys follow `restored`, so a backup has one more value in its first page than the store.
        let change =
            |key| Change { key: format!("set/{key:06}"), expected: Expected::Any, value: value.clone() };
        wait(ask(|done| self.metadata.commit(keys.map(change).collect(), done))).unwrap();
    }

    pub(super) fn contents(&self) -> Contents {
        let mut contents = Contents::default();
        let limits = ReadLimits { entries: 100, bytes: 1 << 20 };
        for info in wait(ask(|done| self.log.list("group", done))).unwrap() {
            let entries = wait(ask(|done| self.log.read(info.ledger, 0, limits, done))).unwrap();
            contents.ledgers.insert(info.ledger, entries);
        }
        for (key, _) in wait(ask(|done| self.metadata.list("", done))).unwrap() {
            let value = wait(ask(|done| self.metadata.get(&key, done))).unwrap().unwrap();
            contents.values.insert(key, value);
        }
        contents.restored = contents.values.remove("restored");
        contents.values.remove("folio-backups");
        contents
    }

    pub(super) fn answer(&mut self, request: &[u8]) -> Result<Vec<u8>, BackupError> {
        thread::scope(|scope| {
            let answering = scope.spawn(|| self.source.answer(request));
            while !answering.is_finished() {
                self.stepper.step();
                thread::yield_now();
            }
            answering.join().unwrap()
        })
    }

    pub(super) fn back_up(&mut self, directory: &Path) -> Result<BackupReport, BackupError> {
        self.back_up_while(directory, |_| ())
    }

    /// Calls `act` just after the snapshot has been taken.
    pub(super) fn back_up_while(
        &mut self,
        directory: &Path,
        mut act: impl FnMut(&mut Self),
    ) -> Result<BackupReport, BackupError> {
        let mut requests = 0..;
        let mut exchange = |request: &[u8]| {
            if requests.next() == Some(STARTED) {
                act(self);
            }
            self.answer(request)
        };
        back_up(directory, &mut exchange, &mut |_| ())
    }

    /// Disconnects a backup after `requests`, so that it cannot release its snapshot either.
    pub(super) fn back_up_until(
        &mut self,
        directory: &Path,
        requests: usize,
    ) -> Result<BackupReport, BackupError> {
        let mut allowed = 0..requests;
        let mut exchange = |request: &[u8]| {
            allowed.next().ok_or(StoreError::Dropped)?;
            self.answer(request)
        };
        back_up(directory, &mut exchange, &mut |_| ())
    }
}

pub(super) fn copy_store(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

pub(super) fn restore(backup: &Path, to: &Path) -> Store {
    copy_store(&backup.join("data"), to);
    Store::open(to)
}

#[track_caller]
pub(super) fn assert_restores(backup: &Path, expected: &Contents) {
    let inspection = inspect_log(RealDirectory::new(backup.join("data"))).unwrap();
    assert!(inspection.is_sound() && inspection.cut.is_none(), "{inspection}");

    let copy = tempfile::tempdir().unwrap();
    let found = restore(backup, copy.path()).contents();
    assert!(found.ledgers == expected.ledgers, "the entries differ: {:?}", found.ledgers.keys());
    assert!(found.values == expected.values, "the metadata differs");
}
