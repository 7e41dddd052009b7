//! The buffers of one connection, and the permits of its consumer.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};

use mio::net::TcpStream;

/// A connection with at most one producer or consumer.
pub(crate) struct Socket {
    pub(crate) stream: TcpStream,
    /// The index of the producer's or consumer's topic.
    pub(crate) topic: usize,
    /// The consumer's ID, if the connection has one.
    pub(crate) consumer: Option<u64>,
    /// Whether the socket may have unread input.
    pub(crate) is_readable: bool,
    /// Whether the peer has closed its side, so that no event follows a short read.
    pub(crate) is_closing: bool,
    /// The start of an incomplete frame.
    pub(crate) partial: Vec<u8>,
    pub(crate) output: Vec<u8>,
    /// The length of the prefix of `output` that has been written.
    written: usize,
    permits: i64,
    /// The frames that wait for permits, and the size and the number of messages of each.
    held: Vec<u8>,
    held_sizes: VecDeque<(usize, u32)>,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            topic: 0,
            consumer: None,
            is_readable: false,
            is_closing: false,
            partial: Vec::new(),
            output: Vec::new(),
            written: 0,
            permits: 0,
            held: Vec::new(),
            held_sizes: VecDeque::new(),
        }
    }

    /// Returns the number of bytes that wait for the socket or for permits.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.output.len() - self.written + self.held.len()
    }

    /// Queues the frame that `encode` appends, or holds it back if there are no permits.
    pub(crate) fn deliver(&mut self, messages: u32, encode: impl FnOnce(&mut Vec<u8>)) {
        if self.permits > 0 {
            self.permits -= i64::from(messages);
            encode(&mut self.output);
        } else {
            let before = self.held.len();
            encode(&mut self.held);
            self.held_sizes.push_back((self.held.len() - before, messages));
        }
    }

    /// Adds `permits`, and queues the held frames that they cover.
    pub(crate) fn flow(&mut self, permits: u32) {
        self.permits += i64::from(permits);
        let mut end = 0;
        while self.permits > 0
            && let Some((bytes, messages)) = self.held_sizes.pop_front()
        {
            end += bytes;
            self.permits -= i64::from(messages);
        }
        self.output.extend_from_slice(&self.held[..end]);
        self.held.drain(..end);
    }

    /// Writes the output with at most one system call. After a short write, the socket reports when it has room.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.written < self.output.len() {
            match self.stream.write(&self.output[self.written..]) {
                Ok(bytes) => self.written += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            // Compacting only after half of the buffer keeps the copying linear.
            if self.written > self.output.len() / 2 {
                self.output.drain(..std::mem::take(&mut self.written));
            }
        }
        Ok(())
    }
}
