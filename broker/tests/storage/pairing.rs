//! Metadata that is missing, older than the log, or from another store.

use std::fs;

use folio_broker::client::{Consumer, ConsumerSettings, wait};
use folio_broker::ledger::ask;
use folio_broker::{BrokerOptions, SubscriptionType, TopicError};
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{FileOptions, FileStorage, LogStorage, OpenError, RedbMetadata, RedbOptions};
use folio_ledger::{Mismatch, inspect};

use crate::node::{BILLING, ORDERS, numbers};
use crate::store::Store;

#[track_caller]
fn assert_refused(store: &Store, mismatch: &Mismatch) {
    let inspection = inspect(store.path()).unwrap();
    assert!(!inspection.is_sound() && inspection.mismatches.contains(&mismatch.to_string()), "{inspection}");
    let node = store.start();
    for name in [ORDERS, "another topic"] {
        assert_eq!(node.topic(name).unwrap_err(), TopicError::Open(mismatch.clone().into()));
    }
    let consumer =
        Consumer::join(node.broker(), ORDERS, BILLING, ConsumerSettings::new(SubscriptionType::Shared));
    let error = wait(consumer.receive()).unwrap_err().to_string();
    assert!(error.contains(&mismatch.to_string()), "{error}");
}

#[test]
fn missing_metadata_refuses_the_start_until_it_is_restored() {
    // The store id is in a record of its own at first, and later in each segment's snapshot.
    for (count, store) in
        [10, 100].into_iter().flat_map(|count| Store::with_orders(count).map(|store| (count, store)))
    {
        let elsewhere = Store::new();
        fs::rename(store.metadata(), elsewhere.metadata()).unwrap();
        let error = store.try_start(BrokerOptions::default()).err().unwrap();
        assert!(matches!(error, OpenError::MetadataMissing { .. }), "{error}");
        assert!(!store.metadata().exists() && !inspect(store.path()).unwrap().is_sound());
        fs::rename(elsewhere.metadata(), store.metadata()).unwrap();
        assert_eq!(store.start().drain(ORDERS), numbers(0..count));
    }
}

#[test]
fn wrong_metadata_is_refused_and_nothing_is_deleted() {
    let ([store, older], [foreign, _], empty) = (Store::with_orders(5), Store::with_orders(5), Store::new());
    store.start().publish(ORDERS, 5..10);
    drop(RedbMetadata::open(empty.metadata(), &RedbOptions::default()).unwrap());
    let right = fs::read(store.metadata()).unwrap();
    for (wrong, mismatch) in [
        (empty, Mismatch::MissingMetadata),
        (foreign, Mismatch::ForeignMetadata),
        (older, Mismatch::OlderMetadata { name: ORDERS.to_owned(), ledger: 1_000 }),
    ] {
        fs::copy(wrong.metadata(), store.metadata()).unwrap();
        assert_refused(&store, &mismatch);
        let (repaired, report) = store.repair();
        assert_eq!((report.entries, report.is_lossless()), (10, false), "{report}");
        assert_eq!(repaired.start().drain(ORDERS), numbers(0..10));
    }
    fs::write(store.metadata(), right).unwrap();
    assert_eq!(store.start().drain(ORDERS), numbers(0..10));
}

#[test]
fn metadata_without_its_log_is_refused() {
    let ([store, _], other) = (Store::with_orders(5), Store::new());
    fs::copy(store.metadata(), other.metadata()).unwrap();
    drop(other.start());
    assert_refused(&other, &Mismatch::MissingLog);
    let (_, report) = other.repair();
    assert!(report.to_string().starts_with("LOST: entries 0:0 to 0:4 "), "{report}");
}

#[test]
fn older_metadata_that_knows_every_entry_is_refused() {
    let [store, backup] = Store::with_orders(5);
    store.start().topic("created later").unwrap();
    fs::copy(backup.metadata(), store.metadata()).unwrap();
    assert_refused(&store, &Mismatch::OlderMetadata { name: "created later".to_owned(), ledger: 1_000 });

    let (repaired, _) = store.repair();
    let node = repaired.start();
    node.publish(ORDERS, 5..10);
    assert_eq!(node.drain(ORDERS), numbers(0..10));
}

#[test]
fn inspect_and_repair_report_a_listed_ledger_that_the_log_lacks() {
    let [store, _] = Store::with_orders(5);
    let (log, _) = FileStorage::open(RealDirectory::new(store.path()), FileOptions::default()).unwrap();
    wait(ask(|done| log.delete(0, u64::MAX, done))).unwrap();
    drop(log);
    let expected = "the metadata lists ledger 0 of \"orders\", but the log does not have it";
    assert_eq!(inspect(store.path()).unwrap().mismatches, [expected]);
    let (repaired, report) = store.repair();
    assert!(report.to_string().starts_with("LOST: entries 0:0 to 0:4 of \"orders\"\n"), "{report}");
    let node = repaired.start();
    node.publish(ORDERS, 5..7);
    assert_eq!(node.drain(ORDERS), [5, 6]);
}
