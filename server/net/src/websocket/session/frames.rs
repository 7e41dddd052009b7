//! Follows the frames in a client's input, because tungstenite reports only complete messages.
//!
//! Tungstenite reads the same bytes, and ends the session at an invalid frame.

use std::io::Cursor;

use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

const MAX_HEADER_BYTES: usize = 14;
const MAX_CONTROL_BYTES: usize = 125;

/// A message whose last byte has not arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartialMessage {
    /// The sum of the lengths in the headers of its frames so far.
    pub(super) announced_bytes: usize,
    pub(super) received_bytes: usize,
    /// Whether the header of its last frame has arrived, so that `announced_bytes` is its size.
    pub(super) is_size_known: bool,
}

#[derive(Default)]
pub(super) struct Frames {
    header: [u8; MAX_HEADER_BYTES],
    /// The length of the incomplete header in `header`.
    header_bytes: usize,
    /// The bytes that are missing from the payload of the current frame.
    missing_bytes: usize,
    /// Whether the current frame is a ping, pong or close, which may come between the frames of a message.
    is_control: bool,
    message: Option<PartialMessage>,
    /// The bytes of messages, without headers and control frames, since the caller last reset this.
    pub(super) data_bytes: usize,
}

impl Frames {
    pub(super) fn partial_message(&self) -> Option<PartialMessage> {
        self.message
    }

    /// Returns `true` if the input so far consists of whole messages.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.message.is_none() && self.header_bytes == 0 && self.missing_bytes == 0
    }

    /// Returns `true` within a control frame that is too long. Tungstenite would reject it only after buffering it.
    pub(super) fn is_in_oversized_control_frame(&self) -> bool {
        self.is_control && self.missing_bytes > MAX_CONTROL_BYTES
    }

    /// Returns the largest read that cannot pass the end of the current frame.
    pub(super) fn bytes_within_frame(&self) -> usize {
        self.missing_bytes.max(1)
    }

    /// Follows the next bytes of the input.
    pub(super) fn advance(&mut self, mut input: &[u8]) {
        while !input.is_empty() {
            let consumed = if self.missing_bytes == 0 {
                self.read_header(input)
            } else {
                self.read_payload(input.len())
            };
            input = &input[consumed..];

            if self.missing_bytes == 0 {
                self.message.take_if(|message| message.is_size_known);
            }
        }
    }

    /// Returns the number of bytes of `input` that belong to the header.
    fn read_header(&mut self, input: &[u8]) -> usize {
        let earlier = self.header_bytes;
        let copied = input.len().min(MAX_HEADER_BYTES - earlier);
        self.header[earlier..earlier + copied].copy_from_slice(&input[..copied]);

        let mut cursor = Cursor::new(&self.header[..earlier + copied]);
        let (header, length) = match FrameHeader::parse(&mut cursor) {
            Ok(Some(parsed)) => parsed,
            Ok(None) => {
                self.header_bytes += copied;
                return copied;
            }
            Err(_) => {
                self.missing_bytes = usize::MAX;
                return copied;
            }
        };

        self.header_bytes = 0;
        self.missing_bytes = usize::try_from(length).unwrap_or(usize::MAX);
        self.is_control = matches!(header.opcode, OpCode::Control(_));
        if !self.is_control {
            let message = self.message.get_or_insert_default();
            message.announced_bytes = message.announced_bytes.saturating_add(self.missing_bytes);
            message.is_size_known = header.is_final;
        }
        usize::try_from(cursor.position()).expect("a header is short") - earlier
    }

    /// Returns how many of `available` bytes belong to the payload.
    fn read_payload(&mut self, available: usize) -> usize {
        let consumed = available.min(self.missing_bytes);
        self.missing_bytes -= consumed;
        if let Some(message) = self.message.as_mut().filter(|_| !self.is_control) {
            message.received_bytes += consumed;
            self.data_bytes += consumed;
        }
        consumed
    }
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data};

    use super::*;

    fn frame(opcode: OpCode, is_final: bool, length: usize) -> Vec<u8> {
        let header = FrameHeader { is_final, opcode, mask: Some([1, 2, 3, 4]), ..FrameHeader::default() };
        let mut bytes = Vec::new();
        header.format(length as u64, &mut bytes).unwrap();
        bytes.resize(bytes.len() + length, 0x81);
        bytes
    }

    #[test]
    fn messages_are_followed_however_the_input_is_split() {
        let partial =
            |bytes| PartialMessage { announced_bytes: bytes, received_bytes: bytes, is_size_known: false };
        let steps = [
            (frame(OpCode::Data(Data::Text), true, 0), None),
            (frame(OpCode::Data(Data::Text), true, 125), None),
            (frame(OpCode::Data(Data::Text), false, 126), Some(partial(126))),
            (frame(OpCode::Control(Control::Ping), true, 5), Some(partial(126))),
            (frame(OpCode::Data(Data::Continue), false, 70_000), Some(partial(70_126))),
            (frame(OpCode::Data(Data::Continue), true, 0), None),
            (frame(OpCode::Control(Control::Pong), true, 0), None),
        ];

        for piece_bytes in [1, 2, 3, 7, 13, 14, 15, 8_192] {
            let mut frames = Frames::default();
            for (bytes, expected) in &steps {
                for piece in bytes[..bytes.len() - 1].chunks(piece_bytes) {
                    frames.advance(piece);
                    assert!(!frames.is_at_boundary());
                }
                frames.advance(&bytes[bytes.len() - 1..]);
                assert_eq!(frames.partial_message(), *expected);
                assert_eq!(frames.is_at_boundary(), expected.is_none());
            }

            let all: Vec<u8> = steps.iter().flat_map(|(bytes, _)| bytes).copied().collect();
            all.chunks(piece_bytes).for_each(|piece| frames.advance(piece));
            assert!(frames.is_at_boundary());
        }
    }

    #[test]
    fn a_header_announces_the_size_of_its_message() {
        let mut frames = Frames::default();
        frames.advance(&frame(OpCode::Data(Data::Text), true, 100_000)[..MAX_HEADER_BYTES + 10]);

        let expected = PartialMessage { announced_bytes: 100_000, received_bytes: 10, is_size_known: true };
        assert_eq!(frames.partial_message(), Some(expected));
        assert_eq!(frames.bytes_within_frame(), 99_990);
        assert_eq!(frames.data_bytes, 10);
    }

    #[test]
    fn input_after_an_invalid_header_is_never_a_boundary() {
        let mut frames = Frames::default();
        frames.advance(&frame(OpCode::Data(Data::Reserved(3)), true, 20));
        assert!(!frames.is_at_boundary());
    }
}
