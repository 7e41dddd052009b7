//! Drives an [`Endpoint`] on a WebSocket, and limits what a slow client can make the server hold.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use folio_service::limits::{SMALL_FRAME_BYTES, Share};
use folio_service::refusal::Refusal;
use folio_service::transport::Stream;
use folio_wire::protocol::command::ErrorCode;
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{Caller, Timer};
use crate::socket::{MIN_PROGRESS_BYTES, STALL_TIMEOUT};

/// Larger messages are sent as several frames, so that the library's buffer stays small.
const FRAGMENT_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 8 << 10;
/// The number of messages that are read before the endpoint is polled.
const READS_PER_TURN: usize = 256;
/// The size of the messages that may wait for a client's acknowledgements or permits without making it stalled.
const MAX_IDLE_BYTES: usize = 2 << 20;
/// How long a client may accept no output.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest reason that fits in a close frame.
const MAX_REASON_BYTES: usize = 123;

/// The reason why the server ends a session.
pub struct Closure {
    code: CloseCode,
    pub reason: String,
}

impl Closure {
    pub(super) fn going_away(reason: &str) -> Self {
        Self { code: CloseCode::Away, reason: reason.to_owned() }
    }

    /// Blames a message of the client.
    pub(super) fn invalid(reason: String) -> Self {
        Self { code: CloseCode::Invalid, reason }
    }
}

impl From<Refusal> for Closure {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal.code {
            ErrorCode::Authentication | ErrorCode::Authorization => CloseCode::Policy,
            _ => CloseCode::Error,
        };
        Self { code, reason: refusal.message }
    }
}

/// The text messages that have yet to be written.
#[derive(Default)]
pub struct Outbox {
    messages: VecDeque<Bytes>,
    bytes: usize,
    /// Whether a fragment of the first message has been written.
    is_continued: bool,
}

impl Outbox {
    pub(super) fn push(&mut self, message: &impl serde::Serialize) {
        let mut text = serde_json::to_vec(message).expect("the messages have only strings as keys");
        text.shrink_to_fit();
        self.bytes += text.len();
        self.messages.push_back(text.into());
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn take_frame(&mut self) -> Option<Message> {
        let rest = self.messages.front_mut()?;
        let fragment = rest.split_to(rest.len().min(FRAGMENT_BYTES));
        let is_final = rest.is_empty();
        if is_final {
            self.messages.pop_front();
        }
        self.bytes -= fragment.len();
        let kind =
            if std::mem::replace(&mut self.is_continued, !is_final) { Data::Continue } else { Data::Text };
        Some(Message::Frame(Frame::message(fragment, OpCode::Data(kind), is_final)))
    }
}

/// A producer, consumer or reader.
pub trait Endpoint: Send + 'static {
    /// Returns `false` while the client's messages should not be read.
    fn wants_input(&self, outbox: &Outbox) -> bool;

    fn on_text(&mut self, text: &str, outbox: &mut Outbox) -> Result<(), Closure>;

    /// Makes progress. Returns `true` if it must be called again, and otherwise arranges to wake the task.
    fn poll(&mut self, context: &mut Context<'_>, outbox: &mut Outbox) -> Result<bool, Closure>;

    /// Returns the size of the messages that it holds.
    fn held_bytes(&self) -> usize;

    /// Completes what the client has asked for, and leaves the brokers.
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

/// A stream that counts its bytes.
struct Metered {
    stream: Stream,
    /// What has arrived with the request's head.
    unread: Bytes,
    /// The bytes that were read since the last complete message.
    partial: usize,
    /// The bytes that were read or written since the last tick.
    progress: usize,
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if self.unread.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        } else {
            let bytes = self.unread.len().min(buffer.remaining());
            buffer.put_slice(&self.unread.split_to(bytes));
        }
        self.partial += buffer.filled().len() - before;
        self.progress += buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.progress += written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

enum End {
    /// The client has closed the session, or its connection has failed.
    Client,
    Server(Closure),
}

impl From<Closure> for End {
    fn from(closure: Closure) -> Self {
        Self::Server(closure)
    }
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Capacity(_) => CloseCode::Size,
            Error::Utf8(_) => CloseCode::Invalid,
            Error::Protocol(_) => CloseCode::Protocol,
            _ => return Self::Client,
        };
        Self::Server(Closure { code, reason: error.to_string() })
    }
}

struct Session<E> {
    socket: WebSocketStream<Metered>,
    endpoint: E,
    caller: Arc<Caller>,
    outbox: Outbox,
    /// Whether the socket has refused output.
    is_blocked: bool,
    wants_ping: bool,
    /// When a tick last saw progress.
    active_at: Instant,
    next_tick: Instant,
    timer: Timer,
    /// This session's part of the bytes that stalled clients hold.
    stalled: Option<Share>,
}

/// Serves `endpoint` on a connection that has been upgraded. `unread` has already been read from it.
pub async fn serve(mut stream: Stream, unread: Bytes, endpoint: impl Endpoint, caller: Arc<Caller>) {
    #[cfg(target_os = "linux")]
    if let Some(socket) = stream.socket() {
        // The HTTP port's limit is too short for a consumer that reads between slow tasks.
        let _limited = socket2::SockRef::from(&*socket).set_tcp_user_timeout(Some(WRITE_TIMEOUT));
    }
    let address = stream.socket().and_then(|socket| socket.peer_addr().ok()).map(tracing::field::display);
    // The largest payload as Base64, and the other fields.
    let max_bytes = caller.service().limits.max_message_bytes.div_ceil(3) * 4 + SMALL_FRAME_BYTES;
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(FRAGMENT_BYTES / 4)
        .max_write_buffer_size(4 * FRAGMENT_BYTES)
        .max_message_size(Some(max_bytes))
        .max_frame_size(Some(max_bytes));
    let metered = Metered { stream, unread, partial: 0, progress: 0 };
    let mut session = Session {
        socket: WebSocketStream::from_raw_socket(metered, Role::Server, Some(config)).await,
        endpoint,
        caller,
        outbox: Outbox::default(),
        is_blocked: false,
        wants_ping: false,
        active_at: Instant::now(),
        next_tick: Instant::now() + STALL_TIMEOUT,
        timer: Timer::default(),
        stalled: None,
    };
    let end = poll_fn(|context| session.poll(context).err().map_or(Poll::Pending, Poll::Ready)).await;
    session.stalled = None;
    if let End::Server(Closure { code, reason }) = &end {
        tracing::info!(client = address, %code, reason, "WebSocket session closed");
    }
    session.close(end).await;
}

impl<E: Endpoint> Session<E> {
    /// Takes one turn, and arranges for the task to be woken for the next.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let has_read = self.read(context)?;
        let is_busy = self.endpoint.poll(context, &mut self.outbox)?;
        let has_ticked = self.timer.has_passed(self.next_tick, context);
        if has_ticked {
            self.on_tick()?;
        }
        if self.write(context)? || has_read || is_busy || has_ticked {
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Returns `true` if it has read a message, and there may be more.
    fn read(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        for count in 0..READS_PER_TURN {
            if !self.endpoint.wants_input(&self.outbox) {
                return Ok(count > 0);
            }
            let Poll::Ready(message) = self.socket.poll_next_unpin(context) else { return Ok(false) };
            let partial = &mut self.socket.get_mut().partial;
            match message.ok_or(End::Client)?? {
                Message::Text(text) => {
                    *partial = 0;
                    self.endpoint.on_text(&text, &mut self.outbox)?;
                }
                Message::Binary(_) => {
                    let reason = "only text messages are accepted".to_owned();
                    return Err(Closure { code: CloseCode::Unsupported, reason }.into());
                }
                Message::Close(_) => return Err(End::Client),
                // A ping or pong, whose header and mask have 6 bytes. It may be within a fragmented message.
                control => *partial = partial.saturating_sub(control.len() + 6),
            }
        }
        Ok(true)
    }

    /// Returns `true` if it has taken anything from the outbox.
    fn write(&mut self, context: &mut Context<'_>) -> Result<bool, Error> {
        let mut has_written = false;
        while self.socket.poll_ready_unpin(context)?.is_ready() {
            let ping = std::mem::take(&mut self.wants_ping).then(|| Message::Ping(Bytes::new()));
            let Some(frame) = ping.or_else(|| self.outbox.take_frame()) else { break };
            self.socket.start_send_unpin(frame)?;
            has_written = true;
        }
        self.is_blocked = self.socket.poll_flush_unpin(context)?.is_pending();
        // The flush may have succeeded where the wait for readiness did not.
        Ok(has_written || !self.is_blocked && self.outbox.bytes > 0)
    }

    /// Pings a silent client, and closes the session of one that is stalled for too long or costs too much.
    fn on_tick(&mut self) -> Result<(), Closure> {
        self.next_tick = Instant::now() + STALL_TIMEOUT;
        let (gateway, metered) = (&self.caller.gateway, self.socket.get_mut());
        let progress = std::mem::take(&mut metered.progress);
        if progress > 0 {
            self.active_at = Instant::now();
        }
        // The answer is not awaited, because some libraries send it only when the application reads. The ping
        // makes TCP notice a host that has gone.
        self.wants_ping |= self.active_at.elapsed() >= gateway.service.limits.keep_alive;
        // An endpoint that takes no input waits for a broker, not for its client.
        let is_holding =
            self.endpoint.held_bytes() > MAX_IDLE_BYTES && self.endpoint.wants_input(&self.outbox);
        let is_stalled = progress < MIN_PROGRESS_BYTES
            && (self.is_blocked || metered.partial > SMALL_FRAME_BYTES || is_holding);
        let bytes = metered.partial + self.outbox.bytes + self.endpoint.held_bytes();
        self.stalled = None;
        self.stalled = is_stalled.then(|| gateway.stalled_bytes.add(bytes));
        let reason = if is_stalled && gateway.stalled_bytes.get() > gateway.service.limits.max_buffered_bytes
        {
            "the client is stalled while the server's buffers are full"
        } else if self.is_blocked && self.active_at.elapsed() >= WRITE_TIMEOUT {
            "the client has stopped reading"
        } else {
            return Ok(());
        };
        Err(Closure { code: CloseCode::Again, reason: reason.to_owned() })
    }

    async fn close(mut self, end: End) {
        // First, so that a client that has seen the close frame can take its name or subscription again.
        self.endpoint.close().await;
        let closing = async {
            if let End::Server(Closure { code, mut reason }) = end {
                while let Some(frame) = self.outbox.take_frame() {
                    self.socket.feed(frame).await.ok()?;
                }
                reason.truncate((0..=MAX_REASON_BYTES).rfind(|end| reason.is_char_boundary(*end))?);
                self.socket
                    .feed(Message::Close(Some(CloseFrame { code, reason: reason.into() })))
                    .await
                    .ok()?;
            }
            // This also sends the answer to the client's close frame, and then reports the closure as an error.
            let _flushed = self.socket.flush().await;
            // Closing a socket with unread input resets it, which can discard the close frame.
            self.socket.get_mut().shutdown().await.ok()?;
            tokio::io::copy(self.socket.get_mut(), &mut tokio::io::sink()).await.ok()
        };
        let _closed = timeout(CLOSE_TIMEOUT, closing).await;
    }
}
