#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::io::ErrorKind;

use folio_test_support::wait_until;

use super::*;
use crate::storage::layer::{Op, SimDirectory};
use crate::storage::{
    Append, Done, Durability, FileOptions, FileStorage, LogStorage, OpenError, Position, Seed, Stepper,
    StoreError, ask,
};
use crate::wait;

fn options() -> FileOptions {
    FileOptions { segment_bytes: 32 * 1024, ..FileOptions::default() }
}

fn entry(id: i64) -> Append {
    Append { ledger: 1, epoch: 1, first: id, entries: vec![format!("entry {id}.").into()] }
}

/// Flips a bit in an entry of a stopped store, and checks that opening the store names that entry.
#[track_caller]
fn assert_damage_is_reported(directory: &SimDirectory, id: i64) {
    let payload = entry(id).entries.remove(0);
    for name in directory.list().unwrap() {
        let mut bytes = directory.bytes(&name);
        if let Some(offset) = bytes.windows(payload.len()).position(|window| window == payload) {
            bytes[offset] ^= 1;
            directory.put(&name, bytes);
        }
    }

    let opened = FileStorage::open_stepped(directory.clone(), options());
    let Err(OpenError::Damaged(damages)) = opened else { panic!("expected damage, but got {opened:?}") };
    assert_eq!(damages[0].position, Some(Position { ledger: 1, entry: id }));
}

/// A stepped store whose time the test advances.
struct Store {
    directory: SimDirectory,
    storage: FileStorage<SimDirectory>,
    stepper: Stepper<SimDirectory>,
    now: Instant,
}

impl Store {
    fn open(directory: SimDirectory, options: FileOptions) -> Self {
        let (storage, stepper, report) = FileStorage::open_stepped(directory.clone(), options).unwrap();
        assert_eq!(report.cut, None);
        Self { directory, storage, stepper, now: Instant::ORIGIN }
    }

    fn with_one_entry(options: FileOptions) -> Self {
        let mut store = Self::open(SimDirectory::new(), options);
        store.request(|storage, done| storage.create("g", 1, 1, done)).unwrap();
        store.append(0).unwrap();
        store
    }

    fn request<T: Send + 'static>(
        &mut self,
        start: impl FnOnce(&FileStorage<SimDirectory>, Done<T>),
    ) -> Result<T, StoreError> {
        let answer = ask(|done| start(&self.storage, done));
        self.stepper.step();
        wait(answer)
    }

    fn append(&mut self, id: i64) -> Result<(), StoreError> {
        self.request(|storage, done| storage.append(entry(id), done)).map(drop)
    }

    /// Lets `time` pass, and returns the number of writes in it.
    fn idle(&mut self, time: Duration) -> u64 {
        let writer = self.stepper.0.as_mut().unwrap();
        let before = self.directory.count(Op::Write);

        writer.mark_if_idle(self.now);
        self.now = self.now + time;
        writer.mark_if_idle(self.now);
        self.directory.count(Op::Write) - before
    }
}

#[test]
fn store_thread_marks_the_last_write() {
    let directory = SimDirectory::new();
    let (storage, _) = FileStorage::open(directory.clone(), options()).unwrap();
    wait(ask(|done| storage.create("g", 1, 1, done))).unwrap();

    // The callback runs on the store's thread, so the marker cannot precede the count.
    let counter = directory.clone();
    let appended = ask(|done: Done<u64>| {
        let count = Done::new(move |result| done.complete(result.map(|_| counter.count(Op::Write))));
        storage.append(entry(0), count);
    });
    let writes = wait(appended).unwrap();
    wait_until("the marker is written", || directory.count(Op::Write) > writes);

    directory.kill();
    assert_damage_is_reported(&directory, 0);
}

#[test]
fn marker_survives_a_power_loss() {
    for seed in 0..16 {
        let mut store = Store::with_one_entry(options());
        store.idle(IDLE_DELAY);
        store.directory.crash(&mut Seed::new(seed));
        assert_damage_is_reported(&store.directory, 0);
    }
}

#[test]
fn each_idle_period_has_one_marker() {
    let mut store = Store::with_one_entry(options());
    for id in [1, 3] {
        assert_eq!(store.idle(IDLE_DELAY / 2), 0);
        store.append(id).unwrap();
        assert_eq!(store.idle(IDLE_DELAY / 2), 0, "an append restarts the delay");
        assert_eq!(store.idle(IDLE_DELAY / 2), 1);
        assert_eq!(store.idle(IDLE_DELAY * 100), 0);
        store.append(id + 1).unwrap();
    }

    store.directory.kill();
    let mut store = Store::open(store.directory, options());
    assert_eq!(store.request(|storage, done| storage.last_confirmed(1, done)), Ok(4));
}

#[test]
fn opened_store_is_marked_only_after_a_crash() {
    assert_eq!(Store::open(SimDirectory::new(), options()).idle(IDLE_DELAY), 0);

    let store = Store::with_one_entry(options());
    store.directory.kill();
    let mut store = Store::open(store.directory, options());
    assert_eq!(store.idle(IDLE_DELAY), 1);

    store.stepper.finish();
    drop(store.storage);
    assert_eq!(Store::open(store.directory, options()).idle(IDLE_DELAY), 0);
}

#[test]
fn unsynced_entries_are_not_marked() {
    for durability in [Durability::Memory, Durability::Written] {
        assert_eq!(Store::with_one_entry(FileOptions { durability, ..options() }).idle(IDLE_DELAY), 0);
    }
}

#[test]
fn full_disk_has_space_to_mark_appends_but_keeps_its_reserve() {
    let mut store = Store::with_one_entry(options());
    store.directory.set_room(Some(store.directory.used()));

    let mut id = 1;
    while store.append(id).is_ok() {
        assert_eq!(store.idle(IDLE_DELAY), 1);
        id += 1;
    }
    assert_eq!(store.append(id), Err(StoreError::Full));

    // Recoveries use up all the space but that for the deletion.
    let mut epoch = 2;
    while store.request(|storage, done| storage.recover(1, epoch, done)).is_ok() {
        epoch += 1;
    }
    assert_eq!(store.idle(IDLE_DELAY), 0);
    assert_eq!(store.request(|storage, done| storage.delete(1, epoch, done)), Ok(()));
}

#[test]
fn marker_that_a_full_disk_rejects_is_rolled_back() {
    let mut store = Store::with_one_entry(options());
    store.directory.fail(Op::Write, 0, ErrorKind::StorageFull);
    assert_eq!(store.idle(IDLE_DELAY), 2, "the marker, and the zeros that replace it");
    assert_eq!(store.append(1), Ok(()));
}

#[test]
fn failed_sync_of_a_marker_fails_the_store() {
    let mut store = Store::with_one_entry(options());
    store.directory.fail(Op::Sync, 0, ErrorKind::Other);
    store.idle(IDLE_DELAY);
    assert!(matches!(store.storage.write_refusal(), Some(StoreError::Failed(_))));
}

#[test]
fn failed_store_writes_no_marker() {
    let mut store = Store::with_one_entry(options());
    store.directory.fail(Op::Write, 0, ErrorKind::Other);
    assert!(matches!(store.append(1), Err(StoreError::Failed(_))));
    assert_eq!(store.idle(IDLE_DELAY), 0);
}
