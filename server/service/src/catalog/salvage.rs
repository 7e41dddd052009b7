//! Finds the intact and the lost records of a store that is being repaired.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folio_ledger::SalvagedLedger;

use super::{FieldCheck, Key, Record, marker};

/// The metadata values that the repaired store gets. `None` is a damaged one.
pub type SalvagedValues = BTreeMap<String, Option<Bytes>>;

/// The records that the repaired store gets.
pub struct SalvagedRecords<'a> {
    values: &'a mut SalvagedValues,
    pub lost: BTreeSet<Key>,
}

impl<'a> SalvagedRecords<'a> {
    /// Migrates the records of metadata format 2, and finds those that are damaged or have only a marker left.
    pub fn new(
        ledgers: &mut BTreeMap<String, SalvagedLedger>,
        values: &'a mut SalvagedValues,
        is_valid: FieldCheck,
    ) -> Self {
        let mut records = Self { values, lost: BTreeSet::new() };
        for (key, ledger) in
            ledgers.iter_mut().filter_map(|(name, ledger)| Some((marker::key(name)?, ledger)))
        {
            // In sound metadata, a marker without a record is only the trace of an interrupted change.
            let is_unreliable = ledger.has_lost_properties || ledger.may_have_lost_properties;
            if !ledger.properties.is_empty() {
                records.set(&key, &Record::from_properties(std::mem::take(&mut ledger.properties)));
            } else if is_unreliable && records.get(&key).is_none() {
                records.lost.insert(key);
            }
        }
        let keys = records.values.keys().filter_map(|key| Key::from_metadata_key(key));
        // A record with an invalid field would keep the repaired store from starting too.
        let is_damaged =
            |key: &Key| records.get(key).is_none_or(|record| record.validate(key, is_valid).is_err());
        let damaged: Vec<_> = keys.filter(is_damaged).collect();
        for key in damaged {
            records.discard(key);
        }
        records
    }

    /// Returns `true` if the managed ledger `name` belongs to the server, and is not a topic.
    pub fn is_reserved(name: &str) -> bool {
        name.starts_with(marker::PREFIX)
    }

    pub fn get(&self, key: &Key) -> Option<Record> {
        Record::decode(self.values.get(&key.metadata_key())?.as_ref()?).ok()
    }

    /// Returns the records that can be read.
    pub fn intact(&self) -> impl Iterator<Item = Record> {
        self.values.keys().filter_map(|key| self.get(&Key::from_metadata_key(key)?))
    }

    pub fn set(&mut self, key: &Key, record: &Record) {
        match record.encode() {
            None => self.values.remove(&key.metadata_key()),
            value => self.values.insert(key.metadata_key(), value),
        };
    }

    /// Removes a record, and counts it as lost.
    pub fn discard(&mut self, key: Key) {
        self.set(&key, &Record::default());
        self.lost.insert(key);
    }
}
