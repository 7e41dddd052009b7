//! Estimates the memory of the records, and keeps it within a share of the server's budget.
//!
//! Records cannot be unloaded, so without a limit of their own they could leave no room for any client.

use folio_sync::Counter;
use serde_json::Value;

use super::{Key, Kind, Record};
use crate::refusal::Refusal;

/// A record's slots in the maps of the records and of their versions, whose nodes are about half full.
const SLOT_BYTES: usize = 200;
/// A node of a map from strings to JSON values. Even a map with one field has one.
const NODE_BYTES: usize = 640;
const FIELDS_PER_NODE: usize = 8;

fn fields_bytes<'a>(fields: impl ExactSizeIterator<Item = (&'a String, &'a Value)>) -> usize {
    let nodes = fields.len().div_ceil(FIELDS_PER_NODE);
    nodes * NODE_BYTES + fields.map(|(name, value)| name.len() + value_bytes(value)).sum::<usize>()
}

/// Returns the memory that `value` points to.
fn value_bytes(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(|item| size_of::<Value>() + value_bytes(item)).sum(),
        Value::Object(fields) => fields_bytes(fields.iter()),
    }
}

fn record_bytes(key: &Key, record: Option<&Record>) -> u64 {
    let stored = record.filter(|record| !record.0.is_empty());
    stored.map_or(0, |record| SLOT_BYTES + 2 * key.1.len() + fields_bytes(record.0.iter())) as u64
}

/// Returns how much more memory `next` takes than `previous`.
pub(super) fn growth(key: &Key, previous: Option<&Record>, next: &Record) -> u64 {
    record_bytes(key, Some(next)).saturating_sub(record_bytes(key, previous))
}

/// The estimated memory of all records, and its limit.
pub(crate) struct Usage {
    /// Changes only while the records are locked.
    bytes: Counter,
    max_bytes: u64,
}

impl Usage {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self { bytes: Counter::default(), max_bytes }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// Returns the part that counts against the budget.
    ///
    /// The stored records can exceed the limit, for example if the budget has been lowered. Clients must still fit.
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.bytes().min(self.max_bytes)
    }

    pub(super) fn on_replaced(&self, key: &Key, previous: Option<&Record>, current: Option<&Record>) {
        self.bytes.set(self.bytes() - record_bytes(key, previous) + record_bytes(key, current));
    }

    /// Fails if a change of `key` that adds `growth` bytes would exceed the limit.
    ///
    /// The server's own records are exempt, because deletions and upgrades write them.
    pub(super) fn check_room(&self, key: &Key, growth: u64) -> Result<(), Refusal> {
        if growth == 0 || key.0 == Kind::Server || self.bytes() + growth <= self.max_bytes {
            return Ok(());
        }
        Err(Refusal::permanent(format!(
            "cannot store the settings of {}: tenants, namespaces, partitioned topics and policies have filled \
             their {} MiB of the server's memory budget; delete some, or raise `memoryBudgetMB`",
            key.1,
            self.max_bytes >> 20
        )))
    }
}
