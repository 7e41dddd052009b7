//! A key-value store in memory, with etcd's revisions, leases and limits.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use folio_sync::Mutex;
use tokio::time::Instant;

use crate::kv::{Compare, KeyValue, Kv, KvError, KvFuture, LeaseId, MAX_OPERATIONS, Op, Range, Reply, Txn};

/// The maximum size of a request that etcd accepts by default.
const MAX_REQUEST_BYTES: usize = 3 << 19;

#[derive(Default)]
pub(crate) struct MemoryKv(Mutex<State>);

#[derive(Clone, Default)]
struct State {
    /// The number of transactions that have written.
    writes: i64,
    /// Every version of each key, oldest first. `None` is a deletion.
    history: BTreeMap<String, Vec<(i64, Option<KeyValue>)>>,
    /// The time to live and the deadline of each lease.
    leases: BTreeMap<i64, (Duration, Instant)>,
    last_lease: i64,
}

/// The branch that a transaction takes.
struct Decided {
    succeeded: bool,
    operations: Vec<Op>,
    nested: Vec<Decided>,
}

/// Returns the size of the keys and values that `txn` writes, or `None` if it has too many operations.
fn size(txn: &Txn, max_operations: usize) -> Option<usize> {
    let left = max_operations.checked_sub(txn.when.len().max(txn.then.len()).max(txn.otherwise.len()))?;
    let bytes = |op: &Op| match op {
        Op::Put(key, value, _) => Some(key.len() + value.len()),
        Op::Txn(nested) => size(nested, left),
        _ => Some(0),
    };
    txn.then.iter().chain(&txn.otherwise).map(bytes).sum()
}

fn writes_a_key_twice(operations: &[Op]) -> bool {
    let writes = |op: &&Op, key: &str| match op {
        Op::Put(other, ..) | Op::Delete(other) => other == key,
        Op::DeletePrefix(prefix) => key.starts_with(prefix),
        _ => false,
    };
    let count = |key| operations.iter().filter(|op| writes(op, key)).count();
    operations.iter().any(|op| matches!(op, Op::Put(key, ..) if count(key) > 1))
}

impl MemoryKv {
    pub(crate) fn with_contents(contents: Vec<KeyValue>) -> Self {
        let writes = contents.iter().map(|stored| stored.revision - 1).max().unwrap_or(0);
        let history =
            contents.into_iter().map(|stored| (stored.key.clone(), vec![(stored.revision, Some(stored))]));
        Self(Mutex::new(State { writes, history: history.collect(), ..State::default() }))
    }

    pub(crate) fn contents(&self) -> Vec<KeyValue> {
        self.0.lock().history.values().filter_map(|versions| versions.last()?.1.clone()).collect()
    }

    /// Returns an independent copy, like an etcd snapshot.
    #[cfg(test)]
    pub(crate) fn snapshot(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }

    /// Replaces the contents with those of `snapshot`.
    #[cfg(test)]
    pub(crate) fn restore(&self, snapshot: &Self) {
        *self.0.lock() = snapshot.0.lock().clone();
    }

    fn call<'a, T>(
        &'a self,
        call: impl FnOnce(&mut State) -> Result<T, KvError> + Send + 'a,
    ) -> KvFuture<'a, T> {
        Box::pin(async move {
            let (mut state, now) = (self.0.lock(), Instant::now());
            while let Some((&lease, _)) = state.leases.iter().find(|(_, (_, deadline))| *deadline <= now) {
                state.revoke(LeaseId(lease));
            }
            call(&mut state)
        })
    }
}

impl State {
    /// Returns the current revision. An empty etcd is at revision 1.
    fn revision(&self) -> i64 {
        self.writes + 1
    }

    fn get(&self, key: &str) -> Option<&KeyValue> {
        self.history.get(key)?.last()?.1.as_ref()
    }

    fn range(&self, range: &Range) -> Vec<KeyValue> {
        let start = range.after.as_deref().map_or(Bound::Included(range.prefix.as_str()), Bound::Excluded);
        let revision = if range.revision == 0 { i64::MAX } else { range.revision };
        let keys = self.history.range::<str, _>((start, Bound::Unbounded));
        keys.take_while(|(key, _)| key.starts_with(&range.prefix))
            .take_while(|(key, _)| range.before.as_ref().is_none_or(|before| key.as_bytes() < &before[..]))
            .filter_map(|(_, versions)| versions.iter().rfind(|(written, _)| *written <= revision)?.1.clone())
            .map(
                |found| {
                    if range.keys_only { KeyValue { value: [].as_slice().into(), ..found } } else { found }
                },
            )
            .take(if range.limit == 0 { usize::MAX } else { range.limit })
            .collect()
    }

    fn keys(&self, prefix: &str) -> Vec<KeyValue> {
        self.range(&Range { prefix: prefix.to_owned(), keys_only: true, ..Range::default() })
    }

    fn holds(&self, compare: &Compare) -> bool {
        match compare {
            Compare::Revision(key, revision) => self.get(key).map_or(0, |found| found.revision) == *revision,
            Compare::Exists(key) => self.get(key).is_some(),
            Compare::NoKeys(prefix) => self.keys(prefix).is_empty(),
            Compare::UnchangedSince(prefix, since) => {
                self.keys(prefix).iter().all(|found| found.revision <= *since)
            }
            Compare::ValueLess(key, value) => self.get(key).is_some_and(|found| found.value < value),
            Compare::ValueGreater(key, value) => self.get(key).is_some_and(|found| found.value > value),
        }
    }

    /// Writes or deletes a key at `revision`.
    fn write(&mut self, revision: i64, key: String, value: Option<KeyValue>) {
        if value.is_some() || self.get(&key).is_some() {
            self.history.entry(key).or_default().push((revision, value));
            self.writes = revision - 1;
        }
    }

    fn txn(&mut self, txn: Txn) -> Result<Reply, KvError> {
        if size(&txn, MAX_OPERATIONS).is_none_or(|bytes| bytes > MAX_REQUEST_BYTES) {
            return Err(KvError::TooLarge);
        }
        let (txn, revision) = (self.decide(txn)?, self.revision() + 1);
        let reply = self.run(revision, txn);
        Ok(Reply { revision: self.revision(), ..reply })
    }

    /// Evaluates all comparisons, also those of nested transactions, before anything is applied.
    fn decide(&self, txn: Txn) -> Result<Decided, KvError> {
        let succeeded = txn.when.iter().all(|compare| self.holds(compare));
        let mut decided = Decided { succeeded, operations: Vec::new(), nested: Vec::new() };
        for op in if succeeded { txn.then } else { txn.otherwise } {
            match op {
                Op::Put(.., Some(lease)) if !self.leases.contains_key(&lease.0) => {
                    return Err(KvError::NoLease);
                }
                Op::Txn(nested) => decided.nested.push(self.decide(nested)?),
                op => decided.operations.push(op),
            }
        }
        assert!(!writes_a_key_twice(&decided.operations), "etcd refuses {:?}", decided.operations);
        Ok(decided)
    }

    fn run(&mut self, revision: i64, Decided { succeeded, operations, nested }: Decided) -> Reply {
        let results = operations.into_iter().map(|op| self.apply(revision, op)).collect();
        let nested = nested.into_iter().map(|nested| self.run(revision, nested)).collect();
        Reply { succeeded, revision: 0, results, nested }
    }

    fn apply(&mut self, revision: i64, op: Op) -> Vec<KeyValue> {
        match op {
            Op::Get(key) => return self.get(&key).cloned().into_iter().collect(),
            Op::Range(range) => return self.range(&range),
            Op::Put(key, value, lease) => {
                self.write(revision, key.clone(), Some(KeyValue { key, value, revision, lease }));
            }
            Op::Delete(key) => self.write(revision, key, None),
            Op::DeletePrefix(prefix) => {
                for found in self.keys(&prefix) {
                    self.write(revision, found.key, None);
                }
            }
            Op::Txn(_) => unreachable!("`decide` separates the nested transactions"),
        }
        Vec::new()
    }

    fn revoke(&mut self, lease: LeaseId) {
        self.leases.remove(&lease.0);
        let revision = self.revision() + 1;
        for found in self.keys("").into_iter().filter(|found| found.lease == Some(lease)) {
            self.write(revision, found.key, None);
        }
    }
}

impl Kv for MemoryKv {
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply> {
        self.call(|state| state.txn(txn))
    }

    fn grant(&self, ttl: Duration) -> KvFuture<'_, LeaseId> {
        self.call(move |state| {
            state.last_lease += 1;
            state.leases.insert(state.last_lease, (ttl, Instant::now() + ttl));
            Ok(LeaseId(state.last_lease))
        })
    }

    fn renew(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.call(move |state| {
            let (ttl, deadline) = state.leases.get_mut(&lease.0).ok_or(KvError::NoLease)?;
            *deadline = Instant::now() + *ttl;
            Ok(())
        })
    }

    fn remaining(&self, lease: LeaseId) -> KvFuture<'_, Duration> {
        self.call(move |state| {
            let (_, deadline) = state.leases.get(&lease.0).ok_or(KvError::NoLease)?;
            Ok(Duration::from_secs(deadline.duration_since(Instant::now()).as_secs()))
        })
    }

    fn revoke(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.call(move |state| {
            state.revoke(lease);
            Ok(())
        })
    }
}
