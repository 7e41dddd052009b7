//! Adapters for LMDB and fjall, with durable commits and inserts in key order.
//!
//! LMDB uses the `APPEND` flag, which skips the key search. fjall writes batches, and has one case that syncs
//! data and metadata and one that syncs only data, as `FileStorage` does. Compression is disabled because
//! the payloads are random.

use std::marker::PhantomData;

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use folio_benches_lmdb::heed::{Env, PutFlags};
use folio_benches_lmdb::{Table, create};

use super::commit::{Log, key};
use crate::fixtures::Folder;
use crate::runner::Effort;

/// The LMDB map size in bytes. It only reserves address space.
const MAP: usize = 64 << 30;

/// An LMDB environment with one table for all ledgers.
pub(super) struct Lmdb {
    env: Env,
    table: Table,
    ledger: i64,
    /// Declared last so that the environment closes before its directory is removed.
    _folder: Folder,
}

impl Log for Lmdb {
    fn open(_effort: Effort) -> Self {
        let folder = Folder::create();
        let (env, table) = create(&folder.path().join("lmdb"), MAP).expect("failed to create the database");
        Self { env, table, ledger: 0, _folder: folder }
    }

    fn begin(&mut self, ledger: i64, trimmed: bool) {
        if trimmed {
            let mut change = self.env.write_txn().expect("failed to begin a write transaction");
            self.table.clear(&mut change).expect("failed to clear the table");
            change.commit().expect("the write should succeed");
        }
        self.ledger = ledger;
    }

    fn commit(&mut self, first: i64, entries: &mut Vec<Bytes>) {
        let mut change = self.env.write_txn().expect("failed to begin a write transaction");
        for (entry, payload) in (first..).zip(&*entries) {
            let key = key(self.ledger, entry);
            self.table
                .put_with_flags(&mut change, PutFlags::APPEND, &key, payload)
                .expect("the append should succeed");
        }
        change.commit().expect("the write should succeed");
    }

    fn read(&mut self, entry: i64) -> Option<Vec<u8>> {
        let look = self.env.read_txn().expect("failed to begin a read transaction");
        let found = self.table.get(&look, &key(self.ledger, entry)).expect("the read should succeed");
        found.map(<[u8]>::to_vec)
    }
}

/// Selects fjall's sync mode.
pub(super) trait Persist: 'static {
    const MODE: PersistMode;
}

/// Syncs file data and metadata.
pub(super) struct All;

impl Persist for All {
    const MODE: PersistMode = PersistMode::SyncAll;
}

/// Syncs only file data.
pub(super) struct Data;

impl Persist for Data {
    const MODE: PersistMode = PersistMode::SyncData;
}

pub(super) type Fjall = FjallWith<All>;
pub(super) type FjallData = FjallWith<Data>;

/// A fjall database with one keyspace for all ledgers. Trimming replaces the keyspace.
pub(super) struct FjallWith<P> {
    keyspace: Option<Keyspace>,
    database: Database,
    ledger: i64,
    persist: PhantomData<P>,
    /// Declared last so that the database closes before its directory is removed.
    _folder: Folder,
}

impl<P: Persist> Log for FjallWith<P> {
    fn open(_effort: Effort) -> Self {
        let folder = Folder::create();
        let database =
            Database::builder(folder.path().join("fjall")).open().expect("failed to create the database");
        Self { keyspace: None, database, ledger: 0, persist: PhantomData, _folder: folder }
    }

    fn begin(&mut self, ledger: i64, trimmed: bool) {
        self.ledger = ledger;
        if let Some(keyspace) = self.keyspace.take_if(|_| trimmed) {
            self.database.delete_keyspace(keyspace).expect("the keyspace should exist");
        }
        self.keyspace.get_or_insert_with(|| {
            let name = format!("entries-{ledger}");
            self.database
                .keyspace(&name, KeyspaceCreateOptions::default)
                .expect("failed to create the keyspace")
        });
    }

    fn commit(&mut self, first: i64, entries: &mut Vec<Bytes>) {
        let Some(keyspace) = &self.keyspace else { return };
        let mut batch = self.database.batch().durability(Some(P::MODE));
        for (entry, payload) in (first..).zip(&*entries) {
            batch.insert(keyspace, key(self.ledger, entry), &payload[..]);
        }
        batch.commit().expect("the write should succeed");
    }

    fn read(&mut self, entry: i64) -> Option<Vec<u8>> {
        let keyspace = self.keyspace.as_ref()?;
        let found = keyspace.get(key(self.ledger, entry)).expect("the read should succeed");
        found.map(|payload| payload.to_vec())
    }
}
