//! Counts the bytes of a session's stream, because tungstenite reports only complete messages.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use folio_service::transport::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream with two counters, which the session resets.
pub(super) struct Metered {
    stream: Stream,
    /// The input that the HTTP server has read beyond the handshake.
    unread: Bytes,
    /// The bytes that were read since the last complete message.
    pub(super) partial_message_bytes: usize,
    /// The bytes that were read or written since the last tick.
    pub(super) progress_bytes: usize,
}

impl Metered {
    pub(super) fn new(stream: Stream, unread: Bytes) -> Self {
        Self { stream, unread, partial_message_bytes: 0, progress_bytes: 0 }
    }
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

        let read_bytes = buffer.filled().len() - before;
        self.partial_message_bytes += read_bytes;
        self.progress_bytes += read_bytes;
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
