//! The buffers, producers and consumers of one connection.

use std::collections::BTreeMap;
use std::io;

use crate::consumer::{Consumer, Header};
use crate::stream::Stream;

/// A connection with either producers or consumers.
pub(crate) struct Socket {
    pub(crate) stream: Stream,
    /// The index of each producer's topic.
    pub(crate) producers: BTreeMap<u64, usize>,
    consumers: BTreeMap<u64, Consumer>,
    /// The bytes that wait for the permits of all consumers.
    held_bytes: usize,
    /// Whether the connection has ever had a consumer.
    pub(crate) is_consuming: bool,
    /// Whether the socket may have unread input.
    pub(crate) is_readable: bool,
    /// Whether the peer has closed its side, so that no event follows a short read.
    pub(crate) is_closing: bool,
    /// The start of an incomplete frame.
    pub(crate) partial: Vec<u8>,
    pub(crate) output: Vec<u8>,
    /// The length of the prefix of `output` that has been written.
    written: usize,
}

impl Socket {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            stream,
            producers: BTreeMap::new(),
            consumers: BTreeMap::new(),
            held_bytes: 0,
            is_consuming: false,
            is_readable: false,
            is_closing: false,
            partial: Vec::new(),
            output: Vec::new(),
            written: 0,
        }
    }

    /// Returns the number of bytes that wait for the socket or for permits.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.output.len() - self.written + self.held_bytes
    }

    pub(crate) fn has_output(&self) -> bool {
        self.written < self.output.len() || self.stream.has_output()
    }

    pub(crate) fn consumer_ids(&self) -> Vec<u64> {
        self.consumers.keys().copied().collect()
    }

    pub(crate) fn add_consumer(&mut self, id: u64, consumer: Consumer) {
        self.held_bytes += consumer.held_bytes();
        self.consumers.insert(id, consumer);
    }

    pub(crate) fn remove_consumer(&mut self, id: u64) -> Option<Consumer> {
        let consumer = self.consumers.remove(&id)?;
        self.held_bytes -= consumer.held_bytes();
        Some(consumer)
    }

    fn with_consumer(&mut self, id: u64, action: impl FnOnce(&mut Consumer, &mut Vec<u8>)) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        self.held_bytes -= consumer.held_bytes();
        action(consumer, &mut self.output);
        self.held_bytes += consumer.held_bytes();
    }

    pub(crate) fn deliver(&mut self, id: u64, header: Header, entry: &[u8]) {
        self.with_consumer(id, |consumer, output| consumer.deliver(header, entry, output));
    }

    pub(crate) fn flow(&mut self, id: u64, permits: u32) {
        self.with_consumer(id, |consumer, output| consumer.flow(permits, output));
    }

    /// Writes as much of the output as the socket takes.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.has_output() {
            self.written += self.stream.write(&self.output[self.written..])?;
            // Compacting only after half of the buffer keeps the copying linear.
            if self.written > self.output.len() / 2 {
                self.output.drain(..std::mem::take(&mut self.written));
            }
        }
        Ok(())
    }
}
