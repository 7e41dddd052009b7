//! The [`MetadataStore`] on etcd. A key's version is the revision at which it was last written.

use std::sync::Arc;

use folio_ledger::storage::{Change, Done, Expected, MetadataStore, StoreError, Versioned};

use crate::cluster::Threads;
use crate::kv::{Compare, Kv, KvError, Op, Txn};

/// The prefix of the store's keys in etcd.
const PREFIX: &str = "m/";

pub(crate) struct EtcdMetadata {
    kv: Arc<dyn Kv>,
    threads: Arc<Threads>,
}

impl EtcdMetadata {
    pub(crate) fn new(kv: Arc<dyn Kv>, threads: Arc<Threads>) -> Self {
        Self { kv, threads }
    }
}

/// Converts the error of a read.
pub(crate) fn read_error(error: &KvError) -> StoreError {
    StoreError::ReadFailed(error.to_string())
}

/// Converts the error of a write.
pub(crate) fn write_error(error: &KvError) -> StoreError {
    match error {
        KvError::Full => StoreError::Full,
        _ => StoreError::Dropped,
    }
}

// SKELETON: validation, limits and `TooLarge` are missing.
async fn commit(kv: &dyn Kv, changes: Vec<Change>) -> Result<Vec<Option<u64>>, StoreError> {
    let mut txn = Txn::default();
    for change in &changes {
        let key = format!("{PREFIX}{}", change.key);
        match change.expected {
            Expected::Any => {}
            Expected::Absent => txn.when.push(Compare::Revision(key.clone(), 0)),
            Expected::Version(version) => {
                txn.when.push(Compare::Revision(key.clone(), version.cast_signed()))
            }
        }
        txn.otherwise.push(Op::Get(key.clone()));
        txn.then.push(match &change.value {
            Some(value) => Op::Put(key, value.clone(), None),
            None => Op::Delete(key),
        });
    }
    let mut reply = kv.txn(txn).await.map_err(|error| write_error(&error))?;
    if reply.succeeded {
        let version = reply.revision.cast_unsigned();
        return Ok(changes.iter().map(|change| change.value.as_ref().map(|_| version)).collect());
    }
    for (index, change) in changes.into_iter().enumerate() {
        let found = reply.take_one(index).map(|found| found.revision.cast_unsigned());
        if !change.expected.allows(found) {
            return Err(StoreError::Conflict { key: change.key, found });
        }
    }
    Err(StoreError::Dropped)
}

impl MetadataStore for EtcdMetadata {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let (kv, key) = (Arc::clone(&self.kv), format!("{PREFIX}{key}"));
        self.threads.handle.spawn(async move {
            let found = kv.get(&key).await.map_err(|error| read_error(&error));
            done.complete(found.map(|found| {
                found.map(|found| Versioned { version: found.revision.cast_unsigned(), value: found.value })
            }));
        });
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        let (kv, prefix) = (Arc::clone(&self.kv), format!("{PREFIX}{prefix}"));
        self.threads.handle.spawn(async move {
            let found = kv.scan(&prefix, true).await.map_err(|error| read_error(&error));
            done.complete(found.map(|found| {
                let keys = found.into_iter();
                keys.map(|found| (found.key[PREFIX.len()..].to_owned(), found.revision.cast_unsigned()))
                    .collect()
            }));
        });
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        let kv = Arc::clone(&self.kv);
        self.threads.handle.spawn(async move { done.complete(commit(&*kv, changes).await) });
    }
}
