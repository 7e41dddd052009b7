//! Queues the JSON messages for a client, and splits them into WebSocket frames.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

/// The maximum payload of a frame. Larger messages are fragmented, so that tungstenite's buffer stays small.
pub(super) const FRAGMENT_BYTES: usize = 64 << 10;

/// The text messages that have yet to be written.
#[derive(Default)]
pub(super) struct Outbox {
    messages: VecDeque<Bytes>,
    bytes: usize,
    /// The size of the fragments that have been taken from the first message.
    taken_bytes: usize,
}

impl Outbox {
    pub(super) fn push(&mut self, message: &impl serde::Serialize) {
        let mut text = serde_json::to_vec(message).expect("the messages have only strings as keys");
        // The limits count only the length, so spare capacity would escape them.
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

    /// Returns the size of the messages, including the written part of the first, which is freed with its rest.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.bytes + self.taken_bytes
    }

    /// Removes the next fragment of the oldest message, and returns it as a frame.
    pub(super) fn take_frame(&mut self) -> Option<Message> {
        let unwritten = self.messages.front_mut()?;
        let fragment = unwritten.split_to(unwritten.len().min(FRAGMENT_BYTES));
        self.bytes -= fragment.len();

        let is_final = unwritten.is_empty();
        if is_final {
            self.messages.pop_front();
        }

        let kind = if self.taken_bytes > 0 { Data::Continue } else { Data::Text };
        self.taken_bytes = if is_final { 0 } else { self.taken_bytes + fragment.len() };
        Some(Message::Frame(Frame::message(fragment, OpCode::Data(kind), is_final)))
    }
}
