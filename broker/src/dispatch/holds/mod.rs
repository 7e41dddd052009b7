//! The messages of a subscription that open transactions have acknowledged.
//!
//! Each transaction's *hold* is a property of the cursor. A commit acknowledges the messages before it drops the hold,
//! so a thread that has the lock finds each of them held or acknowledged.

mod claim;
mod hold;

use std::collections::BTreeMap;

use folio_ledger::{CursorError, MAX_PROPERTIES_BYTES, Position, Properties};
use folio_sync::unwind::drop_all;
use folio_sync::{Mutex, MutexGuard};

use self::hold::Hold;
use super::DispatchState;
use crate::consumer::Message;
use crate::error::TransactionError;
use crate::util::mask;

pub use self::claim::Acknowledgement;

/// The start of the name of a hold's property, which continues with the transaction's ID and a dot.
const PREFIX: &str = "folio.hold.";

/// Returns the transactions that have a hold among the `properties` of a cursor.
pub(crate) fn stored_holders(properties: &Properties) -> impl Iterator<Item = u64> {
    properties.keys().filter_map(|name| name.strip_prefix(PREFIX)?.strip_suffix('.')?.parse().ok())
}

fn property(id: u64) -> String {
    format!("{PREFIX}{id}.")
}

#[derive(Default)]
pub(crate) struct Holds {
    by_id: BTreeMap<u64, Hold>,
    /// No later entry has been held individually.
    last: Option<Position>,
}

/// Why an entry is not delivered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Withheld {
    Held,
    /// A transaction has acknowledged it since it was read.
    Acknowledged,
}

/// What the end of a transaction means for the dispatcher.
#[derive(Default)]
pub(crate) struct Released {
    pub(crate) acked: Vec<Position>,
    /// Entries with their numbers of unacknowledged messages.
    pub(crate) partially_acked: Vec<(Position, u32)>,
    pub(crate) to_redeliver: Vec<Position>,
}

impl Holds {
    fn insert(&mut self, id: u64, hold: Hold) {
        self.last = self.last.max(hold.bounds().map(|(_, last)| last));
        self.by_id.insert(id, hold);
    }

    /// Removes the held messages from the cursor's `ack_set` of the entry at `position`.
    fn mask(&self, position: Position, mut ack_set: Option<Vec<u64>>) -> Option<Vec<u64>> {
        for held in self.by_id.values().filter_map(|hold| hold.batches.get(&position)) {
            mask::subtract(ack_set.get_or_insert_with(|| mask::first(held.batch_size)), &held.mask);
        }
        ack_set
    }
}

impl DispatchState {
    fn lock_holds(&self) -> MutexGuard<'_, Holds> {
        self.holds.get_or_init(Box::<Mutex<_>>::default).lock()
    }

    /// Loads the holds from the cursor's properties.
    pub(crate) fn load_holds(&self) {
        let properties = self.cursor.properties();
        for id in stored_holders(&properties) {
            let hold = properties.get(&property(id)).and_then(|text| Hold::parse(text));
            self.lock_holds().insert(id, hold.unwrap_or_default());
        }
    }

    /// Returns each transaction that has a hold, with the end of its cumulative part.
    pub(crate) fn holders(&self) -> BTreeMap<u64, Option<Position>> {
        let list = |holds: &Holds| holds.by_id.iter().map(|(id, hold)| (*id, hold.before)).collect();
        self.holds.get().map(|holds| list(&holds.lock())).unwrap_or_default()
    }

    /// Returns the total size in bytes of the held batch indexes.
    pub(crate) fn held_index_bytes(&self) -> usize {
        let Some(holds) = self.holds.get().map(|holds| holds.lock()) else { return 0 };
        holds.by_id.values().flat_map(|hold| hold.batches.values()).map(|held| held.mask.len() * 8).sum()
    }

    /// Adds all of `acks` to the hold of `id`, or none of them. The cursor persists the hold later.
    pub(crate) fn hold(&self, id: u64, acks: &[Acknowledgement]) -> Result<(), TransactionError> {
        let mut holds = self.lock_holds();
        let mut own = holds.by_id.get(&id).cloned().unwrap_or_default();
        for ack in acks {
            holds.claim(&self.cursor, (id, &mut own), ack)?;
        }
        let stored = Properties::from([(String::new(), own.to_string())]);
        match self.cursor.set_properties_under(&property(id), &stored) {
            Err(CursorError::TooLarge { .. }) => {
                return Err(TransactionError::TooManyHolds(MAX_PROPERTIES_BYTES));
            }
            stored => stored?,
        }
        holds.insert(id, own);
        Ok(())
    }

    /// Acknowledges the messages that `id` holds, and drops its hold. The property remains.
    pub(crate) fn commit_hold(&self, id: u64) -> Result<Released, CursorError> {
        // A repair may have removed the end of a ledger.
        let ignore_missing = |result: Result<(), _>| match result {
            Err(CursorError::NoSuchEntry(_)) => Ok(()),
            result => result,
        };
        let Some(hold) = self.lock_holds().by_id.get(&id).cloned() else { return Ok(Released::default()) };
        let mut released = Released { acked: hold.entries().collect(), ..Released::default() };
        self.forget_progress();
        if let Some(before) = hold.before {
            ignore_missing(self.cursor.mark_delete(before).map(drop))?;
        }
        if self.cursor.delete(&released.acked).is_err() {
            released
                .acked
                .iter()
                .try_for_each(|entry| ignore_missing(self.cursor.delete([*entry]).map(drop)))?;
        }
        for (position, held) in hold.batches {
            let mut ack_set = mask::first(held.batch_size);
            mask::subtract(&mut ack_set, &held.mask);
            ignore_missing(self.cursor.delete_batch_indexes(position, &ack_set).map(drop))?;
            match self.cursor.ack_set(position) {
                Some(unacked) => released.partially_acked.push((position, mask::count(&unacked))),
                None => released.acked.push(position),
            }
        }
        self.lock_holds().by_id.remove(&id);
        Ok(released)
    }

    /// Drops the hold of `id`. The property remains.
    pub(crate) fn abort_hold(&self, id: u64) -> Released {
        let Some(mut hold) = self.lock_holds().by_id.remove(&id) else { return Released::default() };
        // Nothing was withheld for the cumulative part, because it pauses delivery instead.
        hold.batches.retain(|position, _| Some(*position) != hold.before);
        let to_redeliver = hold.entries().chain(hold.batches.keys().copied()).collect();
        Released { to_redeliver, ..Released::default() }
    }

    /// Removes the property of the hold of `id`, or those of all holds.
    pub(crate) fn unstore_holds(&self, id: Option<u64>) -> Result<(), CursorError> {
        self.cursor.set_properties_under(&id.map_or(PREFIX.to_owned(), property), &Properties::new())
    }

    /// Returns the messages of the batch at `position` that are neither acknowledged nor held, unless all are.
    #[inline]
    pub(crate) fn ack_set(&self, position: Position) -> Option<Vec<u64>> {
        match self.holds.get().map(|holds| holds.lock()) {
            Some(holds) => holds.mask(position, self.cursor.ack_set(position)),
            None => self.cursor.ack_set(position),
        }
    }

    /// Returns the reason if no message of the entry at `position` may be delivered.
    #[inline]
    pub(super) fn withholds(&self, position: Position) -> Option<Withheld> {
        let holds = self.holds.get()?.lock();
        if Some(position) > holds.last {
            return None;
        }
        if self.cursor.is_deleted(position) {
            return Some(Withheld::Acknowledged);
        }
        let is_held = holds.by_id.values().any(|hold| hold.has_entry(position))
            || holds
                .mask(position, self.cursor.ack_set(position))
                .is_some_and(|rest| mask::count(&rest) == 0);
        is_held.then_some(Withheld::Held)
    }

    /// Removes the entries that are [withheld](Self::withholds) from `messages`.
    #[inline]
    pub(super) fn remove_held(&self, messages: &mut Vec<Message>) {
        if self.holds.get().is_some() {
            drop_all(messages.extract_if(.., |message| self.withholds(message.position).is_some()));
        }
    }

    /// Returns `true` if a read from `start` must wait, because a transaction holds that entry cumulatively.
    ///
    /// Delivering the entry again would have it processed twice. Skipping it would let a later cumulative
    /// acknowledgement cover it after an abort.
    #[inline]
    pub(super) fn is_paused_at(&self, start: Position) -> bool {
        let pauses = |hold: &Hold| {
            hold.before
                .is_some_and(|before| start < before || start == before && hold.batches.contains_key(&start))
        };
        self.holds.get().is_some_and(|holds| holds.lock().by_id.values().any(pauses))
    }
}
