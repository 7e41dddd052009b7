//! The conventions of Pulsar's replicator.

use aws_lc_rs::digest::{SHA256, digest};
use folio_broker::{Position, Topic};
use folio_service::replication::markers::SOURCE_POSITION;
use folio_service::replication::validate_cluster_name;
use folio_service::service::Service;
use folio_wire::Metadata;
use folio_wire::protocol::{MAX_MESSAGE_BYTES, command};

/// The `highest_sequence_id` of a marker's receipt.
const MARKER_RECEIPT: u64 = i64::MIN.cast_unsigned();

/// Returns `FROM` if `request` is for a persistent topic, and is named `pulsar.repl.FROM[-->TO]`.
pub(super) fn source_cluster(request: &command::Producer) -> Option<&str> {
    let clusters = request.producer_name().strip_prefix("pulsar.repl.")?;
    let source = clusters.split("-->").next().filter(|name| validate_cluster_name(name).is_ok());
    source.filter(|_| !request.topic.starts_with("non-persistent://"))
}

/// Warns once if the server's message size limit does not exceed Pulsar's default.
///
/// The replicator adds metadata, and then skips a message that exceeds the limit, without telling anyone.
/// It connects like any Java client, so the server cannot announce a higher limit to it alone.
pub(super) fn warn_about_message_size(service: &Service) {
    if service.limits.max_message_bytes <= MAX_MESSAGE_BYTES {
        service.replication.size_warning.call_once(|| {
            tracing::warn!(
                "Pulsar's replicator skips full-size messages and chunks unless `maxMessageSize` is higher \
                 here than in Pulsar"
            );
        });
    }
}

/// Returns the ID under which topics store the positions of `cluster`. It must not change between versions.
///
/// The two kinds of [`Numbering`] cannot be compared, so each has its own stream.
pub(super) fn stream_id(cluster: &str, deduplicates: bool) -> u64 {
    let hash = digest(&SHA256, format!("pulsar/{cluster}/{deduplicates}").as_bytes());
    hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Returns the source positions of an entry. If an application has republished a copy, it has several.
fn source_positions<'a>(metadata: &Metadata<'a>) -> impl Iterator<Item = Position> + use<'a> {
    let values = metadata.properties.iter().filter(|(name, _)| *name == SOURCE_POSITION.as_bytes());
    values.filter_map(|(_, value)| std::str::from_utf8(value).ok()?.parse().ok())
}

/// Returns the two sequence IDs that the replicator expects in the receipt, unless it is too old to send
/// source positions and expects those of its `SEND`.
pub(super) fn receipt(metadata: &Metadata<'_>) -> Option<(u64, u64)> {
    // The replicator compares the receipt with the first position, although the last one is its own.
    let position = source_positions(metadata).next()?;
    Some(match metadata.marker_type {
        Some(_) => (metadata.sequence_id, MARKER_RECEIPT),
        None => (position.ledger.cast_unsigned(), position.entry.cast_unsigned()),
    })
}

/// Assigns the ascending positions that the broker's connector needs.
///
/// As in Pulsar, only a topic with deduplication uses the source's positions. Otherwise entries are counted,
/// so that none is discarded even if the source's positions start again.
pub(super) struct Numbering {
    last: Position,
    deduplicates: bool,
    topic: Topic,
}

impl Numbering {
    pub(super) fn new(last: Position, deduplicates: bool, topic: Topic) -> Self {
        Self { last, deduplicates, topic }
    }

    /// Returns `true` if deduplication was switched, so that the stream must reconnect with the other kind.
    pub(super) fn is_outdated(&self) -> bool {
        self.deduplicates != self.topic.options().deduplication.is_some()
    }

    /// Returns the position of the last entry to store.
    pub(super) fn last(&self) -> Position {
        self.last
    }

    /// Assigns a position to the next entry. Returns `false` if it is a marker or a duplicate instead.
    pub(super) fn advance(&mut self, metadata: &Metadata<'_>) -> bool {
        let counted = self.last.next().max(Position { ledger: 0, entry: 0 });
        let position = source_positions(metadata).last().filter(|_| self.deduplicates).unwrap_or(counted);
        let is_new = metadata.marker_type.is_none() && position > self.last;
        if is_new {
            self.last = position;
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_ids_are_stable() {
        assert_eq!(
            [true, false].map(|deduplicates| stream_id("us", deduplicates)),
            [0xd973_5f76_ac88_a9a4, 0x760e_edd1_5f1e_7d91]
        );
    }
}
