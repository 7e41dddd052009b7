//! A connection within the process.
//!
//! Unlike `tokio::io::duplex`, it frees its buffers once they have been read, so that an idle one costs little.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use folio_service::transport::Transport;
use folio_sync::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The number of unread bytes in one direction at which writes wait.
const CAPACITY: usize = 64 << 10;
/// The capacity that an empty buffer may retain.
const MAX_IDLE_CAPACITY: usize = 1 << 10;

/// One direction of a pipe.
#[derive(Default)]
struct Channel {
    unread: VecDeque<u8>,
    /// Whether the writer has shut down, or either end has been dropped.
    is_closed: bool,
    /// The task that waits for bytes to read.
    reader: Option<Waker>,
    /// The task that waits for space to write.
    writer: Option<Waker>,
}

/// Closes `channel`. The bytes in it can still be read.
fn close(channel: &Mutex<Channel>) {
    let mut channel = channel.lock();
    channel.is_closed = true;
    let waiting = [channel.reader.take(), channel.writer.take()];
    drop(channel);
    waiting.into_iter().flatten().for_each(Waker::wake);
}

/// One end of a pipe.
pub(crate) struct Pipe {
    input: Arc<Mutex<Channel>>,
    output: Arc<Mutex<Channel>>,
}

impl Pipe {
    /// Returns the two ends of a new pipe.
    pub(crate) fn pair() -> [Self; 2] {
        let near = Self { input: Arc::default(), output: Arc::default() };
        let far = Self { input: Arc::clone(&near.output), output: Arc::clone(&near.input) };
        [near, far]
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut channel = self.input.lock();
        if channel.unread.is_empty() && !channel.is_closed {
            channel.reader = Some(context.waker().clone());
            return Poll::Pending;
        }

        let count = channel.unread.len().min(buffer.remaining());
        let (front, back) = channel.unread.as_slices();
        let from_front = count.min(front.len());
        buffer.put_slice(&front[..from_front]);
        buffer.put_slice(&back[..count - from_front]);
        channel.unread.drain(..count);
        if channel.unread.is_empty() && channel.unread.capacity() > MAX_IDLE_CAPACITY {
            channel.unread = VecDeque::new();
        }

        let writer = channel.writer.take();
        drop(channel);
        if let Some(writer) = writer {
            writer.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut channel = self.output.lock();
        if channel.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let earlier = channel.unread.len();
        if earlier == CAPACITY {
            channel.writer = Some(context.waker().clone());
            return Poll::Pending;
        }

        for slice in slices {
            let count = slice.len().min(CAPACITY - channel.unread.len());
            channel.unread.extend(&slice[..count]);
        }
        let written = channel.unread.len() - earlier;

        let reader = channel.reader.take();
        drop(channel);
        if let Some(reader) = reader {
            reader.wake();
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        close(&self.output);
        Poll::Ready(Ok(()))
    }
}

impl Transport for Pipe {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        None
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        close(&self.input);
        close(&self.output);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_arrive_in_order_and_the_buffer_is_freed() {
        let [mut near, mut far] = Pipe::pair();
        let sent: Vec<u8> = (0..=250).cycle().take(5 * CAPACITY + 17).collect();

        let write = async {
            for piece in sent.chunks(7_001) {
                near.write_all(piece).await.unwrap();
            }
            near.shutdown().await.unwrap();
        };
        let read = async {
            let mut received = Vec::new();
            let mut buffer = [0; 4_999];
            while let count @ 1.. = far.read(&mut buffer).await.unwrap() {
                received.extend_from_slice(&buffer[..count]);
                tokio::task::yield_now().await;
            }
            received
        };

        assert!(tokio::join!(write, read).1 == sent);
        assert!(far.input.lock().unread.capacity() <= MAX_IDLE_CAPACITY);
    }

    #[tokio::test]
    async fn dropping_an_end_fails_a_waiting_write_and_leaves_its_output_readable() {
        let [mut near, mut far] = Pipe::pair();
        far.write_all(b"last").await.unwrap();

        let bytes = vec![0; CAPACITY + 1];
        let (written, ()) = tokio::join!(biased; near.write_all(&bytes), async { drop(far) });
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::BrokenPipe);

        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"last");
    }
}
