//! Appends that commit on the caller's thread.

use folio_log::storage::StoreError;
use folio_log::storage::layer::SimDirectory;
use folio_log::{LogError, wait};
use folio_test_support::wait_until;

use crate::hooked::Hooked;
use crate::support::{contents, is_pending, open, small};

#[test]
fn change_that_arrives_during_a_callers_commit_is_not_forgotten() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    let other = wait(store.log("other")).unwrap();

    // Until its first tick, the store's thread would wake by itself, and hide a lost wake-up.
    std::thread::sleep(std::time::Duration::from_millis(1_200));

    let writer = other.clone();
    let appended = directory.append_here(&log, move || drop(writer.append("meanwhile")));
    assert_eq!(appended.unwrap() + 1, log.indexes().end);
    wait_until("the other append is stored", || other.indexes() == (0..1));

    // A change that comes afterwards must wake the store's thread again.
    directory.append_here(&log, || {}).unwrap();
    let mut later = std::pin::pin!(other.append("later"));
    wait_until("the later append is stored", || !is_pending(later.as_mut()));
    assert_eq!(contents(&other), ["meanwhile", "later"]);
}

#[test]
fn panic_in_a_callers_commit_closes_the_store_and_loses_nothing() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    log.blocking_append("first").unwrap();

    let panicked = directory.append_here(&log, || std::panic::resume_unwind(Box::new("injected panic")));
    assert!(matches!(panicked, Err(LogError::Store(StoreError::Dropped))), "{panicked:?}");
    let refused = log.blocking_append("refused");
    assert!(matches!(refused, Err(LogError::Store(StoreError::Shut))), "{refused:?}");

    let stored = contents(&log);
    drop((log, store));
    assert!(contents(&open(small(), &directory.inner)).starts_with(&stored));
}

#[test]
fn blocking_appends_keep_their_order_and_limits() {
    let log = open(small(), &SimDirectory::new());
    drop(log.append("unfinished"));
    assert_eq!(log.blocking_append_all(["a", "b"]).unwrap(), 1..3);
    assert_eq!(log.blocking_append_all([""; 0]).unwrap(), 3..3);

    let refused = log.blocking_append(vec![0; 520 << 10]);
    assert!(matches!(refused, Err(LogError::TooLarge { what: "entry", .. })), "{refused:?}");
    assert_eq!(contents(&log), ["unfinished", "a", "b"]);
}
