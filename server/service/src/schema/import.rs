//! Converts the [managed ledger](super::store) of a topic's schemas to the [keys](super::shared) of a cluster.

use bytes::Bytes;
use folio_broker::ledger::Properties;

use super::shared::history_values;
use super::store::{Entry, NEXT_VERSION, PREFIX};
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

    let mut entries = Vec::new();
    for bytes in stored {
        Entry::decode(bytes).ok_or_else(unreadable)?.add_to(&mut entries);
    }

    // The count is higher if a repair has lost the last versions, whose numbers must not be reused.
    let counted: u64 =
        properties.get(NEXT_VERSION).map_or(Ok(0), |text| text.parse()).map_err(|_| unreadable())?;
    let versions = counted.max(entries.last().map_or(0, |last| last.version + 1));
    if versions == 0 {
        return Ok(Vec::new());
    }
    history_values(topic, id, &entries, versions).ok_or_else(unreadable)
}
