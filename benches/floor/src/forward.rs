//! A single-threaded server that acknowledges each entry and passes it to a consumer, without storing it.
//!
//! It serves only what `folio perf run --url` needs: one producer or consumer for each connection, and
//! consumers that stay connected. It verifies no checksum, ignores acknowledgements, and drops the entries of
//! a topic without consumers. Every subscription assigns entries to its consumers by key.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::time::Duration;

use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, PROTOCOL_VERSION, command};
use folio_wire::{Entry, message};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};

use crate::socket::Socket;

const LISTENER: Token = Token(usize::MAX);
const READ_BYTES: usize = 256 << 10;
/// The number of undelivered bytes above which producers are not read.
const MAX_BUFFERED_BYTES: usize = 2 << 20;
/// The first bytes of an `Ack` command: the tag and the value of its type.
const ACK: [u8; 2] = [8, 10];

struct Subscription {
    name: String,
    /// The indexes of the consumers' sockets.
    consumers: Vec<usize>,
}

struct Topic {
    name: String,
    next_entry: i64,
    subscriptions: Vec<Subscription>,
}

#[derive(Default)]
struct Server {
    url: String,
    sockets: Vec<Option<Socket>>,
    topics: Vec<Topic>,
    /// The sockets of all consumers, which are written at the end of each pass.
    consumers: Vec<usize>,
    /// The other sockets that may have input, in the order in which they are read.
    readable: VecDeque<usize>,
    /// The bytes that wait in the consumers' buffers.
    buffered: usize,
}

/// Serves `address` until the process is killed.
pub(crate) fn serve(address: SocketAddr) -> io::Result<()> {
    let mut listener = TcpListener::bind(address)?;
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1_024));
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let mut server = Server { url: format!("pulsar://{}", listener.local_addr()?), ..Server::default() };
    let mut input = vec![0; MAX_FRAME_BYTES + READ_BYTES];
    loop {
        let has_work = !server.readable.is_empty() && server.buffered < MAX_BUFFERED_BYTES;
        match poll.poll(&mut events, has_work.then_some(Duration::ZERO)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            result => result?,
        }
        for event in &events {
            if event.token() == LISTENER {
                server.accept(&listener, &poll)?;
            } else if let Some(socket) = &mut server.sockets[event.token().0] {
                socket.is_closing |= event.is_read_closed();
                if !std::mem::replace(&mut socket.is_readable, true) && socket.consumer.is_none() {
                    server.readable.push_back(event.token().0);
                }
            }
        }
        server.pass(&mut input);
    }
}

impl Server {
    fn accept(&mut self, listener: &TcpListener, poll: &Poll) -> io::Result<()> {
        loop {
            let mut stream = match listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                result => result?.0,
            };
            stream.set_nodelay(true)?;
            let token = Token(self.sockets.len());
            poll.registry().register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
            self.sockets.push(Some(Socket::new(stream)));
        }
    }

    /// Reads and answers each ready producer once, and then writes to each consumer once.
    fn pass(&mut self, input: &mut [u8]) {
        for _ in 0..self.readable.len() {
            if self.buffered < MAX_BUFFERED_BYTES
                && let Some(index) = self.readable.pop_front()
            {
                self.visit(index, input);
            }
        }
        self.buffered = 0;
        // In reverse, because a consumer that has closed is removed.
        for at in (0..self.consumers.len()).rev() {
            let index = self.consumers[at];
            self.visit(index, input);
            self.buffered += self.sockets[index].as_ref().map_or(0, Socket::buffered_bytes);
        }
    }

    /// Reads and writes a socket, and closes it if either fails.
    fn visit(&mut self, index: usize, input: &mut [u8]) {
        let is_due = |socket: &mut Socket| socket.is_readable || !socket.output.is_empty();
        let Some(mut socket) = self.sockets[index].take_if(is_due) else { return };
        match self.exchange(index, &mut socket, input) {
            Ok(()) => {
                if socket.is_readable {
                    self.readable.push_back(index);
                }
                self.sockets[index] = Some(socket);
            }
            Err(error) => {
                if !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) {
                    eprintln!("closing a connection: {error}");
                }
                self.remove_consumer(index, &mut socket);
            }
        }
    }

    fn exchange(&mut self, index: usize, socket: &mut Socket, input: &mut [u8]) -> io::Result<()> {
        while socket.is_readable {
            self.read(index, socket, input)?;
            // A consumer is drained, because its permits may be all that lets the producers continue.
            if socket.consumer.is_none() {
                break;
            }
        }
        socket.flush()
    }

    /// Reads once, and handles the complete frames.
    fn read(&mut self, index: usize, socket: &mut Socket, input: &mut [u8]) -> io::Result<()> {
        let start = socket.partial.len();
        let bytes = match socket.stream.read(&mut input[start..start + READ_BYTES]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result?,
        };
        socket.is_readable = bytes == READ_BYTES || bytes > 0 && socket.is_closing;
        input[..start].copy_from_slice(&socket.partial);
        let mut unread = &input[..start + bytes];
        while let Some((frame, rest)) = Frame::split(unread, MAX_FRAME_BYTES).map_err(io::Error::other)? {
            unread = rest;
            if !frame.command.starts_with(&ACK) {
                match frame.decode().map_err(io::Error::other)? {
                    Command::Send(send) => self.forward(socket, &send, frame.payload)?,
                    command => self.answer(index, socket, command)?,
                }
            }
        }
        unread.clone_into(&mut socket.partial);
        Ok(())
    }

    /// Queues the receipt of `entry`, and its delivery to one consumer of each subscription.
    fn forward(&mut self, producer: &mut Socket, send: &command::Send, entry: &[u8]) -> io::Result<()> {
        let metadata = Entry::parse_trusted(entry).map_err(io::Error::other)?.metadata;
        let key = metadata.partition_key.unwrap_or_default();
        let hash = key.iter().fold(0_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x9e37_79b1));
        let topic = self.topics.get_mut(producer.topic).ok_or_else(|| io::Error::other("no producer"))?;
        let id = message!(command::MessageId { ledger: 0, entry: topic.next_entry });
        topic.next_entry += 1;
        for Subscription { consumers, .. } in &topic.subscriptions {
            let index = consumers.get(((hash >> 16) as usize * consumers.len()) >> 16);
            let Some(socket) = index.and_then(|index| self.sockets[*index].as_mut()) else { continue };
            let consumer_id = socket.consumer.unwrap_or_default();
            socket.deliver(metadata.messages(), |out| {
                let message = message!(command::Message { consumer_id, message_id: id.clone() });
                Command::Message(message).encode_frame(entry.len(), out);
                out.extend_from_slice(entry);
            });
            self.buffered += entry.len();
        }
        let receipt = message!(command::SendReceipt {
            producer_id: send.producer_id,
            sequence_id: send.sequence_id,
            message_id: Some(id),
        });
        Command::SendReceipt(receipt).encode_frame(0, &mut producer.output);
        Ok(())
    }

    /// Handles any command other than `Send` and `Ack`.
    fn answer(&mut self, index: usize, socket: &mut Socket, request: Command) -> io::Result<()> {
        let success = |request_id| Command::Success(message!(command::Success { request_id }));
        let reply = match request {
            Command::Flow(flow) => {
                socket.flow(flow.permits);
                return Ok(());
            }
            Command::Ping(empty) => Command::Pong(empty),
            Command::Connect(_) => {
                Command::Connected(message!(command::Connected { protocol_version: Some(PROTOCOL_VERSION) }))
            }
            Command::PartitionedMetadata(request) => {
                Command::PartitionedMetadataResponse(message!(command::PartitionedMetadataResponse {
                    request_id: request.request_id
                }))
            }
            Command::Lookup(request) => Command::LookupResponse(message!(command::LookupResponse {
                request_id: request.request_id,
                broker_url: Some(self.url.clone()),
                outcome: Some(command::LookupOutcome::Connect.into()),
            })),
            Command::Producer(request) => {
                socket.topic = self.topic(request.topic);
                Command::ProducerSuccess(message!(command::ProducerSuccess {
                    request_id: request.request_id,
                    producer_name: request.producer_name.unwrap_or_else(|| format!("producer-{index}")),
                }))
            }
            Command::Subscribe(request) if socket.consumer.is_none() => {
                (socket.topic, socket.consumer) = (self.topic(request.topic), Some(request.consumer_id));
                let subscriptions = &mut self.topics[socket.topic].subscriptions;
                match subscriptions.iter_mut().find(|other| other.name == request.subscription) {
                    Some(subscription) => subscription.consumers.push(index),
                    None => subscriptions
                        .push(Subscription { name: request.subscription, consumers: vec![index] }),
                }
                self.consumers.push(index);
                success(request.request_id)
            }
            Command::CloseProducer(request) => success(request.request_id),
            Command::CloseConsumer(command::ConsumerRequest { request_id, .. })
            | Command::Unsubscribe(command::Unsubscribe { request_id, .. }) => {
                self.remove_consumer(index, socket);
                success(request_id)
            }
            other => return Err(io::Error::other(format!("unsupported command type {}", other.kind()))),
        };
        reply.encode_frame(0, &mut socket.output);
        Ok(())
    }

    /// Returns the index of the topic `name`, which is created if necessary.
    fn topic(&mut self, name: String) -> usize {
        self.topics.iter().position(|topic| topic.name == name).unwrap_or_else(|| {
            self.topics.push(Topic { name, next_entry: 0, subscriptions: Vec::new() });
            self.topics.len() - 1
        })
    }

    fn remove_consumer(&mut self, index: usize, socket: &mut Socket) {
        if socket.consumer.take().is_some() {
            self.consumers.retain(|other| *other != index);
            for subscription in &mut self.topics[socket.topic].subscriptions {
                subscription.consumers.retain(|other| *other != index);
            }
        }
    }
}
