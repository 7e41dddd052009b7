//! The part of etcd's API that this crate uses: transactions and leases.
//!
//! Keys are relative to the cluster's prefix. All reads are linearizable.

pub(crate) mod batching;
mod pages;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub(crate) use self::pages::Pages;

/// The maximum number of comparisons, and of operations in a branch, that etcd accepts by default.
pub(crate) const MAX_OPERATIONS: usize = 128;

/// The size of the values at which `apply` starts another transaction.
const APPLY_BYTES: usize = 1 << 20;

pub(crate) type KvFuture<'a, T> = BoxFuture<'a, Result<T, KvError>>;

/// A transactional key-value store. Every call completes within a bounded time.
pub(crate) trait Kv: Send + Sync + 'static {
    /// Runs a transaction atomically. One that writes is applied at most once.
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply>;

    /// Creates a lease. Its keys are deleted once it has not been renewed for `ttl`, in whole seconds.
    fn grant(&self, ttl: Duration) -> KvFuture<'_, LeaseId>;

    /// Restarts the time of a lease. Fails with [`KvError::NoLease`] if it has expired.
    fn renew(&self, lease: LeaseId) -> KvFuture<'_, ()>;

    /// Returns the time until a lease expires, rounded down to whole seconds.
    ///
    /// Fails with [`KvError::NoLease`] if it has expired.
    fn remaining(&self, lease: LeaseId) -> KvFuture<'_, Duration>;

    /// Ends a lease and deletes its keys. Succeeds if it has already expired.
    fn revoke(&self, lease: LeaseId) -> KvFuture<'_, ()>;
}

impl dyn Kv {
    pub(crate) async fn get(&self, key: &str) -> Result<Option<KeyValue>, KvError> {
        Ok(self.txn(Txn::always(vec![Op::Get(key.to_owned())])).await?.take_one(0))
    }

    /// Returns all keys that start with `prefix`, in key order, as they were at one revision.
    pub(crate) async fn scan(&self, prefix: &str, keys_only: bool) -> Result<Vec<KeyValue>, KvError> {
        loop {
            match self.scan_at(prefix, keys_only, 0).await {
                Err(KvError::Compacted) => {}
                scanned => return scanned,
            }
        }
    }

    /// Like `scan`, at the given revision, or at the current one if it is 0.
    pub(crate) async fn scan_at(
        &self,
        prefix: &str,
        keys_only: bool,
        revision: i64,
    ) -> Result<Vec<KeyValue>, KvError> {
        let (mut pages, mut found) = (Pages::new(prefix, keys_only, revision), Vec::new());
        while let Some(page) = pages.next(self).await? {
            found.extend(page);
        }
        Ok(found)
    }

    /// Applies `operations` in order, in as many transactions as etcd's limits require.
    pub(crate) async fn apply(&self, operations: impl IntoIterator<Item = Op>) -> Result<(), KvError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for op in operations {
            bytes += if let Op::Put(_, value, _) = &op { value.len() } else { 0 };
            batch.push(op);
            if batch.len() == MAX_OPERATIONS || bytes >= APPLY_BYTES {
                self.txn(Txn::always(std::mem::take(&mut batch))).await?;
                bytes = 0;
            }
        }
        if batch.is_empty() { Ok(()) } else { self.txn(Txn::always(batch)).await.map(drop) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LeaseId(pub(crate) i64);

/// Runs `then` if all comparisons in `when` hold, and `otherwise` if not.
///
/// A branch must not write a key twice. Its reads see its earlier writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Txn {
    pub(crate) when: Vec<Compare>,
    pub(crate) then: Vec<Op>,
    pub(crate) otherwise: Vec<Op>,
}

impl Txn {
    pub(crate) fn always(operations: Vec<Op>) -> Self {
        Self { then: operations, ..Self::default() }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|op| matches!(op, Op::Get(_) | Op::Range(_)))
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Compare {
    /// The key was last written at this revision. Revision 0 means that the key does not exist.
    Revision(String, i64),
    Exists(String),
    /// No key starts with this prefix.
    NoKeys(String),
    /// No key that starts with this prefix was written after this revision.
    UnchangedSince(String, i64),
    /// The key exists, and its value sorts before this one.
    ValueLess(String, Bytes),
    /// The key exists, and its value sorts after this one.
    ValueGreater(String, Bytes),
}

#[derive(Clone, Debug)]
pub(crate) enum Op {
    Get(String),
    Range(Range),
    /// Writes a key. With a lease, the key is deleted when the lease ends.
    Put(String, Bytes, Option<LeaseId>),
    Delete(String),
    DeletePrefix(String),
    /// A nested transaction. Its comparisons do not see the writes of the outer one.
    Txn(Txn),
}

impl Op {
    /// Reads all keys that start with `prefix`, in one response.
    pub(crate) fn prefix(prefix: String) -> Self {
        Self::Range(Range { prefix, ..Range::default() })
    }
}

/// Reads the keys that start with `prefix`, in key order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Range {
    pub(crate) prefix: String,
    /// Skips the keys up to and including this one.
    pub(crate) after: Option<String>,
    /// Skips the keys from this one on. It must start with `prefix`, and need not be valid UTF-8.
    pub(crate) before: Option<Vec<u8>>,
    /// The maximum number of keys, or 0 for all.
    pub(crate) limit: usize,
    /// The revision to read at, or 0 for the current one.
    pub(crate) revision: i64,
    /// Whether the values are left empty.
    pub(crate) keys_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyValue {
    pub(crate) key: String,
    pub(crate) value: Bytes,
    /// The revision at which the key was last written.
    pub(crate) revision: i64,
    pub(crate) lease: Option<LeaseId>,
}

#[derive(Clone, Debug)]
pub(crate) struct Reply {
    /// Whether all comparisons held.
    pub(crate) succeeded: bool,
    /// The store's revision after the transaction, which is also the revision of its writes.
    pub(crate) revision: i64,
    /// The keys that each operation of the branch has read. Empty for a write.
    pub(crate) results: Vec<Vec<KeyValue>>,
    /// The replies of the branch's nested transactions, without a revision.
    pub(crate) nested: Vec<Reply>,
}

impl Reply {
    /// Takes the keys that the operation at `index` has read.
    pub(crate) fn take(&mut self, index: usize) -> Vec<KeyValue> {
        self.results.get_mut(index).map_or_default(std::mem::take)
    }

    /// Takes the key that the [`Op::Get`] at `index` has read.
    pub(crate) fn take_one(&mut self, index: usize) -> Option<KeyValue> {
        self.take(index).pop()
    }
}

/// A failed request. Only after [`Unknown`](Self::Unknown) may it have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KvError {
    #[error("etcd is unavailable: {0}")]
    Unavailable(String),
    #[error("etcd did not answer a request: {0}")]
    Unknown(String),
    /// The credentials are wrong, or lack a permission.
    #[error("etcd refused a request: {0}")]
    Denied(String),
    #[error("the request exceeds etcd's limits")]
    TooLarge,
    #[error("etcd has exceeded its storage quota")]
    Full,
    #[error("etcd has compacted the requested revision")]
    Compacted,
    #[error("the etcd lease has expired")]
    NoLease,
}
