//! Turns a stored entry into the copy that Pulsar expects of a replicator.

use std::borrow::Cow;

use folio_broker::unstable::EntryLimits;
use folio_wire::protocol::command;
use folio_wire::{Entry, ReplicaBuffer, message, without_property};

use super::chunks::Chunk;
use crate::replication::markers::SOURCE_POSITION;
use crate::replication::sender::Sender;

/// The quantities for which a topic's policies can make Pulsar refuse a single entry.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Extent {
    /// The entry's size, or 0 for a chunk, which is exempt from the limit.
    bytes: usize,
    delay_ms: i64,
}

impl Extent {
    /// Returns the maximum of each quantity.
    pub(super) fn union(self, other: Self) -> Self {
        Self { bytes: self.bytes.max(other.bytes), delay_ms: self.delay_ms.max(other.delay_ms) }
    }
}

/// An entry that lacks only its number.
pub(super) struct Draft<'a> {
    entry: Cow<'a, [u8]>,
    send: command::Send,
    pub(super) extent: Extent,
    pub(super) chunk: Option<Chunk>,
}

impl<'a> Draft<'a> {
    /// Registers the schema of `entry`. Fails if the entry is damaged or too large, or is not as declared.
    pub(super) async fn new(sender: &mut Sender<'_>, entry: &'a [u8]) -> Result<Self, String> {
        let mut entry = sender.with_remote_schema(entry).await?;
        // The copy gets a new checksum, which would hide any corruption.
        let parsed = Entry::parse(&entry).map_err(|error| error.to_string())?;
        let metadata = parsed.metadata;

        let is_marker = metadata.marker_type.is_some();
        if !is_marker && sender.has_schema && metadata.schema_version().is_none_or(<[u8]>::is_empty) {
            return Err("it has no schema, and the destination has `schemaValidationEnforced`".to_owned());
        }
        if !is_marker && sender.is_encrypted && !metadata.is_encrypted() {
            return Err("it is not encrypted, and the destination requires encryption".to_owned());
        }

        // Pulsar would store the copy, and its Java consumers would then acknowledge it as corrupt.
        let max_bytes = sender.link.max_message_bytes;
        if !EntryLimits::of_payload(max_bytes).allow(&entry) {
            return Err(format!(
                "its payload has {} bytes, and the destination's `maxMessageSize` is {max_bytes}, so its consumers \
                 would discard it",
                parsed.payload.len()
            ));
        }

        let chunk = Chunk::of(&parsed);
        let send = message!(command::Send {
            num_messages: metadata.messages_in_batch.map(u32::cast_signed),
            is_chunk: chunk.is_some().then_some(true),
            marker: is_marker.then_some(true),
        });
        let delay_ms =
            metadata.deliver_at_ms.map_or(0, |at| at.saturating_sub_unsigned(metadata.publish_time_ms));

        // An application has republished a copy with its properties. Pulsar would use that position instead of ours.
        if metadata.properties.get(SOURCE_POSITION).is_some() {
            entry = without_property(&entry, SOURCE_POSITION).map_err(|error| error.to_string())?.into();
        }

        let bytes = if chunk.is_some() { 0 } else { entry.len() };
        Ok(Self { entry, send, extent: Extent { bytes, delay_ms }, chunk })
    }

    pub(super) fn is_marker(&self) -> bool {
        self.send.marker()
    }

    /// Writes the copy, whose receipt has `number` as its sequence ID.
    ///
    /// Pulsar takes that ID from the position's ledger, or for a marker from the command, so both are `number`.
    pub(super) async fn write(&self, sender: &mut Sender<'_>, number: u64) -> Result<(), String> {
        let cluster = &sender.route.header.source_cluster;
        let position = format!("{number}:0");
        let mut buffer = ReplicaBuffer::with_capacity(self.entry.len() + cluster.len() + 64);
        buffer
            .push(&self.entry, cluster, &[(SOURCE_POSITION, &position)])
            .map_err(|error| error.to_string())?;

        let mut send = self.send;
        send.sequence_id = number;
        sender.write(send, &buffer.finish()).await
    }
}
