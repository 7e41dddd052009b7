//! A durable cursor that retains chunks which the replicator has already passed.
//!
//! Delaying the replicator's own acknowledgements instead would stall it at a message that exceeds its window.

use folio_broker::ledger::{
    CursorError, CursorInfo, CursorOptions, INTERNAL_CURSOR_PROPERTY, ManagedCursor, Properties,
};
use folio_broker::{Position, Topic};

const KIND: &str = "chunks";
const NAME_PREFIX: &str = "folio.chunks.";
/// Appended to the cursor's name while a subscription has that name. No cluster's name contains it.
const NAME_PADDING: char = '#';

/// Returns the cluster for which `cursor` retains chunks, or `None` if it has another purpose.
fn cluster_of(cursor: &CursorInfo) -> Option<&str> {
    let cluster = cursor.name.strip_prefix(NAME_PREFIX)?.trim_end_matches(NAME_PADDING);
    let is_unreadable =
        matches!(cursor.error, Some(CursorError::Damaged { .. })) && cursor.properties.is_empty();
    (is_unreadable || cursor.properties.contains_key(INTERNAL_CURSOR_PROPERTY)).then_some(cluster)
}

/// Returns the name of the cursor for `cluster`, if it exists.
pub(super) fn find(topic: &Topic, cluster: &str) -> Option<String> {
    let mut cursors = topic.ledger().cursors().into_iter();
    cursors.find(|cursor| cluster_of(cursor) == Some(cluster)).map(|cursor| cursor.name)
}

fn unused_name(topic: &Topic, cluster: &str) -> String {
    let cursors = topic.ledger().cursors();
    let mut name = format!("{NAME_PREFIX}{cluster}");
    while cursors.iter().any(|cursor| cursor.name == name) {
        name.push(NAME_PADDING);
    }
    name
}

/// Opens or creates the cursor for `cluster`. Returns once it durably retains the entries from `first` on.
pub(super) async fn open(
    topic: &Topic,
    cluster: &str,
    first: Position,
) -> Result<ManagedCursor, CursorError> {
    let name = find(topic, cluster).unwrap_or_else(|| unused_name(topic, cluster));
    let properties = Properties::from([(INTERNAL_CURSOR_PROPERTY.to_owned(), KIND.to_owned())]);
    let options = CursorOptions { first, properties, create: true, repair: true };
    let cursor = topic.ledger().open_cursor(&name, options, || ()).await?;

    // A crash can leave this cursor ahead of the replicator's, because they are persisted separately.
    if topic.ledger().entries_between(first, cursor.first_unacked()) > 0 {
        cursor.reset(first).await?;
    }
    Ok(cursor)
}

/// Deletes the cursor for `cluster`, if it exists.
pub(in crate::replication) async fn release_chunks(topic: &Topic, cluster: &str) -> Result<(), String> {
    let Some(name) = find(topic, cluster) else { return Ok(()) };
    match topic.ledger().delete_cursor(&name).await {
        Ok(()) | Err(CursorError::NotFound) => Ok(()),
        Err(error) => Err(format!("cannot delete the cursor {name}: {error}")),
    }
}
