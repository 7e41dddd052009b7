//! Message IDs, and the requests that find or change a position: last message ID and seek.

use std::sync::Arc;

use folio_broker::ledger::{self, Done, ask};
use folio_broker::{Position, SubscribeError, Topic};
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, message};

use super::{Connection, success};
use crate::refusal::Refusal;

/// The size of the largest batch whose messages can be acknowledged separately.
pub(crate) const MAX_BATCH_MESSAGES: u32 = 524_288;
const MAX_ACK_SET_WORDS: usize = (MAX_BATCH_MESSAGES / u64::BITS) as usize;

#[inline]
pub(super) fn message_id(position: Position) -> command::MessageId {
    message!(command::MessageId { ledger: position.ledger, entry: position.entry })
}

#[inline]
pub(super) fn position(id: &command::MessageId) -> Position {
    if id.ledger < 0 { Position::EARLIEST } else { Position { ledger: id.ledger, entry: id.entry.max(-1) } }
}

pub(super) fn check_ack_set(ack_set: &[u64]) -> Result<(), Refusal> {
    if ack_set.len() > MAX_ACK_SET_WORDS {
        return Err(Refusal::permanent(format!("an ack set must have at most {MAX_ACK_SET_WORDS} words")));
    }
    Ok(())
}

impl Connection {
    pub(super) fn on_seek(&mut self, request: command::Seek) {
        let request_id = request.request_id;
        let subscription = match self.consumer(request.consumer_id) {
            Ok(consumer) if consumer.source.is_persistent => {
                consumer.source.has_sought_time = request.message_id.is_none();
                consumer.handle.subscription().clone()
            }
            Ok(_) => {
                return self.refuse(request_id, Refusal::permanent("a non-persistent topic cannot seek"));
            }
            Err(refusal) => return self.refuse(request_id, refusal),
        };
        self.respond_later(request_id, async move {
            match (request.message_id, request.publish_time_ms) {
                (Some(id), _) if id.ack_set.is_empty() => ask(|done| subscription.seek(position(&id), done)),
                (Some(id), _) => {
                    check_ack_set(&id.ack_set)?;
                    ask(|done| subscription.seek_into_batch(position(&id), id.ack_set, done))
                }
                (None, Some(time_ms)) => ask(|done| subscription.seek_to_time(time_ms, done)),
                (None, None) => {
                    return Err(Refusal::permanent("a seek needs a message ID or a publish time"));
                }
            }
            .await?;
            Ok(success(request_id))
        });
    }

    pub(super) fn on_last_message_id(&mut self, request: &command::ConsumerRequest) {
        let request_id = request.request_id;
        let consumer = match self.consumer(request.consumer_id) {
            Ok(consumer) => consumer,
            Err(refusal) => return self.refuse(request_id, refusal),
        };
        let (topic, partition) = (consumer.source.topic.clone(), consumer.source.partition);
        let mark_delete = topic.ledger().before(consumer.handle.subscription().first_unacked());
        self.respond_later(request_id, async move {
            let mut last_message_id = last_message_id(&topic).await?;
            last_message_id.partition = partition;
            Ok(Command::GetLastMessageIdResponse(message!(command::GetLastMessageIdResponse {
                request_id,
                last_message_id,
                mark_delete_position: Some(message_id(mark_delete)),
            })))
        });
    }
}

/// Returns the ID of the last retained message, or -1:-1 if there is none.
pub(crate) async fn last_message_id(topic: &Topic) -> Result<command::MessageId, Refusal> {
    let last = read_entry(topic, topic.ledger().before(Position::LATEST)).await?;
    let Some(entry) = last else { return Ok(message_id(Position::EARLIEST)) };
    let mut id = message_id(entry.position);
    id.batch_index = batch_size(&entry).map(|size| size.cast_signed() - 1);
    Ok(id)
}

/// Returns the entry at `position`, or `None` if the topic does not retain one there.
pub(crate) async fn read_entry(topic: &Topic, position: Position) -> Result<Option<ledger::Entry>, Refusal> {
    if !topic.ledger().contains(position) {
        return Ok(None);
    }
    let cursor = Arc::new(topic.ledger().cursor(position, || ()));
    let entries = ask(|done: Done<_, SubscribeError>| {
        cursor.read(1, Vec::new(), |read| {
            done.complete(read.map_err(|error| SubscribeError::Cursor(error.into())));
        });
    });
    Ok(entries.await?.pop().filter(|entry| entry.position == position))
}

/// Returns the number of messages in `entry`, or `None` if it is not a batch.
pub(crate) fn batch_size(entry: &ledger::Entry) -> Option<u32> {
    Entry::parse_trusted(&entry.payload).ok()?.metadata.messages_in_batch
}
