//! Entry framing and checksums.

use crate::error::EntryError;
use crate::field::Length;
use crate::metadata::Metadata;

pub(crate) const MAGIC: [u8; 2] = [0x0e, 0x01];
/// The combined length of the magic number and checksum, which the checksum does not cover.
pub(crate) const UNCOVERED: usize = 6;
/// The length of the header: magic number, checksum and metadata size.
pub(crate) const HEAD: usize = 10;

/// A stored entry, consisting of metadata and a payload.
///
/// A parsed entry borrows from the input buffer. If that buffer is a `bytes::Bytes`,
/// `bytes.slice_ref(entry.payload)` returns an owned handle to the payload without copying.
///
/// ```
/// use folio_wire::{Entry, Metadata};
///
/// let bytes = Entry::new(Metadata::new("orders-1", 7, 1_790_000_000_000), b"hello").encode()?;
/// let entry = Entry::parse(&bytes)?;
/// assert_eq!((entry.metadata.sequence_id, entry.payload), (7, &b"hello"[..]));
/// # Ok::<(), folio_wire::EntryError>(())
/// ```
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Entry<'a> {
    /// The message metadata.
    pub metadata: Metadata<'a>,
    /// The payload as published, which may be compressed or encrypted.
    pub payload: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Creates an entry from its metadata and payload.
    #[inline]
    pub fn new(metadata: Metadata<'a>, payload: &'a [u8]) -> Self {
        Self { metadata, payload }
    }

    /// Parses an entry and verifies its checksum.
    ///
    /// # Errors
    ///
    /// Returns an error if the checksum does not match, or if the header or metadata is malformed.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let ([_, _, stored @ ..], covered) = head(bytes)?;
        let (stored, computed) = (u32::from_be_bytes(*stored), crc32c::crc32c(covered));
        if stored != computed {
            return Err(EntryError::Checksum { stored, computed });
        }
        Self::covered(covered)
    }

    /// Parses an entry without verifying its checksum.
    ///
    /// Use this for trusted input, such as the broker's own log. Corruption may go undetected.
    ///
    /// # Errors
    ///
    /// Returns an error if the header or metadata is malformed.
    #[inline(always)]
    pub fn parse_trusted(bytes: &'a [u8]) -> Result<Self, EntryError> {
        Self::covered(head(bytes)?.1)
    }

    #[inline(always)]
    fn covered(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let (metadata, payload) = split(bytes)?;
        Ok(Self { metadata: Metadata::parse(metadata)?, payload })
    }

    /// Encodes the entry and returns a buffer with no spare capacity.
    ///
    /// Unknown fields of parsed metadata are written unchanged.
    ///
    /// # Errors
    ///
    /// Returns [`EntryError::Number`] if `messages_in_batch` is 0, or if it or a numeric chunk field exceeds
    /// `i32::MAX`. Returns [`EntryError::TooLarge`] if the metadata exceeds `u32::MAX` bytes.
    pub fn encode(&self) -> Result<Vec<u8>, EntryError> {
        self.metadata.check()?;
        let mut length = Length::default();
        self.metadata.encode(&mut length);
        let Ok(size) = u32::try_from(length.0) else {
            return Err(EntryError::TooLarge { bytes: length.0 });
        };
        let mut bytes = Vec::with_capacity(HEAD + length.0 + self.payload.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&size.to_be_bytes());
        self.metadata.encode(&mut bytes);
        bytes.extend_from_slice(self.payload);
        write_checksum(&mut bytes);
        Ok(bytes)
    }
}

/// Computes the checksum of an encoded entry and stores it in the header.
#[inline]
pub(crate) fn write_checksum(entry: &mut [u8]) {
    let checksum = crc32c::crc32c(&entry[UNCOVERED..]);
    entry[MAGIC.len()..UNCOVERED].copy_from_slice(&checksum.to_be_bytes());
}

/// Splits the bytes after the checksum into the encoded metadata and the payload.
#[inline(always)]
pub(crate) fn split(covered: &[u8]) -> Result<(&[u8], &[u8]), EntryError> {
    let Some((size, rest)) = covered.split_first_chunk() else {
        return Err(EntryError::CutOff { bytes: covered.len() + UNCOVERED, needed: HEAD });
    };
    let size = u32::from_be_bytes(*size);
    let parts = usize::try_from(size).ok().and_then(|size| rest.split_at_checked(size));
    parts.ok_or(EntryError::Length { bytes: size.into(), left: rest.len() })
}

/// Checks the magic number and splits `bytes` after the checksum.
#[inline]
pub(crate) fn head(bytes: &[u8]) -> Result<(&[u8; UNCOVERED], &[u8]), EntryError> {
    match bytes {
        [first, second, ..] if [*first, *second] != MAGIC => {
            Err(EntryError::Magic { found: [*first, *second] })
        }
        _ => bytes.split_first_chunk().ok_or(EntryError::CutOff { bytes: bytes.len(), needed: HEAD }),
    }
}
