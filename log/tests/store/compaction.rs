//! Compaction and the removal of free segments.

use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{
    Append, Done, Durability, FileOptions, FileStorage, LogStorage, Seed, Stepper, StoreError,
};
use folio_test_support::{quick_or_long, wait_until};

use crate::support::{
    append, assert_entries, batch, create, delete, inspect_log, open, payload, read, segments, small,
};

const QUIET: i64 = 1;
const BUSY: i64 = 2;

struct Stepped {
    store: FileStorage<SimDirectory>,
    stepper: Stepper<SimDirectory>,
}

impl Stepped {
    fn open(directory: &SimDirectory, options: FileOptions) -> Self {
        let (store, stepper, _) = FileStorage::open_stepped(directory.clone(), options).unwrap();
        Self { store, stepper }
    }

    fn call<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&FileStorage<SimDirectory>, Done<T>),
    ) -> Result<T, StoreError> {
        let answer = ask(|done| call(&self.store, done));
        self.stepper.step();
        answer.wait()
    }

    /// Appends up to `rounds` entries to one ledger, with `ratio` times as many to another, and deletes the
    /// other. Stops early on a full disk. Returns the number of live entries.
    fn interleave(&mut self, rounds: i64, ratio: i64) -> i64 {
        for ledger in [QUIET, BUSY] {
            self.call(|store, done| store.create("g", ledger, 1, done)).unwrap();
        }
        let rejected = (0..rounds).find(|&round| {
            let appends = [batch(BUSY, 1, round * ratio, ratio), batch(QUIET, 1, round, 1)];
            appends.into_iter().any(|append| self.call(|store, done| store.append(append, done)).is_err())
        });
        self.call(|store, done| store.delete(BUSY, 1, done)).unwrap();
        rejected.unwrap_or(rounds)
    }

    fn compact_all(&mut self) {
        assert!((0..10_000).any(|_| !self.stepper.compact()), "compaction does not end");
    }

    #[track_caller]
    fn assert_holds(&mut self, entries: i64) {
        assert_entries(&self.store, QUIET, entries);
        let bytes = (0..entries).map(|entry| payload(QUIET, entry).len() as u64).sum();
        assert_eq!(self.call(|store, done| store.payload_bytes(QUIET, done)), Ok(Some(bytes)));
    }
}

#[test]
fn power_loss_at_any_step_of_compaction_loses_nothing() {
    for durability in [Durability::Synced, Durability::Memory] {
        let options = FileOptions { durability, ..small() };
        let mut interrupted = 0;
        for operations in (0..130).step_by(quick_or_long(2, 1)) {
            let (directory, mut seed) = (SimDirectory::new(), Seed::new(operations));
            let mut store = Stepped::open(&directory, options.clone());
            let entries = store.interleave(150, 5);
            // The second loss interrupts the resumed compaction.
            for after in [operations, seed.below(20)] {
                directory.power_off_after(after);
                store.compact_all();
                interrupted += u32::from(segments(&directory) > 4);
                directory.crash(&mut seed);
                let inspection = inspect_log(directory.clone()).unwrap();
                assert!(inspection.is_sound(), "{operations}: {inspection:?}");
                assert_eq!(inspection.ledgers[0].entries, entries.cast_unsigned());
                store = Stepped::open(&directory, options.clone());
                store.assert_holds(entries);
            }
            store.compact_all();
            store.assert_holds(entries);
            assert!(segments(&directory) <= 3, "{operations}: {:?}", directory.list());
        }
        assert!(interrupted > 20, "{interrupted}");
    }
}

#[test]
fn full_disk_is_compacted_even_if_every_segment_is_a_third_live() {
    for capacity in [2, 3, 8] {
        let directory = SimDirectory::new();
        directory.set_room(Some(capacity * 32 * 1024 + 4096));
        let mut store = Stepped::open(&directory, small());
        let entries = store.interleave(i64::MAX, 3);
        store.compact_all();
        for entry in entries..entries + 20 {
            store.call(|store, done| store.append(batch(QUIET, 1, entry, 1), done)).unwrap();
            store.compact_all();
        }
        store.assert_holds(entries + 20);
    }
}

/// A backup has no free segment, and the active one can be too full for compaction.
#[test]
fn copy_without_free_segments_is_compacted_on_a_disk_that_fills_after_its_open() {
    for rounds in (150..230).step_by(8) {
        let original = SimDirectory::new();
        let mut store = Stepped::open(&original, small());
        for ledger in [QUIET, BUSY] {
            store.call(|store, done| store.create("g", ledger, 1, done)).unwrap();
        }
        for round in 0..rounds {
            store.call(|store, done| store.append(batch(BUSY, 1, round * 2, 2), done)).unwrap();
            store.call(|store, done| store.append(batch(QUIET, 1, round, 1), done)).unwrap();
        }

        let restored = SimDirectory::new();
        for file in original.list().unwrap() {
            let bytes = original.bytes(&file);
            if bytes.iter().any(|&byte| byte != 0) {
                restored.put(&file, bytes);
            }
        }
        let mut store = Stepped::open(&restored, small());
        restored.set_room(Some(restored.used()));

        store.call(|store, done| store.delete(BUSY, 1, done)).unwrap();
        for entry in rounds..rounds + 20 {
            store.compact_all();
            let appended = store.call(|store, done| store.append(batch(QUIET, 1, entry, 1), done));
            assert!(appended.is_ok(), "{rounds} rounds: {appended:?}");
        }
        store.assert_holds(rounds + 20);
    }
}

#[test]
fn disk_with_space_for_one_segment_is_reused() {
    let directory = SimDirectory::new();
    directory.set_room(Some(400 << 10));
    let mut store = Stepped::open(&directory, FileOptions { segment_bytes: 256 << 10, ..small() });
    for _ in 0..5 {
        let entries = store.interleave(i64::MAX, 20);
        assert!(entries > 20, "{entries}");
        // A rejected append starts the compaction that frees space for its retry.
        let accepted = (0..2).any(|_| {
            store.compact_all();
            store.call(|store, done| store.append(batch(QUIET, 1, entries, 100), done)).is_ok()
        });
        assert!(accepted);
        store.assert_holds(entries + 100);
        store.call(|store, done| store.delete(QUIET, 1, done)).unwrap();
    }
}

#[test]
fn small_segments_are_compacted_after_the_segment_size_is_raised() {
    let directory = SimDirectory::new();
    let entries = Stepped::open(&directory, small()).interleave(40, 30);
    let mut store = Stepped::open(&directory, FileOptions { segment_bytes: 1 << 20, ..small() });
    store.compact_all();
    store.assert_holds(entries);
    assert_eq!(segments(&directory), 1);
}

#[test]
fn dense_segments_are_not_copied() {
    let mut store = Stepped::open(&SimDirectory::new(), small());
    store.call(|store, done| store.create("g", QUIET, 1, done)).unwrap();
    for round in 0..200 {
        store.call(|store, done| store.append(batch(QUIET, 1, round * 5, 5), done)).unwrap();
    }
    assert!(!store.stepper.compact());
}

#[test]
fn damaged_record_stays_reported_and_other_segments_are_compacted() {
    let directory = SimDirectory::new();
    let mut store = Stepped::open(&directory, small());
    let entries = store.interleave(100, 15);
    store.stepper.finish();
    directory.kill();
    let mut bytes = directory.bytes("segment-00000000");
    let at = bytes.windows(5).position(|window| window == b"1:3 -").unwrap();
    // The header, so that a scan cannot tell which entry it held.
    bytes[at - 30] ^= 1;
    directory.put("segment-00000000", bytes);
    for _ in 0..2 {
        let mut store = Stepped::open(&directory, small());
        store.compact_all();
        assert!(segments(&directory) <= 4, "{:?}", directory.list());
        assert_eq!(read(&store.store, QUIET, 0).unwrap(), batch(QUIET, 1, 0, 3).entries);
        assert!(matches!(read(&store.store, QUIET, 3), Err(StoreError::Damaged(_))));
        assert_eq!(read(&store.store, QUIET, 4).unwrap(), batch(QUIET, 1, 4, entries - 4).entries);
        directory.kill();
    }
}

#[test]
fn record_larger_than_the_new_segment_size_stays_readable() {
    let directory = SimDirectory::new();
    let mut store = Stepped::open(&directory, FileOptions { segment_bytes: 512 << 10, ..small() });
    let entries = [40_000, 12_100].map(|size| Bytes::from(vec![7; size])).to_vec();
    store.call(|store, done| store.create("g", 9, 1, done)).unwrap();
    store
        .call(|store, done| {
            store.append(Append { ledger: 9, epoch: 1, first: 0, entries: entries.clone() }, done);
        })
        .unwrap();
    let count = store.interleave(60, 100);
    directory.kill();
    let mut store = Stepped::open(&directory, small());
    store.compact_all();
    store.assert_holds(count);
    assert_eq!(read(&store.store, 9, 0), Ok(entries));
}

#[test]
fn idle_store_compacts_by_itself() {
    let directory = SimDirectory::new();
    let entries = Stepped::open(&directory, small()).interleave(40, 30);
    assert!(segments(&directory) > 5);
    let store = open(&directory, small());
    wait_until("two segments remain", || segments(&directory) <= 2);
    assert_entries(&store, QUIET, entries);
}

#[test]
fn deleting_the_only_ledger_removes_its_files() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, BUSY);
    (0..100).for_each(|round| append(&store, BUSY, round * 30, 30));
    assert!(segments(&directory) > 12);
    delete(&store, BUSY);
    drop(store);
    assert_eq!(segments(&directory), 2);
    assert!(directory.used() < 2 * 32 * 1024 + 256, "{:?}", directory.list());
}
