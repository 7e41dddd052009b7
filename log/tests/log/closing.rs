//! Closing a store that still has handles, or that has failed.

use folio_log::storage::callback::detach;
use folio_log::storage::layer::SimDirectory;
use folio_log::storage::{Seed, StoreError};
use folio_log::{Log, LogError, wait};
use folio_sync::{Arc, Mutex};
use folio_test_support::wait_until;

use crate::hooked::Hooked;
use crate::support::{contents, open, small};

/// Starts a task that waits at the end of `log`, and returns a function that waits for the task's error.
fn follow_until_error(log: &Log) -> impl FnOnce() -> LogError + use<> {
    let mut follower = log.follow(log.indexes().end);
    let error = Arc::new(Mutex::new(None));
    let own_error = Arc::clone(&error);
    detach(async move {
        let result = follower.next_entries(1).await;
        *own_error.lock() = result.err();
    });

    move || {
        wait_until("the follower fails", || error.lock().is_some());
        error.lock().take().unwrap()
    }
}

#[test]
fn failed_sync_reaches_the_followers_of_all_logs_and_close_releases_the_store() {
    let (directory, store) = Hooked::open_store(small());
    let [log, other] = ["log", "other"].map(|name| wait(store.log(name)).unwrap());
    log.blocking_append("a").unwrap();
    let errors = [&log, &other].map(follow_until_error);

    directory.fail_sync(0);
    log.blocking_append("b").unwrap_err();
    for error in errors {
        assert!(matches!(error(), LogError::Store(StoreError::Failed(_))));
    }
    assert_eq!(wait(log.follow(0).next_entries(9)).unwrap().len(), 1);

    assert!(matches!(wait(store.close()), Err(LogError::Store(StoreError::Failed(_)))));
    assert_eq!(contents(&open(small(), &directory.inner)), ["a", "b"]);

    // The failed sync has left that entry only in the page cache, so the open had to write it again.
    directory.inner.crash(&mut Seed::new(0));
    assert_eq!(contents(&open(small(), &directory.inner)), ["a", "b"]);
}

#[test]
fn close_finishes_earlier_changes_and_refuses_later_calls() {
    let (directory, store) = Hooked::open_store(small());
    let [log, other] = ["log", "other"].map(|name| wait(store.log(name)).unwrap());
    let follower_error = follow_until_error(&other);

    let stall = directory.stall(&store);
    let earlier = log.append("a");
    let closed = log.store().close();
    let later = log.append("b");
    drop(stall);
    wait(closed).unwrap();

    assert_eq!(wait(earlier).unwrap(), 0);
    assert_eq!(contents(&open(small(), &directory.inner)), ["a"]);
    for error in [
        wait(later).unwrap_err(),
        follower_error(),
        log.blocking_append("c").unwrap_err(),
        wait(wait(log.append_when_ready(["d"]))).unwrap_err(),
        wait(log.read(..)).unwrap_err(),
        wait(store.log("new")).unwrap_err(),
        wait(store.salvage()).unwrap_err(),
    ] {
        assert!(matches!(error, LogError::Store(StoreError::Shut)), "{error}");
    }
    wait(store.close()).unwrap();
}

#[test]
fn dropping_the_last_handle_finishes_its_changes() {
    let directory = SimDirectory::new();
    drop(open(small(), &directory).append("a"));
    assert_eq!(contents(&open(small(), &directory)), ["a"]);
}

#[test]
fn completion_may_drop_the_last_handle() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    detach(async move { log.append("a").await.map(drop).unwrap() });
    drop((store, stall));

    wait_until("the store is closed", || small().open_in(directory.inner.clone()).is_ok());
    assert_eq!(contents(&open(small(), &directory.inner)), ["a"]);
}
