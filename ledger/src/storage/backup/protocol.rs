//! The requests of a backup, and their responses.
//!
//! A message consists of [`VERSION`], its fields as [varints and strings](crate::encoding), and a [`digest`]. Every
//! request can be repeated until the next one is sent.

use std::fs::Metadata;
use std::time::UNIX_EPOCH;

use folio_log::unstable::{has_records, is_log_file};
use twox_hash::XxHash64;

use crate::encoding::{put_string, put_varint, read_string, read_varint};

const VERSION: u8 = 1;

/// The unit in which files are compared and transferred.
pub(super) const CHUNK_BYTES: usize = 512 << 10;

pub(super) fn is_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()])
}

/// Hashes `bytes`. A CRC-32C would not do: it is the same for all blocks that end with their own.
pub(super) fn digest(seed: u64, bytes: &[u8]) -> u64 {
    XxHash64::oneshot(seed, bytes)
}

/// Hashes a chunk, and is quick for the unused part of a segment.
pub(super) fn chunk_digest(chunk: &[u8]) -> u64 {
    if is_zeros(chunk) { 0 } else { digest(0, chunk) }
}

pub(super) fn value_digest(key: &str, stored: &[u8]) -> u64 {
    digest(digest(0, key.as_bytes()), stored)
}

/// Hashes a file's length and modification time, so that the result changes when the file is written.
pub(super) fn file_stamp(seed: u64, file: &Metadata) -> std::io::Result<u64> {
    let modified = file.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let fields = [file.len(), modified.as_secs(), modified.subsec_nanos().into()];
    Ok(digest(seed, fields.map(u64::to_le_bytes).as_flattened()))
}

/// Encodes a message whose fields `write` appends.
pub(super) fn seal(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut message = vec![VERSION];
    write(&mut message);
    message.extend(digest(0, &message).to_le_bytes());
    message
}

/// Returns the fields of a message, or `None` if it is damaged or has another version.
pub(super) fn unseal(message: &[u8]) -> Option<&[u8]> {
    let (body, expected) = message.split_last_chunk()?;
    body.strip_prefix(&[VERSION]).filter(|_| digest(0, body) == u64::from_le_bytes(*expected))
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, items.len() as u64);
    for item in items {
        put(out, item);
    }
}

fn read_list<T>(input: &mut &[u8], read: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..read_varint(input)?).map(|_| read(input)).collect()
}

fn read_usize(input: &mut &[u8]) -> Option<usize> {
    read_varint(input)?.try_into().ok()
}

/// A request. In a message, it follows the ID of its snapshot, which is 0 before there is one.
pub(super) enum Request {
    /// Checks that the source can be reached, and renews the snapshot's lease if there is one.
    Ping,
    /// Takes a snapshot, and returns its [`Contents`]. Replaces an earlier snapshot for the same `destination`.
    Start { destination: u64 },
    /// Returns the [`Values`] that follow the key `after`. `known` has the digests of those in the destination.
    Values { after: String, known: Vec<u64> },
    /// Ends the snapshot of the metadata. No `Values` may follow.
    ReleaseMetadata,
    /// Returns a chunk of the file with this index, or nothing if its digest is `known`.
    ///
    /// With `reads_ahead`, the disk fetches the next chunks meanwhile, which can delay the store's syncs. Earlier
    /// releases omit and ignore that field.
    Chunk { file: usize, offset: u64, known: u64, reads_ahead: bool },
    /// Ends the snapshot.
    Release,
}

impl Request {
    pub(super) fn encode(&self, snapshot: u64, out: &mut Vec<u8>) {
        put_varint(out, snapshot);
        match self {
            Self::Ping => out.push(0),
            Self::Start { destination } => {
                out.push(1);
                put_varint(out, *destination);
            }
            Self::Values { after, known } => {
                out.push(2);
                put_string(out, after);
                put_list(out, known, |out, digest| put_varint(out, *digest));
            }
            Self::Chunk { file, offset, known, reads_ahead } => {
                out.push(3);
                for field in [*file as u64, *offset, *known, u64::from(*reads_ahead)] {
                    put_varint(out, field);
                }
            }
            Self::Release => out.push(4),
            Self::ReleaseMetadata => out.push(5),
        }
    }

    pub(super) fn decode(mut fields: &[u8]) -> Option<(u64, Self)> {
        let input = &mut fields;
        let snapshot = read_varint(input)?;
        let request = match read_varint(input)? {
            0 => Self::Ping,
            1 => Self::Start { destination: read_varint(input)? },
            2 => Self::Values { after: read_string(input)?, known: read_list(input, read_varint)? },
            3 => Self::Chunk {
                file: read_usize(input)?,
                offset: read_varint(input)?,
                known: read_varint(input)?,
                reads_ahead: read_varint(input) == Some(1),
            },
            4 => Self::Release,
            5 => Self::ReleaseMetadata,
            _ => return None,
        };
        Some((snapshot, request))
    }
}

/// Describes a snapshot.
pub(super) struct Contents {
    pub(super) snapshot: u64,
    /// 0 if the store has never been used.
    pub(super) store_id: u64,
    /// The metadata file's own fields, such as its format.
    pub(super) metadata_fields: Vec<(String, u64)>,
    pub(super) files: Vec<SourceFile>,
}

/// A file of the log.
pub(super) struct SourceFile {
    pub(super) name: String,
    pub(super) size: u64,
    /// The length of the part that belongs to the snapshot. The copy has zeros after it.
    pub(super) used_bytes: u64,
    /// Equal in two snapshots only if the contents are.
    pub(super) stamp: u64,
}

impl SourceFile {
    pub(super) fn chunk_len(&self, offset: u64) -> usize {
        usize::try_from(self.used_bytes.saturating_sub(offset)).unwrap_or(usize::MAX).min(CHUNK_BYTES)
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let file = Self {
            // Any other name could lead out of the backup's directory.
            name: read_string(input).filter(|name| is_log_file(name))?,
            size: read_varint(input)?,
            used_bytes: read_varint(input)?,
            stamp: read_varint(input)?,
        };

        // A segment has 32-bit offsets, and is verified in memory.
        let max_size = if has_records(&file.name) { u64::from(u32::MAX) } else { u64::MAX };
        (file.used_bytes..=max_size).contains(&file.size).then_some(file)
    }
}

impl Contents {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.snapshot);
        put_varint(out, self.store_id);
        put_list(out, &self.metadata_fields, |out, (name, value)| {
            put_string(out, name);
            put_varint(out, *value);
        });
        put_list(out, &self.files, |out, file| {
            put_string(out, &file.name);
            for field in [file.size, file.used_bytes, file.stamp] {
                put_varint(out, field);
            }
        });
    }

    pub(super) fn decode(mut fields: &[u8]) -> Option<Self> {
        let input = &mut fields;
        Some(Self {
            snapshot: read_varint(input)?,
            store_id: read_varint(input)?,
            metadata_fields: read_list(input, |input| Some((read_string(input)?, read_varint(input)?)))?,
            files: read_list(input, SourceFile::decode)?,
        })
    }
}

/// Consecutive metadata values.
#[derive(Default)]
pub(super) struct Values {
    /// The indexes in the request of the values that the destination has.
    pub(super) unchanged: Vec<usize>,
    /// The keys and stored bytes of the other values.
    pub(super) changed: Vec<(String, Vec<u8>)>,
    /// The key after which the next request starts, or `None` at the end.
    pub(super) resume_after: Option<String>,
}

impl Values {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_list(out, &self.unchanged, |out, index| put_varint(out, *index as u64));
        put_list(out, &self.changed, |out, (key, stored)| {
            put_string(out, key);
            put_varint(out, stored.len() as u64);
            out.extend_from_slice(stored);
        });
        // No key is empty.
        put_string(out, self.resume_after.as_deref().unwrap_or_default());
    }

    pub(super) fn decode(mut fields: &[u8]) -> Option<Self> {
        let input = &mut fields;
        Some(Self {
            unchanged: read_list(input, read_usize)?,
            changed: read_list(input, |input| {
                let key = read_string(input)?;
                let length = read_usize(input)?;
                Some((key, input.split_off(..length)?.to_vec()))
            })?,
            resume_after: Some(read_string(input)?).filter(|key| !key.is_empty()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Contents, Request, SourceFile};

    #[test]
    fn last_field_of_a_chunk_request_is_optional() {
        let mut encoded = Vec::new();
        Request::Chunk { file: 1, offset: 2, known: 3, reads_ahead: true }.encode(7, &mut encoded);
        assert!(matches!(Request::decode(&encoded), Some((7, Request::Chunk { reads_ahead: true, .. }))));

        encoded.pop();
        assert!(matches!(
            Request::decode(&encoded),
            Some((7, Request::Chunk { known: 3, reads_ahead: false, .. }))
        ));
    }

    #[test]
    fn impossible_sizes_of_a_segment_are_rejected() {
        for (size, used_bytes, is_valid) in [(100, 100, true), (100, 101, false), (1 << 32, 100, false)] {
            let files = vec![SourceFile { name: "segment-00000000".to_owned(), size, used_bytes, stamp: 1 }];
            let mut encoded = Vec::new();
            Contents { snapshot: 1, store_id: 1, metadata_fields: Vec::new(), files }.encode(&mut encoded);

            assert_eq!(Contents::decode(&encoded).is_some(), is_valid, "{used_bytes} of {size}");
        }
    }
}
