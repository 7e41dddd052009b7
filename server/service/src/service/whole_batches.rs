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

use folio_broker::Position;
use folio_sync::Mutex;

/// The number of batches of one transaction that can be acknowledged again after its abort.
const MAX_BATCHES: usize = 1_000;

/// What preceded a transaction on its connection.
struct Past {
    /// The ticket of the last abort, or of the start of the connection.
    last_abort: u64,
    /// The batches that the last aborted transaction has acknowledged. They were redelivered after its abort.
    redelivered: BTreeSet<(u64, Position)>,
}

/// A transaction that was begun after all earlier ones of its connection had ended.
struct Sole {
    past: Past,
    /// The batches that it has acknowledged, each with its consumer.
    acknowledged: BTreeSet<(u64, Position)>,
}

/// The transactions that are the only open ones of their connections, by ID.
#[derive(Clone, Default)]
pub struct SoleTransactions(Arc<Mutex<BTreeMap<u64, Sole>>>);

impl SoleTransactions {
    /// Returns the history of a connection that has started at `ticket`.
    pub fn history(&self, ticket: u64) -> History {
        let past = Past { last_abort: ticket, redelivered: BTreeSet::new() };
        History { all: self.clone(), state: State::Idle(past) }
    }

    /// Returns `true` if the entry's other messages cannot have been in a transaction that may abort without `id`.
    pub fn admit_whole_batch(&self, id: u64, consumer: u64, position: Position) -> bool {
        let mut all = self.0.lock();
        let Some(Sole { past, acknowledged }) = all.get_mut(&id) else { return false };

        let is_safe = consumer > past.last_abort || past.redelivered.contains(&(consumer, position));
        if is_safe && acknowledged.len() < MAX_BATCHES {
            acknowledged.insert((consumer, position));
        }
        is_safe
    }
}

enum State {
    Idle(Past),
    Open(u64),
    /// A transaction has been begun before its predecessor had ended.
    Overlapping,
}

/// Follows the transactions that a client begins and ends on one connection.
pub struct History {
    all: SoleTransactions,
    state: State,
}

impl History {
    pub fn on_begun(&mut self, id: u64) {
        match std::mem::replace(&mut self.state, State::Overlapping) {
            State::Idle(past) => {
                self.all.0.lock().insert(id, Sole { past, acknowledged: BTreeSet::new() });
                self.state = State::Open(id);
            }
            State::Open(earlier) => drop(self.all.0.lock().remove(&earlier)),
            State::Overlapping => {}
        }
    }

    /// Records the end of the transaction `id`. `aborted_at` is the ticket of its abort, or `None` for a commit.
    pub fn on_ended(&mut self, id: u64, aborted_at: Option<u64>) {
        if !matches!(self.state, State::Open(open) if open == id) {
            return;
        }
        let Some(Sole { past, acknowledged }) = self.all.0.lock().remove(&id) else { return };

        self.state = State::Idle(match aborted_at {
            Some(last_abort) => Past { last_abort, redelivered: acknowledged },
            None => past,
        });
    }
}

impl Drop for History {
    fn drop(&mut self) {
        if let State::Open(id) = self.state {
            self.all.0.lock().remove(&id);
        }
    }
}
