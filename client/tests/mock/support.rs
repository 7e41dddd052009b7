//! A mock server on loopback, which each test scripts command by command.

use std::time::Duration;

use folio_client::{Client, Consumer, Producer};
use folio_wire::protocol::command::LookupOutcome;
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, command};
use folio_wire::{Entry, Metadata, message};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The maximum message size that the mock announces.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Reads the next command from a [`Peer`], which must be the given variant, and returns its fields.
macro_rules! read_command {
    ($peer:expr, $variant:ident) => {
        match $peer.read().await.0 {
            folio_wire::protocol::Command::$variant(fields) => fields,
            other => panic!("expected {}, got {other:?}", stringify!($variant)),
        }
    };
}
pub(crate) use read_command;

pub(crate) struct Mock(TcpListener);

impl Mock {
    pub(crate) async fn bind() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub(crate) fn url(&self) -> String {
        format!("pulsar://{}", self.0.local_addr().unwrap())
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(&self.url()).unwrap()
    }

    /// Accepts a connection and reads its `Connect` command, without answering.
    pub(crate) async fn accept_silently(&self) -> (Peer, command::Connect) {
        let mut peer = Peer { stream: self.0.accept().await.unwrap().0, input: Vec::new() };
        let connect = read_command!(peer, Connect);
        (peer, connect)
    }

    /// Accepts a connection and completes its handshake.
    pub(crate) async fn accept(&self) -> (Peer, command::Connect) {
        let (mut peer, connect) = self.accept_silently().await;
        let max_message_size = Some(MAX_MESSAGE_BYTES.try_into().unwrap());
        peer.write(Command::Connected(message!(command::Connected { max_message_size }))).await;
        (peer, connect)
    }

    /// Accepts a connection and answers its lookup with this server's URL.
    pub(crate) async fn accept_lookup(&self) -> Peer {
        let (mut peer, _) = self.accept().await;
        peer.answer_lookup(LookupOutcome::Connect, &self.url(), false).await;
        peer
    }

    /// Returns a producer of `client`, and the server's end of its connection.
    pub(crate) async fn producer(&self, client: Client) -> (Producer, Peer) {
        let (producer, peer) = tokio::join!(client.producer("topic").create(), async {
            let mut peer = self.accept_lookup().await;
            peer.accept_producer().await;
            peer
        });
        (producer.unwrap(), peer)
    }

    /// Returns a consumer, and the server's end of its connection.
    pub(crate) async fn consumer(&self) -> (Consumer, Peer) {
        let (consumer, peer) =
            tokio::join!(self.client().consumer("topic", "subscription").subscribe(), async {
                let mut peer = self.accept_lookup().await;
                let request_id = read_command!(peer, Subscribe).request_id;
                peer.succeed(request_id).await;
                peer
            });
        (consumer.unwrap(), peer)
    }
}

/// The server's end of a connection.
pub(crate) struct Peer {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Peer {
    /// Returns the next command and its payload.
    pub(crate) async fn read(&mut self) -> (Command, Vec<u8>) {
        loop {
            if let Some((frame, rest)) = Frame::split(&self.input, MAX_FRAME_BYTES).unwrap() {
                let read = (frame.decode().unwrap(), frame.payload.to_vec());
                self.input = rest.to_vec();
                return read;
            }
            let read = tokio::time::timeout(Duration::from_secs(60), self.stream.read_buf(&mut self.input));
            assert_ne!(read.await.expect("the client hangs").unwrap(), 0, "the client closed the connection");
        }
    }

    pub(crate) async fn write(&mut self, command: Command) {
        self.write_bytes(&frame(&command, &[])).await;
    }

    pub(crate) async fn write_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn succeed(&mut self, request_id: u64) {
        self.write(Command::Success(message!(command::Success { request_id }))).await;
    }

    /// Answers the next command, which must be a lookup, and returns it.
    pub(crate) async fn answer_lookup(
        &mut self,
        outcome: LookupOutcome,
        url: &str,
        proxy: bool,
    ) -> command::Lookup {
        let lookup = read_command!(self, Lookup);
        let response = message!(command::LookupResponse {
            request_id: lookup.request_id,
            outcome: Some(outcome.into()),
            broker_url: Some(url.to_owned()),
            authoritative: Some(true),
            proxy_through_service_url: Some(proxy),
        });
        self.write(Command::LookupResponse(response)).await;
        lookup
    }

    /// Accepts the next command, which must request a producer, and returns it.
    pub(crate) async fn accept_producer(&mut self) -> command::Producer {
        let request = read_command!(self, Producer);
        let success = message!(command::ProducerSuccess {
            request_id: request.request_id,
            producer_name: request.producer_name.clone().unwrap_or("generated".to_owned()),
            last_sequence_id: request.producer_name.as_ref().map(|_| 41),
        });
        self.write(Command::ProducerSuccess(success)).await;
        request
    }
}

pub(crate) fn frame(command: &Command, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_frame(payload.len(), &mut bytes);
    bytes.extend_from_slice(payload);
    bytes
}

pub(crate) fn entry(payload: &[u8]) -> Vec<u8> {
    Entry::new(Metadata::new("producer", 0, 1), payload).encode().unwrap()
}

/// Returns an entry that claims to hold `messages` messages, with sequence IDs from 100.
pub(crate) fn batch(messages: u32) -> Vec<u8> {
    let mut metadata = Metadata::new("producer", 100, 1);
    (metadata.messages_in_batch, metadata.highest_sequence_id) =
        (Some(messages), Some(99 + u64::from(messages)));
    Entry::new(metadata, b"opaque").encode().unwrap()
}
