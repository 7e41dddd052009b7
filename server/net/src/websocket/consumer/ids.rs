//! Identifies the sources, entries and messages of a session.

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_wire::message;
use folio_wire::protocol::command;

use crate::websocket::encoding::MessageId;

/// The fields of a message ID that name its source. Unlike the source's index, they stay valid in a later session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourceTag {
    pub(super) topic_hash: Option<u32>,
    pub(super) partition: Option<i32>,
}

impl SourceTag {
    pub(super) fn of_topic(topic: &TopicName, is_multi_topic: bool) -> Self {
        Self {
            topic_hash: is_multi_topic.then(|| crc32c::crc32c(topic.to_string().as_bytes())),
            partition: topic.parent().and_then(|(_, index)| index.try_into().ok()),
        }
    }

    pub(super) fn of_id(id: &MessageId) -> Self {
        // Pulsar's clients use the partition -1 for a topic without partitions.
        Self { topic_hash: id.topic_hash, partition: id.partition.filter(|partition| *partition >= 0) }
    }
}

/// Identifies an entry. Keys sort by source first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryKey {
    pub(super) source: usize,
    pub(super) position: Position,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageKey {
    entry: EntryKey,
    batch_index: Option<u32>,
}

/// What is needed to acknowledge a message, or to request its redelivery.
pub(super) struct Receipt {
    pub(super) source: usize,
    /// The ID of a chunked message names its last chunk.
    pub(super) id: MessageId,
    pub(super) earlier_chunks: Vec<Position>,
}

impl Receipt {
    /// Returns a receipt that covers all of `chunks`, or `None` if there are none.
    pub(super) fn of_chunks(source: usize, mut chunks: Vec<Position>) -> Option<Self> {
        let id = MessageId::of_entry(chunks.pop()?);
        Some(Self { source, id, earlier_chunks: chunks })
    }

    pub(super) fn is_batched(&self) -> bool {
        self.id.index_in_batch().is_some()
    }

    pub(super) fn entry_key(&self) -> EntryKey {
        EntryKey { source: self.source, position: self.id.position() }
    }

    pub(super) fn message_key(&self) -> MessageKey {
        MessageKey { entry: self.entry_key(), batch_index: self.id.index_in_batch() }
    }

    /// Returns the position of each entry that holds a part of the message.
    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        self.earlier_chunks.iter().copied().chain([self.id.position()])
    }
}

pub(super) fn wire_id(position: Position) -> command::MessageId {
    message!(command::MessageId { ledger: position.ledger, entry: position.entry })
}

/// Returns the position after an entry. It saturates, because a reader's client can name any entry ID.
pub(super) fn position_after(ledger: i64, entry: i64) -> Position {
    Position { ledger, entry: entry.saturating_add(1) }
}
