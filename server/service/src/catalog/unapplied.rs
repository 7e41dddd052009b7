//! Lists the fields that other brokers have changed, until this broker has applied the changes.

use std::collections::BTreeMap;

use folio_sync::Mutex;

use super::{Key, Record};

/// A changed field of a record.
pub(crate) struct ChangedField {
    pub(crate) key: Key,
    pub(crate) field: String,
    /// Tells this change from a later one of the same field.
    sequence: u64,
}

#[derive(Default)]
pub(crate) struct Unapplied(Mutex<BTreeMap<(Key, String), u64>>);

impl Unapplied {
    /// Adds the fields that differ between two states of the record `key`.
    pub(super) fn add(&self, key: &Key, before: Option<&Record>, after: Option<&Record>, sequence: u64) {
        let [before, after] = [before, after].map(|record| record.map(|record| &record.0));
        let fields = before.into_iter().chain(after).flat_map(BTreeMap::keys);
        let changed = fields.filter(|field| {
            before.and_then(|fields| fields.get(*field)) != after.and_then(|fields| fields.get(*field))
        });
        self.0.lock().extend(changed.map(|field| ((key.clone(), field.clone()), sequence)));
    }

    pub(crate) fn list(&self) -> Vec<ChangedField> {
        let changes = self.0.lock().clone().into_iter();
        changes.map(|((key, field), sequence)| ChangedField { key, field, sequence }).collect()
    }

    /// Returns `true` if a field of the record `key` is listed.
    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.0.lock().range((key.clone(), String::new())..).next().is_some_and(|((next, _), _)| next == key)
    }

    /// Removes a change that has been applied, unless its field has changed again.
    pub(crate) fn remove(&self, ChangedField { key, field, sequence }: ChangedField) {
        let (mut changes, entry) = (self.0.lock(), (key, field));
        if changes.get(&entry) == Some(&sequence) {
            changes.remove(&entry);
        }
    }
}
