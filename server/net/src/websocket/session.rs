//! Drives an [`Endpoint`] on a WebSocket, and limits what a slow client can make the server buffer.

mod frames;
mod metered;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use folio_broker::MemoryReservation;
use folio_service::limits::{SMALL_FRAME_BYTES, Share};
use folio_service::memory::Holder;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::transport::Stream;
use futures_util::future::BoxFuture;
use futures_util::{SinkExt, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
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
/// How long a session may wait for a broker, while other sessions wait for the buffer space that it holds.
const MAX_HOLD: Duration = Duration::from_secs(10);
/// The bytes transferred after which tungstenite's buffers are replaced, once the client is idle.
const MAX_BYTES_BEFORE_RENEWAL: usize = 8 << 10;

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

    /// Returns how many of those bytes the client has sent, and a broker has not stored.
    fn unstored_bytes(&self) -> usize {
        0
    }

    /// Returns `true` while the server's pools limit the buffered messages, which then wait for the server.
    fn is_using_pools(&self) -> bool {
        false
    }

    /// Called after each attempt to write `outbox`.
    fn on_written(&mut self, _outbox: &Outbox) {}

    /// Called once a second, with the bytes that the client has transferred in it. An error ends the session.
    fn on_tick(&mut self, _outbox: &Outbox, _progress_bytes: usize) -> Result<(), Closure> {
        Ok(())
    }

    /// Completes the client's requests, and closes the endpoint's producers or consumers.
    fn close(&mut self) -> BoxFuture<'_, ()>;
}

/// A session whose producers or consumers are open, and that waits for its WebSocket.
///
/// Opening comes before the upgrade, so that a refusal can be reported as an HTTP status.
pub struct OpenSession {
    endpoint: Box<dyn Endpoint>,
    caller: Arc<Caller>,
    memory: MemoryReservation,
}

fn reserve_memory(caller: &Caller) -> Result<MemoryReservation, Refusal> {
    caller.service().reserve_memory(Holder::Session { has_tls: caller.client.has_tls })
}

impl OpenSession {
    /// Opens a producer on each partition of `topic`.
    pub fn producer(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> BoxFuture<'static, Result<Self, Refusal>> {
        Box::pin(async move {
            let memory = reserve_memory(&caller)?;
            let producer = Producer::open(Arc::clone(&caller), topic, options).await?;
            Ok(Self { endpoint: Box::new(producer), caller, memory })
        })
    }

    /// Opens a consumer or reader on each partition of the topics in `options`.
    pub fn consumer(
        caller: Arc<Caller>,
        options: ConsumerOptions,
    ) -> BoxFuture<'static, Result<Self, Refusal>> {
        Box::pin(async move {
            let memory = reserve_memory(&caller)?;
            let consumer = Consumer::open(Arc::clone(&caller), options).await?;
            Ok(Self { endpoint: Box::new(consumer), caller, memory })
        })
    }

    /// Runs the session on an upgraded connection. `unread` is input that was already taken from `stream`.
    pub fn serve(self, stream: Stream, unread: &[u8]) -> BoxFuture<'static, ()> {
        Box::pin(serve(stream, Bytes::copy_from_slice(unread), self))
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
        let code = match &error {
            Error::Io(error)
                if error
                    .get_ref()
                    .is_some_and(<dyn std::error::Error + Send + Sync>::is::<ProtocolError>) =>
            {
                CloseCode::Protocol
            }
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
    /// This session's share of the stalled sessions' buffers, while its client is stalled.
    stalled_share: Option<Share>,
    /// Since when other sessions have waited for buffer space, while this one has released none.
    holding_since: Option<Instant>,
    /// The bytes that the ticks have counted since tungstenite's buffers were new.
    bytes_since_renewal: usize,
    /// Whether tungstenite's buffers should be replaced, because the client has become idle after using them.
    is_idle_after_use: bool,
}

async fn serve(mut stream: Stream, unread: Bytes, opened: OpenSession) {
    let OpenSession { endpoint, caller, memory: _memory } = opened;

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

    let metered = Metered::new(stream, unread, Arc::clone(&caller.gateway.service), max_bytes);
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
        holding_since: None,
        bytes_since_renewal: 0,
        is_idle_after_use: false,
    };

    let end = loop {
        if let Err(end) = poll_fn(|context| session.poll(context)).await {
            break end;
        }

        // Tungstenite never shrinks its buffers. Between messages it has no other state, so it can be replaced.
        let mut metered = session.socket.into_inner();
        metered.has_read_large_message = false;
        session.socket = WebSocketStream::from_raw_socket(metered, Role::Server, Some(config)).await;
        session.bytes_since_renewal = 0;
        session.is_idle_after_use = false;
    };

    // Closing takes time, during which this session's share must not cause others to be closed too.
    session.stalled_share = None;
    session.socket.get_mut().release_space();
    if let End::Server(Closure { code, reason }) = &end {
        tracing::info!(client = address, %code, reason, "WebSocket session closed");
    }
    session.close(end).await;
}

fn stalled() -> Closure {
    Closure::new(CloseCode::Again, "the client is stalled while the server's buffers are full")
}

/// How a turn's reading has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    /// Tungstenite has no complete message left, and more input wakes the task.
    Drained,
    /// The endpoint wants no input.
    Paused,
    /// Messages were read, and more may be ready.
    Unfinished,
}

impl Session {
    /// Takes one turn, and arranges for the task to be woken for the next.
    ///
    /// Completes without an error if tungstenite's buffers are empty, and should be replaced.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        let input = self.read(context)?;
        let is_busy = self.endpoint.poll(context, &mut self.outbox).map_err(End::from)?;
        if self.socket.get_mut().retain_received(self.endpoint.unstored_bytes()) {
            self.holding_since = None;
        }

        let has_ticked = self.tick_timer.has_passed(self.next_tick, context);
        if has_ticked {
            self.on_tick().map_err(End::from)?;
        }

        let has_written = self.write(context).map_err(End::from)?;
        self.endpoint.on_written(&self.outbox);

        // Yielding instead of looping lets the thread's other tasks run between turns.
        if has_written || input == Input::Unfinished || is_busy || has_ticked {
            context.waker().wake_by_ref();
        }

        let metered = self.socket.get_ref();
        let is_empty = input == Input::Drained && metered.is_at_boundary() && !self.is_blocked;
        if is_empty && (metered.has_read_large_message || self.is_idle_after_use) {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    /// Passes the client's messages to the endpoint.
    fn read(&mut self, context: &mut Context<'_>) -> Result<Input, End> {
        for count in 0..READS_PER_TURN {
            if !self.endpoint.wants_input(&self.outbox) {
                self.socket.get_mut().cancel_waiting();
                return Ok(if count > 0 { Input::Unfinished } else { Input::Paused });
            }

            let Poll::Ready(message) = self.socket.poll_next_unpin(context) else {
                return Ok(Input::Drained);
            };
            match message.ok_or(End::Client)?? {
                Message::Text(text) => self.endpoint.on_text(&text, &mut self.outbox)?,
                Message::Binary(_) => {
                    return Err(
                        Closure::new(CloseCode::Unsupported, "only text messages are accepted").into()
                    );
                }
                Message::Close(_) => return Err(End::Client),
                // Tungstenite answers pings.
                _ => {}
            }
        }
        Ok(Input::Unfinished)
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
        let service = self.caller.service();
        let limits = &service.limits;

        let progress_bytes = std::mem::take(&mut self.socket.get_mut().progress_bytes);
        if progress_bytes > 0 {
            self.active_at = Instant::now();
        }
        self.bytes_since_renewal = self.bytes_since_renewal.saturating_add(progress_bytes);
        self.is_idle_after_use =
            progress_bytes < MAX_BYTES_BEFORE_RENEWAL && self.bytes_since_renewal > MAX_BYTES_BEFORE_RENEWAL;

        // The pong is not awaited, because some libraries send it only when the application reads. The ping
        // makes TCP notice a host that has gone.
        if self.active_at.elapsed() >= limits.keep_alive {
            self.wants_ping = true;
        }

        // The previous tick's share is released first, so that the session never counts twice.
        self.stalled_share = None;
        if progress_bytes < MIN_PROGRESS_BYTES && self.is_waiting_for_client() {
            self.stalled_share = Some(service.buffers.websocket_stalled.add(self.buffered_bytes()));
            if service.buffers.websocket_stalled.get() > service.settings.max_stalled_bytes {
                return Err(stalled());
            }
        }

        self.endpoint.on_tick(&self.outbox, progress_bytes)?;

        // Output and pings bring a message no closer to its end.
        let metered = self.socket.get_mut();
        if metered.take_data_bytes() < MIN_PROGRESS_BYTES && metered.is_holding_up_others() {
            // The first tick only starts the clock, because the space may just have been granted.
            let held = self.holding_since.get_or_insert_with(Instant::now).elapsed();
            let is_client_late =
                metered.is_receiving_large_message() && self.endpoint.wants_input(&self.outbox);
            if is_client_late && held >= STALL_TIMEOUT / 2 {
                return Err(stalled());
            }
            if held >= MAX_HOLD {
                let reason = "the client's messages are not being stored, and the server's buffers are full";
                return Err(Closure::new(CloseCode::Again, reason));
            }
        } else {
            self.holding_since = None;
        }

        if self.is_blocked && self.active_at.elapsed() >= WRITE_TIMEOUT {
            return Err(Closure::new(CloseCode::Again, "the client has stopped reading"));
        }
        Ok(())
    }

    /// Returns `true` if the session has buffers that only the client's progress can free.
    fn is_waiting_for_client(&self) -> bool {
        let metered = self.socket.get_ref();
        let is_within_large_message =
            metered.is_receiving_large_message() && metered.partial_message_bytes() > SMALL_FRAME_BYTES;
        // An endpoint that takes no input waits for a broker, not for its client.
        let is_endpoint_waiting = self.endpoint.buffered_bytes() > MAX_IDLE_BYTES
            && self.endpoint.wants_input(&self.outbox)
            && !self.endpoint.is_using_pools();

        self.is_blocked || is_within_large_message || is_endpoint_waiting
    }

    fn buffered_bytes(&self) -> usize {
        self.socket.get_ref().partial_message_bytes() + self.outbox.bytes() + self.endpoint.buffered_bytes()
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
        let stream = &mut self.socket.get_mut().stream;
        stream.shutdown().await?;
        tokio::io::copy(stream, &mut tokio::io::sink()).await?;
        Ok(())
    }
}
