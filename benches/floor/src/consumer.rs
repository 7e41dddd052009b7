//! The permits of a consumer, and the entries that wait for them.

use std::collections::VecDeque;

use folio_wire::message;
use folio_wire::protocol::{Command, command};

/// What a delivery says about an entry.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub(crate) entry_id: i64,
    pub(crate) messages: u32,
    pub(crate) bytes: usize,
}

/// A queue of entries, without an allocation for each.
#[derive(Default)]
pub(crate) struct Backlog {
    headers: VecDeque<Header>,
    bytes: VecDeque<u8>,
}

impl Backlog {
    pub(crate) fn push(&mut self, header: Header, entry: &[u8]) {
        self.headers.push_back(header);
        self.bytes.extend(entry);
    }

    /// Moves the first `count` bytes to `output`.
    fn move_bytes(&mut self, count: usize, output: &mut Vec<u8>) {
        let (front, back) = self.bytes.as_slices();
        let from_front = count.min(front.len());
        output.extend_from_slice(&front[..from_front]);
        output.extend_from_slice(&back[..count - from_front]);
        self.bytes.drain(..count);
    }
}

pub(crate) struct Consumer {
    id: u64,
    /// The indexes of its topic, and of its subscription within that.
    pub(crate) topic: usize,
    pub(crate) subscription: usize,
    permits: i64,
    backlog: Backlog,
}

impl Consumer {
    pub(crate) fn new(id: u64, topic: usize, subscription: usize, backlog: Backlog) -> Self {
        Self { id, topic, subscription, permits: 0, backlog }
    }

    /// Returns the number of bytes that wait for permits.
    pub(crate) fn held_bytes(&self) -> usize {
        self.backlog.bytes.len()
    }

    /// Uses the permits for an entry, and appends its frame up to the entry itself.
    fn start_frame(&mut self, header: Header, output: &mut Vec<u8>) {
        self.permits -= i64::from(header.messages);
        let message_id = message!(command::MessageId { ledger: 0, entry: header.entry_id });
        let message = message!(command::Message { consumer_id: self.id, message_id });
        Command::Message(message).encode_frame(header.bytes, output);
    }

    /// Appends the frame of `entry` to `output`, or holds the entry back if there are no permits.
    pub(crate) fn deliver(&mut self, header: Header, entry: &[u8], output: &mut Vec<u8>) {
        if self.permits > 0 {
            self.start_frame(header, output);
            output.extend_from_slice(entry);
        } else {
            self.backlog.push(header, entry);
        }
    }

    /// Adds `permits`, and appends the frames of the held entries that they cover.
    pub(crate) fn flow(&mut self, permits: u32, output: &mut Vec<u8>) {
        self.permits += i64::from(permits);
        while self.permits > 0
            && let Some(header) = self.backlog.headers.pop_front()
        {
            self.start_frame(header, output);
            self.backlog.move_bytes(header.bytes, output);
        }
    }
}
