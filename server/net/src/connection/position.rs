//! Message IDs, and the requests that find or change a position: last message ID and seek.

use std::sync::Arc;

use folio_broker::ledger::{self};
use folio_broker::{Position, SubscribeError, Topic, unstable};
use folio_service::refusal::Refusal;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, message};

use super::consume::dialect::{is_go, is_java, is_pulsar_rs};
use super::consume::parts::is_raised;
use super::{Connection, success};

/// The size of the largest batch whose messages can be acknowledged separately.
pub const MAX_BATCH_MESSAGES: u32 = 524_288;
const MAX_ACK_SET_WORDS: usize = (MAX_BATCH_MESSAGES / u64::BITS) as usize;

#[inline]
pub(super) fn message_id(position: Position) -> command::MessageId {
    message!(command::MessageId { ledger: position.ledger, entry: position.entry })
}

#[inline]
pub(super) fn position(id: &command::MessageId) -> Position {
    if id.ledger < 0 {
        return Position::EARLIEST;
    }
    unstable::lower_position(Position { ledger: id.ledger, entry: id.entry.max(-1) })
}

/// Returns a time or a duration from a command, or 0 if it is negative.
///
/// The protocol declares these fields as unsigned, but clients put signed numbers in them.
pub(super) fn zero_if_negative(value: u64) -> u64 {
    value.cast_signed().max(0).cast_unsigned()
}

pub(super) fn check_ack_set(ack_set: &[u64]) -> Result<(), Refusal> {
    if ack_set.len() > MAX_ACK_SET_WORDS {
        return Err(Refusal::permanent(format!("an ack set must have at most {MAX_ACK_SET_WORDS} words")));
    }
    Ok(())
}

/// Sets the bits after the last one of `ack_set`, up to the `size` of its batch.
///
/// Java's seek selects the messages from an ID's index to the end of the copy that the ID came from. A renumbered copy
/// is shorter than its batch, so the seek would acknowledge the batch's last messages.
fn select_rest(ack_set: &mut Vec<u64>, size: u32) {
    let Some(last_word) = ack_set.iter().rposition(|word| *word != 0) else { return };
    let last = last_word * 64 + ack_set[last_word].ilog2() as usize;

    let size = size.min(MAX_BATCH_MESSAGES) as usize;
    ack_set.resize(ack_set.len().max(size.div_ceil(64)), 0);
    for index in last..size {
        ack_set[index / 64] |= 1 << (index % 64);
    }
}

impl Connection {
    pub(super) fn on_seek(&mut self, request: command::Seek) {
        let request_id = request.request_id;
        // After a seek by ID, most clients subscribe at that ID. After one by time, none knows where to.
        let forgets_seek_target = request.message_id.is_none() || is_pulsar_rs(&self.client);
        let selects_rest_of_copy = is_java(&self.client);
        let (topic, handle) = match self.consumer(request.consumer_id) {
            Ok(consumer) if consumer.source.is_persistent => {
                consumer.source.forgets_seek_target = forgets_seek_target;
                consumer.handle.keep_batch_indexes(request.message_id.as_ref().map(position));
                (consumer.source.topic.clone(), Arc::clone(&consumer.handle))
            }
            Ok(_) => {
                return self.refuse(request_id, Refusal::permanent("a non-persistent topic cannot seek"));
            }
            Err(refusal) => return self.refuse(request_id, refusal),
        };
        if let Some(id) = request.message_id.as_ref().filter(|_| is_go(&self.client))
            && let Err(error) = handle.mark_sought(is_raised(id))
        {
            return self.refuse(request_id, SubscribeError::Cursor(error).into());
        }

        let subscription = handle.subscription().clone();
        let target = request.message_id.as_ref().map_or(Position::EARLIEST, position);
        let size_in_snapshot = unstable::size_in_snapshot(&handle, target);

        self.respond_later(request_id, async move {
            match (request.message_id, request.publish_time_ms) {
                (Some(id), _) if id.ack_set.is_empty() => subscription.seek(position(&id)),
                (Some(mut id), _) => {
                    check_ack_set(&id.ack_set)?;
                    if selects_rest_of_copy {
                        // The log goes first: whatever is trimmed from it in the meantime is then in the snapshot.
                        let size = match read_entry(&topic, target).await? {
                            Some(entry) => batch_size(&entry),
                            None => size_in_snapshot.await?,
                        };
                        select_rest(&mut id.ack_set, size.unwrap_or(0));
                    }
                    subscription.seek_into_batch(target, id.ack_set)
                }
                (None, Some(time_ms)) => subscription.seek_to_time(zero_if_negative(time_ms)),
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
        let first_unacked = consumer.handle.first_unacked();
        // A snapshot can have entries from before the start of the log.
        let previous = Position { entry: first_unacked.entry.max(0) - 1, ..first_unacked };
        let mark_delete = topic.ledger().before(first_unacked).min(previous);
        let last = topic.last_message_for(&consumer.handle);
        let shown = consumer.shown_positions();
        self.respond_later(request_id, async move {
            let last = last.await?;
            // Clients compare the two, and the log may start after a snapshot's last message.
            let mark_delete = last.map_or(mark_delete, |(last, _)| last.min(mark_delete));
            let mut last_message_id = id_of_last(last.map(|(position, index)| (shown(position), index)));
            last_message_id.partition = partition;
            Ok(Command::GetLastMessageIdResponse(message!(command::GetLastMessageIdResponse {
                request_id,
                last_message_id,
                mark_delete_position: Some(message_id(shown(mark_delete))),
            })))
        });
    }
}

/// Returns -1:-1 if there is no last message.
fn id_of_last(last: Option<(Position, Option<u32>)>) -> command::MessageId {
    let (position, index) = last.unwrap_or((Position::EARLIEST, None));
    let mut id = message_id(position);
    id.batch_index = index.map(u32::cast_signed);
    id
}

/// Returns the entry at `position`, or `None` if the topic does not retain one there.
pub async fn read_entry(topic: &Topic, position: Position) -> Result<Option<ledger::Entry>, Refusal> {
    if !topic.ledger().contains(position) {
        return Ok(None);
    }
    let cursor = topic.ledger().cursor(position, || ());
    let mut entries =
        cursor.try_next_entries(1).await.map_err(|error| SubscribeError::Cursor(error.into()))?;
    Ok(entries.pop().filter(|entry| entry.position == position))
}

/// Returns the number of messages in `entry`, or `None` if it is not a batch.
pub fn batch_size(entry: &ledger::Entry) -> Option<u32> {
    Entry::parse_trusted(&entry.payload).ok()?.metadata.messages_in_batch
}
