//! A single-threaded server that acknowledges each entry and passes it to a consumer, without storing it.
//!
//! It serves only what the load generators need: a connection has either producers or consumers, and a consumer stays
//! connected until it has all its entries. It verifies no checksum and ignores acknowledgements. Every subscription
//! assigns entries to its consumers by key, and retains them in memory while it has none. A topic whose name ends in
//! `-of-N` has `N` partitions.

use std::collections::{HashMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, PROTOCOL_VERSION, command};
use folio_wire::{Entry, message};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};
use rustls::ServerConfig;

use crate::consumer::{Backlog, Consumer, Header};
use crate::socket::Socket;
use crate::stream::Stream;

const LISTENERS: Token = Token(usize::MAX);
const READ_BYTES: usize = 256 << 10;
/// The number of undelivered bytes above which producers are not read.
const MAX_BUFFERED_BYTES: usize = 2 << 20;
/// The first bytes of an `Ack` command: the tag and the value of its type.
const ACK: [u8; 2] = [8, 10];

#[derive(Default)]
struct Subscription {
    name: String,
    /// The index of each consumer's socket, and its ID.
    consumers: Vec<(usize, u64)>,
    /// The entries for the next consumer, or `None` if the subscription has one or was deleted.
    backlog: Option<Backlog>,
}

#[derive(Default)]
struct Topic {
    next_entry: i64,
    subscriptions: Vec<Subscription>,
}

#[derive(Default)]
struct Server {
    url: String,
    tls_url: Option<String>,
    sockets: Vec<Option<Socket>>,
    topics: Vec<Topic>,
    topic_indexes: HashMap<String, usize>,
    /// The sockets of all consumers, which are written at the end of each pass.
    consumers: Vec<usize>,
    /// The other sockets that may have input, in the order in which they are read.
    readable: VecDeque<usize>,
    /// The bytes that wait in the consumers' buffers.
    buffered: usize,
}

/// Serves `address`, and the address in `tls` with its configuration, until the process is killed.
pub(crate) fn serve(address: SocketAddr, tls: Option<(SocketAddr, Arc<ServerConfig>)>) -> io::Result<()> {
    let mut server = Server { url: format!("pulsar://{address}"), ..Server::default() };
    let mut listeners = vec![(TcpListener::bind(address)?, None)];
    if let Some((address, config)) = tls {
        server.tls_url = Some(format!("pulsar+ssl://{address}"));
        listeners.push((TcpListener::bind(address)?, Some(config)));
    }

    let mut poll = Poll::new()?;
    for (listener, _) in &mut listeners {
        poll.registry().register(listener, LISTENERS, Interest::READABLE)?;
    }
    let mut events = Events::with_capacity(1_024);
    let mut input = vec![0; MAX_FRAME_BYTES + READ_BYTES];
    loop {
        let has_work = !server.readable.is_empty() && server.buffered < MAX_BUFFERED_BYTES;
        match poll.poll(&mut events, has_work.then_some(Duration::ZERO)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            result => result?,
        }
        for event in &events {
            if event.token() == LISTENERS {
                for (listener, config) in &listeners {
                    server.accept(listener, config.as_ref(), &poll)?;
                }
            } else if let Some(socket) = &mut server.sockets[event.token().0] {
                socket.is_closing |= event.is_read_closed();
                if !std::mem::replace(&mut socket.is_readable, true) && !socket.is_consuming {
                    server.readable.push_back(event.token().0);
                }
            }
        }
        server.pass(&mut input);
    }
}

impl Server {
    fn accept(
        &mut self,
        listener: &TcpListener,
        config: Option<&Arc<ServerConfig>>,
        poll: &Poll,
    ) -> io::Result<()> {
        loop {
            let mut stream = match listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                result => result?.0,
            };
            stream.set_nodelay(true)?;
            let token = Token(self.sockets.len());
            poll.registry().register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
            self.sockets.push(Some(Socket::new(Stream::new(stream, config)?)));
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
        let is_due = |socket: &mut Socket| socket.is_readable || socket.has_output();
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
                for id in socket.consumer_ids() {
                    self.remove_consumer(index, &mut socket, id);
                }
                self.consumers.retain(|other| *other != index);
            }
        }
    }

    fn exchange(&mut self, index: usize, socket: &mut Socket, input: &mut [u8]) -> io::Result<()> {
        while socket.is_readable {
            self.read(index, socket, input)?;
            // A consumer is drained, because its permits may be all that lets the producers continue.
            if !socket.is_consuming {
                break;
            }
        }
        socket.flush()
    }

    /// Reads once, and handles the complete frames.
    fn read(&mut self, index: usize, socket: &mut Socket, input: &mut [u8]) -> io::Result<()> {
        let start = socket.partial.len();
        let bytes = socket.stream.read(&mut input[start..start + READ_BYTES])?;
        let may_have_more = socket.is_closing || socket.stream.buffers_input();
        socket.is_readable = bytes == READ_BYTES || bytes > 0 && may_have_more;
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
        let topic =
            producer.producers.get(&send.producer_id).ok_or_else(|| io::Error::other("no producer"))?;
        let topic = &mut self.topics[*topic];
        let header = Header { entry_id: topic.next_entry, messages: metadata.messages(), bytes: entry.len() };
        topic.next_entry += 1;

        for Subscription { consumers, backlog, .. } in &mut topic.subscriptions {
            if let Some(backlog) = backlog {
                backlog.push(header, entry);
            } else if let Some((index, id)) = consumers.get(((hash >> 16) as usize * consumers.len()) >> 16)
                && let Some(socket) = &mut self.sockets[*index]
            {
                socket.deliver(*id, header, entry);
                self.buffered += entry.len();
            }
        }

        let receipt = message!(command::SendReceipt {
            producer_id: send.producer_id,
            sequence_id: send.sequence_id,
            message_id: Some(message!(command::MessageId { ledger: 0, entry: header.entry_id })),
            highest_sequence_id: send.highest_sequence_id,
        });
        Command::SendReceipt(receipt).encode_frame(0, &mut producer.output);
        Ok(())
    }

    /// Handles any command other than `Send` and `Ack`.
    fn answer(&mut self, index: usize, socket: &mut Socket, request: Command) -> io::Result<()> {
        let success = |request_id| Command::Success(message!(command::Success { request_id }));
        let reply = match request {
            Command::Flow(flow) => {
                socket.flow(flow.consumer_id, flow.permits);
                return Ok(());
            }
            Command::Ping(empty) => Command::Pong(empty),
            Command::Connect(_) => {
                Command::Connected(message!(command::Connected { protocol_version: Some(PROTOCOL_VERSION) }))
            }
            Command::PartitionedMetadata(request) => {
                Command::PartitionedMetadataResponse(message!(command::PartitionedMetadataResponse {
                    request_id: request.request_id,
                    failed: Some(false),
                    partitions: request.topic.rsplit_once("-of-").and_then(|(_, count)| count.parse().ok()),
                }))
            }
            Command::Lookup(request) => Command::LookupResponse(message!(command::LookupResponse {
                request_id: request.request_id,
                broker_url: Some(self.url.clone()),
                broker_url_tls: self.tls_url.clone(),
                outcome: Some(command::LookupOutcome::Connect.into()),
            })),
            Command::Producer(request) => {
                socket.producers.insert(request.producer_id, self.topic(request.topic));
                Command::ProducerSuccess(message!(command::ProducerSuccess {
                    request_id: request.request_id,
                    producer_name: request.producer_name.unwrap_or_else(|| format!("producer-{index}")),
                }))
            }
            Command::Subscribe(request) => {
                self.subscribe(index, socket, &request);
                success(request.request_id)
            }
            Command::CloseProducer(request) => success(request.request_id),
            Command::CloseConsumer(request) => {
                let subscription = self.remove_consumer(index, socket, request.consumer_id);
                if let Some(subscription) = subscription.filter(|found| found.consumers.is_empty()) {
                    subscription.backlog = Some(Backlog::default());
                }
                success(request.request_id)
            }
            Command::Unsubscribe(request) => {
                self.remove_consumer(index, socket, request.consumer_id);
                success(request.request_id)
            }
            other => return Err(io::Error::other(format!("unsupported command type {}", other.kind()))),
        };
        reply.encode_frame(0, &mut socket.output);
        Ok(())
    }

    /// Returns the index of the topic `name`, which is created if necessary.
    fn topic(&mut self, name: String) -> usize {
        *self.topic_indexes.entry(name).or_insert_with(|| {
            self.topics.push(Topic::default());
            self.topics.len() - 1
        })
    }

    fn subscribe(&mut self, index: usize, socket: &mut Socket, request: &command::Subscribe) {
        let topic = self.topic(request.topic.clone());
        let subscriptions = &mut self.topics[topic].subscriptions;
        let found = subscriptions.iter().position(|other| other.name == request.subscription);
        let number = found.unwrap_or_else(|| {
            subscriptions
                .push(Subscription { name: request.subscription.clone(), ..Subscription::default() });
            subscriptions.len() - 1
        });

        let id = request.consumer_id;
        subscriptions[number].consumers.push((index, id));
        let backlog = subscriptions[number].backlog.take().unwrap_or_default();
        socket.add_consumer(id, Consumer::new(id, topic, number, backlog));
        if !std::mem::replace(&mut socket.is_consuming, true) {
            self.consumers.push(index);
        }
    }

    /// Removes a consumer, and returns its subscription.
    fn remove_consumer(&mut self, index: usize, socket: &mut Socket, id: u64) -> Option<&mut Subscription> {
        let consumer = socket.remove_consumer(id)?;
        let subscription = &mut self.topics[consumer.topic].subscriptions[consumer.subscription];
        subscription.consumers.retain(|other| *other != (index, id));
        Some(subscription)
    }
}
