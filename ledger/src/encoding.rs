//! The encoding of properties in metadata values, from the varints and strings of `folio-log`.

use std::collections::BTreeMap;

pub(crate) use folio_log::unstable::{
    put_string, put_varint, read_bool, read_string, read_varint, read_varint_i64,
};

/// Application-defined key-value pairs that are stored with a managed ledger or a cursor.
pub type Properties = BTreeMap<String, String>;

pub(crate) fn put_properties(out: &mut Vec<u8>, properties: &Properties) {
    put_varint(out, properties.len() as u64);
    for text in properties.iter().flat_map(|(name, value)| [name, value]) {
        put_string(out, text);
    }
}

pub(crate) fn read_properties(input: &mut &[u8]) -> Option<Properties> {
    let mut properties = BTreeMap::new();
    for _ in 0..read_varint(input)? {
        let (name, value) = (read_string(input)?, read_string(input)?);
        properties.insert(name, value);
    }
    Some(properties)
}
