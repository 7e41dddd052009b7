//! The aborted writers whose clients may not know of the abort, and so may still send their messages.
//!
//! A server needs them after a restart, to recognize such a message in a batch that has no transaction ID.

use std::collections::BTreeMap;

use folio_ledger::Position;

use super::Participants;
use crate::error::TransactionError;

/// The number of abandoned writers that a topic stores. Those with the earliest deadlines are forgotten first.
pub(crate) const MAX_ABANDONED: usize = 64;

/// An aborted writer that was [watched](Participants::watch), and that its client has not ended.
#[derive(Clone, Copy, Debug)]
pub struct Abandoned {
    /// The last position before the transaction's entries.
    pub after: Position,
    /// When the transaction would have timed out, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
}

impl Participants {
    /// Makes an abort of the writer `id` count as abandoning it. A restored writer is always watched.
    pub(crate) fn watch(&self, id: u64) {
        if let Some(participant) = self.state.lock().by_id.get_mut(&id) {
            participant.is_watched = true;
        }
    }

    /// Notes that its client has ended the transaction `id`. Returns `true` if that had counted as abandoned.
    pub(crate) fn unwatch(&self, id: u64) -> bool {
        let mut state = self.state.lock();
        if let Some(participant) = state.by_id.get_mut(&id) {
            participant.is_watched = false;
        }
        state.abandoned.remove(&id).is_some()
    }

    /// Lists the aborted transaction `id` as abandoned, if it is a watched writer.
    pub(crate) async fn abandon(&self, id: u64) -> Result<(), TransactionError> {
        let known_deadline = match self.state.lock().by_id.get(&id) {
            Some(participant) if participant.is_watched => participant.deadline_ms,
            _ => return Ok(()),
        };
        let deadline_ms = match known_deadline {
            Some(deadline_ms) => deadline_ms,
            None => match self.records.get(id).await {
                Err(TransactionError::NotFound(_)) => self.records.now_ms(),
                record => record?.deadline_ms(),
            },
        };

        let mut state = self.state.lock();
        let is_watched = state.by_id.get(&id).is_some_and(|participant| participant.is_watched);
        let Some(&after) = state.writers.get(&id).filter(|_| is_watched) else { return Ok(()) };
        state.abandoned.insert(id, Abandoned { after, deadline_ms });

        if state.abandoned.len() > MAX_ABANDONED
            && let Some((&earliest, _)) = state.abandoned.iter().min_by_key(|(_, writer)| writer.deadline_ms)
        {
            state.abandoned.remove(&earliest);
        }
        Ok(())
    }

    pub(crate) fn abandoned(&self) -> BTreeMap<u64, Abandoned> {
        self.state.lock().abandoned.clone()
    }

    /// Restores a stored abandoned writer when the topic is opened.
    pub(crate) fn restore_abandoned(&self, id: u64, writer: Abandoned) {
        self.state.lock().abandoned.insert(id, writer);
    }
}
