//! Converts entries and metadata to MessagePack and back. The crate's documentation describes the format.

use std::io;

use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
/// Fails with [`InvalidInput`](io::ErrorKind::InvalidInput) if `value` cannot be encoded, or not decoded again.
pub fn encoded_len<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<usize> {
    Ok(encode(value)?.len())
}

/// Encodes `value`, and checks that the result can be decoded.
///
/// serde does not guarantee that, and an entry that is confirmed but unreadable would be lost on every node.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Vec<u8>> {
    let refuse = |reason| io::Error::new(io::ErrorKind::InvalidInput, reason);

    // serde decodes flattened fields and untagged enums as human-readable in every format. A type with two forms,
    // such as `IpAddr`, is therefore readable there only if it was written in its human-readable form.
    let mut bytes = Vec::new();
    let mut serializer = Serializer::new(&mut bytes).with_struct_map().with_human_readable();
    value.serialize(&mut serializer).map_err(|error| refuse(format!("it cannot be encoded: {error}")))?;

    decode::<T>(&bytes).map_err(|error| refuse(format!("its encoding cannot be decoded again: {error}")))?;
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let mut deserializer = Deserializer::from_read_ref(bytes).with_human_readable();
    T::deserialize(&mut deserializer).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
