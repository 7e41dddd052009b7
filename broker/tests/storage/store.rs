//! The files of a store, and ways to damage them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use folio_broker::BrokerOptions;
use folio_ledger::storage::layer::{Directory, RealDirectory};
use folio_ledger::storage::{FileOptions, FileStorage, METADATA_FILE, OpenError, RedbMetadata, RedbOptions};
use folio_ledger::{RepairReport, inspect, repair};
use folio_test_support::TempDir;

use crate::node::{BILLING, Node, ORDERS};

/// Returns options with which only a cursor or a hold protects an entry.
///
/// By default, a topic without a subscription keeps everything, which would hide the loss of either.
pub(crate) fn retaining_nothing() -> BrokerOptions {
    let mut options = BrokerOptions::default();
    options.topic.ledger.retention_bytes = Some(0);
    options
}

pub(crate) struct Store(TempDir);

impl Store {
    pub(crate) fn new() -> Self {
        Self(TempDir::new("storage"))
    }

    /// Returns a closed and a crashed store in which [`BILLING`] has a backlog of `count` orders.
    pub(crate) fn with_orders(count: u64) -> [Self; 2] {
        let store = Self::new();
        let node = store.start();
        let consumer = node.subscribe(ORDERS, BILLING);
        node.publish(ORDERS, 0..count);
        let crashed = store.copy();
        drop((consumer, node));
        [store, crashed]
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn metadata(&self) -> PathBuf {
        self.path().join(METADATA_FILE)
    }

    pub(crate) fn try_start(&self, options: BrokerOptions) -> Result<Node, OpenError> {
        let files = FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() };
        let (log, _) = FileStorage::open(RealDirectory::new(self.path()), files)?;
        Ok(Node::new(log, RedbMetadata::open(self.metadata(), &RedbOptions::default())?, options))
    }

    pub(crate) fn start(&self) -> Node {
        self.try_start(retaining_nothing()).unwrap()
    }

    pub(crate) fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let names = RealDirectory::new(self.path()).list().unwrap();
        names.into_iter().map(|name| (name.clone(), fs::read(self.path().join(name)).unwrap())).collect()
    }

    /// Copies the files. The copy of an open, idle store is what a kill would leave.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::new();
        for (name, bytes) in self.files() {
            fs::write(copy.path().join(name), bytes).unwrap();
        }
        copy
    }

    pub(crate) fn edit(&self, file: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.path().join(file)).unwrap();
        edit(&mut bytes);
        fs::write(self.path().join(file), bytes).unwrap();
    }

    /// Returns the file and the offset of each occurrence of `text`.
    pub(crate) fn find(&self, text: &str) -> Vec<(String, usize)> {
        let mut found = Vec::new();
        for (name, bytes) in self.files() {
            let offsets = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(text.as_bytes()));
            found.extend(offsets.map(|at| (name.clone(), at)));
        }
        assert!(!found.is_empty(), "{text:?} is not stored");
        found
    }

    /// Flips a bit in each occurrence of `text`.
    pub(crate) fn damage(&self, text: &str) {
        for (file, at) in self.find(text) {
            self.edit(&file, |bytes| bytes[at + 1] ^= 1);
        }
    }

    /// Repairs the store, and checks that it is unchanged and that the copy is sound.
    pub(crate) fn repair(&self) -> (Self, RepairReport) {
        let (before, repaired, mut progress) = (self.files(), Self::new(), Vec::new());
        let report = repair(self.path(), repaired.path(), |percent| progress.push(percent)).unwrap();
        assert!(self.files() == before, "the source changed");
        assert!(progress.is_sorted() && progress.ends_with(&[100]), "{progress:?}");
        let inspection = inspect(repaired.path()).unwrap();
        assert!(inspection.is_sound() && inspection.unlisted.is_empty(), "{inspection}");
        (repaired, report)
    }
}
