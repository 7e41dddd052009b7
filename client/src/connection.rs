//! One buffered connection: the handshake, framing, requests and keep-alive.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use folio_wire::protocol::{Command, FRAME_PADDING, FrameError, MAX_MESSAGE_BYTES, command};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};

use crate::address::Address;
use crate::error::Error;
use crate::stream::Stream;

const CLIENT_VERSION: &str = concat!("folio-client-", env!("CARGO_PKG_VERSION"));
/// The bounds of the read size, which doubles whenever a read returns at least half of it.
const MIN_READ_BYTES: usize = 4 << 10;
const MAX_READ_BYTES: usize = 256 << 10;
/// The capacity above which an output buffer is not passed on to other connections.
const MAX_SPARE_BYTES: usize = 1 << 20;
/// The size of the frames that are accepted whatever limit the server announces.
///
/// A server also delivers the messages that it stored under a higher limit. Folio's highest is 32 MiB, to which
/// it can add metadata.
const MIN_FRAME_LIMIT: usize = 33 << 20;

thread_local! {
    /// An output buffer that has been drained. Connections that send in turn share it, so that
    /// they copy into memory that is in the CPU's cache.
    static SPARE_OUTPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The time limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) request: Duration,
    pub(crate) keep_alive: Duration,
}

/// A token that `Debug` does not show.
#[derive(Clone)]
pub(crate) struct Token(pub(crate) Arc<str>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// The settings that all connections of a client share.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) timeouts: Timeouts,
    pub(crate) token: Option<Token>,
    #[cfg(feature = "tls")]
    pub(crate) trust: crate::tls::Trust,
}

/// What has happened since the last tick of the keep-alive timer.
#[derive(Clone, Copy)]
enum Liveness {
    Received,
    Silent,
    Pinged,
}

/// A connection that has completed its handshake.
pub(crate) struct Connection {
    stream: Stream,
    address: Address,
    timeouts: Timeouts,
    input: BytesMut,
    read_bytes: usize,
    output: Vec<u8>,
    /// The length of the prefix of `output` that has been written.
    written: usize,
    /// A failed write. It is reported once the input has been read, which may hold receipts or the reason.
    write_error: Option<Error>,
    /// The error that ended the connection.
    error: Option<Error>,
    keep_alive: Interval,
    liveness: Liveness,
    last_request_id: u64,
    pub(crate) max_message_bytes: usize,
}

impl Connection {
    /// Connects to `address`, asking it to forward the session to `proxy_to` if that is set.
    pub(crate) async fn open(
        address: &Address,
        proxy_to: Option<&Address>,
        options: &Options,
    ) -> Result<Self, Error> {
        let timeouts = options.timeouts;
        let failed = |cause| Error::Connect { address: address.to_string(), cause: Arc::new(cause) };
        let timed_out =
            || io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {:?}", timeouts.request));
        let connected = timeout(timeouts.request, Stream::connect(address, options));
        let stream = connected.await.unwrap_or_else(|_| Err(timed_out())).map_err(failed)?;
        let mut keep_alive = interval_at(Instant::now() + timeouts.keep_alive, timeouts.keep_alive);
        keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut connection = Self {
            stream,
            address: address.clone(),
            timeouts,
            input: BytesMut::new(),
            read_bytes: MIN_READ_BYTES,
            output: Vec::new(),
            written: 0,
            write_error: None,
            error: None,
            keep_alive,
            liveness: Liveness::Received,
            last_request_id: 0,
            max_message_bytes: MAX_MESSAGE_BYTES,
        };

        let credentials = options.token.as_ref().map(|token| ("token", token.0.as_bytes().to_vec()));
        let mut connect = command::Connect::new(CLIENT_VERSION, credentials);
        connect.proxy_to_broker_url = proxy_to.map(Address::to_string);

        let accept =
            |reply, _| if let Command::Connected(connected) = reply { Some(connected) } else { None };
        let connected = connection.request("the handshake", |_| Command::Connect(connect), accept).await?;
        if let Some(Ok(max @ 1..)) = connected.max_message_size.map(usize::try_from) {
            connection.max_message_bytes = max;
        }
        Ok(connection)
    }

    /// Appends a frame to the output buffer.
    #[inline]
    pub(crate) fn queue(&mut self, command: &Command, payload: &[u8]) {
        if self.output.capacity() == 0 {
            self.output = SPARE_OUTPUT.try_with(Cell::take).unwrap_or_default();
        }
        command.encode_frame(payload.len(), &mut self.output);
        self.output.extend_from_slice(payload);
    }

    /// Returns the number of queued bytes that the socket has not accepted yet.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.output.len() - self.written
    }

    /// Sends the command that `build` makes from a new request ID, and waits for the reply.
    ///
    /// `accept` gets each incoming command and the request ID. Commands for which it returns `None` are
    /// discarded. Only one request is outstanding at a time, so any `Error` command fails this one.
    pub(crate) async fn request<T>(
        &mut self,
        request: &'static str,
        build: impl FnOnce(u64) -> Command,
        accept: impl Fn(Command, u64) -> Option<T>,
    ) -> Result<T, Error> {
        self.last_request_id += 1;
        let (id, after) = (self.last_request_id, self.timeouts.request);
        self.queue(&build(id), &[]);
        let reply = async {
            loop {
                while let Some((command, _)) = self.next_command()? {
                    if let Command::Error(error) = command {
                        return Err(Error::server(error.error, error.message));
                    } else if let Some(reply) = accept(command, id) {
                        return Ok(reply);
                    }
                }
                poll_fn(|cx| self.poll_io(cx)).await?;
            }
        };
        let reply = timeout(after, reply).await;
        reply.unwrap_or_else(|_| Err(Error::Timeout { address: self.address.to_string(), request, after }))
    }

    /// Makes a [request](Self::request) that the server answers with `Success`.
    pub(crate) async fn request_success(
        &mut self,
        request: &'static str,
        build: impl FnOnce(u64) -> Command,
    ) -> Result<(), Error> {
        let accept =
            |reply, id| matches!(reply, Command::Success(reply) if reply.request_id == id).then_some(());
        self.request(request, build, accept).await
    }

    /// Passes incoming commands and their payloads to `handle`, until it has produced at least one item.
    ///
    /// An error from `handle` ends the connection. The items before an error are returned first.
    #[inline]
    pub(crate) fn poll_items<T>(
        &mut self,
        cx: &mut Context<'_>,
        items: &mut Vec<T>,
        mut handle: impl FnMut(Command, Bytes, &Address) -> Result<Option<T>, Error>,
    ) -> Poll<Result<(), Error>> {
        let before = items.len();
        let error = loop {
            match self.next_command() {
                Ok(Some((command, payload))) => match handle(command, payload, &self.address) {
                    Ok(item) => items.extend(item),
                    Err(error) => break error,
                },
                Ok(None) if items.len() > before => return Poll::Ready(Ok(())),
                Ok(None) => match ready!(self.poll_io(cx)) {
                    Ok(()) => {}
                    Err(error) => break error,
                },
                Err(error) => break error,
            }
        };
        self.error = Some(error.clone());
        Poll::Ready(if items.len() > before { Ok(()) } else { Err(error) })
    }

    /// Removes the next complete command and its payload from the input buffer.
    ///
    /// Answers pings, and skips commands of unknown types.
    #[inline]
    fn next_command(&mut self) -> Result<Option<(Command, Bytes)>, Error> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        let max_bytes = MIN_FRAME_LIMIT.max(self.max_message_bytes + FRAME_PADDING);
        loop {
            match Command::take_frame(&mut self.input, max_bytes) {
                Ok(Some((Command::Ping(empty), _))) => self.queue(&Command::Pong(empty), &[]),
                Ok(frame) => return Ok(frame),
                Err(FrameError::Unsupported { .. }) => {}
                Err(error) => return Err(self.malformed(&error)),
            }
        }
    }

    /// Writes as much output as the socket accepts, and reads once. Is ready when new input has arrived.
    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        loop {
            if let Poll::Ready(Err(error)) = self.poll_flush(cx) {
                self.write_error = Some(error);
            }
            if let Poll::Ready(result) = self.poll_read(cx) {
                return Poll::Ready(result);
            }
            if let Some(error) = &self.write_error {
                return Poll::Ready(Err(error.clone()));
            }
            ready!(self.keep_alive.poll_tick(cx));
            self.check_liveness()?;
        }
    }

    /// Writes the output buffer. Is ready when the socket has accepted all of it.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while self.written < self.output.len() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.output[self.written..]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(self.lost(io::ErrorKind::WriteZero.into()))),
                Poll::Ready(Ok(bytes)) => self.written += bytes,
                Poll::Ready(Err(cause)) => return Poll::Ready(Err(self.lost(cause))),
                Poll::Pending => {
                    // Compacting only after half of the buffer keeps the copying linear.
                    if self.written > self.output.len() / 2 {
                        self.output.drain(..std::mem::take(&mut self.written));
                    }
                    return Poll::Pending;
                }
            }
        }
        self.output.clear();
        self.written = 0;
        if (1..=MAX_SPARE_BYTES).contains(&self.output.capacity()) {
            // This fails only while the thread exits, and the connection then retains its buffer.
            let _shared = SPARE_OUTPUT.try_with(|spare| {
                // If there is a spare already, the connections queue at the same time and each needs its own.
                let held = spare.take();
                spare.set(if held.capacity() == 0 { std::mem::take(&mut self.output) } else { held });
            });
        }
        // TLS has a buffer of its own.
        Pin::new(&mut self.stream).poll_flush(cx).map_err(|cause| self.lost(cause))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 2 {
            self.input.reserve(self.read_bytes);
        }
        let read = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx));
        // TLS reports the end of the input as an error, unless the server has announced it.
        let read = read
            .or_else(|error| if error.kind() == io::ErrorKind::UnexpectedEof { Ok(0) } else { Err(error) });
        Poll::Ready(match read {
            Ok(0) => Err(self.lost(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the server"))),
            Ok(bytes) => {
                if bytes >= self.read_bytes / 2 {
                    self.read_bytes = (self.read_bytes * 2).min(MAX_READ_BYTES);
                }
                self.liveness = Liveness::Received;
                Ok(())
            }
            Err(cause) => Err(self.lost(cause)),
        })
    }

    /// Sends a ping after one silent interval, and fails after a second one.
    fn check_liveness(&mut self) -> Result<(), Error> {
        self.liveness = match self.liveness {
            Liveness::Received => Liveness::Silent,
            Liveness::Silent => {
                self.queue(&Command::Ping(command::Empty::default()), &[]);
                Liveness::Pinged
            }
            Liveness::Pinged => {
                let (address, after) = (self.address.to_string(), self.timeouts.keep_alive);
                return Err(Error::Timeout { address, request: "a keep-alive ping", after });
            }
        };
        Ok(())
    }

    fn lost(&self, cause: io::Error) -> Error {
        Error::Disconnected { address: self.address.to_string(), cause: Arc::new(cause) }
    }

    #[cold]
    fn malformed(&self, error: &FrameError) -> Error {
        let problem = if self.input.starts_with(b"HTTP/") {
            "it answered with HTTP; use the port of the binary protocol".to_owned()
        } else if self.input.starts_with(&[21, 3]) {
            // The header of a TLS alert.
            "it answered with TLS; use a pulsar+ssl:// URL".to_owned()
        } else {
            error.to_string()
        };
        Error::Protocol { address: self.address.to_string(), problem }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("address", &self.address).finish_non_exhaustive()
    }
}
