//! Applies the acknowledgements that belong to no transaction, and sends their receipts.

use std::sync::{Arc, Weak};

use folio_broker::ledger::{CursorError, PersistStatus, detach};
use folio_broker::{AckError, ConsumerHandle, Position, Topic};
use folio_service::refusal::Refusal;
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::dialect::is_folio;
use super::lone_index::LoneIndex;
use super::parts::ensure_batch;
use crate::connection::mailbox::Event;
use crate::connection::position::{batch_size, check_ack_set, position, read_entry};
use crate::connection::subscribe::OpenConsumer;
use crate::connection::{Connection, NO_REQUEST};

/// The length of the ack sets that are always stored. It covers the batches of clients with default settings.
const SMALL_ACK_SET_WORDS: usize = 16;
/// The total size of a subscription's ack sets at which further large ones are refused.
const MAX_ACK_SET_BYTES: usize = 1 << 20;

/// Ignores the error for an ID that is not an entry of the topic, as Pulsar does.
fn ignore_missing<T>(result: Result<T, AckError>) -> Result<(), Refusal> {
    match result {
        Ok(_) | Err(AckError::Cursor(CursorError::NoSuchEntry(_))) => Ok(()),
        Err(error @ AckError::Shared) => Err(Refusal::permanent(error)),
        Err(error) => Err(Refusal::temporary(error)),
    }
}

/// Stores an ack set, unless it is large and would add to a total that has reached its limit.
///
/// Most clients acknowledge the whole entry with its last message. For the others, a refusal causes a redelivery.
fn acknowledge_indexes(handle: &ConsumerHandle, position: Position, ack_set: &[u64]) -> Result<(), Refusal> {
    check_ack_set(ack_set)?;
    // A later ack set of an entry can only shorten the stored one.
    if ack_set.iter().skip(SMALL_ACK_SET_WORDS).any(|word| *word != 0)
        && handle.subscription().ack_set_bytes() >= MAX_ACK_SET_BYTES
        && handle.ack_set(position).is_none()
    {
        return Err(Refusal::temporary(format!(
            "the subscription has reached its limit of {MAX_ACK_SET_BYTES} bytes of ack sets; \
             acknowledge whole batches"
        )));
    }
    ignore_missing(handle.acknowledge_batch_indexes(position, ack_set))
}

/// Returns `true` if an ack set can be ignored, because its client acknowledges the entry with its last message.
///
/// A client may never do that if messages were omitted from its copy, or if it acknowledges some in transactions.
fn can_await_whole_batch(consumer: &OpenConsumer, position: Position, ack_set: &[u64]) -> bool {
    ack_set.iter().any(|word| *word != 0)
        && consumer.deliveries.is_none()
        && consumer.handle.ack_set(position).is_none()
        && consumer.handle.compacted_batch_size(position).is_none()
}

/// Acknowledges the entries before the batch at `position`, if the topic has that batch.
fn acknowledge_before_batch(handle: &ConsumerHandle, position: Position) -> Result<(), Refusal> {
    if handle.has_entry(position) { ignore_missing(handle.acknowledge_before(position)) } else { Ok(()) }
}

/// Acknowledges `message`, whose batch has `size` messages.
///
/// Its client never acknowledges the whole entry, so the ack set is stored whatever the settings say.
fn acknowledge_lone_index(handle: &ConsumerHandle, message: LoneIndex, size: u32) -> Result<(), Refusal> {
    let Some(ack_set) = message.ack_set(size)? else { return Ok(()) };
    if message.is_cumulative {
        acknowledge_before_batch(handle, message.position)?;
    }
    acknowledge_indexes(handle, message.position, &ack_set)
}

/// The message IDs that cannot be acknowledged until their batches have been read from the topic.
struct Unread {
    topic: Topic,
    /// Weak, so that a read in flight does not keep a closed consumer's handle alive.
    handle: Weak<ConsumerHandle>,
    ids: Vec<command::MessageId>,
    is_cumulative: bool,
}

impl Unread {
    /// Acknowledges the messages, and stops at the first error.
    async fn acknowledge(self) -> Result<(), Refusal> {
        for ids in self.ids.chunk_by(|left, right| position(left) == position(right)) {
            let position = position(&ids[0]);
            ensure_batch(&self.topic, &self.handle, position).await?;
            let in_log =
                read_entry(&self.topic, position).await?.map(|entry| batch_size(&entry).unwrap_or(1));

            let handle = self.handle.upgrade().ok_or_else(|| Refusal::temporary(AckError::Closed))?;
            let Some(size) = in_log.or_else(|| handle.delivered_batch_size(position)) else { continue };
            for id in ids {
                match LoneIndex::of(id, self.is_cumulative) {
                    Some(message) => acknowledge_lone_index(&handle, message, size)?,
                    None => acknowledge_indexes(&handle, position, &id.ack_set)?,
                }
            }
        }
        Ok(())
    }
}

/// Applies as much of `ack` as possible, and returns the first error. Adds what needs a read to `unread`.
fn acknowledge(
    consumer: &OpenConsumer,
    ack: &command::Ack,
    stores_ack_sets: bool,
    unread: &mut Vec<command::MessageId>,
) -> Result<(), Refusal> {
    let handle = &*consumer.handle;
    let mut whole = Vec::with_capacity(ack.message_ids.len());
    let mut result = Ok(());

    for id in &ack.message_ids {
        let position = position(id);
        if !ack.is_cumulative && handle.needs_batch(position) {
            unread.push(id.clone());
        } else if let Some(message) = LoneIndex::of(id, ack.is_cumulative) {
            match message.stated_size {
                Some(size) => result = result.and(acknowledge_lone_index(handle, message, size)),
                None => unread.push(id.clone()),
            }
        } else if id.ack_set.is_empty() && ack.is_cumulative {
            ignore_missing(handle.acknowledge_up_to(position))?;
        } else if id.ack_set.is_empty() {
            whole.push(position);
        } else {
            if ack.is_cumulative {
                acknowledge_before_batch(handle, position)?;
            }
            if stores_ack_sets || !can_await_whole_batch(consumer, position, &id.ack_set) {
                result = result.and(acknowledge_indexes(handle, position, &id.ack_set));
            }
        }
    }

    if whole.is_empty() || handle.acknowledge(&whole).is_ok() {
        return result;
    }
    // One unknown ID fails the whole list.
    result.and(whole.iter().try_for_each(|position| ignore_missing(handle.acknowledge([*position]))))
}

pub(in crate::connection) fn ack_response(ack: &command::Ack, refusal: Option<Refusal>) -> Command {
    Command::AckResponse(message!(command::AckResponse {
        consumer_id: ack.consumer_id,
        request_id: ack.request_id,
        error: refusal.as_ref().map(|refusal| refusal.code.into()),
        message: refusal.map(|refusal| refusal.message),
    }))
}

/// Returns the error for a receipt, unless the flush has made the acknowledgement durable.
fn flush_error(flushed: Result<PersistStatus, CursorError>) -> Option<Refusal> {
    match flushed {
        // A subscription that is not durable, or has been deleted since, redelivers nothing after a crash.
        Ok(PersistStatus::Persisted | PersistStatus::InMemory) | Err(CursorError::Deleted) => None,
        Ok(PersistStatus::Partly { .. }) => Some(Refusal::temporary(
            "the acknowledgement is applied, but the subscription has too many gaps to store all of them; \
             acknowledge its older messages",
        )),
        Err(error) => Some(Refusal::temporary(format!("the acknowledgement could not be stored: {error}"))),
    }
}

impl OpenConsumer {
    /// Logs the first invalid acknowledgement that has no receipt to report its error in.
    #[cold]
    fn log_unreported(&mut self, refusal: &Refusal) {
        let is_invalid = refusal.code == command::ErrorCode::NotAllowed;
        if is_invalid && !std::mem::replace(&mut self.has_logged_refusal, true) {
            tracing::warn!(
                topic = self.source.topic.name(),
                subscription = self.source.name,
                error = refusal.message,
                "acknowledgement refused"
            );
        }
    }
}

/// Logs a message that the client acknowledges only because it cannot decode it. The application never sees it.
#[cold]
fn log_discarded(consumer: &OpenConsumer, ack: &command::Ack) {
    let Some(id) = ack.message_ids.first() else { return };
    let cause = match ack.validation_error() {
        0 => "wrong uncompressed size",
        1 => "decompression failed",
        2 => "checksum mismatch",
        3 => "malformed batch",
        4 => "decryption failed",
        _ => "unknown",
    };

    tracing::warn!(
        topic = consumer.source.topic.name(),
        subscription = consumer.source.name,
        position = %position(id),
        cause,
        "a consumer discarded a message"
    );
}

impl Connection {
    pub(in crate::connection) fn on_ack(&mut self, ack: &command::Ack) {
        let stores_ack_sets = self.service.settings.stores_ack_sets || is_folio(&self.client);
        let consumer = match self.consumer(ack.consumer_id) {
            Ok(consumer) => consumer,
            Err(_) if ack.request_id.is_none() => return,
            Err(refusal) => return self.output.push(&ack_response(ack, Some(refusal))),
        };
        if ack.validation_error.is_some() {
            log_discarded(consumer, ack);
        }

        let mut ids = Vec::new();
        let applied = acknowledge(consumer, ack, stores_ack_sets, &mut ids);
        let rest = (!ids.is_empty()).then(|| Unread {
            topic: consumer.source.topic.clone(),
            handle: Arc::downgrade(&consumer.handle),
            ids,
            is_cumulative: ack.is_cumulative,
        });

        if ack.request_id.is_none() {
            if let Err(refusal) = &applied {
                consumer.log_unreported(refusal);
            }
            if let Some(rest) = rest {
                self.acknowledge_later(rest);
            }
            return;
        }

        let subscription = consumer.handle.subscription().clone();
        if let Err(refusal) = applied {
            return self.output.push(&ack_response(ack, Some(refusal)));
        }
        let request = message!(command::Ack { consumer_id: ack.consumer_id, request_id: ack.request_id });
        self.respond_later(NO_REQUEST, async move {
            if let Some(rest) = rest
                && let Err(refusal) = Box::pin(rest.acknowledge()).await
            {
                return Ok(ack_response(&request, Some(refusal)));
            }

            // The receipt promises that a crash redelivers nothing. The flushes during a write share the next.
            let flushed = subscription.flush();
            drop(subscription);
            Ok(ack_response(&request, flush_error(flushed.await)))
        });
    }

    /// Acknowledges `rest` in the background, as a request without a response. A failure causes a redelivery.
    fn acknowledge_later(&mut self, rest: Unread) {
        self.requests += 1;
        let mailbox = Arc::clone(&self.mailbox);
        detach(async move {
            if let Err(refusal) = rest.acknowledge().await {
                tracing::debug!(error = refusal.message, "acknowledgement refused");
            }
            mailbox.post(Event::Completed);
        });
    }
}

#[cfg(test)]
mod tests {
    use folio_broker::ledger::PersistStatus;

    use super::flush_error;

    #[test]
    fn flush_that_omits_acknowledgements_fails_the_receipt() {
        let refusal = flush_error(Ok(PersistStatus::Partly { left_out: 1 }));
        assert!(refusal.is_some_and(|refusal| refusal.message.contains("too many gaps")));
    }
}
