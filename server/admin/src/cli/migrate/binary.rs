//! A connection in Pulsar's binary protocol, for what the admin API cannot do. It serves one topic.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::transport::Stream;
use folio_wire::message;
use folio_wire::protocol::command::{self, LookupOutcome};
use folio_wire::protocol::{Command, FrameError, SchemaRequest};
use hyper::Uri;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::api::{Api, Error, Result};
use crate::cli::profile::Profile;

const MAX_FRAME_BYTES: usize = 1 << 30;
const READ_BYTES: usize = 64 << 10;
const MAX_REDIRECTS: usize = 20;

pub(super) fn unexpected(response: &Command) -> Error {
    Error::new(format!("the server responded with command type {}", response.kind()))
}

pub(super) fn position(id: &command::MessageId) -> Position {
    Position { ledger: id.ledger, entry: id.entry }
}

/// Returns the first host of a service URL, and its port.
pub(super) fn first_address(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.split(',').next()?.parse().ok()?;
    let default_port = match uri.scheme_str()? {
        "pulsar" => 6650,
        "pulsar+ssl" => 6651,
        _ => return None,
    };

    let host = uri.host()?;
    let port = match uri.authority()?.as_str().strip_prefix(host)? {
        "" => default_port,
        port => port.strip_prefix(':')?.parse().ok()?,
    };
    Some((host.trim_matches(['[', ']']).to_owned(), port))
}

pub(super) fn has_tls(url: &str) -> bool {
    url.starts_with("pulsar+ssl://")
}

/// A connection with at most one request in flight, and one producer or consumer. All IDs are therefore 0.
pub(super) struct Session {
    url: String,
    socket: Stream,
    timeout: Duration,
    input: BytesMut,
    /// The entries that have arrived before a response.
    entries: VecDeque<(command::Message, Bytes)>,
}

impl Session {
    /// Connects to `url`, without the handshake of the protocol.
    pub(super) async fn open(profile: &Profile, url: &str) -> io::Result<Self> {
        let (host, port) = first_address(url).ok_or(io::ErrorKind::InvalidInput)?;
        let socket = timeout(profile.timeout, TcpStream::connect((host.as_str(), port))).await??;
        socket.set_nodelay(true)?;

        let socket: Stream = if has_tls(url) {
            profile.tls().map_err(io::Error::other)?.connect(&host, socket).await?
        } else {
            Box::new(socket)
        };
        Ok(Self {
            url: url.to_owned(),
            socket,
            timeout: profile.timeout,
            input: BytesMut::new(),
            entries: VecDeque::new(),
        })
    }

    /// Returns the server's response to a handshake. A proxy passes the connection on to `broker`.
    pub(super) async fn handshake(
        &mut self,
        proof: Option<(&str, Vec<u8>)>,
        broker: Option<&str>,
    ) -> Result<Command> {
        let mut connect = command::Connect::new(concat!("folio migrate ", env!("CARGO_PKG_VERSION")), proof);
        connect.proxy_to_broker_url = broker.map(str::to_owned);
        self.send(&Command::Connect(connect), &[]).await?;
        Ok(self.read().await?.0)
    }

    async fn log_in(side: &Api<'_>, url: &str, broker: Option<&str>) -> Result<Self> {
        let profile = side.client.profile();
        let failed = |cause: String| Error::new(format!("cannot connect to {} at {url}: {cause}", side.name));
        let mut session = Self::open(profile, url).await.map_err(|error| failed(error.to_string()))?;

        match session.handshake(profile.proof(), broker).await? {
            Command::Connected(_) => Ok(session),
            Command::Error(error) => Err(failed(error.message)),
            other => Err(unexpected(&other)),
        }
    }

    /// Connects to the broker that owns `part`, with the credentials of `side`.
    pub(super) async fn to_owner(side: &Api<'_>, url: &str, part: &TopicName) -> Result<Self> {
        let mut session = Self::log_in(side, url, None).await?;
        let mut authoritative = None;
        for _ in 0..MAX_REDIRECTS {
            let lookup = message!(command::Lookup { topic: part.to_string(), authoritative });
            let found = match session.request(&Command::Lookup(lookup)).await? {
                Command::LookupResponse(found) if found.error.is_none() => found,
                Command::LookupResponse(found) => return Err(session.error(found.message())),
                other => return Err(unexpected(&other)),
            };

            let owner = if has_tls(url) { found.broker_url_tls() } else { found.broker_url() };
            if owner != session.url && !owner.is_empty() {
                session = if found.proxy_through_service_url() {
                    Self::log_in(side, url, owner.split_once("://").map(|(_, address)| address)).await?
                } else {
                    Self::log_in(side, owner, None).await?
                };
            }
            if found.outcome() == LookupOutcome::Connect {
                return Ok(session);
            }
            authoritative = found.authoritative;
        }
        Err(session.error("the lookup was redirected too often"))
    }

    fn error(&self, cause: impl std::fmt::Display) -> Error {
        Error::new(format!("{}: {cause}", self.url))
    }

    async fn write(&mut self, frame: &[u8]) -> Result<()> {
        let socket = &mut self.socket;
        let write = async { socket.write_all(frame).await.and(socket.flush().await) };
        let result = timeout(self.timeout, write).await;
        result.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| self.error(error))
    }

    pub(super) async fn send(&mut self, command: &Command, payload: &[u8]) -> Result<()> {
        let mut frame = Vec::new();
        command.encode_frame(payload.len(), &mut frame);
        frame.extend_from_slice(payload);
        self.write(&frame).await
    }

    /// Returns the next command that is not a ping or a notice, with its payload.
    async fn read(&mut self) -> Result<(Command, Bytes)> {
        let limit = self.timeout;
        let read = async {
            loop {
                match Command::take_frame(&mut self.input, MAX_FRAME_BYTES) {
                    Ok(Some((Command::Ping(empty), _))) => self.send(&Command::Pong(empty), &[]).await?,
                    Ok(Some((Command::ReachedEndOfTopic(_) | Command::ActiveConsumerChange(_), _)))
                    | Err(FrameError::Unsupported { .. }) => {}
                    Ok(Some((Command::CloseConsumer(_) | Command::CloseProducer(_), _))) => {
                        return Err(self.error("the topic was unloaded, so repeat the command"));
                    }
                    Ok(Some(frame)) => return Ok(frame),
                    Ok(None) => {
                        self.input.reserve(READ_BYTES);
                        let result = self.socket.read_buf(&mut self.input).await;
                        if result.map_err(|error| self.error(error))? == 0 {
                            return Err(self.error("the server closed the connection"));
                        }
                    }
                    Err(error) => return Err(self.error(error)),
                }
            }
        };
        let result = timeout(limit, read).await;
        result.map_err(|_| self.error("no response within --timeout"))?
    }

    /// Returns the next response or receipt. Fails if it is an error.
    pub(super) async fn response(&mut self) -> Result<Command> {
        loop {
            match self.read().await? {
                (Command::Message(message), entry) => {
                    self.entries.push_back((message, entry));
                }
                (Command::Error(error), _) => return Err(self.error(error.message)),
                (Command::SendError(error), _) => return Err(self.error(error.message)),
                (response, _) => return Ok(response),
            }
        }
    }

    pub(super) async fn request(&mut self, command: &Command) -> Result<Command> {
        self.send(command, &[]).await?;
        self.response().await
    }

    pub(super) async fn request_schema(&mut self, request: &SchemaRequest) -> Result<Command> {
        let mut frame = Vec::new();
        request.encode_frame(&mut frame);
        self.write(&frame).await?;
        self.response().await
    }

    /// Returns the next entry of the consumer.
    pub(super) async fn entry(&mut self) -> Result<(command::Message, Bytes)> {
        if let Some(entry) = self.entries.pop_front() {
            return Ok(entry);
        }
        match self.read().await? {
            (Command::Message(message), entry) => Ok((message, entry)),
            (Command::Error(error), _) => Err(self.error(error.message)),
            (other, _) => Err(unexpected(&other)),
        }
    }
}
