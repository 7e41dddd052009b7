//! Converts the [managed ledger](super::store) of a topic's schemas to the [keys](super::shared) of a cluster.

use bytes::Bytes;
use folio_broker::ledger::Properties;

use super::shared::history_values;
use super::store::{Entries, Entry, PREFIX, counted_versions};
pub(crate) use super::upgrade::default_record;

/// Returns the full name of the topic whose schemas the managed ledger `name` has, if it has any.
pub(crate) fn topic_of(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)
}

/// Returns the metadata values for the `properties` and the `stored` entries of the managed ledger `id`.
pub(crate) fn convert(
    topic: &str,
    id: u64,
    properties: &Properties,
    stored: &[Bytes],
) -> Result<Vec<(String, Bytes)>, String> {
    let unreadable = || {
        format!(
            "the schemas of {topic} are malformed or have a newer format; upgrade Folio, or delete them with \
             `force=true` and register them again"
        )
    };

    let mut entries = Entries::default();
    for bytes in stored {
        entries.push(Entry::decode(bytes));
    }
    if entries.has_unreadable {
        return Err(unreadable());
    }

    // The count is higher if a repair has lost the last versions, whose numbers must not be reused.
    let versions = counted_versions(properties).ok_or_else(unreadable)?.max(entries.next_version());
    if versions == 0 {
        return Ok(Vec::new());
    }
    history_values(topic, id, &entries.decoded, versions).ok_or_else(unreadable)
}
