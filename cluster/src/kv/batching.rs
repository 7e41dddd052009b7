//! Sends concurrent transactions to etcd as one request.
//!
//! A request costs etcd and the broker far more than an operation in it, and a takeover opens thousands of
//! topics at once. No transaction waits for others to arrive: they are combined only while earlier requests are
//! in flight.
//!
//! etcd evaluates the comparisons of all nested transactions before it applies any. A batch therefore has no
//! transaction that touches a key which an earlier one writes, and so is equivalent to running them in order.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Compare, Kv, KvError, KvFuture, LeaseId, MAX_OPERATIONS, Op, Reply, Txn};

/// The number of requests in flight, for reads and for writes, from which further ones are combined.
const SENDERS: usize = 2;
/// The time after which a request no longer counts as in flight, so that a lost one does not hold up the others.
const PATIENCE: Duration = Duration::from_millis(50);
/// etcd's limit applies to the sum of the nested transactions and the operations of each.
const MAX_WRITES: usize = MAX_OPERATIONS / 2;
/// The size of a write above which it is sent alone. A full batch stays within etcd's limit.
const MAX_WRITE_BYTES: usize = 16 << 10;

struct Waiting {
    txn: Txn,
    reply: oneshot::Sender<Result<Reply, KvError>>,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Waiting>,
    senders: usize,
}

struct Queue {
    kv: Arc<dyn Kv>,
    is_for_reads: bool,
    state: Mutex<State>,
}

pub(crate) struct Batching {
    kv: Arc<dyn Kv>,
    reads: Arc<Queue>,
    writes: Arc<Queue>,
}

impl Batching {
    pub(crate) fn new(kv: Arc<dyn Kv>) -> Self {
        let queue =
            |is_for_reads| Arc::new(Queue { kv: Arc::clone(&kv), is_for_reads, state: Mutex::default() });
        Self { reads: queue(true), writes: queue(false), kv }
    }
}

/// Returns `true` if `txn` only reads the current revision.
fn is_plain_read(txn: &Txn) -> bool {
    let is_current =
        |op: &Op| matches!(op, Op::Get(_)) || matches!(op, Op::Range(range) if range.revision == 0);
    txn.when.is_empty() && !txn.then.is_empty() && txn.then.iter().all(is_current)
}

/// Returns each key of `txn`, and whether it is written. Returns `None` for a part that covers several keys.
fn keys(txn: &Txn) -> impl Iterator<Item = Option<(&String, bool)>> {
    let compared = txn.when.iter().map(|compare| match compare {
        Compare::Revision(key, _)
        | Compare::Exists(key)
        | Compare::ValueLess(key, _)
        | Compare::ValueGreater(key, _) => Some((key, false)),
        Compare::NoKeys(_) | Compare::UnchangedSince(..) => None,
    });
    compared.chain(txn.then.iter().chain(&txn.otherwise).map(|op| match op {
        Op::Get(key) => Some((key, false)),
        Op::Put(key, ..) | Op::Delete(key) => Some((key, true)),
        Op::Range(_) | Op::DeletePrefix(_) | Op::Txn(_) => None,
    }))
}

fn is_small_write(txn: &Txn) -> bool {
    let values = txn.then.iter().chain(&txn.otherwise);
    let values: usize = values.map(|op| if let Op::Put(_, value, _) = op { value.len() } else { 0 }).sum();
    // The cluster's prefix adds up to 256 bytes to a key.
    let key_bytes: Option<usize> = keys(txn).map(|key| Some(key?.0.len() + 256)).sum();
    !txn.is_read_only()
        && keys(txn).count() <= MAX_OPERATIONS - MAX_WRITES
        && key_bytes.is_some_and(|key_bytes| key_bytes + values <= MAX_WRITE_BYTES)
}

impl Queue {
    async fn submit(self: &Arc<Self>, txn: Txn) -> Result<Reply, KvError> {
        let (reply, replied) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.waiting.push_back(Waiting { txn, reply });
            if state.senders < SENDERS {
                state.senders += 1;
                tokio::spawn(Arc::clone(self).drain());
            }
        }
        replied.await.unwrap_or_else(|_| Err(KvError::Unknown("the cluster has stopped".to_owned())))
    }

    async fn drain(self: Arc<Self>) {
        while let Some(batch) = self.take_batch() {
            let queue = Arc::clone(&self);
            let _still_in_flight =
                timeout(PATIENCE, tokio::spawn(async move { queue.send(batch).await })).await;
        }
    }

    /// Takes the oldest transactions that fit in one request. If there are none, the sender must stop.
    fn take_batch(&self) -> Option<Vec<Waiting>> {
        let mut state = self.state.lock();
        let (mut batch, mut deferred, mut written, mut size) = (Vec::new(), Vec::new(), HashSet::new(), 0);
        let limit = if self.is_for_reads { MAX_OPERATIONS } else { MAX_WRITES };
        let size_of = |txn: &Txn| if self.is_for_reads { txn.then.len() } else { 1 };
        while let Some(next) = state
            .waiting
            .front()
            .is_some_and(|next| size == 0 || size + size_of(&next.txn) <= limit)
            .then(|| state.waiting.pop_front())
            .flatten()
        {
            if next.reply.is_closed() {
                continue;
            }
            if keys(&next.txn).flatten().any(|(key, _)| written.contains(key)) {
                deferred.push(next);
                continue;
            }
            written.extend(keys(&next.txn).flatten().filter(|key| key.1).map(|key| key.0.clone()));
            size += size_of(&next.txn);
            batch.push(next);
        }
        deferred.into_iter().rev().for_each(|waiting| state.waiting.push_front(waiting));
        state.senders -= usize::from(batch.is_empty());
        (!batch.is_empty()).then_some(batch)
    }

    async fn send(&self, batch: Vec<Waiting>) {
        if batch.len() > 1 {
            let txns = batch.iter().map(|waiting| waiting.txn.clone());
            let operations = if self.is_for_reads {
                txns.flat_map(|txn| txn.then).collect()
            } else {
                txns.map(Op::Txn).collect()
            };
            match self.kv.txn(Txn::always(operations)).await {
                Ok(reply) => return self.distribute(batch, reply),
                Err(error @ (KvError::Unavailable(_) | KvError::Unknown(_))) => {
                    return batch.into_iter().for_each(|waiting| _ = waiting.reply.send(Err(error.clone())));
                }
                // Nothing was applied, and the refusal may concern only one of them.
                Err(_) => {}
            }
        }
        let alone = |Waiting { txn, reply }| async { _ = reply.send(self.kv.txn(txn).await) };
        join_all(batch.into_iter().map(alone)).await;
    }

    fn distribute(&self, batch: Vec<Waiting>, Reply { revision, results, nested, .. }: Reply) {
        let (mut results, mut nested) = (results.into_iter(), nested.into_iter());
        for Waiting { txn, reply } in batch {
            let own = if self.is_for_reads {
                let results = results.by_ref().take(txn.then.len()).collect();
                Some(Reply { succeeded: true, revision, results, nested: Vec::new() })
            } else {
                nested.next().map(|own| Reply { revision, ..own })
            };
            let _cancelled =
                reply.send(own.ok_or_else(|| KvError::Unknown("the reply is incomplete".to_owned())));
        }
    }
}

impl Kv for Batching {
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply> {
        if is_plain_read(&txn) {
            Box::pin(self.reads.submit(txn))
        } else if is_small_write(&txn) {
            Box::pin(self.writes.submit(txn))
        } else {
            self.kv.txn(txn)
        }
    }

    fn grant(&self, ttl: Duration) -> KvFuture<'_, LeaseId> {
        self.kv.grant(ttl)
    }

    fn renew(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.kv.renew(lease)
    }

    fn remaining(&self, lease: LeaseId) -> KvFuture<'_, Duration> {
        self.kv.remaining(lease)
    }

    fn revoke(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.kv.revoke(lease)
    }
}

#[cfg(test)]
pub(crate) mod tests;
