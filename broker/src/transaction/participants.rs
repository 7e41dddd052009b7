//! The transactions that take part in one topic, and which of its entries may be read.
//!
//! # Protocol
//!
//! One lock protects all state. A transaction appends only while it has a [`TransactionGuard`], and gets one only
//! while it is a *writer*. Each writer notes the log's last position, and the lowest of those is the *stable
//! position*. An aborted transaction is listed before it stops being a writer.
//!
//! A reader that checks its entries **after** it has read them therefore finds each entry of a transaction after the
//! stable position, listed as aborted, or committed. A check before the read is not enough, because a transaction can
//! become a writer and append in between.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;

use folio_ledger::{Answer, Entry, Position, Promise};
use folio_sync::{Arc, Mutex};

use super::{Record, Records, TransactionState, transaction_of};
use crate::error::TransactionError;
use crate::stall::STALL_AFTER;
use crate::util::time::millis;

/// The maximum number of writers, all of which must fit into the properties of one cursor.
const MAX_WRITERS: usize = 1_000;
/// A record is read in one of this many polls, unless its deadline has passed.
const POLLS_PER_READ: u32 = 3;

/// The transactions of a topic, returned by [`Topic::transactions`](crate::Topic::transactions).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionStatus {
    /// The open transactions that publish to the topic, each with the last position before its messages.
    ///
    /// The entries after the lowest of these positions are withheld.
    pub open: BTreeMap<u64, Position>,
    /// The number of transactions with messages that were committed since the topic was opened.
    pub committed: u64,
    /// The number of transactions with messages that were aborted since the topic was opened.
    pub aborted: u64,
    /// The number of aborted transactions whose messages the topic may still retain.
    pub retained_aborted: usize,
}

/// How a transaction takes part in a topic.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    /// It publishes.
    Writer,
    /// It acknowledges.
    Holder,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Participant {
    subscriptions: BTreeSet<String>,
    /// Whether the record names the topic.
    is_joined: bool,
    /// Whether the topic has stored it as a writer. Only then can it have entries.
    is_stored: bool,
    is_ending: bool,
    is_polling: bool,
    polls: u32,
    deadline_ms: Option<u64>,
    /// When it became a writer, in milliseconds since the Unix epoch, or 0 if that was before the topic was opened.
    writer_since_ms: u64,
    guards: usize,
    /// Completed when there are no guards.
    waiters: Vec<Promise<(), TransactionError>>,
}

struct State {
    by_id: BTreeMap<u64, Participant>,
    /// The last position before the entries of each writer.
    writers: BTreeMap<u64, Position>,
    /// The lowest position of `writers`, or `LATEST`.
    stable: Position,
    aborted: HashSet<u64>,
    /// The numbers of committed and of aborted writers.
    outcomes: [u64; 2],
}

pub(crate) struct Participants {
    pub(crate) records: Arc<Records>,
    state: Mutex<State>,
}

/// Keeps a transaction from ending on a topic, so that its messages can be published.
///
/// Get one from [`Producer::enter_transaction`](crate::Producer::enter_transaction), and drop it once the call that
/// publishes the messages has returned.
#[must_use = "the transaction can end once the guard is dropped"]
pub struct TransactionGuard {
    participants: Arc<Participants>,
    id: u64,
}

impl Drop for TransactionGuard {
    fn drop(&mut self) {
        let mut state = self.participants.state.lock();
        let Some(participant) = state.by_id.get_mut(&self.id) else { return };
        participant.guards -= 1;
        if participant.guards > 0 {
            return;
        }
        let waiters = std::mem::take(&mut participant.waiters);
        // A transaction that has been refused leaves nothing behind.
        if participant.deadline_ms.is_none() && participant.subscriptions.is_empty() && !participant.is_stored
        {
            state.by_id.remove(&self.id);
        }
        drop(state);
        for waiter in waiters {
            waiter.complete(Ok(()));
        }
    }
}

impl fmt::Debug for TransactionGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionGuard").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Participants {
    pub(crate) fn new(records: Arc<Records>) -> Self {
        let (by_id, writers, aborted, outcomes) = Default::default();
        Self {
            records,
            state: Mutex::new(State { by_id, writers, stable: Position::LATEST, aborted, outcomes }),
        }
    }

    /// Restores a stored writer.
    pub(crate) fn restore_writer(&self, id: u64, after: Position) {
        let mut state = self.state.lock();
        state.by_id.entry(id).or_default().is_stored = true;
        state.writers.insert(id, after);
        state.stable = state.stable.min(after);
    }

    /// Notes that `subscription` has, or is about to get, a hold of `id`.
    pub(crate) fn add_holder(&self, id: u64, subscription: &str) {
        self.state.lock().by_id.entry(id).or_default().subscriptions.insert(subscription.to_owned());
    }

    /// Makes `id` a participant. Also returns whether it has joined, and needs no write to take on `role`.
    pub(crate) fn enlist(
        this: &Arc<Self>,
        id: u64,
        role: Role,
    ) -> Result<(TransactionGuard, bool), TransactionError> {
        let mut state = this.state.lock();
        let participant = state.by_id.entry(id).or_default();
        if participant.is_ending {
            return Err(TransactionError::Ended(id));
        }
        participant.guards += 1;
        let is_ready = participant.is_joined && (participant.is_stored || matches!(role, Role::Holder));
        Ok((TransactionGuard { participants: Arc::clone(this), id }, is_ready))
    }

    /// Returns a guard if `id` may append entries.
    pub(crate) fn enter(this: &Arc<Self>, id: u64) -> Option<TransactionGuard> {
        let mut state = this.state.lock();
        let participant = state.by_id.get_mut(&id)?;
        (participant.is_joined && participant.is_stored && !participant.is_ending).then(|| {
            participant.guards += 1;
            TransactionGuard { participants: Arc::clone(this), id }
        })
    }

    /// Notes the open `record` of a participant of `topic`.
    pub(crate) fn on_open(&self, record: &Record, topic: &str) {
        if let Some(participant) = self.state.lock().by_id.get_mut(&record.info.id) {
            participant.deadline_ms = Some(record.deadline_ms());
            participant.is_joined |= record.info.topics.iter().any(|name| name == topic);
        }
    }

    /// Notes that the record names the topic, and that the topic has stored the transaction if it is a writer.
    pub(crate) fn on_joined(&self, id: u64, role: Role) {
        if let Some(participant) = self.state.lock().by_id.get_mut(&id) {
            participant.is_joined = true;
            participant.is_stored |= matches!(role, Role::Writer);
        }
    }

    /// Withholds the entries after `last_confirmed` until `id` is removed as a writer.
    pub(crate) fn add_writer(
        &self,
        id: u64,
        last_confirmed: impl FnOnce() -> Position,
    ) -> Result<(), TransactionError> {
        let mut state = self.state.lock();
        if state.writers.len() >= MAX_WRITERS && !state.writers.contains_key(&id) {
            return Err(TransactionError::TooManyWriters(MAX_WRITERS));
        }
        if !state.writers.contains_key(&id)
            && let Some(participant) = state.by_id.get_mut(&id)
        {
            participant.writer_since_ms = self.records.now_ms();
        }
        // Under the lock, so that no reader has passed that position.
        let after = *state.writers.entry(id).or_insert_with(last_confirmed);
        state.stable = state.stable.min(after);
        Ok(())
    }

    /// Refuses further guards. Returns a future that completes when there are none, or `None` for an unknown ID.
    pub(crate) fn close(&self, id: u64) -> Option<Answer<(), TransactionError>> {
        let ((promise, drained), mut state) = (Promise::new(), self.state.lock());
        let participant = state.by_id.get_mut(&id)?;
        participant.is_ending = true;
        if participant.guards == 0 {
            promise.complete(Ok(()));
        } else {
            participant.waiters.push(promise);
        }
        Some(drained)
    }

    /// Returns `true` if `id` is a writer that may have entries, and is not listed as aborted.
    pub(crate) fn has_unlisted_entries(&self, id: u64) -> bool {
        let state = self.state.lock();
        state.writers.contains_key(&id)
            && state.by_id.get(&id).is_some_and(|participant| participant.is_stored)
            && !state.aborted.contains(&id)
    }

    /// Stops withholding the entries of `id`. Returns `true` if the stable position has advanced.
    pub(crate) fn remove_writer(&self, id: u64, outcome: TransactionState) -> bool {
        let mut state = self.state.lock();
        let Some(after) = state.writers.remove(&id) else { return false };
        state.outcomes[usize::from(outcome == TransactionState::Aborted)] += 1;
        if after == state.stable {
            state.stable = state.writers.values().copied().min().unwrap_or(Position::LATEST);
        }
        state.stable > after
    }

    /// Forgets a participant that is resolved.
    pub(crate) fn remove(&self, id: u64) {
        let mut state = self.state.lock();
        if state.by_id.get(&id).is_some_and(|participant| participant.is_ending && participant.guards == 0) {
            state.by_id.remove(&id);
        }
    }

    pub(crate) fn subscriptions_of(&self, id: u64) -> BTreeSet<String> {
        self.state
            .lock()
            .by_id
            .get(&id)
            .map(|participant| participant.subscriptions.clone())
            .unwrap_or_default()
    }

    /// Forgets the holds of `subscription`, and returns the transactions that had any.
    pub(crate) fn remove_subscription(&self, subscription: &str) -> Vec<u64> {
        let mut state = self.state.lock();
        let held = state.by_id.iter_mut();
        held.filter_map(|(id, participant)| participant.subscriptions.remove(subscription).then_some(*id))
            .collect()
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.state.lock().by_id.keys().copied().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().by_id.is_empty()
    }

    /// Returns the participants whose records must be read in this poll. Call [`end_poll`](Self::end_poll) for each.
    pub(crate) fn start_poll(&self) -> Vec<u64> {
        let (now_ms, mut state) = (self.records.now_ms(), self.state.lock());
        let due = state.by_id.iter_mut().filter_map(|(id, participant)| {
            participant.polls = participant.polls.wrapping_add(1);
            // Most transactions end before their second poll.
            let is_due = !participant.is_polling
                && (participant.polls % POLLS_PER_READ == 2
                    || participant.deadline_ms.is_none_or(|deadline_ms| deadline_ms <= now_ms));
            participant.is_polling |= is_due;
            is_due.then_some(*id)
        });
        due.collect()
    }

    pub(crate) fn end_poll(&self, id: u64) {
        if let Some(participant) = self.state.lock().by_id.get_mut(&id) {
            participant.is_polling = false;
        }
    }

    pub(crate) fn list_aborted(&self, ids: impl IntoIterator<Item = u64>) {
        self.state.lock().aborted.extend(ids);
    }

    /// Forgets aborted transactions whose entries have been trimmed.
    pub(crate) fn unlist_aborted(&self, ids: impl IntoIterator<Item = u64>) {
        let aborted = &mut self.state.lock().aborted;
        for id in ids {
            aborted.remove(&id);
        }
        aborted.shrink_to(2 * aborted.len());
    }

    /// Returns the last position that no open transaction withholds.
    pub(crate) fn stable(&self) -> Position {
        self.state.lock().stable
    }

    /// Returns the writer that sets the stable position, with that position, unless it has only just begun.
    pub(crate) fn stalling_writer(&self) -> Option<(u64, Position)> {
        let (now_ms, state) = (self.records.now_ms(), self.state.lock());
        let (id, after) = state.writers.iter().find(|(_, after)| **after == state.stable)?;
        let since_ms = state.by_id.get(id)?.writer_since_ms;
        (now_ms.saturating_sub(since_ms) >= millis(STALL_AFTER)).then_some((*id, *after))
    }

    /// Returns the state of the transaction that the encoded `entry` is from. It is committed if there is none.
    pub(crate) fn state_of(&self, entry: &[u8]) -> TransactionState {
        let id = transaction_of(entry);
        let state = self.state.lock();
        match id {
            Some(id) if state.aborted.contains(&id) => TransactionState::Aborted,
            Some(id) if state.writers.contains_key(&id) => TransactionState::Open,
            _ => TransactionState::Committed,
        }
    }

    /// Checks entries that have been read. Returns how many of them are stable, and which of those are aborted.
    pub(crate) fn check(&self, entries: &[Entry]) -> (usize, Vec<Position>) {
        let state = self.state.lock();
        let stable = &entries[..entries.partition_point(|entry| entry.position <= state.stable)];
        if state.aborted.is_empty() {
            return (stable.len(), Vec::new());
        }
        drop(state);
        let ids = stable.iter().filter_map(|entry| Some((entry.position, transaction_of(&entry.payload)?)));
        let (ids, state): (Vec<_>, _) = (ids.collect(), self.state.lock());
        let aborted = ids.into_iter().filter(|(_, id)| state.aborted.contains(id));
        (stable.len(), aborted.map(|(position, _)| position).collect())
    }

    pub(crate) fn status(&self) -> TransactionStatus {
        let state = self.state.lock();
        let [committed, aborted] = state.outcomes;
        TransactionStatus {
            open: state.writers.clone(),
            committed,
            aborted,
            retained_aborted: state.aborted.len(),
        }
    }
}
