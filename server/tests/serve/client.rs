//! Blocking clients for the binary protocol and the admin routes.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use folio::{Limits, Server};
use folio_test_support::HANG_TIMEOUT;
use folio_wire::protocol::command::{self, ErrorCode, InitialPosition};
use folio_wire::protocol::{Command, Frame, PROTOCOL_VERSION};
use folio_wire::{Entry, Metadata, message};

use crate::http::Request;

/// The ID of the producer and of the consumer that the helpers create.
pub(crate) const ID: u64 = 1;
/// More than a server sends under its highest `maxMessageSize`.
const MAX_FRAME_BYTES: usize = 33 << 20;

/// Starts an in-memory server with the default limits.
pub(crate) fn server() -> Server {
    server_with(|_| ())
}

/// Starts an in-memory server with the limits that `change` sets.
pub(crate) fn server_with(change: impl FnOnce(&mut Limits)) -> Server {
    let mut limits = Limits::default();
    change(&mut limits);
    Server::builder().limits(limits).in_memory().unwrap()
}

pub(crate) fn frame(command: &Command, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_frame(payload.len(), &mut bytes);
    bytes.extend_from_slice(payload);
    bytes
}

pub(crate) fn entry(sequence_id: u64, payload: &[u8]) -> Vec<u8> {
    Entry::new(Metadata::new("producer", sequence_id, 1), payload).encode().unwrap()
}

/// Returns a `SEND` frame for an encoded entry.
pub(crate) fn send_entry(sequence_id: u64, entry: &[u8]) -> Vec<u8> {
    frame(&Command::Send(message!(command::Send { producer_id: ID, sequence_id })), entry)
}

/// Returns a `SEND` frame for a single message.
pub(crate) fn send(sequence_id: u64, payload: &[u8]) -> Vec<u8> {
    send_entry(sequence_id, &entry(sequence_id, payload))
}

pub(crate) fn connect() -> Command {
    Command::Connect(message!(command::Connect { protocol_version: Some(PROTOCOL_VERSION) }))
}

pub(crate) fn producer(topic: &str, producer_id: u64) -> Command {
    Command::Producer(message!(command::Producer { topic: topic.to_owned(), producer_id }))
}

/// Returns the request for an exclusive subscription that starts at the earliest message.
pub(crate) fn subscribe(topic: &str, subscription: &str, consumer_id: u64) -> Command {
    Command::Subscribe(message!(command::Subscribe {
        topic: topic.to_owned(),
        subscription: subscription.to_owned(),
        consumer_id,
        initial_position: Some(InitialPosition::Earliest.into()),
    }))
}

/// Asserts that `response` is a `NotAllowed` error whose message contains `text`. Returns its request ID.
#[track_caller]
pub(crate) fn assert_not_allowed(response: &Command, text: &str) -> u64 {
    let Command::Error(error) = response else { panic!("expected an error, not {response:?}") };
    assert!(error.error() == ErrorCode::NotAllowed && error.message.contains(text), "{error:?}");
    error.request_id
}

pub(crate) struct Client(pub(crate) TcpStream);

impl Client {
    /// Opens a connection without the handshake.
    pub(crate) fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(HANG_TIMEOUT)).unwrap();
        Self(stream)
    }

    pub(crate) fn connect(address: SocketAddr) -> Self {
        let mut client = Self::open(address);
        let response = client.request(&connect());
        assert!(matches!(response, Command::Connected(_)), "{response:?}");
        client
    }

    /// Connects with the version of the `pulsar` crate.
    pub(crate) fn pulsar_rs(server: &Server) -> Self {
        Self::with_version(server, "pulsar-rs-v6.9.1")
    }

    /// Connects as the client library that `version` names.
    pub(crate) fn with_version(server: &Server, version: &str) -> Self {
        let Command::Connect(mut hello) = connect() else { unreachable!() };
        version.clone_into(&mut hello.client_version);

        let mut client = Self::open(server.address());
        assert!(matches!(client.request(&Command::Connect(hello)), Command::Connected(_)));
        client
    }

    /// Connects, and creates a producer.
    pub(crate) fn producer(server: &Server, topic: &str) -> Self {
        let mut client = Self::connect(server.address());
        let response = client.request(&producer(topic, ID));
        assert!(matches!(response, Command::ProducerSuccess(_)), "{response:?}");
        client
    }

    /// Connects, and creates a consumer without permits.
    pub(crate) fn consumer(server: &Server, topic: &str, subscription: &str) -> Self {
        let mut client = Self::connect(server.address());
        client.succeed(&subscribe(topic, subscription, ID));
        client
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        let rewritten = crate::protocol::removal::rewrite(&self.0, bytes);
        self.0.write_all(rewritten.as_deref().unwrap_or(bytes)).unwrap();
    }

    /// Returns the next command and its payload, or `None` if the server has closed the connection.
    pub(crate) fn read(&mut self) -> Option<(Command, Vec<u8>)> {
        let mut fill = |buffer: &mut [u8]| match self.0.read_exact(buffer) {
            Ok(()) => Some(()),
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
                None
            }
            Err(error) => panic!("the server neither responded nor closed the connection: {error}"),
        };
        let mut bytes = vec![0; 4];
        fill(&mut bytes)?;
        bytes.resize(Frame::size(&bytes, MAX_FRAME_BYTES).unwrap().unwrap(), 0);
        fill(&mut bytes[4..])?;
        let (frame, _) = Frame::split(&bytes, MAX_FRAME_BYTES).unwrap().unwrap();
        Some((frame.decode().unwrap(), frame.payload.to_vec()))
    }

    #[track_caller]
    pub(crate) fn response(&mut self) -> Command {
        self.read().expect("the server closed the connection").0
    }

    #[track_caller]
    pub(crate) fn request(&mut self, command: &Command) -> Command {
        self.write(&frame(command, &[]));
        self.response_after_pings()
    }

    /// Answers pings until another command arrives. The server pings a client that is in the way of another.
    #[track_caller]
    pub(crate) fn response_after_pings(&mut self) -> Command {
        self.read_after_pings().0
    }

    #[track_caller]
    fn read_after_pings(&mut self) -> (Command, Vec<u8>) {
        // Pings keep the socket's timeout from detecting a hang.
        let started = Instant::now();
        while started.elapsed() < HANG_TIMEOUT {
            match self.read().expect("the server closed the connection") {
                (Command::Ping(empty), _) => self.write(&frame(&Command::Pong(empty), &[])),
                other => return other,
            }
        }
        panic!("the server sends only pings");
    }

    #[track_caller]
    pub(crate) fn succeed(&mut self, command: &Command) {
        let response = self.request(command);
        assert!(matches!(response, Command::Success(_)), "{response:?}");
    }

    #[track_caller]
    pub(crate) fn assert_open(&mut self) {
        let response = self.request(&Command::Ping(command::Empty::default()));
        assert!(matches!(response, Command::Pong(_)), "{response:?}");
    }

    #[track_caller]
    pub(crate) fn assert_closed(&mut self) {
        assert_eq!(self.read(), None);
    }

    /// Discards the input until the server closes the connection, and returns the number of bytes.
    #[track_caller]
    pub(crate) fn read_until_closed(&mut self) -> u64 {
        std::io::copy(&mut self.0, &mut std::io::sink()).unwrap()
    }

    /// Reads the receipt for `sequence_id`, and returns its message ID.
    #[track_caller]
    pub(crate) fn receipt(&mut self, sequence_id: u64) -> command::MessageId {
        match self.response_after_pings() {
            Command::SendReceipt(receipt) if receipt.sequence_id == sequence_id => {
                receipt.message_id.unwrap()
            }
            other => panic!("expected the receipt for {sequence_id}, not {other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn publish(&mut self, sequence_id: u64, payload: &[u8]) -> command::MessageId {
        self.write(&send(sequence_id, payload));
        self.receipt(sequence_id)
    }

    pub(crate) fn flow(&mut self, permits: u32) {
        self.write(&frame(&Command::Flow(message!(command::Flow { consumer_id: ID, permits })), &[]));
    }

    /// Reads a message, verifies its checksum, and returns its command, sequence ID and payload.
    #[track_caller]
    pub(crate) fn message(&mut self) -> (command::Message, u64, Vec<u8>) {
        let (command, bytes) = self.read_after_pings();
        let Command::Message(message) = command else { panic!("expected a message, not {command:?}") };
        let entry = Entry::parse(&bytes).unwrap();
        (message, entry.metadata.sequence_id, entry.payload.to_vec())
    }

    /// Returns the ID of the last message in the consumer's topic.
    pub(crate) fn last_message_id(&mut self) -> command::MessageId {
        match self.request(&Command::GetLastMessageId(message!(command::ConsumerRequest { consumer_id: ID })))
        {
            Command::GetLastMessageIdResponse(response) => response.last_message_id,
            other => panic!("expected a message ID, not {other:?}"),
        }
    }
}

/// Sends a request to `/admin/v2/{path}`, and returns the status and body. Each header must end with CRLF.
pub(crate) fn http_at(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> (u16, String) {
    let response =
        Request::new(method, &format!("/admin/v2/{path}")).headers(headers).body(body).send(address);
    (response.status, response.text())
}

pub(crate) fn http_with(
    server: &Server,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> (u16, String) {
    http_at(server.http_address(), method, path, headers, body)
}

pub(crate) fn http(server: &Server, method: &str, path: &str, body: &str) -> (u16, String) {
    http_with(server, method, path, "", body)
}

/// Sends an admin request that must succeed without a body.
#[track_caller]
pub(crate) fn change(server: &Server, method: &str, path: &str, body: &str) {
    assert_eq!(http(server, method, path, body), (204, String::new()));
}

/// A protobuf field that marks an entry as encrypted, which `Metadata` cannot write.
pub(crate) const ENCRYPTION_KEY: &[u8] = b"\x6a\x06\x0a\x01k\x12\x01v";

/// Returns an encoded `entry` with the protobuf `fields` appended to its metadata.
pub(crate) fn with_metadata_fields(entry: &[u8], fields: &[u8]) -> Vec<u8> {
    // The entry has a magic number, a checksum, the size of the metadata, the metadata and the payload.
    let payload = Entry::parse(entry).unwrap().payload;
    let metadata = [&entry[10..entry.len() - payload.len()], fields].concat();

    let size = u32::try_from(metadata.len()).unwrap().to_be_bytes();
    let body = [&size[..], &metadata, payload].concat();
    [&entry[..2], &crc32c::crc32c(&body).to_be_bytes(), &body].concat()
}
