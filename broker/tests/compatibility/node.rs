//! A broker over the files in one directory.

use std::path::Path;
use std::time::Duration;

use folio_broker::client::{Consumer, ConsumerSettings, wait};
use folio_broker::{Broker, BrokerOptions, BrokerParts, Deduplication, Topic};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{FileOptions, FileStorage, LogStorage, METADATA_FILE, RedbMetadata, RedbOptions};
use folio_ledger::{CacheOptions, CursorOptions, ManagedCursor};

use crate::contents::{Acks, BATCHES, ENTRIES_PER_LEDGER, LARGE_CURSOR};

pub(crate) struct Node {
    pub(crate) broker: Broker,
    pool: OrderedExecutor,
}

/// Opens the log with the smallest segments, so that little data spans several of them.
pub(crate) fn open_log(path: &Path) -> impl LogStorage {
    let options = FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() };
    FileStorage::open(RealDirectory::new(path), options).unwrap().0
}

impl Node {
    pub(crate) fn open(path: &Path, log: impl LogStorage) -> Self {
        let metadata = RedbMetadata::open(path.join(METADATA_FILE), &RedbOptions::default()).unwrap();
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let parts = BrokerParts::ordered(&pool, log, metadata, CacheOptions::default()).unwrap();
        let mut options = BrokerOptions::default();
        // A killed store then has a deduplication snapshot and later entries to replay.
        options.topic.deduplication = Some(Deduplication { entries: 64, ..Deduplication::default() });
        options.topic.ledger.max_entries_per_ledger = ENTRIES_PER_LEDGER;
        options.topic.ledger.min_roll_age = Duration::ZERO;
        Self { broker: Broker::new(options, parts).unwrap(), pool }
    }

    pub(crate) fn topic(&self, name: &str) -> Topic {
        wait(self.broker.topic(name)).unwrap()
    }

    pub(crate) fn consumer(&self, topic: &str, acks: &Acks) -> Consumer {
        let consumer =
            Consumer::join(&self.broker, topic, acks.subscription, ConsumerSettings::new(acks.kind));
        wait(consumer.joined()).unwrap();
        consumer
    }

    pub(crate) fn large_cursor(&self) -> ManagedCursor {
        let (topic, options) = (self.topic(BATCHES), CursorOptions::default());
        wait(topic.ledger().open_cursor(LARGE_CURSOR, options, || ())).unwrap()
    }

    /// Shuts the broker down and releases its files.
    pub(crate) fn close(self) {
        self.try_close().unwrap();
    }

    pub(crate) fn try_close(self) -> Result<(), folio_broker::Error> {
        let closed = wait(self.broker.close());
        drop(self.broker);
        let _unrun = self.pool.join();
        closed
    }
}
