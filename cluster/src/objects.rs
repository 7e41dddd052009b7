//! The part of an object store's API that this crate uses. Names are relative to the cluster's prefix.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The sizes above which many uploads together, and a single one, may take long because of the link alone.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
pub(crate) const LARGE_BYTES: usize = 512 << 10;

/// An empty object that a repair writes, and that any running broker deletes.
pub(crate) const ROLL_CALL: &str = "roll-call";

/// The range of a whole object.
pub(crate) const WHOLE: Range<u64> = 0..u64::MAX;

/// Returns an object that consists of the CRC-32C of `contents`, little-endian, and `contents`.
pub(crate) fn with_checksum(contents: &[u8]) -> Bytes {
    [&crc32c::crc32c(contents).to_le_bytes(), contents].concat().into()
}

/// Returns the contents of an object that was written [`with_checksum`], unless it is damaged.
pub(crate) fn checked(object: &[u8]) -> Option<&[u8]> {
    let (checksum, contents) = object.split_first_chunk()?;
    (*checksum == crc32c::crc32c(contents).to_le_bytes()).then_some(contents)
}

pub(crate) type ObjectFuture<'a, T> = BoxFuture<'a, Result<T, ObjectError>>;

/// An object store with atomic writes and read-after-write consistency.
///
/// Every call that makes no progress fails within a bounded time.
/// A write that fails may still be applied, at any later time.
pub(crate) trait Objects: Send + Sync + 'static {
    /// Durably creates or replaces an object.
    fn put(&self, name: &str, contents: Bytes) -> ObjectFuture<'_, ()>;

    /// Reads a non-empty range of an object. Returns fewer bytes if the object ends within the range.
    fn get(&self, name: &str, range: Range<u64>) -> ObjectFuture<'_, Bytes>;

    fn exists(&self, name: &str) -> ObjectFuture<'_, bool>;

    /// Deletes objects, in any order. Those that do not exist are ignored.
    fn delete(&self, names: Vec<String>) -> ObjectFuture<'_, ()>;

    /// Returns the last part of the name of each object and folder directly in `folder`, in any order.
    ///
    /// `folder` has no trailing slash, and is empty for the top level.
    fn list(&self, folder: &str) -> ObjectFuture<'_, Vec<String>>;
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ObjectError {
    #[error("the object does not exist")]
    NotFound,
    #[error("{0}")]
    Failed(String),
}
