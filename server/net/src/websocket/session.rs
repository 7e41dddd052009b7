//! Drives an [`Endpoint`] on a WebSocket, and limits what a slow client can make the server buffer.

mod metered;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use folio_service::limits::{SMALL_FRAME_BYTES, Share};
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::transport::Stream;
use futures_util::future::BoxFuture;
use futures_util::{SinkExt, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use self::metered::Metered;
use super::closure::Closure;
use super::consumer::Consumer;
use super::outbox::{FRAGMENT_BYTES, Outbox};
use super::producer::Producer;
use super::{Caller, ConsumerOptions, ProducerOptions, Timer};
use crate::socket::{MIN_PROGRESS_BYTES, STALL_TIMEOUT};

const READ_BYTES: usize = 8 << 10;
/// The number of messages that are read before the endpoint is polled.
const READS_PER_TURN: usize = 256;
/// The size of the messages that an endpoint may buffer for an inactive client before that client counts as stalled.
const MAX_IDLE_BYTES: usize = 2 << 20;
/// How long a client may accept no output.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the header and the mask of a client's ping or pong.
const CONTROL_HEADER_BYTES: usize = 6;

/// A producer, consumer or reader.
pub(super) trait Endpoint: Send + 'static {
    /// Returns `false` while the client's messages should not be read.
    fn wants_input(&self, outbox: &Outbox) -> bool;

    /// Handles a text message from the client.
    fn on_text(&mut self, text: &str, outbox: &mut Outbox) -> Result<(), Closure>;

    /// Makes progress. Returns `true` if it must be called again, and otherwise arranges to wake the task.
    fn poll(&mut self, context: &mut Context<'_>, outbox: &mut Outbox) -> Result<bool, Closure>;

    /// Returns the size of the messages that the endpoint buffers.
    fn buffered_bytes(&self) -> usize;

    /// Completes the client's requests, and closes the endpoint's producers or consumers.
    fn close(&mut self) -> BoxFuture<'_, ()>;
}

/// A session whose producers or consumers are open, and that waits for its WebSocket.
///
/// Opening comes before the upgrade, so that a refusal can be reported as an HTTP status.
pub struct OpenSession {
    endpoint: Box<dyn Endpoint>,
    caller: Arc<Caller>,
}

impl OpenSession {
    /// Opens a producer on each partition of `topic`.
    pub fn producer(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> BoxFuture<'static, Result<Self, Refusal>> {
        Box::pin(async move {
            let producer = Producer::open(Arc::clone(&caller), topic, options).await?;
            Ok(Self { endpoint: Box::new(producer), caller })
        })
    }

    /// Opens a consumer or reader on each partition of the topics in `options`.
    pub fn consumer(
        caller: Arc<Caller>,
        options: ConsumerOptions,
    ) -> BoxFuture<'static, Result<Self, Refusal>> {
        Box::pin(async move {
            let consumer = Consumer::open(Arc::clone(&caller), options).await?;
            Ok(Self { endpoint: Box::new(consumer), caller })
        })
    }

    /// Runs the session on an upgraded connection. `unread` is input that was already taken from `stream`.
    pub fn serve(self, stream: Stream, unread: Bytes) -> BoxFuture<'static, ()> {
        Box::pin(serve(stream, unread, self.endpoint, self.caller))
    }
}

/// The side that has ended a session.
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

struct Session {
    socket: WebSocketStream<Metered>,
    endpoint: Box<dyn Endpoint>,
    caller: Arc<Caller>,
    outbox: Outbox,
    /// Whether output is waiting for the socket to become writable.
    is_blocked: bool,
    wants_ping: bool,
    /// When a tick last saw progress.
    active_at: Instant,
    next_tick: Instant,
    tick_timer: Timer,
    /// This session's share of the gateway's `stalled_bytes`, while its client is stalled.
    stalled_share: Option<Share>,
}

async fn serve(mut stream: Stream, unread: Bytes, endpoint: Box<dyn Endpoint>, caller: Arc<Caller>) {
    #[cfg(target_os = "linux")]
    if let Some(socket) = stream.socket() {
        // The HTTP port's limit is too short for a consumer that reads between slow tasks.
        let _limited = socket2::SockRef::from(&*socket).set_tcp_user_timeout(Some(WRITE_TIMEOUT));
    }
    let address = stream.socket().and_then(|socket| socket.peer_addr().ok()).map(tracing::field::display);

    // A message must fit the largest payload as Base64, and the other fields.
    let max_bytes = caller.service().limits.max_message_bytes.div_ceil(3) * 4 + SMALL_FRAME_BYTES;
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(FRAGMENT_BYTES / 4)
        .max_write_buffer_size(4 * FRAGMENT_BYTES)
        .max_message_size(Some(max_bytes))
        .max_frame_size(Some(max_bytes));

    let metered = Metered::new(stream, unread);
    let mut session = Session {
        socket: WebSocketStream::from_raw_socket(metered, Role::Server, Some(config)).await,
        endpoint,
        caller,
        outbox: Outbox::default(),
        is_blocked: false,
        wants_ping: false,
        active_at: Instant::now(),
        next_tick: Instant::now() + STALL_TIMEOUT,
        tick_timer: Timer::default(),
        stalled_share: None,
    };

    let end = poll_fn(|context| match session.poll(context) {
        Ok(()) => Poll::Pending,
        Err(end) => Poll::Ready(end),
    })
    .await;

    // Closing takes time, during which this session's share must not cause others to be closed too.
    session.stalled_share = None;
    if let End::Server(Closure { code, reason }) = &end {
        tracing::info!(client = address, %code, reason, "WebSocket session closed");
    }
    session.close(end).await;
}

impl Session {
    /// Takes one turn, and arranges for the task to be woken for the next.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let has_read = self.read(context)?;
        let is_busy = self.endpoint.poll(context, &mut self.outbox)?;

        let has_ticked = self.tick_timer.has_passed(self.next_tick, context);
        if has_ticked {
            self.on_tick()?;
        }

        let has_written = self.write(context)?;

        // Yielding instead of looping lets the thread's other tasks run between turns.
        if has_written || has_read || is_busy || has_ticked {
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Passes the client's messages to the endpoint. Returns `true` if it has read some, and more may be ready.
    fn read(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        for count in 0..READS_PER_TURN {
            if !self.endpoint.wants_input(&self.outbox) {
                return Ok(count > 0);
            }

            let Poll::Ready(message) = self.socket.poll_next_unpin(context) else { return Ok(false) };
            let partial_bytes = &mut self.socket.get_mut().partial_message_bytes;
            match message.ok_or(End::Client)?? {
                Message::Text(text) => {
                    *partial_bytes = 0;
                    self.endpoint.on_text(&text, &mut self.outbox)?;
                }
                Message::Binary(_) => {
                    return Err(
                        Closure::new(CloseCode::Unsupported, "only text messages are accepted").into()
                    );
                }
                Message::Close(_) => return Err(End::Client),
                // A ping or pong may arrive within a fragmented message, whose bytes must stay counted.
                control => {
                    *partial_bytes = partial_bytes.saturating_sub(control.len() + CONTROL_HEADER_BYTES);
                }
            }
        }
        Ok(true)
    }

    /// Writes as many frames as the socket accepts. Returns `true` if the session needs another turn.
    fn write(&mut self, context: &mut Context<'_>) -> Result<bool, Error> {
        let mut has_written = false;
        while self.socket.poll_ready_unpin(context)?.is_ready() {
            let frame = if self.wants_ping {
                self.wants_ping = false;
                Message::Ping(Bytes::new())
            } else if let Some(frame) = self.outbox.take_frame() {
                frame
            } else {
                break;
            };
            self.socket.start_send_unpin(frame)?;
            has_written = true;
        }

        self.is_blocked = self.socket.poll_flush_unpin(context)?.is_pending();
        // If the flush has succeeded although the socket was not ready before, nothing else wakes the task.
        let can_write_more = !self.is_blocked && self.outbox.bytes() > 0;
        Ok(has_written || can_write_more)
    }

    /// Pings a silent client, and ends the session if its client is stalled for too long or costs too much memory.
    fn on_tick(&mut self) -> Result<(), Closure> {
        self.next_tick = Instant::now() + STALL_TIMEOUT;
        let gateway = &self.caller.gateway;
        let limits = &gateway.service.limits;

        let progress_bytes = std::mem::take(&mut self.socket.get_mut().progress_bytes);
        if progress_bytes > 0 {
            self.active_at = Instant::now();
        }

        // The pong is not awaited, because some libraries send it only when the application reads. The ping
        // makes TCP notice a host that has gone.
        if self.active_at.elapsed() >= limits.keep_alive {
            self.wants_ping = true;
        }

        // The previous tick's share is released first, so that the session never counts twice.
        self.stalled_share = None;
        if progress_bytes < MIN_PROGRESS_BYTES && self.is_waiting_for_client() {
            self.stalled_share = Some(gateway.stalled_bytes.add(self.buffered_bytes()));
            if gateway.stalled_bytes.get() > limits.max_buffered_bytes {
                let reason = "the client is stalled while the server's buffers are full";
                return Err(Closure::new(CloseCode::Again, reason));
            }
        }

        if self.is_blocked && self.active_at.elapsed() >= WRITE_TIMEOUT {
            return Err(Closure::new(CloseCode::Again, "the client has stopped reading"));
        }
        Ok(())
    }

    /// Returns `true` if the session has buffers that only the client's progress can free.
    fn is_waiting_for_client(&self) -> bool {
        let is_within_large_message = self.socket.get_ref().partial_message_bytes > SMALL_FRAME_BYTES;
        // An endpoint that takes no input waits for a broker, not for its client.
        let is_endpoint_waiting =
            self.endpoint.buffered_bytes() > MAX_IDLE_BYTES && self.endpoint.wants_input(&self.outbox);

        self.is_blocked || is_within_large_message || is_endpoint_waiting
    }

    fn buffered_bytes(&self) -> usize {
        self.socket.get_ref().partial_message_bytes + self.outbox.bytes() + self.endpoint.buffered_bytes()
    }

    async fn close(mut self, end: End) {
        // The endpoint closes first, so that a client that has seen the close frame can reuse its producer name
        // or subscription at once.
        self.endpoint.close().await;
        let _closed = timeout(CLOSE_TIMEOUT, self.close_socket(end)).await;
    }

    async fn close_socket(&mut self, end: End) -> Result<(), Error> {
        if let End::Server(closure) = end {
            while let Some(frame) = self.outbox.take_frame() {
                self.socket.feed(frame).await?;
            }
            self.socket.feed(Message::Close(Some(closure.into_frame()))).await?;
        }

        // This also sends the answer to the client's close frame, and then reports the closure as an error.
        let _flushed = self.socket.flush().await;

        // Closing a socket with unread input resets it, which can discard the close frame.
        let stream = self.socket.get_mut();
        stream.shutdown().await?;
        tokio::io::copy(stream, &mut tokio::io::sink()).await?;
        Ok(())
    }
}
