//! Decides whether a Go consumer without ack sets may acknowledge a batch in a transaction.
//!
//! Such a consumer sends nothing until the application has acknowledged a batch's last message. It then acknowledges
//! the whole entry in that message's transaction. This loses the earlier messages that were in aborted transactions,
//! so it is accepted only if the client can have had none since the batch was delivered.
//!
//! A client begins and ends all its transactions on one connection. If that is to another broker, nothing is known.
//! Consumers are named by the [tickets](super::Service::unique_id) of their creation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use folio_broker::Position;
use folio_sync::Mutex;
use tokio::time::Instant;

/// The number of batches of one transaction that can be acknowledged again after its abort.
const MAX_BATCHES: usize = 1_000;

/// What preceded a transaction on its connection.
#[derive(Clone)]
struct Past {
    /// The ticket of the last abort, or of the start of the connection.
    last_abort: u64,
    /// The batches that the last aborted transaction has acknowledged. They were redelivered after its abort.
    redelivered: Arc<BTreeSet<(u64, Position)>>,
}

/// A transaction that its client has not ended.
#[derive(Default)]
struct Transaction {
    /// `None` if another transaction of its connection has been open at the same time.
    past: Option<Past>,
    /// The batches that it has acknowledged, each with its consumer.
    acknowledged: BTreeSet<(u64, Position)>,
    /// The ticket at which the server has aborted it.
    aborted_at: Option<u64>,
}

/// The transactions that Go clients have begun on this broker, by ID.
#[derive(Clone, Default)]
pub struct GoTransactions(Arc<Mutex<BTreeMap<u64, Transaction>>>);

impl GoTransactions {
    /// Returns the history of a connection that has started at `ticket`.
    pub fn history(&self, ticket: u64) -> History {
        let past = Past { last_abort: ticket, redelivered: Arc::default() };
        History { all: self.clone(), past, deadlines: BTreeMap::new() }
    }

    /// Returns `true` if the entry's other messages cannot have been in a transaction that may abort without `id`.
    pub fn admit_whole_batch(&self, id: u64, consumer: u64, position: Position) -> bool {
        let mut all = self.0.lock();
        let Some(Transaction { past: Some(past), acknowledged, .. }) = all.get_mut(&id) else { return false };

        let is_safe = consumer > past.last_abort || past.redelivered.contains(&(consumer, position));
        if is_safe && acknowledged.len() < MAX_BATCHES {
            acknowledged.insert((consumer, position));
        }
        is_safe
    }

    /// Records that the server has aborted the transaction `id` at `ticket`. Its client will not end it.
    pub(super) fn on_aborted(&self, id: u64, ticket: u64) {
        if let Some(transaction) = self.0.lock().get_mut(&id) {
            transaction.aborted_at.get_or_insert(ticket);
        }
    }
}

/// Follows the transactions that a client begins and ends on one connection.
pub struct History {
    all: GoTransactions,
    past: Past,
    /// The time at which each transaction that has not ended times out.
    deadlines: BTreeMap<u64, Instant>,
}

impl History {
    /// Records that the transaction `id` has been begun at `ticket`.
    pub fn on_begun(&mut self, id: u64, timeout: Duration, ticket: u64) {
        let now = Instant::now();
        self.end_abandoned(now, ticket);

        let mut all = self.all.0.lock();
        let past = match self.deadlines.first_key_value() {
            None => Some(self.past.clone()),
            Some((oldest, _)) => {
                // Only the oldest can have been alone so far.
                all.entry(*oldest).or_default().past = None;
                None
            }
        };
        all.insert(id, Transaction { past, ..Transaction::default() });
        self.deadlines.insert(id, now + timeout);
    }

    /// Ends the oldest transactions for as long as they have been aborted by the server, or have timed out.
    fn end_abandoned(&mut self, now: Instant, ticket: u64) {
        while let Some((&id, &deadline)) = self.deadlines.first_key_value() {
            let aborted_at = self.all.0.lock().get(&id).and_then(|transaction| transaction.aborted_at);
            if aborted_at.is_none() && deadline > now {
                return;
            }
            self.on_ended(id, aborted_at.or(Some(ticket)));
        }
    }

    /// Records the end of the transaction `id`. `aborted_at` is the ticket of its abort, or `None` for a commit.
    pub fn on_ended(&mut self, id: u64, aborted_at: Option<u64>) {
        if self.deadlines.remove(&id).is_none() {
            return;
        }
        let Transaction { past, acknowledged, .. } = self.all.0.lock().remove(&id).unwrap_or_default();
        let Some(aborted_at) = aborted_at else { return };

        // Another transaction can have had messages of the redelivered batches, unless this one was alone.
        let redelivered = if past.is_some() { acknowledged } else { BTreeSet::new() };
        self.past =
            Past { last_abort: aborted_at.max(self.past.last_abort), redelivered: redelivered.into() };
    }
}

impl Drop for History {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        for id in self.deadlines.keys() {
            all.remove(id);
        }
    }
}
