//! The transactions that take part in one topic, and which of its entries may be read.
//!
//! # Protocol
//!
//! One lock protects all state. A transaction appends only while it has a [`TransactionGuard`] and is a
//! *writer*. Each new writer records the log's last position, and the lowest such position is the *stable
//! position*. An aborted transaction is listed as aborted before it stops being a writer.
//!
//! A reader checks its entries **after** it has read them. Each entry of a transaction is then either after
//! the stable position, or listed as aborted, or committed. A check before the read is not enough, because a
//! transaction can become a writer and append between the check and the read.

mod abandoned;
mod additions;
mod releases;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use folio_ledger::{Answer, Entry, Position, Promise};
use folio_sync::{Arc, Mutex};

pub use self::abandoned::Abandoned;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::abandoned::MAX_ABANDONED;
use self::additions::Additions;
pub(crate) use self::releases::Release;
use self::releases::Releases;
use super::{Record, Records, TransactionState, transaction_of};
use crate::error::TransactionError;
use crate::stall::STALL_AFTER;
use crate::util::time::millis;

/// The maximum number of writers, all of which must fit into the properties of one cursor.
const MAX_WRITERS: usize = 1_000;
/// The number of polls from one read of a record to the next, until the transaction's deadline.
const POLLS_PER_READ: u32 = 3;

/// The transactions of a topic, returned by [`Topic::transactions`](crate::Topic::transactions).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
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
    /// The transaction publishes messages.
    Writer,
    /// The transaction acknowledges messages, which it holds until it ends.
    Holder,
}

/// The result of [`Participants::enlist`].
pub(crate) struct Enlisted {
    pub(crate) guard: TransactionGuard,
    /// Whether the transaction has already joined the topic, and needs no write to take on the role.
    pub(crate) is_ready: bool,
}

/// The result of [`Participants::check`].
pub(crate) struct CheckedEntries {
    /// The number of entries, from the first on, that no open transaction withholds.
    pub(crate) stable_count: usize,
    /// The positions of the stable entries that belong to aborted transactions, in ascending order.
    pub(crate) aborted: Vec<Position>,
}

/// A transaction that has started to join the topic, and has not been resolved.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Participant {
    /// The subscriptions in which the transaction may hold messages.
    subscriptions: BTreeSet<String>,
    additions: Additions,
    /// Whether the record names the topic.
    is_joined: bool,
    /// Whether the topic has stored the transaction as a writer. Only then can the transaction have entries.
    is_stored: bool,
    /// Whether the topic has started to apply the outcome, and so refuses new guards.
    is_ending: bool,
    /// Whether a journal has the commit, with the holds in this topic.
    is_journaled: bool,
    /// Whether an abort would leave the transaction [abandoned].
    is_watched: bool,
    /// Whether a poll of the record is in flight.
    is_polling: bool,
    polls: u32,
    /// When the transaction times out, or `None` until the topic has read its open record.
    deadline_ms: Option<u64>,
    /// When the transaction became a writer, in milliseconds since the Unix epoch, or 0 for a restored writer.
    writer_since_ms: u64,
    /// The number of live [`TransactionGuard`]s.
    guards: usize,
    /// Completed when the last guard is dropped.
    waiters: Vec<Promise<(), TransactionError>>,
}

struct State {
    by_id: BTreeMap<u64, Participant>,
    /// The last position before the entries of each writer.
    writers: BTreeMap<u64, Position>,
    /// The lowest position of `writers`, or `LATEST`.
    stable: Position,
    releases: Releases,
    /// The aborted transactions whose entries the log may still retain.
    aborted: HashSet<u64>,
    abandoned: BTreeMap<u64, Abandoned>,
    committed_writers: u64,
    aborted_writers: u64,
    /// The number of the latest [addition](additions) to a hold.
    last_addition: u64,
}

/// The transactions of one topic, shared by its producers and everything that reads its log.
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

        // A transaction that was refused before it could join has nothing to resolve.
        let was_refused = participant.deadline_ms.is_none()
            && participant.subscriptions.is_empty()
            && !participant.is_stored;
        if was_refused {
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
        let state = State {
            by_id: BTreeMap::new(),
            writers: BTreeMap::new(),
            stable: Position::LATEST,
            releases: Releases::default(),
            aborted: HashSet::new(),
            abandoned: BTreeMap::new(),
            committed_writers: 0,
            aborted_writers: 0,
            last_addition: 0,
        };
        Self { records, state: Mutex::new(state) }
    }

    /// Restores a stored writer, whose entries follow the position `after`, when the topic is opened.
    pub(crate) fn restore_writer(&self, id: u64, after: Position) {
        let mut state = self.state.lock();
        let participant = state.by_id.entry(id).or_default();
        participant.is_stored = true;
        participant.is_watched = true;

        state.writers.insert(id, after);
        state.stable = state.stable.min(after);
    }

    /// Records that the transaction `id` holds, or is about to hold, messages of `subscription`.
    pub(crate) fn add_holder(&self, id: u64, subscription: &str) {
        self.state.lock().by_id.entry(id).or_default().subscriptions.insert(subscription.to_owned());
    }

    /// Makes `id` a participant, and keeps it from being resolved. Fails if it is already being resolved.
    pub(crate) fn enlist(this: &Arc<Self>, id: u64, role: Role) -> Result<Enlisted, TransactionError> {
        let mut state = this.state.lock();
        let participant = state.by_id.entry(id).or_default();
        if participant.is_ending {
            return Err(TransactionError::Ended(id));
        }

        participant.guards += 1;
        let is_ready = participant.is_joined && (participant.is_stored || matches!(role, Role::Holder));
        Ok(Enlisted { guard: TransactionGuard { participants: Arc::clone(this), id }, is_ready })
    }

    /// Returns a guard if `id` may append entries.
    pub(crate) fn enter(this: &Arc<Self>, id: u64) -> Option<TransactionGuard> {
        let mut state = this.state.lock();
        let participant = state.by_id.get_mut(&id)?;
        if !participant.is_joined || !participant.is_stored || participant.is_ending {
            return None;
        }

        participant.guards += 1;
        Some(TransactionGuard { participants: Arc::clone(this), id })
    }

    /// Updates a participant of `topic` from its `record`, which has just been read and is open.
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
        let is_new = !state.writers.contains_key(&id);
        if is_new && state.writers.len() >= MAX_WRITERS {
            return Err(TransactionError::TooManyWriters(MAX_WRITERS));
        }
        if is_new && let Some(participant) = state.by_id.get_mut(&id) {
            participant.writer_since_ms = self.records.now_ms();
        }

        // The position is read under the lock, so that no reader has already accepted a later entry.
        let after = *state.writers.entry(id).or_insert_with(last_confirmed);
        state.stable = state.stable.min(after);
        Ok(())
    }

    /// Refuses new guards for `id`, and returns a future that completes when the last guard is dropped.
    ///
    /// Returns `None` if `id` is not a participant.
    pub(crate) fn close(&self, id: u64) -> Option<Answer<(), TransactionError>> {
        let (promise, drained) = Promise::new();
        let mut state = self.state.lock();
        let participant = state.by_id.get_mut(&id)?;

        participant.is_ending = true;
        if participant.guards == 0 {
            promise.complete(Ok(()));
        } else {
            participant.waiters.push(promise);
        }
        Some(drained)
    }

    /// Returns `true` if the commit of the participant `id` must be journaled before the topic applies it.
    pub(crate) fn must_journal(&self, id: u64) -> bool {
        self.records.has_journal()
            && self.state.lock().by_id.get(&id).is_some_and(|participant| !participant.is_journaled)
    }

    pub(crate) fn on_journaled(&self, id: u64) {
        if let Some(participant) = self.state.lock().by_id.get_mut(&id) {
            participant.is_journaled = true;
        }
    }

    /// Returns `true` if `id` is a writer that may have entries, and is not listed as aborted.
    pub(crate) fn has_unlisted_entries(&self, id: u64) -> bool {
        let state = self.state.lock();
        state.writers.contains_key(&id)
            && state.by_id.get(&id).is_some_and(|participant| participant.is_stored)
            && !state.aborted.contains(&id)
    }

    /// Stops withholding the entries of `id`. Returns `true` if the stable position has advanced.
    ///
    /// `quota_age` is the limit of the topic's age quota, for which the [release](releases) is remembered.
    pub(crate) fn remove_writer(
        &self,
        id: u64,
        outcome: TransactionState,
        quota_age: Option<Duration>,
    ) -> bool {
        let mut state = self.state.lock();
        let Some(after) = state.writers.remove(&id) else { return false };
        debug_assert!(state.stable <= after, "the stable position is the lowest position of any writer");

        if outcome == TransactionState::Aborted {
            state.aborted_writers += 1;
        } else {
            state.committed_writers += 1;
        }

        if after == state.stable {
            state.stable = state.writers.values().copied().min().unwrap_or(Position::LATEST);
        }

        let has_advanced = state.stable > after;
        match quota_age {
            Some(age) if has_advanced => {
                state.releases.add(Release { first: after.next(), time_ms: self.records.now_ms() }, age);
            }
            Some(_) => {}
            None => state.releases = Releases::default(),
        }
        has_advanced
    }

    /// Forgets a participant that is resolved.
    pub(crate) fn remove(&self, id: u64) {
        let mut state = self.state.lock();
        if state.by_id.get(&id).is_some_and(|participant| participant.is_ending && participant.guards == 0) {
            state.by_id.remove(&id);
        }
    }

    /// Returns the subscriptions in which the transaction `id` may hold messages.
    pub(crate) fn subscriptions_of(&self, id: u64) -> BTreeSet<String> {
        let state = self.state.lock();
        state.by_id.get(&id).map_or_default(|participant| participant.subscriptions.clone())
    }

    /// Forgets the holds of `subscription`, and returns the transactions that had any.
    pub(crate) fn remove_subscription(&self, subscription: &str) -> Vec<u64> {
        let mut state = self.state.lock();
        let mut holders = Vec::new();

        for (id, participant) in &mut state.by_id {
            participant.additions.remove_subscription(subscription);
            if participant.subscriptions.remove(subscription) {
                holders.push(*id);
            }
        }
        holders
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.state.lock().by_id.keys().copied().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().by_id.is_empty()
    }

    /// Returns the participants whose records must be read in this poll. Call [`end_poll`](Self::end_poll) for each.
    pub(crate) fn start_poll(&self) -> Vec<u64> {
        let now_ms = self.records.now_ms();
        let mut state = self.state.lock();
        let mut due = Vec::new();

        for (id, participant) in &mut state.by_id {
            participant.polls = participant.polls.wrapping_add(1);

            // The first read is in the second poll, because most transactions have ended by then.
            let is_scheduled = participant.polls % POLLS_PER_READ == 2;
            let may_have_timed_out = participant.deadline_ms.is_none_or(|deadline_ms| deadline_ms <= now_ms);

            if !participant.is_polling && (is_scheduled || may_have_timed_out) {
                participant.is_polling = true;
                due.push(*id);
            }
        }
        due
    }

    pub(crate) fn end_poll(&self, id: u64) {
        if let Some(participant) = self.state.lock().by_id.get_mut(&id) {
            participant.is_polling = false;
        }
    }

    /// Makes readers skip the entries of the transactions `ids`.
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

    /// Returns the writer that sets the stable position, and that position, once it counts as a stall.
    pub(crate) fn stalling_writer(&self) -> Option<(u64, Position)> {
        let now_ms = self.records.now_ms();
        let state = self.state.lock();

        let (id, after) = state.writers.iter().find(|(_, after)| **after == state.stable)?;
        let age_ms = now_ms.saturating_sub(state.by_id.get(id)?.writer_since_ms);
        if age_ms >= millis(STALL_AFTER) { Some((*id, *after)) } else { None }
    }

    /// Returns the state of the transaction of the encoded `entry`. An entry without one counts as committed.
    pub(crate) fn state_of(&self, entry: &[u8]) -> TransactionState {
        let id = transaction_of(entry);
        let state = self.state.lock();
        match id {
            Some(id) if state.aborted.contains(&id) => TransactionState::Aborted,
            Some(id) if state.writers.contains_key(&id) => TransactionState::Open,
            _ => TransactionState::Committed,
        }
    }

    /// Finds the withheld and the aborted entries among `entries`, which must be in the order of the log.
    pub(crate) fn check(&self, entries: &[Entry]) -> CheckedEntries {
        let state = self.state.lock();
        let stable_count = entries.partition_point(|entry| entry.position <= state.stable);
        if state.aborted.is_empty() {
            return CheckedEntries { stable_count, aborted: Vec::new() };
        }
        drop(state);

        // The transactions of stable entries have ended, so the entries can be parsed without the lock.
        let transactional: Vec<_> = entries[..stable_count]
            .iter()
            .filter_map(|entry| Some((entry.position, transaction_of(&entry.payload)?)))
            .collect();

        let state = self.state.lock();
        let aborted = transactional.into_iter().filter(|(_, id)| state.aborted.contains(id));
        CheckedEntries { stable_count, aborted: aborted.map(|(position, _)| position).collect() }
    }

    /// Returns the writers that were stored when the topic was opened, each with the last position before its entries.
    pub(crate) fn restored_writers(&self) -> Vec<(u64, Position)> {
        let state = self.state.lock();
        let is_restored =
            |id| state.by_id.get(id).is_some_and(|participant| participant.writer_since_ms == 0);
        state.writers.iter().filter(|(id, _)| is_restored(*id)).map(|(id, after)| (*id, *after)).collect()
    }

    pub(crate) fn status(&self) -> TransactionStatus {
        let state = self.state.lock();
        TransactionStatus {
            open: state.writers.clone(),
            committed: state.committed_writers,
            aborted: state.aborted_writers,
            retained_aborted: state.aborted.len(),
        }
    }
}
