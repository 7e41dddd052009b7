//! Tests of a snapshot's memory limit, and of failures of its database.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use folio_log::unstable::{Lease, LeaseEnd};
use folio_sync::Arc;
use tempfile::TempDir;

use crate::storage::conformance::ask;
use crate::storage::{Change, Expected, MetadataStore, RedbMetadata, RedbOptions};

fn set_up() -> (TempDir, RedbMetadata, Arc<Lease>) {
    let directory = TempDir::new().unwrap();
    let store = RedbMetadata::open(directory.path().join("test.redb"), &RedbOptions::default()).unwrap();
    (directory, store, Arc::new(Lease::default()))
}

fn write(store: &RedbMetadata, keys: &[&str]) {
    for &key in keys {
        let change =
            Change { key: key.to_owned(), expected: Expected::Any, value: Some(vec![1_u8; 1_000].into()) };
        ask(|done| store.commit(vec![change], done)).wait().unwrap();
    }
}

#[test]
fn only_uncopied_originals_count_towards_the_limit_that_ends_a_backup() {
    let (_directory, store, lease) = set_up();
    write(&store, &["a", "b", "c", "d", "e"]);
    let snapshots = store.snapshots();
    snapshots.prepare(Arc::clone(&lease)).unwrap().begin().unwrap();
    // Two originals fit.
    store.shared.snapshot.lock().as_mut().unwrap().available_bytes = 2_500;

    write(&store, &["a", "b"]);
    let at_start = snapshots.read_page("b").unwrap().values;
    write(&store, &["a", "b", "c", "d"]);
    assert_eq!(snapshots.read_page("b").unwrap().values, at_start);
    assert!(snapshots.read_page("a").is_err());

    write(&store, &["e"]);
    assert_eq!(lease.renew(), Err(LeaseEnd::TooManyChanges));
    assert!(store.shared.snapshot.lock().is_none());
}

#[test]
fn beginning_a_snapshot_does_not_reopen_a_failed_database() {
    let (_directory, store, lease) = set_up();
    let prepared = store.snapshots().prepare(lease).unwrap();
    store.shared.close_failed(0);

    prepared.begin().unwrap_err();
    assert!(store.shared.database.lock().database.is_none());

    store.snapshots().prepare(Arc::new(Lease::default())).unwrap().begin().unwrap();
}

#[test]
fn a_failure_ends_a_backup_that_has_released_the_metadata() {
    let (_directory, store, lease) = set_up();
    store.snapshots().prepare(Arc::clone(&lease)).unwrap().begin().unwrap();
    store.snapshots().release();
    assert!(lease.is_active());

    store.shared.close_failed(0);
    assert_eq!(lease.renew(), Err(LeaseEnd::MetadataFailed));
}
