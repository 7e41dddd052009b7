//! A connection with one producer or consumer, and the encoding of the model's messages.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::{BatchMessage, Entry, Metadata, message};

use super::state::{Id, Message};
use crate::client::{Client, ID, frame};

pub(super) const PRODUCER_NAME: &str = "model";
pub(super) const CHUNKS: u32 = 3;
pub(super) const KEYS: usize = 24;
pub(super) const STEP_MS: u64 = 3_600_000;
/// The size of a message that is read into a buffer of its own, and may be written directly.
const LARGE_BYTES: usize = 33 << 10;

pub(super) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Returns the publish time of the messages of `step`.
///
/// Steps are an hour apart and lie weeks back, so expiring by time does not depend on speed. A seek to such a time
/// starts at the first message, because the server has stored all of them since.
pub(super) fn publish_time_ms(step: u64) -> u64 {
    static START: LazyLock<u64> = LazyLock::new(now_ms);
    *START - (2_000 - step) * STEP_MS
}

pub(super) fn message_id((ledger, entry): Id) -> command::MessageId {
    message!(command::MessageId { ledger, entry })
}

impl Message {
    /// Returns the batch index and the key of each message, and whether it is a tombstone.
    pub(super) fn slots(&self) -> impl Iterator<Item = (u32, usize, bool)> {
        let tombstone = self.is_tombstone.then_some(u32::from(self.batch_size.is_some()));
        let slot = move |index| (index, (self.key + 5 * index as usize) % KEYS, Some(index) == tombstone);
        (0..self.batch_size.unwrap_or(1)).map(slot)
    }

    /// Returns the value that an application receives, which is the same for each message of a batch.
    pub(super) fn text(&self) -> String {
        let mut text = format!("{self:?}");
        if self.sequence % 23 == 22 {
            text.push_str(&".".repeat(LARGE_BYTES));
        }
        text
    }

    pub(super) fn payload(&self) -> Vec<u8> {
        let text = self.text();
        if self.batch_size.is_none() {
            return text.into_bytes();
        }
        let mut payload = Vec::new();
        for (_, key, is_tombstone) in self.slots() {
            let key = format!("key-{key}");
            let mut message = BatchMessage::new(if is_tombstone { &[] } else { text.as_bytes() });
            message.partition_key = Some(key.as_bytes());
            message.encode_into(&mut payload).unwrap();
        }
        payload
    }

    /// Returns `true` if the encoded `entry` is this message.
    pub(super) fn matches(&self, entry: &[u8]) -> bool {
        Entry::parse(entry).unwrap().payload == self.payload()
    }

    /// Returns the `SEND` frame.
    pub(super) fn frame(&self) -> Vec<u8> {
        self.frame_in(None)
    }

    pub(super) fn frame_in(&self, transaction: Option<u64>) -> Vec<u8> {
        let (key, uuid) = (format!("key-{}", self.key), format!("{PRODUCER_NAME}-{}", self.sequence));
        let mut metadata = Metadata::new(PRODUCER_NAME, self.sequence, publish_time_ms(self.step));
        metadata.partition_key = Some(key.as_bytes());
        metadata.messages_in_batch = self.batch_size;
        metadata.null_value = self.is_tombstone && self.batch_size.is_none();
        metadata.highest_sequence_id = self.batch_size.map(|size| self.sequence + u64::from(size) - 1);
        metadata.deliver_at_ms = self.is_delayed.then(|| now_ms().cast_signed() + 30);
        if self.chunk.is_some() {
            (metadata.chunk_uuid, metadata.chunks, metadata.chunk_id) =
                (Some(uuid.as_str()), Some(CHUNKS), self.chunk);
        }
        let send = message!(command::Send {
            producer_id: ID,
            sequence_id: self.sequence,
            highest_sequence_id: metadata.highest_sequence_id,
            txn_least_bits: transaction,
        });
        frame(&Command::Send(send), &Entry::new(metadata, &self.payload()).encode().unwrap())
    }
}

pub(super) struct Link {
    pub(super) client: Client,
    /// The messages and notices that arrived ahead of a response.
    events: VecDeque<(Command, Vec<u8>)>,
}

impl Link {
    pub(super) fn connect(address: SocketAddr) -> Self {
        Self::new(Client::connect(address))
    }

    pub(super) fn new(client: Client) -> Self {
        Self { client, events: VecDeque::new() }
    }

    pub(super) fn send(&mut self, command: &Command) {
        self.client.write(&frame(command, &[]));
    }

    /// Sends a request and returns its response.
    pub(super) fn request(&mut self, command: &Command) -> Command {
        self.send(command);
        self.response()
    }

    pub(super) fn response(&mut self) -> Command {
        loop {
            match self.client.read().expect("the server closed the connection") {
                (Command::Ping(empty), _) => self.send(&Command::Pong(empty)),
                event @ (
                    Command::Message(_)
                    | Command::ActiveConsumerChange(_)
                    | Command::ReachedEndOfTopic(_)
                    | Command::CloseConsumer(_)
                    | Command::CloseProducer(_),
                    _,
                ) => self.events.push_back(event),
                (response, _) => return response,
            }
        }
    }

    /// Repeats a request while it fails with an error that clients retry.
    pub(super) fn try_request(&mut self, command: &Command) -> Result<(), command::Error> {
        let mut result = Ok(());
        wait_until(&format!("the server is ready for {command:?}"), || {
            result = if let Command::Error(error) = self.request(command) { Err(error) } else { Ok(()) };
            !matches!(&result, Err(error) if error.error() == ErrorCode::ServiceNotReady)
        });
        result
    }

    /// Returns the next message or notice if one has arrived.
    pub(super) fn poll(&mut self) -> Option<(Command, Vec<u8>)> {
        if let Some(event) = self.events.pop_front() {
            return Some(event);
        }
        self.client.0.set_nonblocking(true).unwrap();
        let is_empty = self.client.0.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.client.0.set_nonblocking(false).unwrap();
        (!is_empty).then(|| self.client.read().expect("the server closed the connection"))
    }

    /// Waits until the server closes the producer or consumer, and discards the messages before that.
    pub(super) fn await_close(&mut self) {
        wait_until("the server closes the client", || {
            std::iter::from_fn(|| self.poll())
                .any(|(command, _)| matches!(command, Command::CloseConsumer(_) | Command::CloseProducer(_)))
        });
    }
}

/// Returns the request for a producer.
pub(super) fn producer(topic: &str) -> Command {
    let producer_name = Some(PRODUCER_NAME.to_owned());
    Command::Producer(message!(command::Producer { topic: topic.to_owned(), producer_id: ID, producer_name }))
}

/// Returns the request for a reader that starts at `start`, or else at the earliest message.
pub(super) fn reader(topic: &str, name: &str, start: Option<Id>) -> Command {
    Command::Subscribe(message!(command::Subscribe {
        topic: topic.to_owned(),
        subscription: name.to_owned(),
        consumer_id: ID,
        durable: Some(false),
        start_message_id: Some(message_id(start.unwrap_or((-1, -1)))),
        consumer_epoch: Some(0),
    }))
}

pub(super) fn flow(permits: u32) -> Command {
    Command::Flow(message!(command::Flow { consumer_id: ID, permits }))
}

pub(super) fn close_consumer() -> Command {
    Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID }))
}
