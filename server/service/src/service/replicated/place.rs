//! The places with which Folio answers snapshot requests.
//!
//! Pulsar returns a place unchanged, possibly days later. The high half of its entry ID holds a hash of the entry, so
//! that Folio recognizes its own places without storing them.

use aws_lc_rs::digest::{SHA256, digest};
use folio_broker::{Position, Topic};

use crate::refusal::Refusal;
use crate::replication::markers::Scan;

const ENTRY_MASK: i64 = 0xffff_ffff;

/// Returns the place of the entry at `position`, or one that covers nothing if there is no such entry.
pub(super) async fn of(topic: &Topic, position: Position) -> Result<Position, Refusal> {
    let entries = Scan::new(topic, position, position.next()).next().await?.unwrap_or_default();
    let Some(entry) = entries.first().filter(|entry| entry.position == position) else {
        return Ok(Position::EARLIEST);
    };

    let hash = digest(&SHA256, &entry.payload).as_ref().first_chunk().copied().map_or(0, u32::from_be_bytes);
    Ok(Position { entry: position.entry | i64::from(hash >> 1) << 32, ..position })
}

/// Returns the position after the entry that `place` was made for, unless the topic no longer has that entry.
pub(super) async fn end(topic: &Topic, place: Position) -> Result<Option<Position>, Refusal> {
    let position = Position { entry: place.entry & ENTRY_MASK, ..place };
    let is_valid = topic.ledger().contains(position) && of(topic, position).await? == place;
    Ok(is_valid.then(|| position.next()))
}
