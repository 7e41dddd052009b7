//! The sparse index of the entries in one segment, and the format of index files.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::codec::ByteReader;
use crate::encoding::{put_varint, read_varint, read_varint_i64};

/// The distance between the seek points of a contiguous run. About one fully packed record.
const POINT_INTERVAL_BYTES: u32 = 32 * 1024;
const MAGIC: [u8; 8] = *b"FOLIOID4";
/// Marks an index of format 3, whose runs have no sizes.
const MAGIC_V3: [u8; 8] = *b"FOLIOIDX";
const MIN_RUN_BYTES: usize = 36;
/// The name and size in bytes of each field of an index file, grouped as header, run, seek point and trailer.
#[cfg(test)]
pub(crate) const FIELDS: [&[(&str, usize)]; 4] = [
    &[("magic", 8), ("generation", 8), ("segment end", 4), ("runs", 4)],
    &[
        ("ledger", 8),
        ("first", 8),
        ("next", 8),
        ("end", 4),
        ("bytes", 4),
        ("payload bytes", 4),
        ("points", 4),
    ],
    &[("distance", 4), ("offset", 4)],
    &[("checksum", 4)],
];

/// The location and size of one record of entries.
#[derive(Clone, Debug)]
pub(crate) struct RecordExtent {
    pub(crate) entries: Range<i64>,
    pub(crate) offset: u32,
    pub(crate) end: u32,
    /// The total size of the entries' payloads.
    pub(crate) payload_bytes: u32,
}

/// Consecutive entries of one ledger in one segment. Other records may be interleaved with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryRun {
    /// The ID of the first entry.
    pub(crate) first_entry: i64,
    /// The ID of the last entry plus 1.
    pub(crate) next_entry: i64,
    /// The offset at which the run's last record ends.
    pub(crate) end_offset: u32,
    /// The total size of the run's records, or 0 until recovery has measured it.
    pub(crate) record_bytes: u32,
    /// The total size of the entries' payloads.
    pub(crate) payload_bytes: u32,
    /// Some entries, including the first, each with a record boundary at or shortly before its record.
    seek_points: VecDeque<(i64, u32)>,
}

impl EntryRun {
    pub(crate) fn new(record: &RecordExtent) -> Self {
        let &RecordExtent {
            entries: Range { start: first_entry, end: next_entry },
            offset,
            end: end_offset,
            payload_bytes,
        } = record;
        Self {
            first_entry,
            next_entry,
            end_offset,
            record_bytes: end_offset - offset,
            payload_bytes,
            seek_points: [(first_entry, offset)].into(),
        }
    }

    /// Adds the record that holds the next entries.
    pub(crate) fn push(&mut self, record: &RecordExtent) {
        // A read scans from a seek point, so this bounds the share of other ledgers' records that it reads.
        let follows_gap = record.offset.saturating_sub(self.end_offset) > record.end - record.offset;
        let is_far =
            self.seek_points.back().is_none_or(|&(_, last)| record.offset - last >= POINT_INTERVAL_BYTES);
        if follows_gap || is_far { self.push_with_seek_point(record) } else { self.extend(record) }
    }

    /// Like [`push`](Self::push), but always lets a read start at the record.
    pub(crate) fn push_with_seek_point(&mut self, record: &RecordExtent) {
        self.seek_points.push_back((self.next_entry, record.offset));
        self.extend(record);
    }

    fn extend(&mut self, record: &RecordExtent) {
        (self.next_entry, self.end_offset) = (record.entries.end, record.end);
        self.add_size(record);
    }

    pub(crate) fn add_size(&mut self, record: &RecordExtent) {
        self.record_bytes += record.end - record.offset;
        self.payload_bytes += record.payload_bytes;
    }

    /// Removes the first record, which ends at `end` and has the same entries and size as `copy`.
    pub(crate) fn pop_front(&mut self, copy: &RecordExtent, end: u32) {
        self.first_entry = copy.entries.end;
        self.record_bytes = self.record_bytes.saturating_sub(copy.end - copy.offset);
        self.payload_bytes = self.payload_bytes.saturating_sub(copy.payload_bytes);
        if self.seek_points.get(1).is_some_and(|&(entry, _)| entry == self.first_entry) {
            self.seek_points.pop_front();
        } else {
            self.seek_points[0] = (self.first_entry, end);
        }
    }

    /// Returns the part of the run that holds `entries`. Its sizes are reset to 0 unless it is the whole run.
    pub(crate) fn slice(&self, entries: Range<i64>) -> Self {
        let Range { start: first_entry, end: next_entry } = entries;
        if (first_entry, next_entry) == (self.first_entry, self.next_entry) {
            return self.clone();
        }
        let mut seek_points = VecDeque::from([(first_entry, self.seek_offset(first_entry))]);
        seek_points.extend(
            self.seek_points.iter().filter(|(entry, _)| (first_entry + 1..next_entry).contains(entry)),
        );
        Self {
            first_entry,
            next_entry,
            end_offset: self.end_offset,
            record_bytes: 0,
            payload_bytes: 0,
            seek_points,
        }
    }

    /// Returns the offset from which to scan for an entry of the run.
    pub(crate) fn seek_offset(&self, entry: i64) -> u32 {
        let after = self.seek_points.partition_point(|&(point_entry, _)| point_entry <= entry);
        self.seek_points[after.saturating_sub(1)].1
    }

    /// Returns the seek points after `entry`, among the `count` entries that start there.
    pub(crate) fn seek_points_after(&self, entry: i64, count: usize) -> Vec<(i64, u32)> {
        let end = entry.saturating_add(i64::try_from(count).unwrap_or(i64::MAX));
        let from = self.seek_points.partition_point(|&(point_entry, _)| point_entry <= entry);
        self.seek_points.range(from..).copied().take_while(|&(point_entry, _)| point_entry < end).collect()
    }

    /// Returns `true` if the ledger's record at `offset`, which starts with `entry`, belongs to this run.
    pub(crate) fn contains(&self, entry: i64, offset: u32) -> bool {
        (self.first_entry..self.next_entry).contains(&entry)
            && (self.start_offset()..self.end_offset).contains(&offset)
    }

    /// Returns the offset from which to scan for the run's first entry.
    pub(crate) fn start_offset(&self) -> u32 {
        self.seek_points[0].1
    }

    /// Returns an offset at or after the end of the record that holds `entry`.
    pub(crate) fn offset_after(&self, entry: i64) -> u32 {
        let after = self.seek_points.partition_point(|&(point_entry, _)| point_entry <= entry);
        self.seek_points.get(after).map_or(self.end_offset, |&(_, offset)| offset)
    }

    pub(crate) fn seek_point_count(&self) -> usize {
        self.seek_points.len()
    }

    /// Encodes the run for the archive: its two sizes, and then each seek point and its end.
    ///
    /// Those are pairs of an entry and an offset, each relative to the previous pair.
    pub(crate) fn encode_varints(&self, out: &mut Vec<u8>) {
        put_varint(out, self.record_bytes.into());
        put_varint(out, self.payload_bytes.into());

        let mut previous = (0, 0);
        for &(entry, offset) in self.seek_points.iter().chain([&(self.next_entry, self.end_offset)]) {
            put_varint(out, (entry - previous.0).cast_unsigned());
            put_varint(out, (offset - previous.1).into());
            previous = (entry, offset);
        }
    }

    pub(crate) fn decode_varints(input: &mut &[u8]) -> Option<Self> {
        let read_u32 = |input: &mut &[u8]| u32::try_from(read_varint(input)?).ok();
        let record_bytes = read_u32(input)?;
        let payload_bytes = read_u32(input)?;

        let mut seek_points = VecDeque::<(i64, u32)>::with_capacity(input.len() / 3);
        while !input.is_empty() {
            let (entry, offset) = seek_points.back().copied().unwrap_or_default();
            seek_points.push_back((
                entry.checked_add(read_varint_i64(input)?)?,
                offset.checked_add(read_u32(input)?)?,
            ));
        }

        let (next_entry, end_offset) = seek_points.pop_back()?;
        let &(first_entry, _) = seek_points.front()?;
        Some(Self { first_entry, next_entry, end_offset, record_bytes, payload_bytes, seek_points })
    }
}

/// The runs of one segment, by ledger and in file order.
///
/// A ledger has a single run unless entries are missing or were moved.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentIndex(pub(crate) BTreeMap<i64, Vec<EntryRun>>);

impl SegmentIndex {
    /// Adds a record to the run that it continues, or starts a new run.
    pub(crate) fn push(&mut self, ledger: i64, record: &RecordExtent) {
        let runs = self.0.entry(ledger).or_default();
        // Appended and moved records of one ledger can alternate.
        match runs.iter_mut().rev().take(2).find(|run| run.next_entry == record.entries.start) {
            Some(run) => run.push(record),
            None => runs.push(EntryRun::new(record)),
        }
    }

    /// Removes all runs of a ledger.
    pub(crate) fn remove_ledger(&mut self, ledger: i64) {
        self.0.remove(&ledger);
    }
}

/// Encodes the index file of a sealed segment whose records end at offset `end`.
///
/// The file is redundant: a missing or damaged index is rebuilt by scanning the segment.
pub(crate) fn encode(generation: u64, end: u32, runs: &[(i64, &EntryRun)]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(generation.to_le_bytes());
    bytes.extend(end.to_le_bytes());
    bytes.extend(u32::try_from(runs.len()).expect("a run count fits in u32").to_le_bytes());
    for (ledger, run) in runs {
        bytes.extend(ledger.to_le_bytes());
        bytes.extend(run.first_entry.to_le_bytes());
        bytes.extend(run.next_entry.to_le_bytes());
        bytes.extend(
            [run.end_offset, run.record_bytes, run.payload_bytes].into_iter().flat_map(u32::to_le_bytes),
        );
        bytes.extend(u32::try_from(run.seek_points.len()).expect("a run's length fits in u32").to_le_bytes());
        for (entry, offset) in &run.seek_points {
            let distance = u32::try_from(entry - run.first_entry).expect("a run's length fits in u32");
            bytes.extend(distance.to_le_bytes());
            bytes.extend(offset.to_le_bytes());
        }
    }
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Returns `true` if `bytes` is an index of `generation` written after the next segment was activated.
pub(crate) fn proves_successor(bytes: &[u8], generation: u64) -> bool {
    // Format 3 wrote the index first.
    bytes.starts_with(&MAGIC) && decode(bytes, generation).is_some()
}

/// Returns the generation of the segment that an index file describes, or `None` if the file is invalid.
pub(crate) fn generation_of(bytes: &[u8]) -> Option<u64> {
    let generation = ByteReader(bytes.get(MAGIC.len()..)?).u64()?;
    decode(bytes, generation).map(|_| generation)
}

/// Decodes an index file, and returns the runs and the offset at which the segment's records ended.
///
/// Returns `None` if the file is invalid or belongs to another generation.
pub(crate) fn decode(bytes: &[u8], generation: u64) -> Option<(SegmentIndex, u32)> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let mut reader = ByteReader(body);
    let magic = reader.bytes(8)?;
    if magic != MAGIC && magic != MAGIC_V3 || reader.u64()? != generation {
        return None;
    }
    let segment_end = reader.u32()?;
    let mut runs = SegmentIndex::default();
    for _ in 0..reader.bounded_count(MIN_RUN_BYTES)? {
        let ledger = reader.i64()?;
        let (first_entry, next_entry, end_offset) = (reader.i64()?, reader.i64()?, reader.u32()?);
        let (record_bytes, payload_bytes) =
            if magic == MAGIC { (reader.u32()?, reader.u32()?) } else { (0, 0) };
        let mut seek_points = Vec::new();
        for _ in 0..reader.bounded_count(8)? {
            seek_points.push((first_entry.checked_add(reader.u32()?.into())?, reader.u32()?));
        }
        let is_ascending = seek_points.windows(2).all(|pair| pair[0] < pair[1] && pair[0].1 < pair[1].1);
        let has_valid_start = seek_points.first().is_some_and(|point| point.0 == first_entry);
        let has_valid_end = seek_points.last().is_some_and(|point| point.1 < end_offset);
        if !(is_ascending
            && has_valid_start
            && has_valid_end
            && end_offset <= segment_end
            && first_entry >= 0
            && first_entry < next_entry)
        {
            return None;
        }
        runs.0.entry(ledger).or_default().push(EntryRun {
            first_entry,
            next_entry,
            end_offset,
            record_bytes,
            payload_bytes,
            seek_points: seek_points.into(),
        });
    }
    reader.0.is_empty().then_some((runs, segment_end))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;

    fn record(entry: i64, offset: u32) -> RecordExtent {
        RecordExtent { entries: entry..entry + 1, offset, end: offset + 200, payload_bytes: 144 }
    }

    fn runs() -> SegmentIndex {
        let mut runs = SegmentIndex::default();
        for n in 0..2000 {
            let offset = 8192 + u32::try_from(n).unwrap() * 200;
            runs.push(n % 2, &record(10 + n / 2, offset));
        }
        runs
    }

    #[test]
    fn seek_starts_at_the_nearest_earlier_point() {
        let runs = runs();
        let [run] = &runs.0[&1][..] else { panic!("expected exactly one run") };
        assert_eq!((run.first_entry, run.next_entry, run.start_offset()), (10, 1010, 8392));
        for entry in 10..1010 {
            let offset = 8192 + u32::try_from((entry - 10) * 2 + 1).unwrap() * 200;
            let found = run.seek_offset(entry);
            assert!(found <= offset && offset - found < POINT_INTERVAL_BYTES + 600, "{entry}");
        }
        let seek_points = run.seek_points_after(10, usize::MAX);
        assert_eq!(seek_points.len(), run.seek_points.len() - 1);
        assert!(seek_points.iter().all(|&(entry, offset)| run.seek_offset(entry) == offset && entry > 10));
        assert_eq!(run.seek_points_after(seek_points[0].0 - 1, 2), seek_points[..1]);
        assert_eq!(run.seek_points_after(seek_points[0].0 - 1, 1), []);
        assert!(run.seek_points.len() < 20, "the index must be sparse");
    }

    #[test]
    fn record_after_a_larger_gap_gets_a_seek_point() {
        let mut run = EntryRun::new(&record(0, 8192));
        run.push(&record(1, 8600));
        assert_eq!((run.seek_offset(1), run.offset_after(0), run.offset_after(1)), (8600, 8600, 8800));

        let mut encoded = Vec::new();
        run.encode_varints(&mut encoded);
        assert_eq!(EntryRun::decode_varints(&mut encoded.as_slice()), Some(run));
    }

    #[test]
    fn gap_in_entry_ids_starts_a_new_run() {
        let mut runs = runs();
        runs.push(1, &record(1012, 700_000));
        runs.push(1, &record(1013, 700_200));
        assert_eq!(
            runs.0[&1].iter().map(|run| (run.first_entry, run.next_entry)).collect::<Vec<_>>(),
            [(10, 1010), (1012, 1014)]
        );
        runs.remove_ledger(1);
        assert!(!runs.0.contains_key(&1));
    }

    #[test]
    fn decode_rejects_a_stale_truncated_or_corrupt_index() {
        let runs = runs();
        let all: Vec<_> = runs.0.iter().map(|(&ledger, runs)| (ledger, &runs[0])).collect();
        let bytes = encode(4, 700_000, &all);
        assert_eq!(decode(&bytes, 4), Some((runs, 700_000)));
        assert_eq!(decode(&bytes, 5), None);
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length], 4), None);
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&flipped, 4), None, "bit {bit}");
        }
    }
}
