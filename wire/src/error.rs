//! The error type for entries and batches.

/// An error from parsing or encoding an entry or a batch.
///
/// Fields are identified by their protobuf field numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntryError {
    /// The input ends within the entry header or a batch message's size prefix.
    #[error("truncated header: expected at least {needed} bytes, found {bytes}")]
    CutOff {
        /// The number of bytes available.
        bytes: usize,
        /// The minimum number of bytes required.
        needed: usize,
    },
    /// The input does not start with the magic number `0x0e01`.
    #[error("invalid magic number: expected 0x0e01, found {:#06x}", u16::from_be_bytes(*.found))]
    Magic {
        /// The first two bytes of the input.
        found: [u8; 2],
    },
    /// The stored CRC-32C checksum does not match the entry's contents.
    #[error("checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Checksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the contents.
        computed: u32,
    },
    /// A declared length exceeds the remaining input.
    #[error("declared length of {bytes} bytes exceeds the {left} bytes remaining")]
    Length {
        /// The declared length in bytes.
        bytes: u64,
        /// The number of bytes remaining.
        left: usize,
    },
    /// A protobuf varint is truncated or exceeds 64 bits.
    #[error("protobuf varint is truncated or exceeds 64 bits")]
    Varint,
    /// A protobuf field key has field number 0 or exceeds 32 bits.
    #[error("invalid protobuf field key {key}")]
    Key {
        /// The key, which encodes the field number and wire type.
        key: u64,
    },
    /// A field has an unknown wire type or is a protobuf group, which is unsupported.
    #[error("metadata field {field} has unsupported wire type {wire_type}")]
    WireType {
        /// The field number.
        field: u32,
        /// The unsupported wire type.
        wire_type: u8,
    },
    /// A known field has a wire type that does not match the schema.
    #[error("metadata field {field} has the wrong wire type")]
    FieldType {
        /// The field number.
        field: u32,
    },
    /// A string field is not valid UTF-8.
    #[error("metadata field {field} is not valid UTF-8")]
    Text {
        /// The field number.
        field: u32,
    },
    /// A numeric field is out of range, such as a negative size or a batch of 0 messages.
    #[error("value of metadata field {field} is out of range")]
    Number {
        /// The field number.
        field: u32,
    },
    /// A required field is missing.
    #[error("required metadata field {field} is missing")]
    Missing {
        /// The field number.
        field: u32,
    },
    /// A batch has trailing bytes after its last message.
    #[error("batch has {bytes} trailing bytes after its last message")]
    Leftover {
        /// The number of trailing bytes.
        bytes: usize,
    },
    /// The metadata or batch message is too large for the format's length fields.
    #[error("metadata or batch message of {bytes} bytes is too large to encode")]
    TooLarge {
        /// The size of the metadata or batch message in bytes.
        bytes: usize,
    },
}
