//! Segments: fixed-size, reusable log files.
//!
//! A segment starts with two copies of its header. They are in separate blocks and are written one after the
//! other, so that no crash or single fault destroys both.
//!
//! A file is identified by its slot, the number in its name. Each use of the file has a new generation, and
//! records of other generations are ignored. The upper bits of a generation are a counter. The lower bits are
//! random, so that a client cannot craft a payload that is mistaken for a record.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;

use folio_sync::atomic::AtomicBool;

use super::record::{ALIGN, Record};
use crate::storage::layer::StoreFile;

/// The format version written to segment headers.
pub(crate) const FORMAT_VERSION: u32 = 5;
/// The oldest readable format.
///
/// Later formats only add record kinds, fields of the snapshot and files, so segments need no conversion.
const MIN_FORMAT_VERSION: u32 = 3;
/// The offset of a segment's first record.
pub(crate) const DATA_OFFSET: u32 = 8192;
pub(crate) const HEADER_OFFSETS: [u64; 2] = [0, 4096];
const MAGIC: [u8; 8] = *b"FOLIOSEG";
pub(crate) const HEADER_BYTES: usize = 32;
/// The name and size in bytes of each header field.
#[cfg(test)]
pub(crate) const FIELDS: [(&str, usize); 6] =
    [("magic", 8), ("format", 4), ("generation", 8), ("length", 4), ("zeros", 4), ("checksum", 4)];

/// The kinds of numbered files. All but `Log` are written by the archive, and share one sequence of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum FileKind {
    Log,
    Sorted,
    Table,
    Manifest,
}

/// A file's kind, and the number in its name.
pub(crate) type FileId = (FileKind, u32);

impl FileKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Log => "segment-",
            Self::Sorted => "sorted-",
            Self::Table => "table-",
            Self::Manifest => "manifest-",
        }
    }

    pub(crate) fn name(self, slot: u32) -> String {
        format!("{}{slot:08}", self.prefix())
    }
}

/// Identifies a segment, or another numbered file, without keeping it open.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) kind: FileKind,
    pub(crate) slot: u32,
    pub(crate) name: String,
    /// The length of the file in bytes.
    pub(crate) size: u64,
    /// Set before the file is removed, so that a late reader does not leave it in the open-file cache.
    pub(crate) is_removed: AtomicBool,
}

impl Segment {
    pub(crate) fn new(slot: u32, size: u64) -> Self {
        Self::with_kind(FileKind::Log, slot, size)
    }

    pub(crate) fn with_kind(kind: FileKind, slot: u32, size: u64) -> Self {
        Self { kind, slot, name: kind.name(slot), size, is_removed: AtomicBool::new(false) }
    }

    pub(crate) fn id(&self) -> FileId {
        (self.kind, self.slot)
    }
}

/// The result of decoding a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeader {
    /// The header is valid.
    Used {
        /// The generation of the file's latest use.
        generation: u64,
        /// The size of the segment in bytes.
        size: u32,
    },
    /// The segment has never been used.
    Unused,
    /// The header has this unsupported format version.
    UnsupportedVersion(u32),
    /// The header is corrupt.
    Damaged,
}

/// Returns the name of the index file for the segment in `slot`.
pub(crate) fn index_name(slot: u32) -> String {
    format!("index-{slot:08}")
}

/// Returns the slot in the name of an index file, or `None` for any other name.
pub(crate) fn parse_index_name(name: &str) -> Option<u32> {
    name.strip_prefix("index-")?.parse().ok().filter(|&slot| index_name(slot) == name)
}

/// Returns the kind and the number in a file's name, or `None` for any other name.
///
/// Rejects `u32::MAX`, so that `slot + 1` cannot overflow.
pub(crate) fn parse_name(name: &str) -> Option<FileId> {
    [FileKind::Log, FileKind::Sorted, FileKind::Table, FileKind::Manifest].into_iter().find_map(|kind| {
        let slot = name.strip_prefix(kind.prefix())?.parse().ok()?;
        (slot < u32::MAX && kind.name(slot) == name).then_some((kind, slot))
    })
}

/// The number of random low bits in a generation. The remaining bits are a counter.
const RANDOM_BITS: u32 = 40;
/// The number of random bits in the step from one generation to the next, once the counter is half used.
const STEP_BITS: u32 = 24;

/// Returns a generation that is greater than `last`, with new random bits.
///
/// Recovery orders segments by generation, so it must not wrap. The counter lasts for 2^23 segments, and the
/// smaller steps after that for about 2^40 more. They inherit the secrecy of the last random bits.
pub(crate) fn next_generation(last: u64) -> io::Result<u64> {
    // `RandomState` is seeded by the operating system.
    let random = RandomState::new().hash_one(last) >> (64 - RANDOM_BITS);
    if last < 1 << 63 {
        return Ok(((last >> RANDOM_BITS) + 1) << RANDOM_BITS | random);
    }
    last.checked_add(1 + (random >> (RANDOM_BITS - STEP_BITS))).ok_or_else(|| {
        io::Error::other("the store has run out of segment generations; copy it with `folio repair`")
    })
}

/// Returns `true` if one log can have both generations, in this order.
pub(crate) fn can_follow(earlier: u64, later: u64) -> bool {
    let has_counter = (1 << RANDOM_BITS..1 << 63).contains(&later);
    if has_counter { earlier >> RANDOM_BITS < later >> RANDOM_BITS } else { earlier < later }
}

pub(crate) fn encode_header(generation: u64, size: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    header[12..20].copy_from_slice(&generation.to_le_bytes());
    header[20..24].copy_from_slice(&size.to_le_bytes());
    let crc = crc32c::crc32c(&header[..28]);
    header[28..].copy_from_slice(&crc.to_le_bytes());
    header
}

fn decode_header(header: &[u8; HEADER_BYTES]) -> SegmentHeader {
    if header.iter().all(|&byte| byte == 0) {
        return SegmentHeader::Unused;
    }
    let u32_at = |at: usize| header[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
    if header[..8] != MAGIC || crc32c::crc32c(&header[..28]) != u32_at(28) {
        return SegmentHeader::Damaged;
    }
    if !(MIN_FORMAT_VERSION..=FORMAT_VERSION).contains(&u32_at(8)) {
        return SegmentHeader::UnsupportedVersion(u32_at(8));
    }
    if u32_at(20) < DATA_OFFSET {
        return SegmentHeader::Damaged;
    }
    let generation = u64::from(u32_at(12)) | u64::from(u32_at(16)) << 32;
    SegmentHeader::Used { generation, size: u32_at(20) }
}

/// Writes both copies of a segment's header. The copy that is written last is left unsynced.
pub(crate) fn write_header(file: &impl StoreFile, generation: u64, size: u32) -> io::Result<()> {
    let header = encode_header(generation, size);
    // An interrupted attempt may have left its second copy unsynced, and a power loss must not tear both.
    sync(file)?;
    // A crash can tear the copy being written, and an earlier crash may have torn one already. So overwrite
    // the newest valid copy last.
    let first = match read_header_copies(file)? {
        [SegmentHeader::Used { .. }, SegmentHeader::Unused | SegmentHeader::Damaged] => 1,
        [SegmentHeader::Used { generation: first, .. }, SegmentHeader::Used { generation: second, .. }] => {
            usize::from(first > second)
        }
        _ => 0,
    };
    file.write_at(HEADER_OFFSETS[first], &header)?;
    sync(file)?;
    file.write_at(HEADER_OFFSETS[1 - first], &header)
}

/// Reads a segment's header, and returns the newest valid copy if there is one.
pub(crate) fn read_header(file: &impl StoreFile) -> io::Result<SegmentHeader> {
    let copies = read_header_copies(file)?;
    Ok(match copies {
        [SegmentHeader::UnsupportedVersion(version), _] | [_, SegmentHeader::UnsupportedVersion(version)] => {
            SegmentHeader::UnsupportedVersion(version)
        }
        [SegmentHeader::Used { generation: first, .. }, SegmentHeader::Used { generation: second, .. }] => {
            copies[usize::from(second > first)]
        }
        [used @ SegmentHeader::Used { .. }, _] | [_, used @ SegmentHeader::Used { .. }] => used,
        // In a new file, copy 0 is written first. A crash may have torn it before anything else was written.
        [SegmentHeader::Unused | SegmentHeader::Damaged, SegmentHeader::Unused] => classify_headerless(file)?,
        _ => SegmentHeader::Damaged,
    })
}

/// Reads and decodes both copies of a segment's header.
pub(crate) fn read_header_copies(file: &impl StoreFile) -> io::Result<[SegmentHeader; 2]> {
    let mut copies = [SegmentHeader::Unused; 2];
    for (header, offset) in copies.iter_mut().zip(HEADER_OFFSETS) {
        let mut bytes = [0; HEADER_BYTES];
        match file.read_at(offset, &mut bytes) {
            Ok(()) => *header = decode_header(&bytes),
            // The file's allocation was interrupted.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => return Err(error),
        }
    }
    Ok(copies)
}

/// Classifies a segment without a valid header: `Unused` if its data area starts empty, otherwise `Damaged`.
fn classify_headerless(file: &impl StoreFile) -> io::Result<SegmentHeader> {
    let mut first = [0; 16];
    match file.read_at(u64::from(DATA_OFFSET), &mut first) {
        Ok(()) if first.iter().any(|&byte| byte != 0) => Ok(SegmentHeader::Damaged),
        Ok(()) => Ok(SegmentHeader::Unused),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(SegmentHeader::Unused),
        Err(error) => Err(error),
    }
}

/// Reads from a segment, with zeros in place of the blocks that the disk cannot read and after the file's
/// end.
pub(crate) fn read_or_zero(file: &impl StoreFile, segment: &Segment, offset: u64, buffer: &mut [u8]) {
    const BLOCK_BYTES: usize = 4096;
    let available = usize::try_from(segment.size.saturating_sub(offset)).unwrap_or(usize::MAX);
    let (buffer, after_end) = buffer.split_at_mut(available.min(buffer.len()));
    after_end.fill(0);
    if file.read_at(offset, buffer).is_ok() {
        return;
    }
    let unaligned = usize::try_from(offset.next_multiple_of(BLOCK_BYTES as u64) - offset)
        .expect("an offset within a block fits in usize");
    let (first, rest) = buffer.split_at_mut(unaligned.min(buffer.len()));
    let mut offset = offset;
    for block in std::iter::once(first).chain(rest.chunks_mut(BLOCK_BYTES)) {
        if file.read_at(offset, block).is_err() {
            block.fill(0);
        }
        offset += block.len() as u64;
    }
}

/// Syncs a segment that is being activated.
///
/// A failed sync is always fatal, so the error is wrapped to keep it from being treated as a retryable
/// capacity error.
pub(crate) fn sync(file: &impl StoreFile) -> io::Result<()> {
    file.sync().map_err(io::Error::other)
}

/// Overwrites a byte range of a segment with zeros, without syncing.
pub(crate) fn write_zeros(file: &impl StoreFile, range: Range<u32>) -> io::Result<()> {
    const MAX_WRITE_BYTES: u32 = 1 << 20;
    let zeros = vec![0; range.len().min(MAX_WRITE_BYTES as usize)];
    for at in range.clone().step_by(MAX_WRITE_BYTES as usize) {
        file.write_at(at.into(), &zeros[..(range.end - at).min(MAX_WRITE_BYTES) as usize])?;
    }
    Ok(())
}

/// Returns the offset of the first intact record at or after `from` that satisfies `predicate`.
pub(crate) fn find_record(
    bytes: &[u8],
    generation: u64,
    from: usize,
    predicate: impl Fn(&Record<'_>) -> bool,
) -> Option<usize> {
    let is_match =
        |&at: &usize| Record::decode(&bytes[at..], generation).is_ok_and(|(record, _)| predicate(&record));
    candidate_offsets(bytes, generation, from).find(is_match)
}

/// Returns the offsets at or after `from` at which a record of `generation` may start, intact or not.
pub(crate) fn candidate_offsets(bytes: &[u8], generation: u64, from: usize) -> impl Iterator<Item = usize> {
    generation_fields(bytes, from).filter(move |&(_, found)| found == generation).map(|(at, _)| at)
}

/// Returns the offsets at or after `from` at which a record may start, each with the generation it would have.
pub(crate) fn generation_fields(bytes: &[u8], from: usize) -> impl Iterator<Item = (usize, u64)> {
    static ZEROS: [u8; 4096] = [0; 4096];
    let from = from.next_multiple_of(ALIGN);
    // A record's second word is its generation. That is never 0, so unused blocks can be skipped.
    let blocks = bytes.get(from + ALIGN..).unwrap_or_default().chunks(ZEROS.len());
    let used = blocks.zip((from..).step_by(ZEROS.len())).filter(|(block, _)| **block != ZEROS[..block.len()]);
    used.flat_map(|(block, start)| {
        (start..).step_by(ALIGN).zip(block.as_chunks().0.iter().map(|&word| u64::from_le_bytes(word)))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;
    use crate::storage::Seed;
    use crate::storage::file::{FileOptions, FileStorage, OpenError};
    use crate::storage::layer::{Directory, Mode, Op, SimDirectory};

    const NAME: &str = "segment-00000001";

    /// Returns a newly allocated segment file.
    fn new_segment(directory: &SimDirectory) -> impl StoreFile {
        let file = directory.open(NAME, Mode::Create).unwrap();
        file.preallocate(16384).unwrap();
        file.sync().unwrap();
        directory.sync().unwrap();
        file
    }

    #[test]
    fn only_segment_file_names_are_parsed() {
        assert_eq!(parse_name(&FileKind::Log.name(12)), Some((FileKind::Log, 12)));
        for name in
            ["segment-12", "segment-0000001x", "index-00000001", "segment-", "LOCK", "segment-4294967295"]
        {
            assert_eq!(parse_name(name), None);
        }
    }

    #[test]
    fn header_survives_a_flipped_bit_in_either_copy() {
        let directory = SimDirectory::new();
        let file = new_segment(&directory);
        assert_eq!(read_header(&file).unwrap(), SegmentHeader::Unused);
        write_header(&file, 5, 16384).unwrap();
        let used = SegmentHeader::Used { generation: 5, size: 16384 };
        let original = directory.bytes(NAME);
        for bit in 0..HEADER_BYTES * 8 {
            for copy in [0, 4096] {
                let mut bytes = original.clone();
                bytes[copy + bit / 8] ^= 1 << (bit % 8);
                directory.put(NAME, bytes);
                let file = directory.open(NAME, Mode::Read).unwrap();
                assert_eq!(read_header(&file).unwrap(), used, "bit {bit} of {copy}");
            }
        }
    }

    #[test]
    fn generations_increase_and_are_unpredictable() {
        let mut last = 0;
        for count in 1..1000 {
            let next = next_generation(last).unwrap();
            assert!(next > last && next >> RANDOM_BITS == count);
            assert_ne!(next_generation(last).unwrap(), next);
            last = next;
        }
    }

    #[test]
    fn header_survives_a_crash_during_rewrite_with_one_damaged_copy() {
        for (seed, damaged) in (0..300).flat_map(|seed| [(seed, None), (seed, Some(0)), (seed, Some(4096))]) {
            let directory = SimDirectory::new();
            let file = new_segment(&directory);
            write_header(&file, 5, 16384).unwrap();
            file.sync().unwrap();
            if let Some(copy) = damaged {
                let mut bytes = directory.bytes(NAME);
                bytes[copy] ^= 1;
                directory.put(NAME, bytes);
            }
            let file = directory.open(NAME, Mode::Write).unwrap();
            directory.power_off_after(seed % 7);
            let result = write_header(&file, 6, 16384);
            directory.crash(&mut Seed::new(seed));
            let file = directory.open(NAME, Mode::Read).unwrap();
            let header = read_header(&file).unwrap();
            let has_generation = |generation| header == SegmentHeader::Used { generation, size: 16384 };
            assert!(
                has_generation(6) || has_generation(5) && result.is_err(),
                "seed {seed}, {damaged:?}: {header:?}"
            );
        }
    }

    #[test]
    fn power_loss_during_a_second_attempt_leaves_one_copy_intact() {
        for seed in 0..100 {
            let directory = SimDirectory::new();
            let file = new_segment(&directory);
            write_header(&file, 5, 16384).unwrap();
            directory.fail(Op::Write, 0, io::ErrorKind::Other);
            write_header(&file, 6, 16384).unwrap_err();
            directory.crash(&mut Seed::new(seed));
            let header = read_header(&directory.open(NAME, Mode::Read).unwrap()).unwrap();
            assert_eq!(header, SegmentHeader::Used { generation: 5, size: 16384 }, "seed {seed}");
        }
    }

    #[test]
    fn header_with_an_impossible_size_is_damage() {
        let (directory, options) =
            (SimDirectory::new(), FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() });
        drop(FileStorage::open(directory.clone(), options.clone()).unwrap());
        write_header(&new_segment(&directory), 1, 4096).unwrap();
        assert!(matches!(FileStorage::open(directory, options), Err(OpenError::Damaged(_))));
    }

    #[test]
    fn generations_stay_ordered_in_a_store_that_used_many_segments() {
        for counter in [0x7f_fffe, 0xff_ffff] {
            let mut last = counter << RANDOM_BITS;
            for _ in 0..1_000 {
                let next = next_generation(last).unwrap();
                assert!(next > last);
                last = next;
            }
        }
        assert!(next_generation(u64::MAX).unwrap_err().to_string().contains("folio repair"));
    }

    #[test]
    fn unsupported_version_is_reported() {
        let mut header = encode_header(5, 16384);
        header[8..12].copy_from_slice(&7_u32.to_le_bytes());
        assert_eq!(decode_header(&header), SegmentHeader::Damaged);
        let crc = crc32c::crc32c(&header[..28]);
        header[28..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode_header(&header), SegmentHeader::UnsupportedVersion(7));
    }
}
