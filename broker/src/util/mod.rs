//! Small helpers that depend on nothing else in this crate.

pub(crate) mod gate;
pub(crate) mod hash;
pub(crate) mod key;
pub(crate) mod lock;
pub(crate) mod mask;
pub(crate) mod retry;
pub(crate) mod serial;
pub(crate) mod stamp;
#[cfg(not(any(loom, shuttle)))]
pub(crate) mod stored;
pub(crate) mod task;
pub(crate) mod time;

/// The size of the tag of AES-GCM, which encryption adds to a payload.
pub(crate) const ENCRYPTION_TAG_BYTES: usize = 16;

// The `Arc` for values that need weak references, which loom's `Arc` does not support.
#[cfg(loom)]
pub(crate) use std::sync::Arc as StdArc;

#[cfg(not(loom))]
pub(crate) use folio_sync::Arc as StdArc;

/// Serializes an optional error as its message.
#[cfg(feature = "serde")]
pub(crate) fn serialize_text<S: serde::Serializer>(
    error: impl IntoIterator<Item: ToString>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serde::Serialize::serialize(&error.into_iter().next().as_ref().map(ToString::to_string), serializer)
}
