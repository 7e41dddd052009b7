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
    /// Whether a fragment of the first message has been written.
    is_continued: bool,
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

    /// Removes the next fragment of the oldest message, and returns it as a frame.
    pub(super) fn take_frame(&mut self) -> Option<Message> {
        let unwritten = self.messages.front_mut()?;
        let fragment = unwritten.split_to(unwritten.len().min(FRAGMENT_BYTES));
        self.bytes -= fragment.len();

        let is_final = unwritten.is_empty();
        if is_final {
            self.messages.pop_front();
        }

        let kind = if self.is_continued { Data::Continue } else { Data::Text };
        self.is_continued = !is_final;
        Some(Message::Frame(Frame::message(fragment, OpCode::Data(kind), is_final)))
    }
}
