//! Stores the holds, and the copies that omit their messages, as properties of the cursor.

use folio_ledger::storage::StoreError;
use folio_ledger::{CursorError, LedgerError, MAX_PROPERTIES_BYTES, Properties};

use super::hold::Hold;
use super::{Acknowledgement, Holds};
use crate::dispatch::batches::Copies;
use crate::dispatch::{DispatchState, subscription_event};
use crate::error::TransactionError;

/// The start of the name of a hold's property, which continues with the transaction's ID and a dot.
const PREFIX: &str = "folio.hold.";
const COPIES_PROPERTY: &str = "folio.copies";
/// The share of the cursor's properties that the records of copies may take while the holds do not need it.
const MAX_COPIES_BYTES: usize = 4 << 10;
/// The length to which the stored copies are padded, so that their summary always fits.
const SUMMARY_BYTES: usize = 128;
/// Follows the text of each addition to a hold.
const ADDITION_END: char = ';';
/// Stands for the transaction of a hold whose name is damaged.
const UNKNOWN_ID: u64 = u64::MAX;

fn holder(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.strip_suffix('.')?.parse().ok()
}

/// Returns the transactions that have a hold among the `properties` of a cursor.
pub(crate) fn stored_holders(properties: &Properties) -> impl Iterator<Item = u64> {
    properties.keys().filter_map(|name| holder(name))
}

fn property(id: u64) -> String {
    format!("{PREFIX}{id}.")
}

pub(super) fn damage_error() -> CursorError {
    let text = "a transaction's acknowledgements in this subscription are damaged; abort the transaction, or \
                reset the subscription's cursor";
    LedgerError::Storage(StoreError::Invalid(text)).into()
}

impl DispatchState {
    /// Loads the holds and the copies from the cursor's properties.
    pub(crate) fn load_holds(&self) {
        let properties = self.cursor.properties();
        for (name, text) in properties.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
            let id = holder(name);
            let hold = id.and_then(|id| self.restore_hold(id, text)).unwrap_or_else(|| {
                subscription_event!(error, self, property = name, "a transaction's hold is damaged");
                Hold::damaged()
            });
            self.lock_holds().insert(id.unwrap_or(UNKNOWN_ID), hold);
        }

        if let Some(text) = properties.get(COPIES_PROPERTY).filter(|text| !text.trim().is_empty()) {
            let copies = Copies::parse(text).unwrap_or_else(|| {
                subscription_event!(warn, self, "the record of partly delivered batches is damaged");
                Copies::unknown_through(self.log_end_at_open())
            });
            let mut holds = self.lock_holds();
            holds.last = holds.last.max(copies.last());
            holds.copies = copies;
        }
    }

    /// Parses the stored hold of `id`, with the additions that its topic has stored. Returns `None` if it is damaged.
    fn restore_hold(&self, id: u64, text: &str) -> Option<Hold> {
        let mut hold = Hold::parse(text)?;

        let participants = self.delivery_limits.participants();
        let additions = participants.and_then(|all| all.restored_additions(id, &self.subscription));
        let Some(additions) = additions else { return Some(hold) };
        for addition in additions.split_terminator(ADDITION_END) {
            hold.merge(&Hold::parse(addition)?);
        }

        // If the cursor has no room, the topic still stores the additions.
        let _stored = self.store_hold_text(id, hold.to_string());
        Some(hold)
    }

    /// Returns the text of what `acks` have added to the hold of `id`, or `None` if only a flush can store that.
    pub(crate) fn addition(&self, id: u64, acks: &[Acknowledgement]) -> Option<String> {
        let holds = self.lock_holds();
        // The record of the copies must be stored with the acknowledgements that have changed it.
        if holds.copies.last().is_some() || acks.iter().any(|ack| ack.is_cumulative) {
            return None;
        }

        let part = holds.by_id.get(&id)?.part(acks.iter().map(|ack| ack.position));
        Some(format!("{part}{ADDITION_END}"))
    }

    /// Returns the text of the hold of `id`, if it has an intact one.
    pub(crate) fn hold_text(&self, id: u64) -> Option<String> {
        self.lock_holds().by_id.get(&id).filter(|hold| !hold.is_damaged()).map(Hold::to_string)
    }

    /// Returns the size of the cursor's properties, all of which each write of the cursor repeats.
    pub(crate) fn property_bytes(&self) -> usize {
        self.cursor.properties().iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    /// Fails if a hold is damaged. Nothing may be delivered then, because any message may have been processed.
    pub(crate) fn check_holds(&self) -> Result<(), CursorError> {
        let is_damaged =
            self.holds.get().is_some_and(|holds| holds.lock().by_id.values().any(Hold::is_damaged));
        if is_damaged { Err(damage_error()) } else { Ok(()) }
    }

    pub(crate) fn is_hold_damaged(&self, id: u64) -> bool {
        self.lock_holds().by_id.get(&id).is_some_and(Hold::is_damaged)
    }

    fn set_property(&self, name: &str, value: String) -> Result<(), CursorError> {
        self.cursor.set_properties_under(name, &Properties::from([(String::new(), value)]))
    }

    fn set_copies_property(&self, holds: &Holds, max_bytes: usize) -> Result<(), CursorError> {
        self.set_property(COPIES_PROPERTY, format!("{:SUMMARY_BYTES$}", holds.copies.encode(max_bytes)))
    }

    pub(crate) fn store_hold_text(&self, id: u64, text: String) -> Result<(), CursorError> {
        self.set_property(&property(id), text)
    }

    /// Stores `hold` as that of the transaction `id`.
    pub(super) fn store_hold(&self, holds: &Holds, id: u64, hold: &Hold) -> Result<(), TransactionError> {
        let store = || self.store_hold_text(id, hold.to_string());
        let store_with_summary = || self.set_copies_property(holds, 0).and_then(|()| store());

        // Only a partly held batch leads to copies that must be stored.
        let must_reserve =
            !hold.batches.is_empty() && !self.cursor.properties().contains_key(COPIES_PROPERTY);
        let mut result =
            if must_reserve { store_with_summary() } else { store().or_else(|_| store_with_summary()) };
        if result.is_err() && self.unstore_redelivery_counts() {
            result = store_with_summary();
        }
        match result {
            Err(CursorError::TooLarge { .. }) => Err(TransactionError::TooManyHolds(MAX_PROPERTIES_BYTES)),
            result => Ok(result?),
        }
    }

    /// Stores the copies. This fails only if the cursor is closed or being reset, which also closes the consumers.
    pub(in crate::dispatch) fn store_copies(&self, holds: &Holds) {
        let _stored =
            self.set_copies_property(holds, MAX_COPIES_BYTES).or_else(|_| self.set_copies_property(holds, 0));
    }

    /// Removes the property of the hold of `id`.
    pub(crate) fn unstore_hold(&self, id: u64) -> Result<(), CursorError> {
        self.cursor.set_properties_under(&property(id), &Properties::new())
    }

    /// Forgets all holds and their properties, before a seek.
    pub(crate) fn clear_holds(&self) -> Result<(), CursorError> {
        self.lock_holds().by_id.clear();
        self.cursor.set_properties_under(PREFIX, &Properties::new())
    }
}
