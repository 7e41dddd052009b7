//! Rows that change while a job stores them.

use folio_log::storage::conformance::ask;
use folio_log::storage::{LogStorage, StoreError};

use super::{Store, messages, with_segments};

fn create(store: &mut Store, ledger: i64) {
    store.call(|log, done| log.create("g", ledger, 1, done)).unwrap();
}

fn delete(store: &mut Store, ledger: i64) {
    store.call(|log, done| log.delete(ledger, 1, done)).unwrap();
}

fn run_job(store: &mut Store) {
    assert!(!store.stepper.archive() && store.stepper.archive());
}

/// Lets a job store `ledger`, which is deleted before a roll, and before the job takes effect.
fn create_and_delete_around_a_job(store: &mut Store, ledger: i64) {
    create(store, ledger);
    assert!(!store.stepper.archive());
    delete(store, ledger);

    store.call(|log, done| log.create("filler", 99, 1, done)).unwrap();
    for first in (0..200).step_by(20) {
        store.call(|log, done| log.append(messages(99, first..first + 20), done)).unwrap();
    }
    assert!(store.stepper.archive());
}

#[test]
fn tombstone_stays_while_a_job_stores_the_ledger_again() {
    let mut store = Store::new(with_segments(32));
    create(&mut store, 1);
    run_job(&mut store);
    delete(&mut store, 1);
    run_job(&mut store);

    create_and_delete_around_a_job(&mut store, 1);
    assert_eq!(store.call(|log, done| log.last_confirmed(1, done)), Err(StoreError::NoSuchLedger(1)));
}

#[test]
fn group_stays_while_a_job_stores_another_count_of_its_ledgers() {
    let mut store = Store::new(with_segments(32));
    create(&mut store, 1);
    run_job(&mut store);

    create_and_delete_around_a_job(&mut store, 2);
    delete(&mut store, 1);
    assert_eq!(ask(|done| store.log.summary(done)).wait().unwrap().unwrap().groups, ["filler"]);
}

#[test]
fn roll_does_not_evict_the_ledger_whose_append_causes_it() {
    let mut store = Store::new(with_segments(32));
    (0..10).for_each(|ledger| create(&mut store, ledger));
    run_job(&mut store);

    for ledger in 0..10 {
        store.call(|log, done| log.append(messages(ledger, 0..25), done)).unwrap();
    }
    store.restart();
    (0..10).for_each(|ledger| store.assert_messages(ledger, 25));
}
