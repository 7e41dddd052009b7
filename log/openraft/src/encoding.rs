//! Converts entries and metadata to bytes and back. The crate's documentation describes the format.
//!
//! MessagePack writes `None`, `Some(None)` and `Some(())` as the same nil. A [`survey`] of the value therefore counts
//! the `Some`s around each nil, and [`restore`] puts them back. The survey also yields a fingerprint, which shows
//! whether the decoded value is the one that was written.

mod restore;
mod survey;

use std::io;

use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::{Deserialize, DeserializeOwned};

use self::survey::Survey;

/// Starts an encoding that has counts of `Some`s. No MessagePack value starts with this byte.
const SOME_COUNTS_MARKER: u8 = 0xc1;
/// The nesting that a command may have. Decoding is recursive, and must not overflow the stack of any node.
const MAX_COMMAND_DEPTH: usize = 256;
/// Leaves room for the entry around a command.
const MAX_DEPTH: usize = MAX_COMMAND_DEPTH + 16;
/// Enough for the metadata, and for an entry with a small command.
const INITIAL_CAPACITY: usize = 256;

/// Returns the number of bytes that `value` takes in an entry.
///
/// openraft stops a node whose storage refuses an entry. Call this before `Raft::client_write` to reject only the
/// request. With openraft's default types, an entry has at most 82 bytes more than its command.
///
/// ```
/// assert_eq!(folio_openraft::encoded_len(&"set x = 1".to_owned())?, 10);
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Errors
/// Fails with [`InvalidInput`](io::ErrorKind::InvalidInput) if `value` would not be
/// [read as it is written](crate#your-types).
pub fn encoded_len<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<usize> {
    Ok(encode_within(value, MAX_COMMAND_DEPTH)?.len())
}

/// Encodes `value`, and checks that the result is decoded as the same value.
///
/// serde does not guarantee that, and an entry that is confirmed but unreadable would be lost on every node.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Vec<u8>> {
    encode_within(value, MAX_DEPTH)
}

fn encode_within<T: Serialize + DeserializeOwned>(value: &T, max_depth: usize) -> io::Result<Vec<u8>> {
    let refuse = |reason| io::Error::new(io::ErrorKind::InvalidInput, reason);
    let cannot_encode = |error| refuse(format!("it cannot be encoded: {error}"));

    let written = Survey::of(value, max_depth).map_err(cannot_encode)?;
    let bytes = serialize(value, &written.some_counts).map_err(cannot_encode)?;

    let decoded = decode::<T>(&bytes)
        .map_err(|error| refuse(format!("its encoding cannot be decoded again: {error}")))?;
    if !Survey::of(&decoded, max_depth).is_ok_and(|read| read.fingerprint == written.fingerprint) {
        let reason = "it would be read as a different value, such as an earlier variant of an untagged enum";
        return Err(refuse(reason.to_owned()));
    }
    Ok(bytes)
}

fn serialize<T: Serialize>(value: &T, some_counts: &[u8]) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    if some_counts.iter().any(|&count| count > 0) {
        bytes.push(SOME_COUNTS_MARKER);
        some_counts.serialize(&mut Serializer::new(&mut bytes))?;
    }

    // serde decodes flattened fields and untagged enums as human-readable in every format. A type with two forms,
    // such as `IpAddr`, is therefore readable there only if it was written in its human-readable form.
    value.serialize(&mut Serializer::new(&mut bytes).with_struct_map().with_human_readable())?;
    Ok(bytes)
}

/// Decodes either version of the format. Version 1 is version 2 without counts of `Some`s.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let rest = bytes.strip_prefix(&[SOME_COUNTS_MARKER]);
    let mut deserializer = Deserializer::from_read_ref(rest.unwrap_or(bytes)).with_human_readable();

    let decoded = if rest.is_some() {
        Vec::deserialize(&mut deserializer)
            .and_then(|counts| restore::deserialize(&mut deserializer, &counts))
    } else {
        T::deserialize(&mut deserializer)
    };
    decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
