//! Copies encoded entries with the fields that replication adds.

use crate::entry::{Entry, HEAD, UNCOVERED, head, split, write_checksum};
use crate::error::EntryError;
use crate::field::{Fields, Out as _};
use crate::metadata::{PROPERTIES, REPLICATED_FROM, SCHEMA_VERSION};
use crate::properties;

/// Collects copies of encoded entries in one buffer, with `replicated_from` set and properties added.
///
/// This is faster than parsing and encoding each entry, because it appends to the metadata without reading
/// it. The copies get new checksums, and the old ones are not verified.
///
/// ```
/// use folio_wire::{Entry, Metadata, ReplicaBuffer};
///
/// let original = Entry::new(Metadata::new("orders-1", 7, 0), b"hello").encode()?;
/// let mut buffer = ReplicaBuffer::with_capacity(1_024);
/// let len = buffer.push(&original, "us", &[("hop", "1")])?;
/// let bytes = buffer.finish();
/// let copy = Entry::parse(&bytes[..len])?;
/// assert_eq!((copy.metadata.replicated_from, copy.payload), (Some("us"), &b"hello"[..]));
/// # Ok::<(), folio_wire::EntryError>(())
/// ```
#[derive(Debug, Default)]
pub struct ReplicaBuffer {
    bytes: Vec<u8>,
    /// The length of each entry in `bytes`.
    lengths: Vec<usize>,
}

impl ReplicaBuffer {
    /// Creates an empty buffer that holds `bytes` without reallocating.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), lengths: Vec::new() }
    }

    /// Appends a copy of the encoded `entry`, with `properties` after its own. Returns the copy's length.
    ///
    /// # Errors
    ///
    /// Returns an error, and appends nothing, if the header is malformed or the metadata would exceed
    /// `u32::MAX` bytes.
    #[inline]
    pub fn push(
        &mut self,
        entry: &[u8],
        replicated_from: &str,
        properties: &[(&str, &str)],
    ) -> Result<usize, EntryError> {
        let (metadata, payload) = split(head(entry)?.1)?;
        let (start, out) = (self.bytes.len(), &mut self.bytes);
        out.put(&entry[..HEAD + metadata.len()]);
        // In protobuf, the last occurrence of a field that is not repeated replaces the earlier ones.
        out.bytes(REPLICATED_FROM, replicated_from.as_bytes());
        for (name, value) in properties {
            properties::put_field(out, PROPERTIES, name.as_bytes(), value.as_bytes());
        }
        let metadata_bytes = out.len() - start - HEAD;
        let Ok(size) = u32::try_from(metadata_bytes) else {
            out.truncate(start);
            return Err(EntryError::TooLarge { bytes: metadata_bytes });
        };
        out[start + UNCOVERED..start + HEAD].copy_from_slice(&size.to_be_bytes());
        out.put(payload);
        self.lengths.push(out.len() - start);
        Ok(out.len() - start)
    }

    /// Returns the copies, concatenated in the order they were pushed.
    pub fn finish(mut self) -> Vec<u8> {
        // In a loop of their own, the CPU overlaps the checksums and need not wait for recent stores.
        let mut start = 0;
        for len in self.lengths {
            write_checksum(&mut self.bytes[start..start + len]);
            start += len;
        }
        self.bytes
    }
}

/// Returns a copy of the encoded `entry` with its schema version replaced, or removed if `version` is `None`.
///
/// ```
/// use folio_wire::{Entry, Metadata, with_schema_version};
///
/// let original = Entry::new(Metadata::new("orders-1", 7, 0), b"hello").encode()?;
/// let copy = with_schema_version(&original, Some(&[0, 3]))?;
/// assert_eq!(Entry::parse(&copy)?.metadata.schema_version(), Some(&[0, 3][..]));
/// assert_eq!(with_schema_version(&copy, None)?, original);
/// # Ok::<(), folio_wire::EntryError>(())
/// ```
///
/// # Errors
///
/// Returns an error if the entry is malformed or does not match its checksum, or if the metadata would exceed
/// `u32::MAX` bytes.
pub fn with_schema_version(entry: &[u8], version: Option<&[u8]>) -> Result<Vec<u8>, EntryError> {
    Entry::parse(entry)?;
    rewrite_metadata(entry, version.map_or(0, |version| version.len() + 3), |fields, out| {
        out.others(fields, |field| field == SCHEMA_VERSION);
        out.bytes_if(SCHEMA_VERSION, version);
    })
}

/// Returns a copy of the encoded `entry` without the properties called `name`.
///
/// ```
/// use folio_wire::{Entry, Metadata, Properties, without_property};
///
/// let mut metadata = Metadata::new("orders-1", 7, 0);
/// metadata.properties = Properties::from(&[("hop", "1"), ("colour", "red")]);
/// let copy = without_property(&Entry::new(metadata, b"hello").encode()?, "hop")?;
/// assert_eq!(Entry::parse(&copy)?.metadata.properties.iter().count(), 1);
/// # Ok::<(), folio_wire::EntryError>(())
/// ```
///
/// # Errors
///
/// Fails like [`with_schema_version`].
pub fn without_property(entry: &[u8], name: &str) -> Result<Vec<u8>, EntryError> {
    let properties = Entry::parse(entry)?.metadata.properties;
    rewrite_metadata(entry, 0, |fields, out| {
        out.others(fields, |field| field == PROPERTIES);
        for (key, value) in properties.iter().filter(|(key, _)| *key != name.as_bytes()) {
            properties::put_field(out, PROPERTIES, key, value);
        }
    })
}

/// Copies `entry` with the metadata that `write` appends, which is about `added_bytes` larger than the original.
fn rewrite_metadata(
    entry: &[u8],
    added_bytes: usize,
    write: impl FnOnce(Fields<'_>, &mut Vec<u8>),
) -> Result<Vec<u8>, EntryError> {
    let (metadata, payload) = split(head(entry)?.1)?;
    let mut out = Vec::with_capacity(entry.len() + added_bytes);
    out.put(&entry[..HEAD]);
    write(Fields(metadata), &mut out);

    let bytes = out.len() - HEAD;
    let size = u32::try_from(bytes).map_err(|_| EntryError::TooLarge { bytes })?;
    out[UNCOVERED..HEAD].copy_from_slice(&size.to_be_bytes());
    out.put(payload);
    write_checksum(&mut out);
    Ok(out)
}
