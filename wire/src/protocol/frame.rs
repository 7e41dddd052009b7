//! Splits a byte stream into frames, and encodes and decodes their commands.

use std::borrow::Cow;

use prost::Message as _;

use super::command::{Empty, Envelope, SchemaEnvelope, TransactionEnvelope};
use super::{Command, SchemaRequest, TransactionRequest, fast};
use crate::entry::{MAGIC, UNCOVERED, write_checksum};
use crate::field::{Fields, Out};

/// The length of a size prefix.
const SIZE_BYTES: usize = 4;
/// The field of the envelope that holds the command's type.
const KIND: u32 = 1;
/// The field numbers that lead from the envelope to the type of an acknowledgement.
const ACK_TYPE: &[u32] = &[10, 2];
/// The field numbers that lead from the envelope to the mode of a `Key_Shared` consumer.
const KEY_SHARED_MODE: &[u32] = &[4, 17, 1];
const PING: i32 = 18;
const PONG: i32 = 19;

/// An error from reading a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame exceeds the size limit.
    #[error("a frame of {bytes} bytes exceeds the limit of {max} bytes")]
    TooLarge {
        /// The size of the frame, including its size prefix.
        bytes: u64,
        /// The limit.
        max: usize,
    },
    /// The command's size is missing, or exceeds the frame's.
    #[error("the command does not fit in its frame")]
    CommandSize,
    /// The command is not valid protobuf, or does not match its type.
    #[error("malformed command: {0}")]
    Command(String),
    /// The command has a type that is not a variant of [`Command`]. The next frame can still be read.
    #[error("unsupported command type {kind}")]
    Unsupported {
        /// The command's type.
        kind: i32,
        /// The command's first field if that is a number, which in requests is the request ID.
        request_id: Option<u64>,
    },
}

/// A complete frame, borrowed from the input.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Frame<'a> {
    /// The encoded command.
    pub command: &'a [u8],
    /// The bytes after the command: an encoded entry, or nothing.
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the size of the first frame in `bytes`, including its size prefix.
    ///
    /// Returns `None` if `bytes` is shorter than the prefix.
    ///
    /// # Errors
    /// Returns [`FrameError::TooLarge`] if the size exceeds `max_bytes`.
    #[inline]
    pub fn size(bytes: &[u8], max_bytes: usize) -> Result<Option<usize>, FrameError> {
        let Some(prefix) = bytes.first_chunk() else { return Ok(None) };
        let size = u64::from(u32::from_be_bytes(*prefix)) + SIZE_BYTES as u64;
        match usize::try_from(size) {
            Ok(size) if size <= max_bytes => Ok(Some(size)),
            _ => Err(FrameError::TooLarge { bytes: size, max: max_bytes }),
        }
    }

    /// Returns the first frame in `bytes` and the bytes after it, or `None` if that frame is incomplete.
    ///
    /// # Errors
    /// Fails as soon as the size prefix exceeds `max_bytes`, or if the command does not fit in the frame.
    #[inline]
    pub fn split(bytes: &'a [u8], max_bytes: usize) -> Result<Option<(Self, &'a [u8])>, FrameError> {
        let Some((frame, rest)) = Self::size(bytes, max_bytes)?.and_then(|size| bytes.split_at_checked(size))
        else {
            return Ok(None);
        };
        let parts = frame[SIZE_BYTES..]
            .split_first_chunk()
            .and_then(|(size, body)| body.split_at_checked(u32::from_be_bytes(*size) as usize));
        let (command, payload) = parts.ok_or(FrameError::CommandSize)?;
        Ok(Some((Self { command, payload }, rest)))
    }

    /// Decodes the command.
    ///
    /// # Errors
    /// Fails if the command is malformed or [unsupported](FrameError::Unsupported).
    #[inline(always)]
    pub fn decode(&self) -> Result<Command, FrameError> {
        fast::decode(self.command).map_or_else(|| self.decode_any(), Ok)
    }

    /// Decodes all fields of a [`Command::GetSchema`] or [`Command::GetOrCreateSchema`].
    ///
    /// # Errors
    /// Fails if the command is malformed, or is neither of these.
    pub fn decode_schema_request(&self) -> Result<SchemaRequest, FrameError> {
        let SchemaEnvelope { kind, schema_request } =
            SchemaEnvelope::decode(self.command).map_err(|error| FrameError::Command(error.to_string()))?;
        let request = schema_request.filter(|request| request.kind() == kind);
        request.ok_or_else(|| FrameError::Command(format!("type {kind} is not a schema request")))
    }

    /// Decodes the fields of a command for the transaction coordinator, such as [`Command::NewTxn`].
    ///
    /// # Errors
    /// Fails if the command is malformed, or is of another kind.
    pub fn decode_transaction_request(&self) -> Result<TransactionRequest, FrameError> {
        let TransactionEnvelope { kind, transaction_request } = TransactionEnvelope::decode(self.command)
            .map_err(|error| FrameError::Command(error.to_string()))?;
        let request = transaction_request.filter(|request| request.kind() == kind);
        request.ok_or_else(|| FrameError::Command(format!("type {kind} is not a transaction request")))
    }

    fn decode_any(&self) -> Result<Command, FrameError> {
        let Envelope { kind, command } =
            Envelope::decode(self.command).map_err(|error| FrameError::Command(error.to_string()))?;
        match (command, kind) {
            (Some(Command::Ack(ack)), _) if ack.is_cumulative && exceeds_flag(self.command, ACK_TYPE) => {
                Err(FrameError::Command("the type of an acknowledgement must be 0 or 1".to_owned()))
            }
            (Some(Command::Subscribe(_)), _) if exceeds_flag(self.command, KEY_SHARED_MODE) => {
                Err(FrameError::Command("the Key_Shared mode must be 0 or 1".to_owned()))
            }
            (Some(command), _) if command.kind() == kind => Ok(command),
            // Some clients omit the empty body.
            (None, PING) => Ok(Command::Ping(Empty {})),
            (None, PONG) => Ok(Command::Pong(Empty {})),
            (command, _) => match self.body(kind) {
                Some(body) if command.is_none() => {
                    Err(FrameError::Unsupported { kind, request_id: Fields(body).next_number(1) })
                }
                _ => Err(FrameError::Command(format!("the body does not match type {kind}"))),
            },
        }
    }

    /// Returns the envelope's field for the command type `kind`.
    fn body(&self, kind: i32) -> Option<&'a [u8]> {
        let mut fields = Fields(self.command);
        std::iter::from_fn(|| fields.next().ok()?)
            .find(|field| Ok(field.number) == kind.try_into())?
            .bytes()
            .ok()
    }
}

/// Returns `true` if the field numbers in `path` lead to a value above 1.
///
/// Some of Pulsar's enums have two values and are decoded as flags, so an unknown value would read as `true`.
/// Every occurrence of a field counts, because protobuf merges them.
fn exceeds_flag(message: &[u8], path: &[u32]) -> bool {
    let Some((number, rest)) = path.split_first() else { return false };
    let mut fields = Fields(message);

    std::iter::from_fn(|| fields.next().ok()?).filter(|field| field.number == *number).any(|field| {
        if rest.is_empty() {
            field.u64().is_ok_and(|value| value > 1)
        } else {
            field.bytes().is_ok_and(|inner| exceeds_flag(inner, rest))
        }
    })
}

/// Appends the sizes and the envelope of a command of type `kind`, whose field `write_body` appends.
fn write_frame(kind: i32, write_body: impl FnOnce(&mut Vec<u8>), payload_bytes: usize, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 2 * SIZE_BYTES]);
    out.number(KIND, kind.cast_unsigned().into());
    write_body(out);
    let command_bytes = out.len() - start - 2 * SIZE_BYTES;
    let sizes = [SIZE_BYTES + command_bytes + payload_bytes, command_bytes];
    for (slot, size) in out[start..].as_chunks_mut::<SIZE_BYTES>().0.iter_mut().zip(sizes) {
        *slot = u32::try_from(size).expect("a frame is at most 4 GiB").to_be_bytes();
    }
}

impl SchemaRequest {
    /// Appends a frame to `out`.
    ///
    /// # Panics
    /// Panics if the frame exceeds 4 GiB.
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        write_frame(self.kind(), |out| self.encode(out), 0, out);
    }

    const fn kind(&self) -> i32 {
        match self {
            Self::Get(_) => 34,
            Self::GetOrCreate(_) => 39,
        }
    }
}

impl TransactionRequest {
    /// Appends a frame to `out`.
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        write_frame(self.kind(), |out| self.encode(out), 0, out);
    }

    const fn kind(&self) -> i32 {
        match self {
            Self::Begin(_) => 50,
            Self::AddPartition(_) => 52,
            Self::AddSubscription(_) => 54,
            Self::End(_) => 56,
        }
    }
}

impl Command {
    /// Appends a frame to `out`, except for its payload: the caller must write `payload_bytes` more bytes.
    ///
    /// # Panics
    /// Panics if the frame exceeds 4 GiB.
    #[inline(always)]
    pub fn encode_frame(&self, payload_bytes: usize, out: &mut Vec<u8>) {
        if fast::encode_frame(self, payload_bytes, out).is_none() {
            self.encode_any(payload_bytes, out);
        }
    }

    fn encode_any(&self, payload_bytes: usize, out: &mut Vec<u8>) {
        write_frame(self.kind(), |out| self.encode(out), payload_bytes, out);
    }

    /// Returns the command's type number.
    pub fn kind(&self) -> i32 {
        match self {
            Self::Connect(_) => 2,
            Self::Connected(_) => 3,
            Self::Subscribe(_) => 4,
            Self::Producer(_) => 5,
            Self::Send(_) => 6,
            Self::SendReceipt(_) => 7,
            Self::SendError(_) => 8,
            Self::Message(_) => 9,
            Self::Ack(_) => 10,
            Self::Flow(_) => 11,
            Self::Unsubscribe(_) => 12,
            Self::Success(_) => 13,
            Self::Error(_) => 14,
            Self::CloseProducer(_) => 15,
            Self::CloseConsumer(_) => 16,
            Self::ProducerSuccess(_) => 17,
            Self::Ping(_) => PING,
            Self::Pong(_) => PONG,
            Self::Redeliver(_) => 20,
            Self::PartitionedMetadata(_) => 21,
            Self::PartitionedMetadataResponse(_) => 22,
            Self::Lookup(_) => 23,
            Self::LookupResponse(_) => 24,
            Self::ConsumerStats(_) => 25,
            Self::ConsumerStatsResponse(_) => 26,
            Self::ReachedEndOfTopic(_) => 27,
            Self::Seek(_) => 28,
            Self::GetLastMessageId(_) => 29,
            Self::GetLastMessageIdResponse(_) => 30,
            Self::ActiveConsumerChange(_) => 31,
            Self::GetTopics(_) => 32,
            Self::GetTopicsResponse(_) => 33,
            Self::GetSchema(_) => 34,
            Self::GetSchemaResponse(_) => 35,
            Self::AuthChallenge(_) => 36,
            Self::AuthResponse(_) => 37,
            Self::AckResponse(_) => 38,
            Self::GetOrCreateSchema(_) => 39,
            Self::GetOrCreateSchemaResponse(_) => 40,
            Self::NewTxn(_) => 50,
            Self::NewTxnResponse(_) => 51,
            Self::AddPartitionToTxn(_) => 52,
            Self::AddPartitionToTxnResponse(_) => 53,
            Self::AddSubscriptionToTxn(_) => 54,
            Self::AddSubscriptionToTxnResponse(_) => 55,
            Self::EndTxn(_) => 56,
            Self::EndTxnResponse(_) => 57,
            Self::ConnectCoordinator(_) => 62,
            Self::ConnectCoordinatorResponse(_) => 63,
            Self::WatchTopics(_) => 64,
            Self::WatchTopicsSuccess(_) => 65,
            Self::WatchTopicsUpdate(_) => 66,
            Self::CloseWatcher(_) => 67,
            Self::WatchLayout(_) => 70,
            Self::LayoutUpdate(_) => 71,
            Self::CloseLayout(_) => 72,
            Self::ScalableSubscribe(_) => 73,
            Self::ScalableSubscribeResponse(_) => 74,
            Self::WatchScalableTopics(_) => 76,
            Self::ScalableTopicsUpdate(_) => 77,
            Self::CloseScalableTopics(_) => 78,
        }
    }
}

/// Returns the payload of a frame as an encoded [`Entry`](crate::Entry).
///
/// The checksum is optional in frames. If `payload` has none, the result is a copy with one added.
#[inline]
pub fn with_checksum(payload: &[u8]) -> Cow<'_, [u8]> {
    if payload.starts_with(&MAGIC) {
        return Cow::Borrowed(payload);
    }
    let mut entry = [&MAGIC[..], &[0; UNCOVERED - MAGIC.len()], payload].concat();
    write_checksum(&mut entry);
    Cow::Owned(entry)
}
