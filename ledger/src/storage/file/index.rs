//! Where the entries of each ledger are: sparse, by segment.

use std::collections::BTreeMap;
use std::ops::Range;

use super::codec::Reader;

/// A point is kept for records that are so far apart: each, if they are as large as may be.
const SPARSE: u32 = 32 * 1024;
const MAGIC: [u8; 8] = *b"FOLIOID4";
/// Marks an index of format 3, whose runs have no sizes.
const MAGIC_3: [u8; 8] = *b"FOLIOIDX";
const RUN: usize = 36;
/// The fields of an index, how many bytes each has, and which come once a run and once a point of it.
#[cfg(test)]
pub(crate) const FIELDS: [&[(&str, usize)]; 4] = [
    &[("magic", 8), ("generation", 8), ("end of all", 4), ("runs", 4)],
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
pub(crate) struct Extent {
    pub(crate) entries: Range<i64>,
    pub(crate) offset: u32,
    pub(crate) end: u32,
    /// The total size of the entries' payloads.
    pub(crate) payload: u32,
}

/// The entries of a ledger in one segment, which follow each other; others may be between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The number of the first entry.
    pub(crate) first: i64,
    /// The number after the last one.
    pub(crate) next: i64,
    /// Where the record of the last one ends.
    pub(crate) end: u32,
    /// The total size of the run's records, or 0 until recovery has measured it.
    pub(crate) bytes: u32,
    /// The total size of the entries' payloads.
    pub(crate) payload: u32,
    /// Some entries, including the first, each with a record boundary at or shortly before its record.
    points: Vec<(i64, u32)>,
}

impl Run {
    pub(crate) fn new(record: &Extent) -> Self {
        let &Extent { entries: Range { start: first, end: next }, offset, end, payload } = record;
        Self { first, next, end, bytes: end - offset, payload, points: vec![(first, offset)] }
    }

    /// Adds the record that holds the next entries.
    pub(crate) fn push(&mut self, record: &Extent) {
        if self.points.last().is_none_or(|&(_, last)| record.offset - last >= SPARSE) {
            self.points.push((self.next, record.offset));
        }
        (self.next, self.end) = (record.entries.end, record.end);
        self.add_size(record);
    }

    pub(crate) fn add_size(&mut self, record: &Extent) {
        self.bytes += record.end - record.offset;
        self.payload += record.payload;
    }

    /// Removes the first record, which ends at `end` and has the same entries and size as `copy`.
    pub(crate) fn pop_front(&mut self, copy: &Extent, end: u32) {
        self.first = copy.entries.end;
        self.bytes = self.bytes.saturating_sub(copy.end - copy.offset);
        self.payload = self.payload.saturating_sub(copy.payload);
        if self.points.get(1).is_some_and(|&(entry, _)| entry == self.first) {
            self.points.remove(0);
        } else {
            self.points[0] = (self.first, end);
        }
    }

    /// Returns the part of the run that holds `entries`. A proper part has to be measured again.
    pub(crate) fn slice(&self, entries: Range<i64>) -> Self {
        let Range { start: first, end: next } = entries;
        if (first, next) == (self.first, self.next) {
            return self.clone();
        }
        let mut points = vec![(first, self.locate(first))];
        points.extend(self.points.iter().filter(|(entry, _)| (first + 1..next).contains(entry)));
        Self { first, next, end: self.end, bytes: 0, payload: 0, points }
    }

    /// Returns the offset from which to scan for an entry of the run.
    pub(crate) fn locate(&self, entry: i64) -> u32 {
        let after = self.points.partition_point(|&(of, _)| of <= entry);
        self.points[after.saturating_sub(1)].1
    }

    /// Returns the points after `entry`, among the `count` entries that start there.
    pub(crate) fn points_after(&self, entry: i64, count: usize) -> Vec<(i64, u32)> {
        let end = entry.saturating_add(i64::try_from(count).unwrap_or(i64::MAX));
        let from = self.points.partition_point(|&(of, _)| of <= entry);
        self.points[from..].iter().copied().take_while(|&(of, _)| of < end).collect()
    }

    /// Returns `true` if the ledger's record at `offset`, which starts with `entry`, belongs to this run.
    pub(crate) fn contains(&self, entry: i64, offset: u32) -> bool {
        (self.first..self.next).contains(&entry) && (self.begin()..self.end).contains(&offset)
    }

    /// Where the first entry is.
    pub(crate) fn begin(&self) -> u32 {
        self.points[0].1
    }
}

/// The runs of one segment, as its records are met: one a ledger, unless entries are missing or were moved.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Runs(pub(crate) BTreeMap<i64, Vec<Run>>);

impl Runs {
    /// Adds a record with these entries of a ledger.
    pub(crate) fn push(&mut self, ledger: i64, record: &Extent) {
        let runs = self.0.entry(ledger).or_default();
        // Appended and moved records of one ledger can alternate.
        match runs.iter_mut().rev().take(2).find(|run| run.next == record.entries.start) {
            Some(run) => run.push(record),
            None => runs.push(Run::new(record)),
        }
    }

    /// Forgets a ledger that was deleted.
    pub(crate) fn forget(&mut self, ledger: i64) {
        self.0.remove(&ledger);
    }
}

/// The index of a sealed segment, as it is kept beside it. Whatever is wrong with it, the segment tells the same.
pub(crate) fn encode(generation: u64, end: u32, runs: &[(i64, &Run)]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(generation.to_le_bytes());
    bytes.extend(end.to_le_bytes());
    bytes.extend(u32::try_from(runs.len()).expect("a segment has fewer ledgers").to_le_bytes());
    for (ledger, run) in runs {
        bytes.extend(ledger.to_le_bytes());
        bytes.extend(run.first.to_le_bytes());
        bytes.extend(run.next.to_le_bytes());
        bytes.extend([run.end, run.bytes, run.payload].into_iter().flat_map(u32::to_le_bytes));
        bytes.extend(u32::try_from(run.points.len()).expect("a segment has fewer entries").to_le_bytes());
        for (entry, offset) in &run.points {
            let distance = u32::try_from(entry - run.first).expect("a segment has fewer entries");
            bytes.extend(distance.to_le_bytes());
            bytes.extend(offset.to_le_bytes());
        }
    }
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Returns `true` if `bytes` is an index of this generation that was written after the next segment began.
pub(crate) fn proves_successor(bytes: &[u8], generation: u64) -> bool {
    // Format 3 wrote the index first.
    bytes.starts_with(&MAGIC) && decode(bytes, generation).is_some()
}

/// The index of this generation, if it is one; and where the segment ended when it was made.
pub(crate) fn decode(bytes: &[u8], generation: u64) -> Option<(Runs, u32)> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let mut reader = Reader(body);
    let magic = reader.bytes(8)?;
    if magic != MAGIC && magic != MAGIC_3 || reader.u64()? != generation {
        return None;
    }
    let all_end = reader.u32()?;
    let mut runs = Runs::default();
    for _ in 0..reader.count(RUN)? {
        let ledger = reader.i64()?;
        let (first, next, end) = (reader.i64()?, reader.i64()?, reader.u32()?);
        let (bytes, payload) = if magic == MAGIC { (reader.u32()?, reader.u32()?) } else { (0, 0) };
        let mut points = Vec::new();
        for _ in 0..reader.count(8)? {
            points.push((first.checked_add(reader.u32()?.into())?, reader.u32()?));
        }
        let rising = points.windows(2).all(|pair| pair[0] < pair[1] && pair[0].1 < pair[1].1);
        let begins = points.first().is_some_and(|point| point.0 == first);
        let ends = points.last().is_some_and(|point| point.1 < end);
        if !(rising && begins && ends && end <= all_end && first >= 0 && first < next) {
            return None;
        }
        runs.0.entry(ledger).or_default().push(Run { first, next, end, bytes, payload, points });
    }
    reader.0.is_empty().then_some((runs, all_end))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

    use super::*;

    fn record(entry: i64, offset: u32) -> Extent {
        Extent { entries: entry..entry + 1, offset, end: offset + 200, payload: 144 }
    }

    fn runs() -> Runs {
        let mut runs = Runs::default();
        for n in 0..3000 {
            let offset = 8192 + u32::try_from(n).unwrap() * 200;
            runs.push(n % 3, &record(10 + n / 3, offset));
        }
        runs
    }

    #[test]
    fn an_entry_is_found_from_the_nearest_point_before_it() {
        let runs = runs();
        let [run] = &runs.0[&1][..] else { panic!("one run") };
        assert_eq!((run.first, run.next, run.begin()), (10, 1010, 8392));
        for entry in 10..1010 {
            let offset = 8192 + u32::try_from((entry - 10) * 3 + 1).unwrap() * 200;
            let found = run.locate(entry);
            assert!(found <= offset && offset - found < SPARSE + 600, "{entry}");
        }
        let points = run.points_after(10, usize::MAX);
        assert_eq!(points.len(), run.points.len() - 1);
        assert!(points.iter().all(|&(entry, offset)| run.locate(entry) == offset && entry > 10));
        assert_eq!(run.points_after(points[0].0 - 1, 2), points[..1]);
        assert_eq!(run.points_after(points[0].0 - 1, 1), []);
        assert!(run.points.len() < 20, "it is sparse");
    }

    #[test]
    fn what_does_not_follow_is_another_run() {
        let mut runs = runs();
        runs.push(1, &record(1012, 700_000));
        runs.push(1, &record(1013, 700_200));
        assert_eq!(
            runs.0[&1].iter().map(|run| (run.first, run.next)).collect::<Vec<_>>(),
            [(10, 1010), (1012, 1014)]
        );
        runs.forget(1);
        assert!(!runs.0.contains_key(&1));
    }

    #[test]
    fn each_flipped_bit_of_a_kept_index_is_seen() {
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
