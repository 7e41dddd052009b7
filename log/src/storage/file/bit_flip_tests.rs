//! Flips bits in every on-disk field, and checks that each flip is either detected or harmless.
//!
//! No flip may cause a panic or make a read return wrong data.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;
use folio_sync::thread;

use super::record::{self, Record, RecordKind};
use super::segment::{self, DATA_OFFSET, HEADER_OFFSETS};
use super::{FileOptions, FileStorage, OpenError, index, pack, snapshot};
use crate::storage::file::CheckedLog;
use crate::storage::layer::{Directory, SimDirectory};
use crate::storage::log::{Append, LedgerInfo, LogStorage, ReadLimits};
use crate::storage::{Damage, StoreError, ask};
use crate::wait;

/// The outcome of a bit flip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Opening the store fails and reports the damage.
    AtOpen,
    /// Reading the entries of one record fails. All other entries are readable.
    AtRead,
    /// All data is readable, and only an inspection reports the damage.
    Inspected,
    /// All data is readable, and no damage is reported.
    Harmless,
}
use Outcome::{AtOpen, AtRead, Harmless, Inspected};

/// A field name, and the expected outcome of a flip in the newest segment and in a sealed segment.
type Row = (&'static str, Outcome, Outcome);

/// Expected outcomes for a record of entries. The length and generation are also used to find the next
/// record.
const ENTRIES: [Row; 13] = [
    ("checksum", AtOpen, AtRead),
    ("checksum of the payload", AtOpen, AtRead),
    ("length", AtOpen, AtRead),
    ("generation", AtOpen, AtRead),
    ("ledger", AtOpen, AtRead),
    ("entry", AtOpen, AtRead),
    ("epoch", AtOpen, AtRead),
    ("synced", AtOpen, AtRead),
    ("kind", AtOpen, AtRead),
    ("number of entries", AtOpen, AtRead),
    ("length of an entry", AtOpen, AtRead),
    ("payload", AtOpen, AtRead),
    ("padding", Harmless, Harmless),
];
/// Expected outcomes for a control record. In a sealed segment, the index and newer snapshots supersede it.
const CONTROL: [Row; 12] = [
    ("checksum", AtOpen, Inspected),
    ("checksum of the payload", AtOpen, Inspected),
    ("length", AtOpen, Inspected),
    ("generation", AtOpen, Inspected),
    ("ledger", AtOpen, Inspected),
    ("entry", AtOpen, Inspected),
    ("epoch", AtOpen, Inspected),
    ("synced", AtOpen, Inspected),
    ("kind", AtOpen, Inspected),
    ("number of entries", AtOpen, Inspected),
    ("payload", AtOpen, Inspected),
    ("padding", Harmless, Harmless),
];
/// Expected outcomes for the payload of a snapshot record.
const SNAPSHOT: [Row; 12] = [
    ("groups", AtOpen, Inspected),
    ("epoch of a group", AtOpen, Inspected),
    ("length of a name", AtOpen, Inspected),
    ("name", AtOpen, Inspected),
    ("ledgers", AtOpen, Inspected),
    ("ledger ID", AtOpen, Inspected),
    ("group", AtOpen, Inspected),
    ("closed", AtOpen, Inspected),
    ("epoch of a ledger", AtOpen, Inspected),
    ("next", AtOpen, Inspected),
    ("creation generation", AtOpen, Inspected),
    ("creation offset", AtOpen, Inspected),
];
/// Expected outcomes for one copy of a segment header.
///
/// A bad copy in the newest segment is not reported, because a crash can cause one.
const HEADER: [Row; 7] = [
    ("magic", Harmless, Inspected),
    ("format", Harmless, Inspected),
    ("generation", Harmless, Inspected),
    ("length", Harmless, Inspected),
    ("zeros", Harmless, Inspected),
    ("checksum", Harmless, Inspected),
    ("padding after the header", Harmless, Harmless),
];
/// Expected outcomes for an index file, which only sealed segments have.
///
/// A bad index is not reported, because a crash can cause one and recovery scans the segment instead.
const INDEX: [Row; 14] = [
    ("magic", Harmless, Harmless),
    ("generation", Harmless, Harmless),
    ("segment end", Harmless, Harmless),
    ("runs", Harmless, Harmless),
    ("ledger", Harmless, Harmless),
    ("first", Harmless, Harmless),
    ("next", Harmless, Harmless),
    ("end", Harmless, Harmless),
    ("bytes", Harmless, Harmless),
    ("payload bytes", Harmless, Harmless),
    ("points", Harmless, Harmless),
    ("distance", Harmless, Harmless),
    ("offset", Harmless, Harmless),
    ("checksum", Harmless, Harmless),
];

/// The location of a field in a file, and the expected outcome of a flip in it.
#[derive(Clone, Debug)]
struct FieldLocation {
    /// The name of the structure that contains the field.
    structure: &'static str,
    field: &'static str,
    file: String,
    bytes: Range<usize>,
    outcome: Outcome,
}

/// Splits an encoded structure into its fields.
struct FieldSplitter<'a> {
    structure: &'static str,
    file: &'a str,
    rows: &'a [Row],
    newest: bool,
    at: usize,
    locations: Vec<FieldLocation>,
}

impl<'a> FieldSplitter<'a> {
    fn new(structure: &'static str, file: &'a str, at: usize, rows: &'a [Row], newest: bool) -> Self {
        Self { structure, file, rows, newest, at, locations: Vec::new() }
    }

    fn field(&mut self, field: &'static str, bytes: usize) {
        let row = self.rows.iter().find(|row| row.0 == field);
        let &(_, newest, sealed) =
            row.unwrap_or_else(|| panic!("no expected outcome for {} in {}", field, self.structure));
        let outcome = if self.newest { newest } else { sealed };
        if bytes > 0 {
            let bytes = self.at..self.at + bytes;
            self.locations.push(FieldLocation {
                structure: self.structure,
                field,
                file: self.file.to_owned(),
                bytes,
                outcome,
            });
        }
        self.at += bytes;
    }

    fn fields(&mut self, fields: &[(&'static str, usize)]) {
        for &(field, bytes) in fields {
            self.field(field, bytes);
        }
    }
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize
}

fn header(file: &str, offset: u64, structure: &'static str, newest: bool) -> Vec<FieldLocation> {
    let start = usize::try_from(offset).unwrap();
    let mut splitter = FieldSplitter::new(structure, file, start, &HEADER, newest);
    splitter.fields(&segment::FIELDS);
    assert_eq!(splitter.at, start + segment::HEADER_BYTES, "the fields must cover the segment header");
    splitter.field("padding after the header", 8);
    splitter.locations
}

fn record(
    file: &str,
    bytes: &[u8],
    at: usize,
    (record, size): (&Record<'_>, usize),
    newest: bool,
) -> Vec<FieldLocation> {
    let (structure, rows): (_, &[Row]) = match record.kind {
        RecordKind::Entries | RecordKind::Moved => ("entries", &ENTRIES),
        RecordKind::Create => ("creation", &CONTROL),
        RecordKind::Recover => ("recovery", &CONTROL),
        RecordKind::Close => ("close", &CONTROL),
        RecordKind::Delete => ("deletion", &CONTROL),
        RecordKind::Snapshot => ("snapshot", &CONTROL),
        RecordKind::Pair => ("pairing", &CONTROL),
        RecordKind::Load => ("load", &CONTROL),
        RecordKind::Checkpoint => ("checkpoint", &CONTROL),
        RecordKind::SyncMarker => ("sync marker", &CONTROL),
    };
    let mut splitter = FieldSplitter::new(structure, file, at, rows, newest);
    splitter.fields(&record::FIELDS);
    assert_eq!(splitter.at, at + record::HEADER_BYTES, "the fields must cover the record header");
    match record.kind {
        RecordKind::Snapshot => snapshot_fields(&mut splitter, bytes),
        RecordKind::Entries | RecordKind::Moved => {
            for entry in pack::decode_entries(record.payload) {
                splitter
                    .fields(&[("length of an entry", pack::LENGTH_PREFIX_BYTES), ("payload", entry.len())]);
            }
        }
        _ => splitter.field("payload", record.payload.len()),
    }
    assert_eq!(
        splitter.at,
        at + record::HEADER_BYTES + record.payload.len(),
        "the fields must cover the payload"
    );
    splitter.field("padding", at + size - splitter.at);
    splitter.locations
}

fn snapshot_fields(splitter: &mut FieldSplitter<'_>, bytes: &[u8]) {
    let rows = std::mem::replace(&mut splitter.rows, &SNAPSHOT);
    let [groups, group, ledgers, ledger] = snapshot::FIELDS;
    let count = u32_at(bytes, splitter.at);
    splitter.fields(groups);
    for _ in 0..count {
        splitter.fields(group);
        let name = u32_at(bytes, splitter.at - 4);
        splitter.field("name", name);
    }
    let count = u32_at(bytes, splitter.at);
    splitter.fields(ledgers);
    (0..count).for_each(|_| splitter.fields(ledger));
    splitter.rows = rows;
}

fn index_file(file: &str, bytes: &[u8]) -> Vec<FieldLocation> {
    let mut splitter = FieldSplitter::new("index", file, 0, &INDEX, false);
    let [head, run, point, tail] = index::FIELDS;
    splitter.fields(head);
    for _ in 0..u32_at(bytes, splitter.at - 4) {
        splitter.fields(run);
        let points = u32_at(bytes, splitter.at - 4);
        (0..points).for_each(|_| splitter.fields(point));
    }
    splitter.fields(tail);
    assert_eq!(splitter.at, bytes.len(), "the fields must cover the index file");
    splitter.locations
}

/// Returns every field of every segment and index file.
fn all_fields(directory: &SimDirectory) -> Vec<FieldLocation> {
    let names = directory.list().unwrap();
    let mut segments = Vec::new();
    for name in names.iter().filter(|name| name.starts_with("segment-")) {
        let file = directory.open(name, crate::storage::layer::Mode::Read).unwrap();
        if let segment::SegmentHeader::Used { generation, .. } = segment::read_header(&file).unwrap() {
            segments.push((generation, name));
        }
    }
    segments.sort_unstable();
    let newest = segments.last().unwrap().0;
    let mut all = Vec::new();
    for (generation, name) in segments {
        let bytes = directory.bytes(name);
        let newest = generation == newest;
        let [first, second] = HEADER_OFFSETS;
        all.extend(header(name, first, "first header", newest));
        all.extend(header(name, second, "second header", newest));
        let mut at = DATA_OFFSET as usize;
        while let Ok((found, size)) = Record::decode(&bytes[at..], generation) {
            let mut fields = record(name, &bytes, at, (&found, size), newest);
            if found.kind == RecordKind::SyncMarker {
                // The marker is the last record, so damage to it looks like a torn write.
                for location in &mut fields {
                    location.outcome = Harmless;
                }
            }
            all.extend(fields);
            at += size;
        }
    }
    for name in names.iter().filter(|name| name.starts_with("index-")) {
        all.extend(index_file(name, &directory.bytes(name)));
    }
    all
}

const GROUPS: [&str; 3] = ["a", "bb", "ccc"];
/// The number of entries per append. They fit in one record.
const BATCH: usize = 3;
const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };

fn options() -> FileOptions {
    FileOptions { segment_bytes: 32 * 1024, ..FileOptions::default() }
}

fn payload(ledger: i64, entry: i64) -> Bytes {
    let size = usize::try_from((ledger * 13 + entry * 29) % 1900).unwrap();
    let mut payload = format!("{ledger}:{entry} ").into_bytes();
    payload.resize(payload.len() + size, b'-');
    payload.into()
}

/// Builds a store that has entries and control records both in a sealed segment and in the newest one.
fn store() -> SimDirectory {
    let directory = SimDirectory::new();
    let (store, _) = FileStorage::open_without_idle_markers(directory.clone(), options()).unwrap();
    let append = |ledger, first: i64| {
        let entries = (first..).map(|entry| payload(ledger, entry)).take(BATCH).collect();
        wait(ask(|done| store.append(Append { ledger, epoch: 1, first, entries }, done))).unwrap();
    };
    let mut next = 0;
    for base in [10, 20] {
        let ledgers = [(base, "a"), (base + 1, "bb"), (base + 2, "ccc"), (base + 3, "bb")];
        for (ledger, group) in ledgers {
            // Recovery raises the epoch of group "ccc", so its next ledger needs a higher one.
            let epoch = if group == "ccc" { u64::try_from(base).unwrap() } else { 1 };
            wait(ask(|done| store.create(group, ledger, epoch, done))).unwrap();
        }
        wait(ask(|done| store.recover(base + 2, u64::try_from(base).unwrap() + 5, done))).unwrap();
        append(base + 1, 0);
        wait(ask(|done| store.close(base + 1, 1, done))).unwrap();
        wait(ask(|done| store.delete(base + 3, 1, done))).unwrap();
        append(base, 0);
        if base == 10 {
            let sealed =
                || directory.list().unwrap().iter().filter(|name| name.starts_with("index-")).count();
            while sealed() < 1 {
                next += 3;
                append(base, next);
            }
        }
    }
    drop(store);
    directory
}

type Expected = Vec<(LedgerInfo, Vec<Bytes>)>;

/// Returns a store's ledgers, its readable entries, and the number of entries reported as damaged.
fn contents(store: &FileStorage<SimDirectory>) -> (Vec<LedgerInfo>, BTreeMap<(i64, i64), Bytes>, usize) {
    let (mut ledgers, mut entries, mut damaged_count) = (Vec::new(), BTreeMap::new(), 0);
    for group in GROUPS {
        ledgers.extend(wait(ask(|done| store.list(group, done))).unwrap());
    }
    for info in &ledgers {
        let mut next = 0;
        while next <= info.last && next < 1000 {
            match wait(ask(|done| store.read(info.ledger, next, ALL, done))) {
                Ok(batch) => {
                    for entry in batch {
                        entries.insert((info.ledger, next), entry);
                        next += 1;
                    }
                }
                Err(StoreError::Damaged(_)) => {
                    damaged_count += 1;
                    next += 1;
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
    (ledgers, entries, damaged_count)
}

fn expected_contents(directory: &SimDirectory) -> Expected {
    let (store, _, report) = FileStorage::open_stepped(copy(directory), options()).unwrap();
    assert!(report.damages.is_empty() && report.cut.is_none());
    let (ledgers, entries, damaged_count) = contents(&store);
    assert_eq!(damaged_count, 0);
    assert!(entries.iter().all(|(&(ledger, entry), actual)| *actual == payload(ledger, entry)));
    let entries_of =
        |ledger| entries.range((ledger, 0)..(ledger + 1, 0)).map(|(_, entry)| entry.clone()).collect();
    ledgers.into_iter().map(|info| (info, entries_of(info.ledger))).collect()
}

fn copy(directory: &SimDirectory) -> SimDirectory {
    let copied = SimDirectory::new();
    for name in directory.list().unwrap() {
        copied.put(&name, directory.bytes(&name));
    }
    copied
}

/// Flips one bit of a field in a copy of the store, and returns the outcome.
fn flip_outcome(
    original: &SimDirectory,
    expected: &Expected,
    location: &FieldLocation,
    bit: usize,
) -> Outcome {
    let directory = copy(original);
    let mut bytes = directory.bytes(&location.file);
    bytes[location.bytes.start + bit / 8] ^= 1 << (bit % 8);
    directory.put(&location.file, bytes);
    let (_, inspection) = CheckedLog::open(copy(&directory)).unwrap();
    let opened = FileStorage::open_stepped(copy(&directory), options());
    let assert_payloads = |readable: &BTreeMap<(i64, i64), Bytes>| {
        for (&(ledger, entry), actual) in readable {
            assert_eq!(
                *actual,
                payload(ledger, entry),
                "{location:?}, bit {bit}: wrong data of {ledger}:{entry}"
            );
        }
    };
    match opened {
        Ok((store, _, report)) => {
            assert!(report.damages.is_empty());
            let (ledgers, readable, damaged_count) = contents(&store);
            assert_payloads(&readable);
            assert!(
                ledgers.iter().eq(expected.iter().map(|(info, _)| info)),
                "{location:?}, bit {bit}: {ledgers:?}"
            );
            let count: usize = expected.iter().map(|(_, entries)| entries.len()).sum();
            assert_eq!(readable.len() + damaged_count, count, "{location:?}, bit {bit}");
            match (damaged_count, inspection.damages.is_empty()) {
                (0, true) => Harmless,
                (0, false) => Inspected,
                (BATCH, false) => AtRead,
                other => panic!("{location:?}, bit {bit}: {other:?}"),
            }
        }
        Err(OpenError::Damaged(damages)) => {
            assert!(
                damages.iter().any(|damage| damage.file == location.file),
                "{location:?}, bit {bit}: {damages:?}"
            );
            assert!(!inspection.damages.is_empty(), "{location:?}, bit {bit}");
            if location.structure == "entries" && ["length of an entry", "payload"].contains(&location.field)
            {
                let all_have_position =
                    |damages: &[Damage]| damages.iter().all(|damage| damage.position.is_some());
                assert!(
                    all_have_position(&damages) && all_have_position(&inspection.damages),
                    "{location:?}, bit {bit}: {inspection:?}"
                );
            }
            let read_only = FileOptions { read_only: true, ..options() };
            let (store, _, _) = FileStorage::open_stepped(directory, read_only).unwrap();
            assert_payloads(&contents(&store).1);
            AtOpen
        }
        Err(other) => panic!("{location:?}, bit {bit}: {other}"),
    }
}

/// Returns the first and last occurrence of each combination of structure, field and expected outcome.
fn sample_fields(all: Vec<FieldLocation>) -> Vec<FieldLocation> {
    let mut by_name: BTreeMap<_, Vec<FieldLocation>> = BTreeMap::new();
    for location in all {
        by_name.entry((location.structure, location.field, location.outcome)).or_default().push(location);
    }
    let ends = |locations: Vec<FieldLocation>| {
        let first = locations.first().cloned();
        let last = locations.last().cloned().filter(|_| locations.len() > 1);
        first.into_iter().chain(last)
    };
    by_name.into_values().flat_map(ends).collect()
}

/// Covers each field of each format, both in the newest segment and in a sealed one.
#[test]
fn flipped_bit_in_any_field_is_reported_or_harmless() {
    let original = store();
    let expected = Arc::new(expected_contents(&original));
    let all = all_fields(&original);
    // The store must contain every listed field, and each of these record kinds in more than one segment.
    let present: BTreeSet<_> = all.iter().map(|location| location.field).collect();
    for row in ENTRIES.iter().chain(&CONTROL).chain(&SNAPSHOT).chain(&HEADER).chain(&INDEX) {
        assert!(present.contains(row.0), "no field {}", row.0);
    }
    for structure in ["entries", "creation", "recovery", "close", "deletion", "snapshot"] {
        let files: BTreeSet<_> = all
            .iter()
            .filter(|location| location.structure == structure)
            .map(|location| &location.file)
            .collect();
        assert!(files.len() > 1, "{structure} in {files:?}");
    }
    let locations = Arc::new(sample_fields(all));
    // A stride of 7 still flips a bit in each byte. ThreadSanitizer is too slow for that.
    let stride = if cfg!(tsan) { 61 } else { folio_test_support::quick_or_long(7, 1) };
    let threads: Vec<_> = (0..2)
        .map(|half| {
            let (original, expected, locations) =
                (original.clone(), Arc::clone(&expected), Arc::clone(&locations));
            thread::spawn(move || {
                let mut counts = BTreeMap::<_, [usize; 2]>::new();
                for (n, location) in locations.iter().enumerate().filter(|(n, _)| n % 2 == half) {
                    // In a long field, flip only the first 16 and the last 8 bytes.
                    let bits = location.bytes.len() * 8;
                    for bit in
                        (0..bits).filter(|bit| (*bit < 128 || bits - bit <= 64) && (bit + n) % stride == 0)
                    {
                        let outcome = flip_outcome(&original, &expected, location, bit);
                        assert_eq!(outcome, location.outcome, "{location:?}, bit {bit}");
                        counts.entry(outcome).or_default()[half] += 1;
                    }
                }
                counts
            })
        })
        .collect();
    let mut counts = BTreeMap::new();
    for thread in threads {
        for (outcome, halves) in thread.join().expect("a bit flip had an unexpected outcome") {
            *counts.entry(outcome).or_insert(0) += halves.iter().sum::<usize>();
        }
    }
    println!("{} fields: {counts:?}", locations.len());
    assert_eq!(counts.len(), 4, "every outcome must occur: {counts:?}");
}
