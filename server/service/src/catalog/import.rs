//! Converts the catalogue of a single server to that of a cluster, which needs a head and has no markers.

use bytes::Bytes;
use folio_broker::ledger::Properties;

use super::shared::HEAD;
use super::shared::raw::{is_head_intact, new_head};
use super::{FieldCheck, Key, Record, marker};

/// Returns the metadata key and the value of the head, for a source that has none.
pub(crate) fn default_head() -> (String, Bytes) {
    (HEAD.to_owned(), new_head())
}

/// Returns the metadata key and the value of a record, unless it has no fields.
pub(crate) fn record_value(key: &Key, record: &Record) -> Option<(String, Bytes)> {
    Some((key.metadata_key(), record.encode()?))
}

/// Fails if a metadata value would keep brokers from starting. Returns `false` for a head that must be replaced.
pub(crate) fn check_value(key: &str, value: &[u8], is_valid: FieldCheck) -> Result<bool, String> {
    if key == HEAD {
        return is_head_intact(value).map_err(|error| error.to_string());
    }

    if let Some(key) = Key::from_metadata_key(key) {
        let record = Record::decode(value).map_err(|_| damaged(&key, "it cannot be decoded"))?;
        record.validate(&key, is_valid).map_err(|cause| damaged(&key, &cause))?;
    }
    Ok(true)
}

pub(crate) fn is_marker(name: &str) -> bool {
    marker::key(name).is_some()
}

/// Returns the record that the marker `name` has in its `properties`, as it does in metadata format 2.
pub(crate) fn convert_marker(
    name: &str,
    properties: Properties,
    is_valid: FieldCheck,
) -> Result<Option<(String, Bytes)>, String> {
    let Some(key) = marker::key(name) else { return Ok(None) };

    let record = Record::from_properties(properties);
    record.validate(&key, is_valid).map_err(|cause| damaged(&key, &cause))?;
    Ok(record_value(&key, &record))
}

fn damaged(key: &Key, cause: &str) -> String {
    format!("the record {} is damaged: {cause}; run `folio repair`, and import its copy", marker::name(key))
}
