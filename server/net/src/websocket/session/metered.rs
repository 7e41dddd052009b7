//! Counts the bytes of a session's stream, and makes large messages wait for buffer space.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use folio_service::limits::SMALL_FRAME_BYTES;
use folio_service::service::Service;
use folio_service::transport::Stream;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio_tungstenite::tungstenite::error::ProtocolError;

use super::frames::Frames;

/// The buffer space for the message that is being received.
enum Reservation {
    /// The message is small so far, or there is none.
    None,
    Waiting(BoxFuture<'static, OwnedSemaphorePermit>),
    Held(OwnedSemaphorePermit),
}

/// The stream that tungstenite reads and writes.
pub(super) struct Metered {
    pub(super) stream: Stream,
    /// The input that the HTTP server has read beyond the handshake.
    unread: Bytes,
    service: Arc<Service>,
    max_message_bytes: usize,
    frames: Frames,
    reservation: Reservation,
    /// The reservations of the complete messages that the endpoint may still hold.
    received: Option<OwnedSemaphorePermit>,
    /// Whether the next read is to find no input, so that the session can replace tungstenite's buffer.
    should_pause: bool,
    /// Whether a large message has enlarged tungstenite's buffer. The session resets it.
    pub(super) has_read_large_message: bool,
    /// The bytes that were read or written since the last tick. The session resets it.
    pub(super) progress_bytes: usize,
}

impl Metered {
    pub(super) fn new(
        stream: Stream,
        unread: Bytes,
        service: Arc<Service>,
        max_message_bytes: usize,
    ) -> Self {
        Self {
            stream,
            unread,
            service,
            max_message_bytes,
            frames: Frames::default(),
            reservation: Reservation::None,
            received: None,
            should_pause: false,
            has_read_large_message: false,
            progress_bytes: 0,
        }
    }

    /// Releases all reservations of a session that has ended.
    pub(super) fn release_space(&mut self) {
        self.reservation = Reservation::None;
        self.received = None;
    }

    /// Returns `true` if the input so far consists of whole messages.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.frames.is_at_boundary()
    }

    /// Returns the size of what has arrived of an incomplete message.
    pub(super) fn partial_message_bytes(&self) -> usize {
        self.frames.partial_message().map_or(0, |message| message.received_bytes)
    }

    /// Returns the bytes of messages that have arrived since the last call.
    pub(super) fn take_data_bytes(&mut self) -> usize {
        std::mem::take(&mut self.frames.data_bytes)
    }

    /// Returns `true` if space is reserved for an incomplete message.
    pub(super) fn is_receiving_large_message(&self) -> bool {
        matches!(self.reservation, Reservation::Held(_))
    }

    /// Returns `true` if this session holds buffer space, and another is waiting for some.
    pub(super) fn is_holding_up_others(&self) -> bool {
        let own_waiters = usize::from(matches!(self.reservation, Reservation::Waiting(_)));
        (self.is_receiving_large_message() || self.received.is_some())
            && self.service.buffers.websocket_messages.waiters() > own_waiters
    }

    /// Releases the space of the complete messages, except for `bytes`. Returns `true` if there was any to release.
    pub(super) fn retain_received(&mut self, bytes: usize) -> bool {
        let Some(permit) = &mut self.received else { return false };
        if bytes <= SMALL_FRAME_BYTES {
            // A session may hold this much without a reservation.
            self.received = None;
            return true;
        }

        let excess = permit.num_permits().saturating_sub(bytes);
        drop(permit.split(excess));
        excess > 0
    }

    /// Leaves the queue for buffer space. A session that is not reading would not notice its turn, and keep the space.
    pub(super) fn cancel_waiting(&mut self) {
        if matches!(self.reservation, Reservation::Waiting(_)) {
            self.reservation = Reservation::None;
        }
    }

    /// Completes once the current message is small or has its space.
    ///
    /// The whole message is reserved at once, so sessions cannot wait for each other's remaining bytes.
    fn poll_reserve(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if matches!(self.reservation, Reservation::None)
            && let Some(message) = self.frames.partial_message()
            && message.announced_bytes > SMALL_FRAME_BYTES
        {
            let bytes = if message.is_size_known { message.announced_bytes } else { self.max_message_bytes };
            self.reservation = Reservation::Waiting(self.service.buffers.websocket_messages.acquire(bytes));
        }

        if let Reservation::Waiting(waiting) = &mut self.reservation {
            self.reservation = Reservation::Held(ready!(waiting.as_mut().poll(context)));
        }
        Poll::Ready(())
    }

    /// Moves the reservation of a large message that has just ended to `received`.
    fn finish_large_message(&mut self) {
        let Reservation::Held(permit) = std::mem::replace(&mut self.reservation, Reservation::None) else {
            return;
        };
        match &mut self.received {
            Some(earlier) => earlier.merge(permit),
            None => self.received = Some(permit),
        }
        self.has_read_large_message = true;
        self.should_pause = true;
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.should_pause) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.frames.is_in_oversized_control_frame() {
            return Poll::Ready(Err(io::Error::other(ProtocolError::ControlFrameTooBig)));
        }
        ready!(self.poll_reserve(context));

        // Stopping at the end of a large message leaves nothing else in the buffer that it has enlarged.
        let max_bytes =
            if self.is_receiving_large_message() { self.frames.bytes_within_frame() } else { usize::MAX };
        let mut limited = ReadBuf::new(buffer.initialize_unfilled_to(max_bytes.min(buffer.remaining())));
        if self.unread.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut limited))?;
        } else {
            let bytes = self.unread.len().min(limited.remaining());
            limited.put_slice(&self.unread.split_to(bytes));
        }

        self.frames.advance(limited.filled());
        if self.frames.partial_message().is_none() {
            self.finish_large_message();
        }

        let read_bytes = limited.filled().len();
        self.progress_bytes += read_bytes;
        buffer.advance(read_bytes);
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
        self.progress_bytes += written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
