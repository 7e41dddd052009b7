//! The client's end of one connection of the binary protocol.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use folio_service::cluster::Urls;
use folio_service::refusal::Refusal;
use folio_service::security::Login;
use folio_service::transport::{Client, Stream};
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, Frame, PROTOCOL_VERSION};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::{Caller, Credentials};
use crate::connection::WEBSOCKET_VERSION;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 16 << 10;
/// Above any broker's maximum message size, which may have been larger when an entry was stored.
const MAX_FRAME_BYTES: usize = 64 << 20;
/// The capacity that an empty buffer may retain.
const MAX_IDLE_CAPACITY: usize = 64 << 10;

pub(super) struct Link {
    stream: Stream,
    input: BytesMut,
    output: Vec<u8>,
    /// The length of the prefix of `output` that has been written.
    written: usize,
    has_write_failed: bool,
    /// When input last arrived, or was not wanted.
    heard_at: Instant,
}

/// Converts the fields of an error response.
pub(super) fn refusal(code: i32, message: String) -> Refusal {
    Refusal { code: code.try_into().unwrap_or(ErrorCode::Unknown), message }
}

fn lost(cause: impl std::fmt::Display) -> Refusal {
    Refusal::temporary(format!("the connection to the broker has failed: {cause}"))
}

/// Returns the URL at which `caller`'s session reaches `owner`.
pub(super) fn choose_url(caller: &Caller, owner: Urls) -> Result<String, Refusal> {
    let security = &caller.service().settings.security;
    if security.requires_peer_tls {
        let reason = "`brokerClientTlsEnabled` is set, but the topic's owner has no `brokerServicePortTls`";
        return owner.binary_tls.ok_or_else(|| Refusal::permanent(reason));
    }

    // Credentials that have arrived encrypted stay so, if the owner can accept that.
    let has_credentials = caller.principal.is_verified() || caller.principal.proxy().is_some();
    let prefers_tls = security.peer_trust.is_some() || caller.client.has_tls && has_credentials;
    let url = if prefers_tls { owner.binary_tls.or(owner.binary) } else { owner.binary.or(owner.binary_tls) };
    url.ok_or_else(|| Refusal::temporary("the topic's owner has no port for the binary protocol"))
}

impl Link {
    /// Connects to this server.
    pub(super) async fn home(caller: &Caller) -> Result<Self, Refusal> {
        let client = Client::new(caller.client.address, caller.client.server_address, caller.client.has_tls);
        let pipe = caller.gateway.entrance.connect(client, caller.principal.clone()).await?;
        Self::handshake(Box::new(pipe), command::Connect::default()).await
    }

    /// Connects to another broker with the caller's credentials.
    ///
    /// The owner cannot verify a certificate, or a role that a proxy has named in a header. This broker then
    /// presents its own credentials, and names the roles.
    pub(super) async fn remote(caller: &Caller, url: &str) -> Result<Self, Refusal> {
        let security = &caller.service().settings.security;
        let proxy_role = caller.principal.proxy().and_then(|proxy| proxy.role.as_deref());
        let has_certificate = caller.principal.is_verified() && caller.credentials.is_none();
        let role = caller.principal.role.as_deref().filter(|_| has_certificate || proxy_role.is_some());

        let login = if role.is_some() { Login::of_server(security) } else { Login::for_peers(security) };
        let login = login.map_err(Refusal::permanent)?;
        let proof = match &caller.credentials {
            _ if role.is_some() => Some(login.proof.clone().unwrap_or(("tls", Vec::new()))),
            Some(Credentials::Token(token)) => Some(("token", token.clone())),
            Some(Credentials::Password(pair)) => Some(("basic", pair.clone())),
            None => None,
        };
        let connect = message!(command::Connect {
            auth_method: proof.as_ref().map(|(method, _)| (*method).to_owned()),
            auth_data: proof.map(|(_, data)| data),
            original_principal: role.map(str::to_owned),
            original_auth_data: proxy_role.map(str::to_owned),
        });
        let (scheme, authority) = url.split_once("://").unwrap_or_default();
        let connecting = async {
            let socket = TcpStream::connect(authority).await.map_err(lost)?;
            socket.set_nodelay(true).map_err(lost)?;
            if scheme != "pulsar+ssl" {
                return Self::handshake(Box::new(socket), connect).await;
            }
            let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
            let tls = login.tls(security, None).map_err(Refusal::permanent)?;
            Self::handshake(tls.connect(host, socket).await.map_err(lost)?, connect).await
        };
        let connected = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|error| Err(lost(error)));
        connected.map_err(|refusal| Refusal::new(refusal.code, format!("{url}: {}", refusal.message)))
    }

    async fn handshake(stream: Stream, mut connect: command::Connect) -> Result<Self, Refusal> {
        let (input, output, written, has_write_failed) = Default::default();
        let mut link = Self { stream, input, output, written, has_write_failed, heard_at: Instant::now() };
        WEBSOCKET_VERSION.clone_into(&mut connect.client_version);
        connect.protocol_version = Some(PROTOCOL_VERSION);
        link.send(&Command::Connect(connect), &[]);
        match link.next().await? {
            Command::Connected(_) => Ok(link),
            Command::Error(error) => Err(refusal(error.error, error.message)),
            other => Err(lost(format_args!("unexpected command of type {}", other.kind()))),
        }
    }

    /// Queues a frame, which [`flush`](Self::flush) writes.
    pub(super) fn send(&mut self, command: &Command, payload: &[u8]) {
        command.encode_frame(payload.len(), &mut self.output);
        self.output.extend_from_slice(payload);
    }

    /// Returns the number of queued bytes.
    pub(super) fn unwritten(&self) -> usize {
        self.output.len() - self.written
    }

    /// Writes as much as the stream accepts. Returns `true` if that was anything.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) -> bool {
        let before = self.unwritten();
        while self.written < self.output.len() {
            match Pin::new(&mut self.stream).poll_write(context, &self.output[self.written..]) {
                Poll::Ready(Ok(bytes @ 1..)) => self.written += bytes,
                // The input may still hold receipts, so the failure is reported when that ends.
                Poll::Ready(_) => (self.written, self.has_write_failed) = (self.output.len(), true),
                Poll::Pending => break,
            }
        }
        if self.unwritten() == 0 && self.output.capacity() > MAX_IDLE_CAPACITY {
            (self.output, self.written) = (Vec::new(), 0);
        } else if self.written >= self.unwritten() {
            self.output.drain(..std::mem::take(&mut self.written));
        }
        // TLS has a buffer of its own.
        self.has_write_failed |=
            matches!(Pin::new(&mut self.stream).poll_flush(context), Poll::Ready(Err(_)));
        self.unwritten() < before
    }

    /// Keeps the connection alive. Returns `false` if it has failed, or was silent for two `interval`s.
    ///
    /// The broker's pings are not seen while the link is paused, so it then sends answers in advance.
    pub(super) fn keep_alive(&mut self, interval: Duration, is_paused: bool) -> bool {
        // This server may have paused reading, and then answers no ping, but it cannot vanish.
        if is_paused || self.stream.socket().is_none() {
            self.heard_at = Instant::now();
        }
        if self.unwritten() == 0 && is_paused {
            self.send(&Command::Pong(command::Empty::default()), &[]);
        } else if self.unwritten() == 0 && self.heard_at.elapsed() >= interval {
            self.send(&Command::Ping(command::Empty::default()), &[]);
        }
        !(is_paused && self.has_write_failed) && self.heard_at.elapsed() < 2 * interval
    }

    /// Writes the queued frames, and returns the next command.
    pub(super) async fn next(&mut self) -> Result<Command, Refusal> {
        let next = poll_fn(|context| {
            let next = self.poll_next(context);
            self.flush(context);
            next
        });
        next.await.map(|(command, _)| command)
    }

    /// Returns the next command and its payload. Answers pings. After an error, the link must be dropped.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(Command, Bytes), Refusal>> {
        loop {
            let Some((frame, rest)) = Frame::split(&self.input, MAX_FRAME_BYTES).map_err(lost)? else {
                let size = Frame::size(&self.input, MAX_FRAME_BYTES).map_err(lost)?.unwrap_or(0);
                self.input.reserve(size.saturating_sub(self.input.len()).max(READ_BYTES));
                if ready!(pin!(self.stream.read_buf(&mut self.input)).poll(context)).map_err(lost)? == 0 {
                    return Poll::Ready(Err(lost("the broker has closed it")));
                }
                self.heard_at = Instant::now();
                continue;
            };
            let (command, bytes) = (frame.decode().map_err(lost)?, frame.payload.len());
            self.input.advance(self.input.len() - rest.len() - bytes);
            let payload = self.input.split_to(bytes).freeze();
            if bytes > MAX_IDLE_CAPACITY {
                // Otherwise the buffer would retain the large allocation.
                self.input = BytesMut::from(&self.input[..]);
            }
            match command {
                Command::Ping(empty) => self.send(&Command::Pong(empty), &[]),
                Command::Pong(_) => {}
                command => return Poll::Ready(Ok((command, payload))),
            }
        }
    }
}
