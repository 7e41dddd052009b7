//! The segment: a file of fixed size, used again and again.
//!
//! It begins with two copies of its header, each in a block of its own and written one after the other, so that no crash and no single fault loses
//! both. Each use has a generation of its own; records of another one are not there. It counts in its upper bits, and is drawn by lot below, so that nobody
//! who only appends can know it: no payload poses as a record.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;

use folio_sync::atomic::AtomicBool;

use super::record::{ALIGN, Record};
use crate::storage::layer::StoreFile;

/// The version of the format.
pub(crate) const FORMAT_VERSION: u32 = 4;
/// The oldest readable format. Format 4 only adds record kinds and the store id, so segments need no conversion.
const MIN_FORMAT_VERSION: u32 = 3;
/// Where the first record is.
pub(crate) const DATA_OFFSET: u32 = 8192;
pub(crate) const HEADER_OFFSETS: [u64; 2] = [0, 4096];
const MAGIC: [u8; 8] = *b"FOLIOSEG";
pub(crate) const HEADER_BYTES: usize = 32;
/// The fields of a header, and how many bytes each has.
#[cfg(test)]
pub(crate) const FIELDS: [(&str, usize); 6] =
    [("magic", 8), ("format", 4), ("generation", 8), ("length", 4), ("zeros", 4), ("checksum", 4)];

/// A segment; its file is among the open ones or not.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) slot: u32,
    pub(crate) name: String,
    /// How long the file is.
    pub(crate) size: u64,
    /// Set before the file is removed, so that a late reader does not leave it in the open-file cache.
    pub(crate) is_removed: AtomicBool,
}

impl Segment {
    pub(crate) fn new(slot: u32, bytes: u64) -> Self {
        Self { slot, name: file_name(slot), size: bytes, is_removed: AtomicBool::new(false) }
    }
}

/// What the header of a segment says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeader {
    /// It is in use.
    Used {
        /// Which use it is.
        generation: u64,
        /// How long the segment is.
        size: u32,
    },
    /// It was never used.
    Unused,
    /// It is of another format.
    UnsupportedVersion(u32),
    /// Both copies are damaged.
    Damaged,
}

/// The name of a segment's file.
pub(crate) fn file_name(slot: u32) -> String {
    format!("segment-{slot:08}")
}

/// The name of the file with a sealed segment's index.
pub(crate) fn index_name(slot: u32) -> String {
    format!("index-{slot:08}")
}

/// The slot of a segment's file, or none if it is another file. There is a slot after each.
pub(crate) fn parse_slot(name: &str) -> Option<u32> {
    let slot = name.strip_prefix("segment-")?.parse().ok()?;
    (slot < u32::MAX && file_name(slot) == name).then_some(slot)
}

/// Bits of a generation that nobody can know beforehand; the others count.
const RANDOM_BITS: u32 = 40;

/// The generation after another one.
pub(crate) fn next_generation(last: u64) -> u64 {
    // The standard library seeds each such state from the system.
    let secret = RandomState::new().hash_one(last) >> (64 - RANDOM_BITS);
    ((last >> RANDOM_BITS) + 1) << RANDOM_BITS | secret
}

fn encode_header(generation: u64, bytes: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    header[12..20].copy_from_slice(&generation.to_le_bytes());
    header[20..24].copy_from_slice(&bytes.to_le_bytes());
    let crc = crc32c::crc32c(&header[..28]);
    header[28..].copy_from_slice(&crc.to_le_bytes());
    header
}

fn decode_header(header: &[u8; HEADER_BYTES]) -> SegmentHeader {
    if header.iter().all(|&byte| byte == 0) {
        return SegmentHeader::Unused;
    }
    let four = |at: usize| header[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
    if header[..8] != MAGIC || crc32c::crc32c(&header[..28]) != four(28) {
        return SegmentHeader::Damaged;
    }
    if !(MIN_FORMAT_VERSION..=FORMAT_VERSION).contains(&four(8)) {
        return SegmentHeader::UnsupportedVersion(four(8));
    }
    let generation = u64::from(four(12)) | u64::from(four(16)) << 32;
    SegmentHeader::Used { generation, size: four(20) }
}

/// Begins another use of a segment's file: on disk when this returns, but for the second copy.
pub(crate) fn write_header(file: &impl StoreFile, generation: u64, bytes: u32) -> io::Result<()> {
    let header = encode_header(generation, bytes);
    // An interrupted attempt may have left its second copy unsynced, and a power loss must not tear both.
    sync(file)?;
    // A crash may tear the one that is written first, and may have torn the second one of the last use: the newest goes last.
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

/// What the newest of the two copies says.
pub(crate) fn read_header(file: &impl StoreFile) -> io::Result<SegmentHeader> {
    let heads = read_header_copies(file)?;
    Ok(match heads {
        [SegmentHeader::UnsupportedVersion(version), _] | [_, SegmentHeader::UnsupportedVersion(version)] => {
            SegmentHeader::UnsupportedVersion(version)
        }
        [SegmentHeader::Used { generation: first, .. }, SegmentHeader::Used { generation: second, .. }] => {
            heads[usize::from(second > first)]
        }
        [used @ SegmentHeader::Used { .. }, _] | [_, used @ SegmentHeader::Used { .. }] => used,
        // The first copy of a segment that was never used is written first: it is torn, and nothing was written after it.
        [SegmentHeader::Unused | SegmentHeader::Damaged, SegmentHeader::Unused] => classify_headerless(file)?,
        _ => SegmentHeader::Damaged,
    })
}

/// What both copies say.
pub(crate) fn read_header_copies(file: &impl StoreFile) -> io::Result<[SegmentHeader; 2]> {
    let mut heads = [SegmentHeader::Unused; 2];
    for (head, offset) in heads.iter_mut().zip(HEADER_OFFSETS) {
        let mut header = [0; HEADER_BYTES];
        match file.read_at(offset, &mut header) {
            Ok(()) => *head = decode_header(&header),
            // It was being made.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => return Err(error),
        }
    }
    Ok(heads)
}

/// Whether a segment without a header has nothing else, either.
fn classify_headerless(file: &impl StoreFile) -> io::Result<SegmentHeader> {
    let mut first = [0; 16];
    match file.read_at(u64::from(DATA_OFFSET), &mut first) {
        Ok(()) if first.iter().any(|&byte| byte != 0) => Ok(SegmentHeader::Damaged),
        Ok(()) => Ok(SegmentHeader::Unused),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(SegmentHeader::Unused),
        Err(error) => Err(error),
    }
}

/// All bytes of a segment of this length.
pub(crate) fn read_all(file: &impl StoreFile, length: u32) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Reads from a segment, with zeros in place of the blocks that the disk cannot read and after the file's end.
pub(crate) fn read_or_zero(file: &impl StoreFile, segment: &Segment, offset: u64, buffer: &mut [u8]) {
    const BLOCK_BYTES: usize = 4096;
    let available = usize::try_from(segment.size.saturating_sub(offset)).unwrap_or(usize::MAX);
    let (buffer, after_end) = buffer.split_at_mut(available.min(buffer.len()));
    after_end.fill(0);
    if file.read_at(offset, buffer).is_ok() {
        return;
    }
    let unaligned =
        usize::try_from(offset.next_multiple_of(BLOCK_BYTES as u64) - offset).expect("less than a block");
    let (first, rest) = buffer.split_at_mut(unaligned.min(buffer.len()));
    let mut offset = offset;
    for block in std::iter::once(first).chain(rest.chunks_mut(BLOCK_BYTES)) {
        if file.read_at(offset, block).is_err() {
            block.fill(0);
        }
        offset += block.len() as u64;
    }
}

/// Syncs a segment that begins. If that fails it is final, whatever the reason: so it is not taken for want of room.
pub(crate) fn sync(file: &impl StoreFile) -> io::Result<()> {
    file.sync().map_err(io::Error::other)
}

/// Writes zeros over a part of a segment, which is not synced.
pub(crate) fn write_zeros(file: &impl StoreFile, part: Range<u32>) -> io::Result<()> {
    const MAX_WRITE_BYTES: u32 = 1 << 20;
    let zeros = vec![0; part.len().min(MAX_WRITE_BYTES as usize)];
    for at in part.clone().step_by(MAX_WRITE_BYTES as usize) {
        file.write_at(at.into(), &zeros[..(part.end - at).min(MAX_WRITE_BYTES) as usize])?;
    }
    Ok(())
}

/// Where the next record of a generation is that was written after all before `offset` was on disk, at `from` or later.
pub(crate) fn find_record_synced_past(
    bytes: &[u8],
    generation: u64,
    from: usize,
    offset: u32,
) -> Option<usize> {
    find_record(bytes, generation, from, |record| record.synced_offset > offset)
}

/// Where the next record of a generation is that is wanted, at `from` or later.
pub(crate) fn find_record(
    bytes: &[u8],
    generation: u64,
    from: usize,
    wanted: impl Fn(&Record<'_>) -> bool,
) -> Option<usize> {
    let is_wanted =
        |&at: &usize| Record::decode(&bytes[at..], generation).is_ok_and(|(record, _)| wanted(&record));
    candidate_offsets(bytes, generation, from).find(is_wanted)
}

/// Where records of a generation begin, sound or not, at `from` or later.
pub(crate) fn candidate_offsets(bytes: &[u8], generation: u64, from: usize) -> impl Iterator<Item = usize> {
    let from = from.next_multiple_of(ALIGN);
    // A record's second word is its generation.
    let word = generation.to_le_bytes();
    let words = bytes.get(from + ALIGN..).unwrap_or_default().chunks_exact(ALIGN);
    words.zip((from..).step_by(ALIGN)).filter(move |&(second, _)| *second == word).map(|(_, at)| at)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;
    use crate::storage::faulty::Seed;
    use crate::storage::layer::{Directory, Mode, Op, SimDirectory};

    const NAME: &str = "segment-00000001";

    /// The file of a segment that was just made.
    fn made(directory: &SimDirectory) -> impl StoreFile {
        let file = directory.open(NAME, Mode::Create).unwrap();
        file.preallocate(16384).unwrap();
        file.sync().unwrap();
        directory.sync().unwrap();
        file
    }

    #[test]
    fn names_are_those_of_segments_only() {
        assert_eq!(parse_slot(&file_name(12)), Some(12));
        for name in
            ["segment-12", "segment-0000001x", "index-00000001", "segment-", "LOCK", "segment-4294967295"]
        {
            assert_eq!(parse_slot(name), None);
        }
    }

    #[test]
    fn a_flipped_bit_of_the_header_loses_nothing() {
        let directory = SimDirectory::new();
        let file = made(&directory);
        assert_eq!(read_header(&file).unwrap(), SegmentHeader::Unused);
        write_header(&file, 5, 16384).unwrap();
        let used = SegmentHeader::Used { generation: 5, size: 16384 };
        let whole = directory.bytes(NAME);
        for bit in 0..HEADER_BYTES * 8 {
            for copy in [0, 4096] {
                let mut bytes = whole.clone();
                bytes[copy + bit / 8] ^= 1 << (bit % 8);
                directory.put(NAME, bytes);
                let file = directory.open(NAME, Mode::Read).unwrap();
                assert_eq!(read_header(&file).unwrap(), used, "bit {bit} of {copy}");
            }
        }
    }

    #[test]
    fn generations_grow_and_cannot_be_known() {
        let mut last = 0;
        for count in 1..1000 {
            let next = next_generation(last);
            assert!(next > last && next >> RANDOM_BITS == count);
            assert_ne!(next_generation(last), next);
            last = next;
        }
    }

    #[test]
    fn a_header_survives_a_crash_as_it_is_written_though_one_copy_was_damaged_before() {
        for (seed, damaged) in (0..300).flat_map(|seed| [(seed, None), (seed, Some(0)), (seed, Some(4096))]) {
            let directory = SimDirectory::new();
            let file = made(&directory);
            write_header(&file, 5, 16384).unwrap();
            file.sync().unwrap();
            if let Some(copy) = damaged {
                let mut bytes = directory.bytes(NAME);
                bytes[copy] ^= 1;
                directory.put(NAME, bytes);
            }
            let file = directory.open(NAME, Mode::Write).unwrap();
            directory.power_off_after(seed % 7);
            let begun = write_header(&file, 6, 16384);
            directory.crash(&mut Seed::new(seed));
            let file = directory.open(NAME, Mode::Read).unwrap();
            let head = read_header(&file).unwrap();
            let is = |generation| head == SegmentHeader::Used { generation, size: 16384 };
            assert!(is(6) || is(5) && begun.is_err(), "seed {seed}, {damaged:?}: {head:?}");
        }
    }

    #[test]
    fn power_loss_during_a_second_attempt_leaves_one_copy_intact() {
        for seed in 0..100 {
            let directory = SimDirectory::new();
            let file = made(&directory);
            write_header(&file, 5, 16384).unwrap();
            directory.fail(Op::Write, 0, io::ErrorKind::Other);
            write_header(&file, 6, 16384).unwrap_err();
            directory.crash(&mut Seed::new(seed));
            let head = read_header(&directory.open(NAME, Mode::Read).unwrap()).unwrap();
            assert_eq!(head, SegmentHeader::Used { generation: 5, size: 16384 }, "seed {seed}");
        }
    }

    #[test]
    fn another_version_is_told() {
        let mut header = encode_header(5, 16384);
        header[8..12].copy_from_slice(&7_u32.to_le_bytes());
        assert_eq!(decode_header(&header), SegmentHeader::Damaged);
        let crc = crc32c::crc32c(&header[..28]);
        header[28..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode_header(&header), SegmentHeader::UnsupportedVersion(7));
    }
}
