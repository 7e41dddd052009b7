//! Hand-written codecs for the commands that accompany every message: `Send`, `SendReceipt` and `Message`,
//! and a decoder for `Ack`.
//!
//! They cover only the usual form, with fields in numerical order and no ack set. Anything else is left to
//! prost, against which the tests compare them.

use super::Command;
use super::command::{Ack, Message, MessageId, Send, SendReceipt};

const SEND: u8 = 6;
const SEND_RECEIPT: u8 = 7;
const MESSAGE: u8 = 9;
const ACK: u8 = 10;
const KIND_KEY: u8 = 1 << 3;
/// The wire type of a nested message.
const NESTED: u8 = 2;

/// A frame under construction. No command here reaches 128 bytes, so each length takes one byte.
struct Writer {
    bytes: [u8; 128],
    len: usize,
}

#[expect(clippy::cast_possible_truncation, reason = "varints take the low bits, and lengths are below 128")]
impl Writer {
    #[inline(always)]
    fn byte(&mut self, byte: u8) {
        self.bytes[self.len % 128] = byte;
        self.len += 1;
    }

    #[inline(always)]
    fn number(&mut self, field: u8, number: impl Into<Option<u64>>) {
        let Some(mut number) = number.into() else { return };
        self.byte(field << 3);
        while number >= 0x80 {
            self.byte(number as u8 | 0x80);
            number >>= 7;
        }
        self.byte(number as u8);
    }

    #[inline(always)]
    fn signed(&mut self, field: u8, number: Option<i32>) {
        self.number(field, number.map(|number| i64::from(number).cast_unsigned()));
    }

    #[inline(always)]
    fn nested(&mut self, field: u8, write: impl FnOnce(&mut Self)) {
        self.byte(field << 3 | NESTED);
        self.byte(0);
        let start = self.len;
        write(self);
        self.bytes[start - 1] = (self.len - start) as u8;
    }

    #[inline(always)]
    fn command(&mut self, kind: u8, write: impl FnOnce(&mut Self)) {
        self.byte(KIND_KEY);
        self.byte(kind);
        self.nested(kind, write);
    }

    #[inline(always)]
    fn id(&mut self, field: u8, id: &MessageId) {
        self.nested(field, |out| {
            out.number(1, id.ledger.cast_unsigned());
            out.number(2, id.entry.cast_unsigned());
            out.signed(3, id.partition);
            out.signed(4, id.batch_index);
            out.signed(6, id.batch_size);
        });
    }
}

/// Appends the frame of `command` as [`Command::encode_frame`] does, or returns `None` and appends nothing.
#[inline(always)]
pub(super) fn encode_frame(command: &Command, payload_bytes: usize, frame: &mut Vec<u8>) -> Option<()> {
    let mut out = Writer { bytes: [0; 128], len: 8 };
    match command {
        Command::Send(send) => out.command(SEND, |out| {
            out.number(1, send.producer_id);
            out.number(2, send.sequence_id);
            out.signed(3, send.num_messages);
            out.number(4, send.txn_least_bits);
            out.number(5, send.txn_most_bits);
            out.number(6, send.highest_sequence_id);
            out.number(7, send.is_chunk.map(u64::from));
            out.number(8, send.marker.map(u64::from));
        }),
        Command::SendReceipt(receipt) => {
            let id = receipt.message_id.as_ref().filter(|id| id.ack_set.is_empty())?;
            out.command(SEND_RECEIPT, |out| {
                out.number(1, receipt.producer_id);
                out.number(2, receipt.sequence_id);
                out.id(3, id);
                out.number(4, receipt.highest_sequence_id);
            });
        }
        Command::Message(message) if message.ack_set.is_empty() && message.message_id.ack_set.is_empty() => {
            out.command(MESSAGE, |out| {
                out.number(1, message.consumer_id);
                out.id(2, &message.message_id);
                out.number(3, message.redelivery_count.map(u64::from));
                out.number(5, message.consumer_epoch);
            });
        }
        _ => return None,
    }
    let command_bytes = u32::try_from(out.len - 8).ok()?;
    let size = u32::try_from(payload_bytes).ok()?.checked_add(command_bytes + 4)?;
    out.bytes[..4].copy_from_slice(&size.to_be_bytes());
    out.bytes[4..8].copy_from_slice(&command_bytes.to_be_bytes());
    frame.extend_from_slice(&out.bytes[..out.len]);
    Some(())
}

/// The remaining fields of a message. A method that returns `None` consumes nothing.
struct Reader<'a>(&'a [u8]);

#[expect(clippy::cast_possible_truncation, reason = "protobuf truncates numbers to the width of their field")]
impl Reader<'_> {
    #[inline(always)]
    fn number(&mut self, field: u8) -> Option<u64> {
        self.varint(field << 3)
    }

    #[inline(always)]
    fn varint(&mut self, key: u8) -> Option<u64> {
        let (mut number, bytes) = (0, self.0.strip_prefix(&[key])?);
        for (index, &byte) in bytes.iter().take(10).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * index);
            // The tenth byte holds only the highest bit.
            if byte < 0x80 && (index < 9 || byte <= 1) {
                self.0 = &bytes[index + 1..];
                return Some(number);
            }
        }
        None
    }

    #[inline(always)]
    fn unsigned(&mut self, field: u8) -> Option<u32> {
        self.number(field).map(|number| number as u32)
    }

    #[inline(always)]
    fn signed(&mut self, field: u8) -> Option<i32> {
        self.unsigned(field).map(u32::cast_signed)
    }

    /// Reads a nested message, all of which `read` must consume.
    #[inline(always)]
    fn nested<T>(&mut self, field: u8, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let [length @ ..0x80, bytes @ ..] = self.0.strip_prefix(&[field << 3 | NESTED])? else { return None };
        let (inner, rest) = bytes.split_at_checked(usize::from(*length))?;
        let mut inner = Self(inner);
        let value = read(&mut inner).filter(|_| inner.0.is_empty())?;
        self.0 = rest;
        Some(value)
    }

    #[inline(always)]
    fn id(&mut self, field: u8) -> Option<MessageId> {
        self.nested(field, |fields| {
            Some(MessageId {
                ledger: fields.number(1)?.cast_signed(),
                entry: fields.number(2)?.cast_signed(),
                partition: fields.signed(3),
                batch_index: fields.signed(4),
                ack_set: Vec::new(),
                batch_size: fields.signed(6),
            })
        })
    }
}

/// Decodes the fields after the type of an `Ack`, which is often longer than 127 bytes.
fn decode_ack(mut fields: Reader<'_>) -> Option<Command> {
    if fields.varint(ACK << 3 | NESTED)? != fields.0.len() as u64 {
        return None;
    }
    let consumer_id = fields.number(1)?;
    let is_cumulative = fields.number(2).filter(|ack_type| *ack_type <= 1)? == 1;
    // A typical ID takes at least this many bytes.
    let mut message_ids = Vec::with_capacity(fields.0.len() / 8);
    while let Some(id) = fields.id(3) {
        message_ids.push(id);
    }
    let ack = Ack {
        consumer_id,
        is_cumulative,
        message_ids,
        validation_error: None,
        txn_least_bits: None,
        txn_most_bits: None,
        request_id: fields.number(8),
    };
    fields.0.is_empty().then_some(Command::Ack(ack))
}

/// Decodes the command section of a frame, or returns `None` if prost must do that.
#[inline(always)]
pub(super) fn decode(bytes: &[u8]) -> Option<Command> {
    let [KIND_KEY, kind, body @ ..] = bytes else { return None };
    let mut envelope = Reader(body);
    let command = match *kind {
        SEND => Command::Send(envelope.nested(SEND, |fields| {
            Some(Send {
                producer_id: fields.number(1)?,
                sequence_id: fields.number(2)?,
                num_messages: fields.signed(3),
                txn_least_bits: fields.number(4),
                txn_most_bits: fields.number(5),
                highest_sequence_id: fields.number(6),
                is_chunk: None,
                marker: None,
            })
        })?),
        SEND_RECEIPT => Command::SendReceipt(envelope.nested(SEND_RECEIPT, |fields| {
            Some(SendReceipt {
                producer_id: fields.number(1)?,
                sequence_id: fields.number(2)?,
                message_id: Some(fields.id(3)?),
                highest_sequence_id: fields.number(4),
            })
        })?),
        MESSAGE => Command::Message(envelope.nested(MESSAGE, |fields| {
            Some(Message {
                consumer_id: fields.number(1)?,
                message_id: fields.id(2)?,
                redelivery_count: fields.unsigned(3),
                ack_set: Vec::new(),
                consumer_epoch: fields.number(5),
            })
        })?),
        ACK => return decode_ack(envelope),
        _ => return None,
    };
    envelope.0.is_empty().then_some(command)
}

#[cfg(test)]
mod tests {
    use proptest::option::of;
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::protocol::command::Envelope;

    /// Numbers of every encoded length.
    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![(any::<u64>(), 0..64).prop_map(|(number, shift)| number >> shift), Just(u64::MAX)]
    }

    fn small() -> impl Strategy<Value = Option<i32>> {
        of(any::<i32>())
    }

    fn id() -> impl Strategy<Value = MessageId> {
        (number(), number(), small(), small(), small()).prop_map(|(ledger, entry, partition, index, size)| {
            let (ledger, entry) = (ledger.cast_signed(), entry.cast_signed());
            MessageId { ledger, entry, partition, batch_index: index, ack_set: Vec::new(), batch_size: size }
        })
    }

    fn ack() -> impl Strategy<Value = Command> {
        (number(), any::<bool>(), proptest::collection::vec(id(), 0..8), of(number())).prop_map(
            |(consumer_id, is_cumulative, message_ids, request_id)| {
                Command::Ack(Ack {
                    consumer_id,
                    is_cumulative,
                    message_ids,
                    validation_error: None,
                    txn_least_bits: None,
                    txn_most_bits: None,
                    request_id,
                })
            },
        )
    }

    fn command() -> impl Strategy<Value = Command> {
        (0..3, number(), number(), of(number()), small(), id()).prop_map(
            |(kind, first, second, last, small, id)| match kind {
                0 => Command::Send(Send {
                    producer_id: first,
                    sequence_id: second,
                    num_messages: small,
                    txn_least_bits: last.filter(|last| last % 2 == 0),
                    txn_most_bits: last.filter(|last| last % 3 == 0),
                    highest_sequence_id: last,
                    is_chunk: None,
                    marker: None,
                }),
                1 => Command::SendReceipt(SendReceipt {
                    producer_id: first,
                    sequence_id: second,
                    message_id: Some(id),
                    highest_sequence_id: last,
                }),
                _ => Command::Message(Message {
                    consumer_id: first,
                    message_id: id,
                    redelivery_count: small.map(i32::cast_unsigned),
                    ack_set: Vec::new(),
                    consumer_epoch: last,
                }),
            },
        )
    }

    fn envelope(command: Command) -> Envelope {
        Envelope { kind: command.kind(), command: Some(command) }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn codecs_match_prost(command in command(), payload_bytes in 0..1_u32 << 30) {
            let (expected, mut frame) = (envelope(command.clone()).encode_to_vec(), Vec::new());
            encode_frame(&command, payload_bytes as usize, &mut frame).unwrap();
            let size = u32::try_from(expected.len()).unwrap();
            let sizes = [size + 4 + payload_bytes, size].map(u32::to_be_bytes).concat();
            prop_assert_eq!(frame, [sizes, expected.clone()].concat());
            prop_assert_eq!(decode(&expected), Some(command));
        }

        #[test]
        fn acks_are_decoded_like_prost(ack in ack()) {
            prop_assert_eq!(decode(&envelope(ack.clone()).encode_to_vec()), Some(ack));
        }

        #[test]
        fn damaged_input_is_declined_or_decoded_like_prost(
            command in prop_oneof![3 => command(), 1 => ack()],
            at: usize,
            byte: u8,
        ) {
            let mut bytes = envelope(command).encode_to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Some(decoded) = decode(&bytes) {
                prop_assert_eq!(Envelope::decode(&bytes[..]), Ok(envelope(decoded)));
            }
        }
    }
}
