//! Tests of how a `FileStorage` handles corruption and torn writes.

use crate::support::{
    append, assert_entries, batch, create, last, open, payload, read, read_only, small, stepped, try_open,
};
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Mode, RealDirectory, SimDirectory, StoreFile};
use folio_log::storage::{
    Append, Done, Durability, FileOptions, FileStorage, LogStorage, OpenError, Position, ReadLimits, Seed,
    Stepper, StoreError,
};
use folio_test_support::{TempDir, quick_or_long};

#[test]
fn a_newer_format_is_refused_with_both_versions() {
    let directory = SimDirectory::new();
    drop(open(&directory, small()));
    let mut bytes = directory.bytes("segment-00000000");
    for copy in [0, 4096] {
        bytes[copy + 8] = 9;
        let crc = crc32c::crc32c(&bytes[copy..copy + 28]);
        bytes[copy + 28..copy + 32].copy_from_slice(&crc.to_le_bytes());
    }
    directory.put("segment-00000000", bytes);
    for options in [small(), read_only()] {
        let error = try_open(directory.clone(), options).unwrap_err();
        assert!(matches!(error, OpenError::Format { found: 9, supported: 5, .. }), "{error}");
        assert_eq!(error.to_string(), "the directory has format 9, but this release supports format 5");
    }
}

/// Fills several segments with two ledgers and shuts the store down. Returns the entries per ledger.
fn filled(directory: &SimDirectory) -> i64 {
    let store = open(directory, small());
    (1..3).for_each(|ledger| create(&store, ledger));
    for n in 0..60 {
        (1..3).for_each(|ledger| append(&store, ledger, n * 5, 5));
    }
    300
}

fn segments(directory: &SimDirectory) -> Vec<String> {
    let mut names = directory.list().unwrap();
    names.retain(|name| name.starts_with("segment-"));
    names
}

/// Returns the number of segments that have an index file.
fn sealed(directory: &SimDirectory) -> usize {
    directory.list().unwrap().iter().filter(|name| name.starts_with("index-")).count()
}

/// Flips random bits in segments, their headers and indexes. No read may return wrong data.
#[test]
fn flipped_bit_is_reported_or_harmless() {
    let intact = SimDirectory::new();
    let count = filled(&intact);
    let mut seed = Seed::new(11);
    let (mut reported, mut harmless, mut at_open) = (0, 0, 0);
    let mut names = intact.list().unwrap();
    names.retain(|name| name != "LOCK");
    assert!(names.len() > 5, "{names:?}");
    // ThreadSanitizer is too slow for more.
    let rounds = if cfg!(tsan) { 60 } else { 600 };
    for round in 0..rounds {
        let directory = SimDirectory::new();
        for name in intact.list().unwrap() {
            directory.put(&name, intact.bytes(&name));
        }
        let name = &names[usize::try_from(seed.below(names.len() as u64)).unwrap()];
        let mut bytes = directory.bytes(name);
        let end = if round % 4 == 0 { 300.min(bytes.len()) } else { bytes.len() };
        let at = usize::try_from(seed.below(end as u64)).unwrap();
        bytes[at] ^= 1 << seed.below(8);
        directory.put(name, bytes);
        match try_open(directory.clone(), small()) {
            Ok((store, report)) => {
                assert!(report.damages.is_empty());
                let (mut bad, mut cut) = (0, 0);
                for ledger in 1..3 {
                    let (good, damaged) = verify(&store, ledger, count);
                    bad += damaged;
                    cut += count - good - damaged;
                }
                assert_eq!(cut, 0, "{name} {at}: synced entries were truncated");
                reported += i32::from(bad > 0);
                harmless += i32::from(bad == 0);
            }
            Err(OpenError::Damaged(damages)) => {
                assert!(!damages.is_empty());
                at_open += 1;
                let (store, report) = try_open(directory, read_only()).unwrap();
                assert!(!report.damages.is_empty());
                assert!(report.damages.iter().any(|damage| *damage.file == **name), "{damages:?}");
                for ledger in 1..3 {
                    if ask(|done| store.last_confirmed(ledger, done)).wait().is_ok() {
                        verify(&store, ledger, count);
                    }
                }
            }
            Err(other) => panic!("{name} {at}: {other}"),
        }
    }
    assert!(cfg!(tsan) || reported > 50 && harmless > 50 && at_open > 5, "{reported} {harmless} {at_open}");
}

/// Reads all entries. Returns how many are intact and how many are reported as damaged.
fn verify<D: Directory>(store: &FileStorage<D>, ledger: i64, count: i64) -> (i64, i64) {
    let (mut good, mut damaged, mut next) = (0, 0, 0);
    while next < count {
        match read(store, ledger, next) {
            Ok(some) => {
                for one in some {
                    assert_eq!(one, payload(ledger, next));
                    next += 1;
                    good += 1;
                }
            }
            Err(StoreError::Damaged(damage)) => {
                assert_eq!(damage.position, Some(Position { ledger, entry: next }));
                damaged += 1;
                next += 1;
            }
            Err(StoreError::NoSuchEntry(_)) => break,
            Err(other) => panic!("{other}"),
        }
    }
    (good, damaged)
}

#[test]
fn damage_is_reported_with_position_file_and_offset() {
    let directory = SimDirectory::new();
    filled(&directory);
    // Each payload occurs only once on disk.
    let entry = |entry| payload(1, entry);
    // Each number is the first entry of a batch. A later entry of that batch is corrupted.
    for number in [5, 100, 200] {
        let name =
            segments(&directory).into_iter().find(|name| offset(&directory, name, &entry(number)).is_some());
        let name = name.unwrap();
        let at = offset(&directory, &name, &entry(number)).unwrap();
        let intact = directory.bytes(&name);
        let mut bytes = intact.clone();
        bytes[offset(&directory, &name, &entry(number + 2)).unwrap()] ^= 1;
        directory.put(&name, bytes);
        let (store, damage) = match try_open(directory.clone(), small()) {
            Ok((store, _)) => {
                assert_eq!(read(&store, 1, number - 2).unwrap().len(), 2, "earlier entries are readable");
                let Err(StoreError::Damaged(damage)) = read(&store, 1, number) else {
                    panic!("not reported")
                };
                (store, damage)
            }
            Err(OpenError::Damaged(damages)) => {
                let store = try_open(directory.clone(), read_only()).unwrap().0;
                (store, damages[0].clone())
            }
            Err(other) => panic!("{other}"),
        };
        assert_eq!(damage.position, Some(Position { ledger: 1, entry: number }));
        assert_eq!((&*damage.file, damage.offset), (&*name, (at - PAYLOAD_OFFSET) as u64));
        assert_entries(&store, 2, 300);
        drop(store);
        directory.put(&name, intact);
    }
}

/// The number of bytes in a record before its first payload.
const PAYLOAD_OFFSET: usize = 56;

fn offset(directory: &SimDirectory, name: &str, payload: &[u8]) -> Option<usize> {
    directory.bytes(name).windows(payload.len()).position(|window| window == payload)
}

#[test]
fn missing_segment_is_reported() {
    let directory = SimDirectory::new();
    filled(&directory);
    let names = segments(&directory);
    for name in &names[..names.len() - 1] {
        let bytes = directory.bytes(name);
        directory.remove(name).unwrap();
        let error = try_open(directory.clone(), small()).unwrap_err();
        let OpenError::Damaged(damages) = error else { panic!("{error}") };
        assert!(damages.iter().any(|damage| damage.position.is_some()), "{damages:?}");
        directory.put(name, bytes);
    }
    drop(open(&directory, small()));
}

#[test]
fn segment_is_scanned_if_its_index_is_missing_or_invalid() {
    let directory = SimDirectory::new();
    let count = filled(&directory);
    let indexes: Vec<_> =
        directory.list().unwrap().into_iter().filter(|name| name.starts_with("index-")).collect();
    assert!(indexes.len() > 2);
    let (store, report) = try_open(directory.clone(), small()).unwrap();
    assert_eq!(report.scanned, 1, "sealed segments are loaded from their indexes");
    drop(store);
    directory.remove(&indexes[0]).unwrap();
    directory.put(&indexes[1], vec![1, 2, 3]);
    let (store, report) = try_open(directory, small()).unwrap();
    assert_eq!(report.scanned, 3);
    (1..3).for_each(|ledger| assert_entries(&store, ledger, count));
}

/// Entries appended after the truncation survive another reopen.
#[test]
fn torn_tail_is_truncated_and_reported() {
    let mut cuts = 0;
    for seed in 0..100 {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let created = ask(|done| store.create("g", 1, 1, done));
        let first = ask(|done| store.append(batch(1, 1, 0, 5), done));
        stepper.step();
        created.wait().unwrap();
        first.wait().unwrap();
        directory.power_off_after(1);
        let second = ask(|done| store.append(batch(1, 1, 5, 20), done));
        stepper.step();
        assert!(second.wait().is_err());
        directory.crash(&mut Seed::new(seed));
        drop(store);
        let (store, report) = try_open(directory.clone(), small()).unwrap();
        let next = last(&store, 1) + 1;
        assert!((5..=25).contains(&next));
        cuts += i32::from(report.cut.is_some());
        assert_entries(&store, 1, next);
        append(&store, 1, next, 3);
        drop(store);
        let store = open(&directory, small());
        assert_entries(&store, 1, next + 3);
    }
    assert!(cuts > 30, "{cuts}");
}

/// A stale record after the truncation point lines up exactly with the next write, but must not be recovered.
/// This also holds if the store had been shut down cleanly before.
#[test]
fn records_after_a_truncated_tail_do_not_reappear() {
    for was_shut_down in [false, true] {
        let directory = SimDirectory::new();
        let (mut store, mut stepper) = stepped(&directory);
        let created = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        created.wait().unwrap();
        if was_shut_down {
            drop(store);
            stepper.finish();
            directory.kill();
            (store, stepper) = stepped(&directory);
        }
        let one = |first, text: &'static str| Append { entries: vec![text.into()], ..batch(1, 1, first, 0) };
        directory.power_off_after(1);
        let three = [(0, "lost a"), (1, "lost b"), (2, "lost c")];
        let pending = three.map(|(first, text)| ask(|done| store.append(one(first, text), done)));
        stepper.step();
        assert!(pending.into_iter().all(|pending| pending.wait().is_err()));
        directory.kill();
        drop((store, stepper));
        // The first of the three records did not reach the disk.
        let name = "segment-00000000";
        let at = offset(&directory, name, b"lost a").unwrap();
        let mut bytes = directory.bytes(name);
        bytes[at - PAYLOAD_OFFSET..at].fill(0);
        directory.put(name, bytes);
        let (store, mut stepper, report) = FileStorage::open_stepped(directory.clone(), small()).unwrap();
        let cut = report.cut.unwrap();
        assert_eq!((cut.offset, cut.records), ((at - PAYLOAD_OFFSET) as u64, 2));
        let pending = ask(|done| store.append(one(0, "sure a"), done));
        stepper.step();
        pending.wait().unwrap();
        directory.kill();
        drop(store);
        let store = try_open(directory, small()).unwrap().0;
        assert_eq!(last(&store, 1), 0);
        assert_eq!(read(&store, 1, 0).unwrap(), ["sure a"]);
    }
}

/// With `Durability::Written`, a damaged record may never have reached the disk, so the log ends there.
#[test]
fn intact_records_after_a_truncation_are_reported() {
    let directory = SimDirectory::new();
    let options = FileOptions { durability: Durability::Written, ..small() };
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
    for ledger in 1..3 {
        store.create("g", ledger, 1, Done::new(|created| assert!(created.is_ok())));
    }
    stepper.step();
    for (ledger, first) in (0..30).flat_map(|first| [(1, first), (2, first)]) {
        store.append(batch(ledger, 1, first, 1), Done::new(|appended| assert!(appended.is_ok())));
        stepper.step();
    }
    directory.kill();
    drop((store, stepper));
    let name = "segment-00000000";
    let mut bytes = directory.bytes(name);
    bytes[offset(&directory, name, &payload(1, 10)).unwrap()] ^= 1;
    directory.put(name, bytes);
    for options in [read_only(), options] {
        let (store, report) = try_open(directory.clone(), options).unwrap();
        let cut = report.cut.unwrap();
        assert_eq!((cut.records, &*cut.file), (39, name), "{cut:?}");
        (1..3).for_each(|ledger| assert_entries(&store, ledger, 10));
    }
}

/// Holds with and without the segment's index.
#[test]
fn damage_to_a_deleted_ledger_does_not_prevent_opening() {
    // Corrupt the record's payload, then its header.
    for before in [0, PAYLOAD_OFFSET - 16] {
        let directory = SimDirectory::new();
        filled(&directory);
        let store = open(&directory, small());
        ask(|done| store.delete(2, 1, done)).wait().unwrap();
        drop(store);
        let name = "segment-00000000";
        let mut bytes = directory.bytes(name);
        bytes[offset(&directory, name, &payload(2, 10)).unwrap() - before] ^= 1;
        directory.put(name, bytes);
        assert_entries(&open(&directory, small()), 1, 300);
        directory.remove("index-00000000").unwrap();
        assert_entries(&open(&directory, small()), 1, 300);
    }
}

/// Only the newest segment may lose entries, even with `Durability::Written`.
#[test]
fn sealed_segment_is_synced_at_written_durability() {
    for seed in 0..20 {
        let directory = SimDirectory::new();
        let options = FileOptions { durability: Durability::Written, ..small() };
        let store = try_open(directory.clone(), options).unwrap().0;
        create(&store, 1);
        let mut next = 0;
        while sealed(&directory) < 2 {
            append(&store, 1, next, 5);
            next += 5;
        }
        directory.crash(&mut Seed::new(seed));
        drop(store);
        let store = try_open(directory, small()).unwrap().0;
        let stored = last(&store, 1) + 1;
        assert!(stored >= next - 5, "{stored} of {next}");
        assert_entries(&store, 1, stored);
    }
}

/// Format 3 wrote an index before the next segment began, so a segment could grow after its index.
#[test]
fn index_older_than_its_segment_is_ignored() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    let mut next = 0;
    while sealed(&directory) < 1 {
        append(&store, 1, next, 1);
        next += 1;
    }
    let early = directory.bytes("index-00000000");
    drop(store);
    // Simulate a power loss at the start of the second segment.
    let mut bytes = directory.bytes("segment-00000001");
    bytes[8192..].fill(0);
    directory.put("segment-00000001", bytes);
    directory.remove("index-00000000").unwrap();
    let store = try_open(directory.clone(), small()).unwrap().0;
    next = last(&store, 1) + 1;
    ask(|done| store.create("other", 2, 1, done)).wait().unwrap();
    ask(|done| store.append(batch(2, 1, 0, 1), done)).wait().unwrap();
    append(&store, 1, next, 4);
    next += 4;
    while sealed(&directory) < 1 {
        append(&store, 1, next, 1);
        next += 1;
    }
    drop(store);
    directory.put("index-00000000", early);
    let store = open(&directory, small());
    assert_entries(&store, 1, next);
    assert_entries(&store, 2, 1);
}

#[test]
fn real_segment_file_is_preallocated_to_the_segment_size() {
    let temp = TempDir::new("size");
    let directory = RealDirectory::new(temp.path());
    drop(open(&directory, small()));
    let file = directory.open("segment-00000000", Mode::Read).unwrap();
    assert_eq!(file.size().unwrap(), 32 * 1024);
}

fn flip(directory: &SimDirectory, name: &str, at: usize) {
    let mut bytes = directory.bytes(name);
    bytes[at] ^= 1;
    directory.put(name, bytes);
}

/// Reads entries one at a time, checks their payloads, and returns how many are readable.
fn readable<D: Directory>(store: &FileStorage<D>, ledger: i64, count: i64) -> i64 {
    let one = ReadLimits { entries: 1, bytes: usize::MAX };
    let is_readable = |&entry: &i64| match ask(|done| store.read(ledger, entry, one, done)).wait() {
        Ok(got) => {
            assert_eq!(got, [payload(ledger, entry)], "wrong data of {ledger}:{entry}");
            true
        }
        Err(_) => false,
    };
    (0..count).filter(is_readable).map(|_| 1).sum()
}

const FIRST_SEGMENT: &str = "segment-00000000";

/// A sealed segment is fully synced, so damage must neither truncate it nor free it for reuse.
#[test]
fn sealed_segment_without_an_index_loses_only_the_damaged_record() {
    let directory = SimDirectory::new();
    let options = || FileOptions { durability: Durability::Written, ..small() };
    let store = try_open(directory.clone(), options()).unwrap().0;
    (1..4).for_each(|ledger| create(&store, ledger));
    let (mut next, mut count) = (0, 0);
    while sealed(&directory) < 1 {
        append(&store, 1, next, 1);
        next += 1;
    }
    // All but the first entry of the second segment are of ledger 2.
    while sealed(&directory) < 2 {
        append(&store, 2, count, 1);
        count += 1;
    }
    ask(|done| store.delete(1, 1, done)).wait().unwrap();
    drop(store);
    let name = "segment-00000001";
    flip(&directory, name, offset(&directory, name, &payload(2, 0)).unwrap());
    // The index is not synced, so a crash may lose it.
    directory.remove("index-00000001").unwrap();
    let store = try_open(directory, options()).unwrap().0;
    (0..400).for_each(|n| append(&store, 3, n, 1));
    assert_eq!(readable(&store, 2, count), count - 1);
}

/// Opening the store must write new evidence that a damaged record was synced before it erases the old
/// evidence. Otherwise a later open would take damage to a deleted ledger for a torn tail, and truncate.
#[test]
fn damage_is_not_mistaken_for_a_torn_tail_after_reopening() {
    let write = |store: &FileStorage<SimDirectory>, stepper: &mut Stepper<SimDirectory>| {
        let created = [1, 2].map(|ledger| ask(|done| store.create("g", ledger, 1, done)));
        stepper.step();
        for created in created {
            created.wait().unwrap();
        }
        // A single write holds both entries and the deletion of the first one's ledger.
        let pending = [2, 1].map(|ledger| ask(|done| store.append(batch(ledger, 1, 0, 1), done)));
        let deleted = ask(|done| store.delete(2, 1, done));
        stepper.step();
        for pending in pending {
            pending.wait().unwrap();
        }
        deleted.wait().unwrap();
    };
    // Case 1: a kill during a later write, of which only the second record reached the disk.
    let directory = SimDirectory::new();
    let (store, mut stepper) = stepped(&directory);
    write(&store, &mut stepper);
    directory.power_off_after(1);
    let pending = [1, 2].map(|n| ask(|done| store.append(batch(1, 1, n, 1), done)));
    stepper.step();
    assert!(pending.into_iter().all(|pending| pending.wait().is_err()));
    directory.kill();
    drop((store, stepper));
    let at = offset(&directory, FIRST_SEGMENT, &payload(1, 1)).unwrap();
    let mut bytes = directory.bytes(FIRST_SEGMENT);
    bytes[at - PAYLOAD_OFFSET..at].fill(0);
    directory.put(FIRST_SEGMENT, bytes);
    flip(&directory, FIRST_SEGMENT, offset(&directory, FIRST_SEGMENT, &payload(2, 0)).unwrap());
    for opening in 0..3 {
        let (store, _, report) = FileStorage::open_stepped(directory.clone(), small()).unwrap();
        assert_eq!(readable(&store, 1, 1), 1, "opening {opening}: {report:?}");
        // Nothing was written.
        directory.kill();
    }
    // Case 2: a clean shutdown, then a power loss during the next open.
    for (seed, after) in (0..quick_or_long(10, 100)).flat_map(|seed| (0..14).map(move |after| (seed, after)))
    {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        write(&store, &mut stepper);
        stepper.finish();
        directory.kill();
        drop(store);
        flip(&directory, FIRST_SEGMENT, offset(&directory, FIRST_SEGMENT, &payload(2, 0)).unwrap());
        directory.power_off_after(after);
        drop(FileStorage::open_stepped(directory.clone(), small()));
        directory.crash(&mut Seed::new(seed));
        let (store, _, report) = FileStorage::open_stepped(directory, small()).unwrap();
        assert_eq!(readable(&store, 1, 1), 1, "seed {seed}, {after}: {report:?}");
    }
}

/// One damaged region can hide both a ledger's deletion and the creation of a new one with the same ID.
#[test]
fn recreated_ledger_has_no_old_entries_if_its_deletion_is_damaged() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    let entries = (0..5).map(|n| format!("old {n}").into()).collect();
    ask(|done| store.append(Append { ledger: 1, epoch: 1, first: 0, entries }, done)).wait().unwrap();
    ask(|done| store.delete(1, 1, done)).wait().unwrap();
    create(&store, 1);
    (0..3).for_each(|n| append(&store, 1, n, 1));
    drop(store);
    let deletion = (offset(&directory, FIRST_SEGMENT, b"old 4").unwrap() + 5).next_multiple_of(8);
    flip(&directory, FIRST_SEGMENT, deletion + 16);
    flip(&directory, FIRST_SEGMENT, deletion + PAYLOAD_OFFSET + 16);
    let store = try_open(directory, read_only()).unwrap().0;
    assert_eq!(readable(&store, 1, 5), 3);
}
