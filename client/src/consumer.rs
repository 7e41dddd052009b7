//! Receives and acknowledges entries.

use std::borrow::Cow;
use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use folio_wire::protocol::command::{InitialPosition, SubscriptionType};
use folio_wire::protocol::{Command, command, with_checksum};
use folio_wire::{Entry, message};

use crate::client::Client;
use crate::connection::Connection;
use crate::error::Error;
use crate::message_id::MessageId;

/// The ID of the only consumer on a connection.
const CONSUMER_ID: u64 = 0;
/// The maximum number of IDs in one `Ack` command, which keeps it below any server's frame limit.
const MAX_ACK_IDS: usize = 400;

/// A builder for a [`Consumer`], returned by [`Client::consumer`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `subscribe` is called"]
pub struct ConsumerBuilder {
    client: Client,
    request: command::Subscribe,
}

impl ConsumerBuilder {
    pub(crate) fn new(client: Client, topic: String, subscription: String) -> Self {
        Self {
            client,
            request: message!(command::Subscribe { topic, subscription, consumer_id: CONSUMER_ID }),
        }
    }

    /// Sets the consumer's name, from which the server derives its keys and its Failover rank.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.request.consumer_name = Some(name.into());
        self
    }

    /// Sets the subscription's type. Defaults to Exclusive. `Key_Shared` splits the keys automatically.
    pub fn subscription_type(mut self, subscription_type: SubscriptionType) -> Self {
        self.request.set_subscription_type(subscription_type);
        let is_key_shared = subscription_type == SubscriptionType::KeyShared;
        self.request.key_shared = is_key_shared.then(command::KeySharedPolicy::default);
        self
    }

    /// Sets where the subscription starts if it does not exist yet. Defaults to the latest position.
    pub fn initial_position(mut self, position: InitialPosition) -> Self {
        self.request.set_initial_position(position);
        self
    }

    /// Makes a subscription that is not durable start after the entry `id`, instead of at its initial position.
    pub fn start_after(mut self, id: MessageId) -> Self {
        self.request.start_message_id = Some(MessageId::new(id.ledger, id.entry.saturating_add(1)).to_wire());
        self
    }

    /// Sets whether the subscription outlives its consumers. Defaults to `true`.
    pub fn durable(mut self, durable: bool) -> Self {
        self.request.durable = Some(durable);
        self
    }

    /// Looks the topic up, connects to its broker and creates the consumer, without any permits.
    ///
    /// # Errors
    /// Fails if a server cannot be reached, does not answer in time or refuses the consumer.
    pub async fn subscribe(mut self) -> Result<Consumer, Error> {
        let mut connection = self.client.connect(&self.request.topic).await?;
        let build = |request_id| {
            self.request.request_id = request_id;
            Command::Subscribe(self.request)
        };
        connection.request_success("the request to subscribe", build).await?;
        Ok(Consumer { connection })
    }
}

/// An entry that the server has delivered.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// The ID with which to acknowledge the entry.
    pub id: MessageId,
    /// The encoded [`Entry`]. Its checksum has not been verified.
    pub entry: Bytes,
    /// The number of times that consumers have requested its redelivery.
    pub redelivery_count: u32,
    /// For a partially acknowledged batch, one bit for each message, set if it is unacknowledged.
    /// Otherwise empty.
    pub ack_set: Vec<u64>,
}

impl Delivery {
    /// Returns `true` if the message at `index` of the batch has already been acknowledged.
    pub fn is_acknowledged(&self, index: u32) -> bool {
        let word = self.ack_set.get(index as usize / 64).copied().unwrap_or(0);
        !self.ack_set.is_empty() && word >> (index % 64) & 1 == 0
    }

    /// Returns the permits that the entry used: one for each unacknowledged message, and at least 1.
    pub fn permits(&self) -> u32 {
        if self.ack_set.is_empty() {
            Entry::parse_trusted(&self.entry).map_or(1, |entry| entry.metadata.messages())
        } else {
            self.ack_set.iter().map(|word| word.count_ones()).sum::<u32>().max(1)
        }
    }
}

/// A consumer with its own connection.
///
/// Permits and acknowledgements are queued, and written by the next asynchronous call. Dropping the consumer
/// discards those that are still queued, so [`close`](Self::close) it instead.
#[derive(Debug)]
pub struct Consumer {
    connection: Connection,
}

impl Consumer {
    /// Allows the server to deliver `permits` more messages. Does nothing if `permits` is 0.
    pub fn flow(&mut self, permits: u32) {
        if permits > 0 {
            let flow = message!(command::Flow { consumer_id: CONSUMER_ID, permits });
            self.connection.queue(&Command::Flow(flow), &[]);
        }
    }

    /// Acknowledges whole entries, with one command for up to 400 of them.
    pub fn acknowledge(&mut self, ids: &[MessageId]) {
        for group in ids.chunks(MAX_ACK_IDS) {
            self.queue_ack(false, group.iter().map(|id| id.to_wire()).collect());
        }
    }

    /// Acknowledges an entry and all before it. Only Exclusive and Failover subscriptions allow this.
    pub fn acknowledge_cumulative(&mut self, id: MessageId) {
        self.queue_ack(true, vec![id.to_wire()]);
    }

    /// Acknowledges the messages of a batch whose bits in `ack_set` are clear.
    ///
    /// A server without batch-index acknowledgements ignores this, and redelivers the whole batch.
    pub fn acknowledge_batch_indexes(&mut self, id: MessageId, batch_size: u32, ack_set: &[u64]) {
        let mut id = id.to_wire();
        (id.batch_size, id.ack_set) = (i32::try_from(batch_size).ok(), ack_set.to_vec());
        self.queue_ack(false, vec![id]);
    }

    fn queue_ack(&mut self, is_cumulative: bool, message_ids: Vec<command::MessageId>) {
        let ack = message!(command::Ack { consumer_id: CONSUMER_ID, is_cumulative, message_ids });
        self.connection.queue(&Command::Ack(ack), &[]);
    }

    /// Writes queued commands, waits for at least one entry, and appends all that have arrived.
    ///
    /// It is cancel safe.
    ///
    /// # Errors
    /// Fails if the connection is lost or the server closes the consumer. Earlier entries are returned first.
    pub async fn receive(&mut self, deliveries: &mut Vec<Delivery>) -> Result<(), Error> {
        poll_fn(|cx| self.poll_receive(cx, deliveries)).await
    }

    /// Polls for [`receive`](Self::receive).
    ///
    /// # Errors
    /// See [`receive`](Self::receive).
    pub fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        deliveries: &mut Vec<Delivery>,
    ) -> Poll<Result<(), Error>> {
        self.connection.poll_items(cx, deliveries, |command, payload, _| match command {
            Command::Message(message) => Ok(Some(Delivery {
                id: MessageId::new(message.message_id.ledger, message.message_id.entry),
                entry: match with_checksum(&payload) {
                    Cow::Borrowed(_) => payload,
                    Cow::Owned(entry) => entry.into(),
                },
                redelivery_count: message.redelivery_count(),
                ack_set: message.ack_set,
            })),
            Command::Error(error) => Err(Error::server(error.error, error.message)),
            Command::CloseConsumer(_) => Err(Error::Closed),
            _ => Ok(None),
        })
    }

    /// Returns the last entry up to which the subscription has acknowledged everything, if the server tells.
    ///
    /// Call this before granting permits, because it discards the entries that arrive meanwhile.
    ///
    /// # Errors
    /// Fails if the connection is lost or the server does not answer in time.
    pub async fn position(&mut self) -> Result<Option<MessageId>, Error> {
        let build = |request_id| {
            Command::GetLastMessageId(message!(command::ConsumerRequest {
                consumer_id: CONSUMER_ID,
                request_id
            }))
        };
        let accept = |reply, id| match reply {
            Command::GetLastMessageIdResponse(reply) if reply.request_id == id => {
                Some(Ok(reply.mark_delete_position))
            }
            Command::CloseConsumer(_) => Some(Err(Error::Closed)),
            _ => None,
        };
        let position = self.connection.request("the request for the position", build, accept).await??;
        Ok(position.map(|id| MessageId::new(id.ledger, id.entry)))
    }

    /// Writes queued commands to the socket, without reading. It is cancel safe.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub async fn flush(&mut self) -> Result<(), Error> {
        poll_fn(|cx| self.connection.poll_flush(cx)).await
    }

    /// Writes queued acknowledgements and closes the consumer. Unacknowledged entries are redelivered.
    ///
    /// # Errors
    /// Fails if the connection is lost or the server does not confirm in time.
    pub async fn close(mut self) -> Result<(), Error> {
        let build = |request_id| {
            Command::CloseConsumer(message!(command::ConsumerRequest {
                consumer_id: CONSUMER_ID,
                request_id
            }))
        };
        self.connection.request_success("the request to close the consumer", build).await
    }

    /// Deletes the subscription and closes the consumer.
    ///
    /// # Errors
    /// Fails if the subscription has other consumers, or as [`close`](Self::close) does.
    pub async fn unsubscribe(mut self) -> Result<(), Error> {
        let build = |request_id| {
            Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: CONSUMER_ID, request_id }))
        };
        self.connection.request_success("the request to unsubscribe", build).await
    }
}
