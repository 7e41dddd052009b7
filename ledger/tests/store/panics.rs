//! Payloads whose destructors panic: whatever a store is asked, it answers, and goes on.

use crate::support::{batch, open, small};
use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::SimDirectory;
use folio_ledger::storage::{
    Append, Change, Durability, Expected, FileOptions, LogStorage, MemoryMetadata, MemoryStorage,
    MetadataStore, RedbMetadata, RedbOptions, StoreError,
};
use folio_test_support::TempDir;

/// Panics when the last who has it lets go.
struct Bomb;

impl AsRef<[u8]> for Bomb {
    fn as_ref(&self) -> &[u8] {
        b"bomb"
    }
}

impl Drop for Bomb {
    fn drop(&mut self) {
        std::panic::resume_unwind(Box::new("planted"));
    }
}

/// Several: a panic during another one would end the process.
fn bombs(first: i64) -> Append {
    let entries = (0..3).map(|_| Bytes::from_owner(Bomb)).collect();
    Append { entries, ..batch(1, 1, first, 0) }
}

fn outlives_bombs(store: &impl LogStorage) {
    for ledger in 1..3 {
        ask(|done| store.create("g", ledger, 1, done)).wait().unwrap();
    }
    for first in [0, 3] {
        assert_eq!(ask(|done| store.append(bombs(first), done)).wait().unwrap().last, first + 2);
    }
    // Refused: on the store's thread, and before.
    assert_eq!(ask(|done| store.append(bombs(9), done)).wait(), Err(StoreError::OutOfOrder { expected: 6 }));
    let large = vec![0; store.capabilities().max_entry_bytes + 1].into();
    let entries = vec![Bytes::from_owner(Bomb), Bytes::from_owner(Bomb), large];
    let refused = Append { entries, ..batch(1, 1, 6, 0) };
    assert!(matches!(ask(|done| store.append(refused, done)).wait(), Err(StoreError::TooLarge { .. })));
    assert_eq!(ask(|done| store.delete(1, 1, done)).wait(), Ok(()));
    assert_eq!(ask(|done| store.append(batch(2, 1, 0, 1), done)).wait().unwrap().last, 0);
}

#[test]
fn a_store_of_ledgers_outlives_payloads_whose_destructors_panic() {
    outlives_bombs(&MemoryStorage::new());
    for durability in [Durability::Memory, Durability::Written, Durability::Synced] {
        outlives_bombs(&open(&SimDirectory::new(), FileOptions { durability, ..small() }));
    }
}

fn outlives_bombs_of_values(store: &impl MetadataStore) {
    let put =
        |key: &str, expected| Change { key: key.into(), expected, value: Some(Bytes::from_owner(Bomb)) };
    let both = || vec![put("a", Expected::Any), put("b", Expected::Any)];
    for _ in 0..2 {
        assert_eq!(ask(|done| store.commit(both(), done)).wait().unwrap().len(), 2);
    }
    let refused = vec![put("a", Expected::Absent), put("b", Expected::Absent)];
    assert!(matches!(ask(|done| store.commit(refused, done)).wait(), Err(StoreError::Conflict { .. })));
    let invalid = vec![put("a", Expected::Any), put("a", Expected::Any)];
    assert!(matches!(ask(|done| store.commit(invalid, done)).wait(), Err(StoreError::Invalid(_))));
    let gone = ["a", "b"].map(|key| Change { key: key.into(), expected: Expected::Any, value: None });
    assert_eq!(ask(|done| store.commit(gone.into(), done)).wait(), Ok(vec![None, None]));
    assert_eq!(ask(|done| store.get("a", done)).wait(), Ok(None));
}

#[test]
fn a_store_of_small_values_outlives_payloads_whose_destructors_panic() {
    outlives_bombs_of_values(&MemoryMetadata::new());
    let temp = TempDir::new("bombs");
    let path = temp.path().join("metadata.redb");
    outlives_bombs_of_values(&RedbMetadata::open(path, &RedbOptions::default()).unwrap());
}
