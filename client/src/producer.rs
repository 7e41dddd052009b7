//! Publishes encoded entries and matches their receipts.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use folio_wire::protocol::{Command, FRAME_PADDING, command};
use folio_wire::{Entry, message};

use crate::client::Client;
use crate::connection::Connection;
use crate::error::Error;
use crate::message_id::MessageId;

/// The ID of the only producer on a connection.
const PRODUCER_ID: u64 = 0;
/// An upper bound on the bytes of a `Send` frame before its entry.
const SEND_HEAD_BYTES: usize = 64;

/// A builder for a [`Producer`], returned by [`Client::producer`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `create` is called"]
pub struct ProducerBuilder {
    client: Client,
    topic: String,
    name: Option<String>,
}

impl ProducerBuilder {
    pub(crate) fn new(client: Client, topic: String) -> Self {
        Self { client, topic, name: None }
    }

    /// Sets the name by which the server deduplicates messages. By default the server generates one.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Looks the topic up, connects to its broker and creates the producer.
    ///
    /// # Errors
    /// Fails if a server cannot be reached, does not answer in time or refuses the producer.
    pub async fn create(self) -> Result<Producer, Error> {
        let mut connection = self.client.connect(&self.topic).await?;
        let build = |request_id| {
            Command::Producer(message!(command::Producer {
                topic: self.topic,
                producer_id: PRODUCER_ID,
                request_id,
                user_provided_name: Some(self.name.is_some()),
                producer_name: self.name,
            }))
        };
        let accept = |reply, id| match reply {
            Command::ProducerSuccess(reply) if reply.request_id == id && reply.producer_ready() => {
                Some(reply)
            }
            _ => None,
        };
        let reply = connection.request("the request for a producer", build, accept).await?;
        let last_sequence_id = reply.last_sequence_id().try_into().ok();
        Ok(Producer { connection, name: reply.producer_name, last_sequence_id, in_flight: VecDeque::new() })
    }
}

/// The server's acknowledgement of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The sequence ID that was passed to [`Producer::send`].
    pub sequence_id: u64,
    /// The entry's ID, or `None` if the server dropped the entry as a duplicate.
    pub message_id: Option<MessageId>,
}

/// A producer with its own connection. Dropping it closes the connection without waiting for receipts.
///
/// The caller limits the entries in flight: see [`in_flight`](Self::in_flight) and
/// [`buffered_bytes`](Self::buffered_bytes).
#[derive(Debug)]
pub struct Producer {
    connection: Connection,
    name: String,
    last_sequence_id: Option<u64>,
    /// The sequence IDs of the entries that await a receipt, oldest first.
    in_flight: VecDeque<u64>,
}

impl Producer {
    /// Returns the producer's name, which belongs in the metadata of its entries.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the highest sequence ID that deduplication knew for the name when the producer was created.
    pub fn last_sequence_id(&self) -> Option<u64> {
        self.last_sequence_id
    }

    /// Returns the maximum message size that the server announced, in bytes.
    pub fn max_message_bytes(&self) -> usize {
        self.connection.max_message_bytes
    }

    /// Returns the number of entries that were sent and have no receipt yet.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the number of queued bytes that the socket has not accepted yet.
    pub fn buffered_bytes(&self) -> usize {
        self.connection.buffered_bytes()
    }

    /// Queues an encoded [`Entry`], which [`receipts`](Self::receipts) writes unchanged.
    ///
    /// `sequence_id` is that of the entry's first message. It need not equal the one in the metadata, from
    /// which only the number of messages and the span of their sequence IDs are taken.
    ///
    /// # Errors
    /// Fails if the entry is malformed, or exceeds the maximum message size by more than the protocol's
    /// allowance for metadata. The producer remains usable.
    pub fn send(&mut self, sequence_id: u64, entry: &[u8]) -> Result<(), Error> {
        let max = self.connection.max_message_bytes;
        if entry.len() > max + FRAME_PADDING - SEND_HEAD_BYTES {
            return Err(Error::TooLarge { bytes: entry.len(), max });
        }
        let metadata = Entry::parse_trusted(entry).map_err(Error::InvalidEntry)?.metadata;
        let span = metadata.last_sequence_id() - metadata.sequence_id;
        let send = message!(command::Send {
            producer_id: PRODUCER_ID,
            sequence_id,
            num_messages: metadata.messages_in_batch.map(u32::cast_signed),
            highest_sequence_id: (span > 0).then(|| sequence_id.saturating_add(span)),
        });
        self.connection.queue(&Command::Send(send), entry);
        self.in_flight.push_back(sequence_id);
        Ok(())
    }

    /// Writes queued entries, waits for at least one receipt, and appends all that have arrived.
    ///
    /// Receipts are in the order of the calls to [`send`](Self::send). With nothing in flight, this keeps the
    /// connection alive and returns only if it fails. It is cancel safe.
    ///
    /// # Errors
    /// Fails if the connection is lost, or the server rejects an entry or closes the producer. Earlier
    /// receipts are returned first. The entries still in flight may or may not have been stored.
    pub async fn receipts(&mut self, receipts: &mut Vec<Receipt>) -> Result<(), Error> {
        poll_fn(|cx| self.poll_receipts(cx, receipts)).await
    }

    /// Polls for [`receipts`](Self::receipts).
    ///
    /// # Errors
    /// See [`receipts`](Self::receipts).
    pub fn poll_receipts(
        &mut self,
        cx: &mut Context<'_>,
        receipts: &mut Vec<Receipt>,
    ) -> Poll<Result<(), Error>> {
        let in_flight = &mut self.in_flight;
        self.connection.poll_items(cx, receipts, |command, _, address| match command {
            Command::SendReceipt(receipt) => {
                let (sequence_id, expected) = (receipt.sequence_id, in_flight.front().copied());
                if expected != Some(sequence_id) {
                    let expected = expected.map_or("none".to_owned(), |id| id.to_string());
                    let problem = format!("got a receipt for sequence ID {sequence_id}, expected {expected}");
                    return Err(Error::Protocol { address: address.to_string(), problem });
                }
                in_flight.pop_front();
                let message_id = receipt.message_id.map(|id| MessageId::new(id.ledger, id.entry));
                Ok(Some(Receipt { sequence_id, message_id: message_id.filter(|id| id.ledger >= 0) }))
            }
            Command::SendError(error) => Err(Error::server(error.error, error.message)),
            Command::Error(error) => Err(Error::server(error.error, error.message)),
            Command::CloseProducer(_) => Err(Error::Closed),
            _ => Ok(None),
        })
    }

    /// Closes the producer and waits until the server has released its name. Pending receipts are discarded.
    ///
    /// # Errors
    /// Fails if the connection is lost or the server does not confirm in time.
    pub async fn close(mut self) -> Result<(), Error> {
        let build = |request_id| {
            Command::CloseProducer(message!(command::CloseProducer { producer_id: PRODUCER_ID, request_id }))
        };
        self.connection.request_success("the request to close the producer", build).await
    }
}
