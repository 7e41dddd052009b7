//! The client's end of one connection of the binary protocol.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use folio_service::limits::SMALL_FRAME_BYTES;
use folio_service::memory::Buffers;
use folio_service::refusal::Refusal;
use folio_service::transport::Stream;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, Frame};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::Instant;

use super::space::{Request, Space};

const READ_BYTES: usize = 16 << 10;
/// Exceeds every valid `maxMessageSize`, because the setting may have been higher when an entry was stored.
const MAX_FRAME_BYTES: usize = 64 << 20;
/// The size of a payload above which the input that follows it is moved to another buffer.
const MAX_SHARED_PAYLOAD_BYTES: usize = 64 << 10;
/// The capacity that an empty output buffer may retain.
const MAX_IDLE_CAPACITY: usize = 1 << 10;

/// What a link does with a frame above [`SMALL_FRAME_BYTES`].
pub(super) enum LargeFrames<'a> {
    /// Receives it at once.
    Receive,
    /// Waits for space in the server's pool, and adds that to the session's [`Space`].
    Reserve(&'a Buffers, &'a mut Space),
    /// Drops its bytes as they arrive.
    Discard,
}

/// A buffered connection to a broker.
pub(super) struct Link {
    stream: Stream,
    input: BytesMut,
    /// The request for the space of the large frame that is next.
    request: Request,
    /// The size of the large frame that is being received, once it has space.
    reserved_bytes: usize,
    /// The bytes that have yet to arrive of a frame that is being discarded.
    bytes_to_discard: usize,
    output: Vec<u8>,
    /// The length of the prefix of `output` that has been written.
    written: usize,
    has_write_failed: bool,
    /// The start of the silence that counts towards the keep-alive timeout.
    silent_since: Instant,
}

/// Converts the fields of an error response.
pub(super) fn refusal_from_wire(code: i32, message: String) -> Refusal {
    Refusal::new(code.try_into().unwrap_or(ErrorCode::Unknown), message)
}

pub(super) fn connection_lost(cause: impl std::fmt::Display) -> Refusal {
    Refusal::temporary(format!("the connection to the broker has failed: {cause}"))
}

impl Link {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            request: Request::default(),
            reserved_bytes: 0,
            bytes_to_discard: 0,
            output: Vec::new(),
            written: 0,
            has_write_failed: false,
            silent_since: Instant::now(),
        }
    }

    /// Queues a frame, which [`flush`](Self::flush) writes.
    pub(super) fn send(&mut self, command: &Command, payload: &[u8]) {
        command.encode_frame(payload.len(), &mut self.output);
        self.output.extend_from_slice(payload);
    }

    /// Returns the number of queued bytes.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.output.len() - self.written
    }

    /// Returns the size of the large frame that is being received, or 0.
    pub(super) fn large_frame_bytes(&self) -> usize {
        self.reserved_bytes
    }

    /// Stops waiting for buffer space, until the link is next polled.
    pub(super) fn cancel_waiting(&mut self) {
        self.request.cancel();
    }

    /// Writes as much as the stream accepts. Returns `true` if the queue has become shorter.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) -> bool {
        let queued_bytes = self.unwritten_bytes();
        while self.written < self.output.len() {
            match Pin::new(&mut self.stream).poll_write(context, &self.output[self.written..]) {
                Poll::Ready(Ok(bytes @ 1..)) => self.written += bytes,
                Poll::Ready(_) => {
                    // The input may still hold receipts, so the failure is reported when the input ends.
                    self.written = self.output.len();
                    self.has_write_failed = true;
                }
                Poll::Pending => break,
            }
        }

        if self.unwritten_bytes() == 0 && self.output.capacity() > MAX_IDLE_CAPACITY {
            self.output = Vec::new();
            self.written = 0;
        } else if self.written >= self.unwritten_bytes() {
            // Compacting only after half of the buffer keeps the copying linear.
            self.output.drain(..self.written);
            self.written = 0;
        }

        // TLS has a buffer of its own.
        if let Poll::Ready(Err(_)) = Pin::new(&mut self.stream).poll_flush(context) {
            self.has_write_failed = true;
        }
        self.unwritten_bytes() < queued_bytes
    }

    /// Keeps the connection alive. Returns `false` if it has failed, or was silent for two `interval`s.
    ///
    /// `is_paused` means that the session is not reading the link.
    pub(super) fn keep_alive(&mut self, interval: Duration, is_paused: bool) -> bool {
        let is_paused = is_paused || self.request.is_waiting();

        // This server answers no ping while it has paused reading, but a pipe cannot fail unnoticed.
        let is_pipe = self.stream.socket().is_none();
        if is_paused || is_pipe {
            self.silent_since = Instant::now();
        }

        if self.unwritten_bytes() == 0 {
            if is_paused {
                // The broker's pings are not being read, so they are answered in advance.
                self.send(&Command::Pong(command::Empty::default()), &[]);
            } else if self.silent_since.elapsed() >= interval {
                self.send(&Command::Ping(command::Empty::default()), &[]);
            }
        }

        // A paused link never reaches the end of its input, which would otherwise report the failure.
        if is_paused && self.has_write_failed {
            return false;
        }
        self.silent_since.elapsed() < 2 * interval
    }

    /// Writes the queued frames, and returns the next command.
    pub(super) async fn next(&mut self) -> Result<Command, Refusal> {
        self.next_with(|| LargeFrames::Receive).await
    }

    /// Like [`next`](Self::next), but may skip large frames, so that it needs no buffer space.
    pub(super) async fn next_small(&mut self) -> Result<Command, Refusal> {
        self.next_with(|| LargeFrames::Discard).await
    }

    async fn next_with(&mut self, large_frames: fn() -> LargeFrames<'static>) -> Result<Command, Refusal> {
        self.request.cancel();
        let next = poll_fn(|context| {
            // Reading comes first, because it can queue a pong.
            let next = self.poll_next(context, large_frames());
            self.flush(context);
            next
        });
        next.await.map(|(command, _)| command)
    }

    /// Returns the next command and its payload. Answers pings. After an error, the link must be dropped.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        mut large_frames: LargeFrames<'_>,
    ) -> Poll<Result<(Command, Bytes), Refusal>> {
        loop {
            let discarded = self.bytes_to_discard.min(self.input.len());
            self.input.advance(discarded);
            self.bytes_to_discard -= discarded;

            let frame = Command::take_frame(&mut self.input, MAX_FRAME_BYTES).map_err(connection_lost)?;
            let Some((command, payload)) = frame else {
                ready!(self.poll_input(context, &mut large_frames))?;
                continue;
            };
            self.reserved_bytes = 0;

            if payload.len() > MAX_SHARED_PAYLOAD_BYTES {
                // Otherwise the buffer would retain the large allocation after the payload is dropped.
                self.input = BytesMut::from(&self.input[..]);
            }

            match command {
                Command::Ping(empty) => self.send(&Command::Pong(empty), &[]),
                Command::Pong(_) => {}
                command => return Poll::Ready(Ok((command, payload))),
            }
        }
    }

    /// Reads more of an incomplete frame, once it may.
    fn poll_input(
        &mut self,
        context: &mut Context<'_>,
        large_frames: &mut LargeFrames<'_>,
    ) -> Poll<Result<(), Refusal>> {
        let frame_bytes = Frame::size(&self.input, MAX_FRAME_BYTES).map_err(connection_lost)?.unwrap_or(0);
        match large_frames {
            _ if frame_bytes <= SMALL_FRAME_BYTES => {}
            LargeFrames::Reserve(buffers, space) if self.reserved_bytes == 0 => {
                ready!(self.request.poll_to_receive(context, buffers, space, frame_bytes));
                self.reserved_bytes = frame_bytes;
            }
            LargeFrames::Discard => {
                self.bytes_to_discard = frame_bytes - self.input.len();
                self.input = BytesMut::new();
                return Poll::Ready(Ok(()));
            }
            LargeFrames::Receive | LargeFrames::Reserve(..) => {}
        }
        self.poll_read(context, frame_bytes)
    }

    /// Reads once from the stream into the input buffer. `frame_bytes` is the size of its first frame, or 0.
    fn poll_read(&mut self, context: &mut Context<'_>, frame_bytes: usize) -> Poll<Result<(), Refusal>> {
        // Reserving the rest of a large frame at once avoids copying it each time the buffer grows.
        let missing_bytes = frame_bytes.saturating_sub(self.input.len());
        self.input.reserve(missing_bytes.max(READ_BYTES));

        let Poll::Ready(read) = pin!(self.stream.read_buf(&mut self.input)).poll(context) else {
            if self.input.is_empty() {
                // An idle link has no buffer.
                self.input = BytesMut::new();
            }
            return Poll::Pending;
        };
        if read.map_err(connection_lost)? == 0 {
            return Poll::Ready(Err(connection_lost("the broker has closed it")));
        }
        self.silent_since = Instant::now();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use folio_wire::message;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::pipe::Pipe;

    #[tokio::test]
    async fn a_large_frame_is_skipped_without_being_buffered() {
        let [near, mut far] = Pipe::pair();
        let mut link = Link::new(Box::new(near));
        let mut input = Vec::new();
        for (request_id, payload_bytes) in [(1, 1 << 20), (2, 0)] {
            Command::Success(message!(command::Success { request_id }))
                .encode_frame(payload_bytes, &mut input);
            input.resize(input.len() + payload_bytes, 0xff);
        }

        let (next, written) = tokio::join!(link.next_small(), far.write_all(&input));
        written.unwrap();
        assert!(matches!(next, Ok(Command::Success(success)) if success.request_id == 2));
    }
}
