//! What a failed append does to later changes, and who reports its error.

use std::pin::pin;
use std::thread;

use folio_log::storage::StoreError;
use folio_log::storage::layer::SimDirectory;
use folio_log::{Answer, Log, LogError, LogStore, WriteBatch, wait};

use crate::hooked::Hooked;
use crate::support::{contents, is_pending, open, small};

/// Starts an append that is refused before it is queued.
fn append_too_large(log: &Log) -> Answer<u64, LogError> {
    // The allocator provides the zeros lazily, and the log does not read them.
    log.append(vec![0; 1 << 30])
}

/// Returns the error of the append that has made this one fail.
#[track_caller]
fn cause_of<T: std::fmt::Debug>(result: Result<T, LogError>) -> LogError {
    match result {
        Err(LogError::EarlierAppendFailed(cause)) => *cause,
        other => panic!("expected the failure of an earlier append, but got {other:?}"),
    }
}

#[test]
fn appends_of_every_kind_fail_until_the_caller_has_an_error() {
    let log = open(small(), &SimDirectory::new());
    let earlier = log.append("earlier");
    let refused = append_too_large(&log);

    let plain = log.append("commit");
    let unsynced = log.without_sync().append("commit");
    let conditional = log.append_at(1, ["commit"]);
    let waiting = wait(log.append_when_ready(["commit"]));
    let batch = WriteBatch::new().append_all(&log, ["commit"]).commit();

    assert!(matches!(cause_of(log.blocking_append("commit")), LogError::TooLarge { .. }));
    assert!(matches!(wait(refused), Err(LogError::TooLarge { .. })));
    for cause in [cause_of(wait(plain)), cause_of(wait(unsynced)), cause_of(wait(conditional))] {
        assert!(matches!(cause, LogError::TooLarge { .. }));
    }
    assert!(wait(waiting).is_err() && wait(batch).is_err());

    assert_eq!((wait(earlier).unwrap(), log.blocking_append("later").unwrap()), (0, 1));
    assert_eq!(contents(&log), ["earlier", "later"]);
    wait(log.store().close()).unwrap();
}

#[test]
fn full_disk_fails_only_the_later_appends_of_the_same_log() {
    let (directory, store) = Hooked::open_store(LogStore::builder());
    let [log, other] = ["log", "other"].map(|name| wait(store.log(name)).unwrap());
    log.blocking_append_all(["a", "b"]).unwrap();
    directory.tear_writes_of("refused");

    let stall = directory.stall(&store);
    let refused = log.append("refused");
    let commit = log.append("commit");
    let unaffected = [log.set_value("vote"), log.truncate_front(1), other.flush()];
    let other_append = other.append("a larger entry of another log");
    drop(stall);

    assert_eq!(wait(other_append).unwrap(), 0);
    unaffected.into_iter().try_for_each(wait).unwrap();
    assert!(matches!(wait(refused), Err(LogError::Store(StoreError::Full))));
    assert!(matches!(cause_of(wait(commit)), LogError::Store(StoreError::Full)));
    assert_eq!((contents(&log), log.value()), (vec!["b".to_owned()], "vote".into()));
}

#[test]
fn wrong_index_fails_the_appends_that_share_its_sync() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let appends = [log.append_all(["a"]), log.append_at(7, ["b"]), log.append_all(["commit"])];
    drop(stall);

    let [first, misplaced, commit] = appends.map(wait);
    assert_eq!(first.unwrap(), 0..1);
    assert!(matches!(misplaced, Err(LogError::NotNext { index: 7, next: 1 })));
    assert!(matches!(cause_of(commit), LogError::NotNext { .. }));
    assert_eq!(log.blocking_append("later").unwrap(), 1);
}

#[test]
fn failed_batch_stops_each_log_that_it_appends_to() {
    let (directory, store) = Hooked::open_store(small());
    let [first, second, voter] = ["first", "second", "voter"].map(|name| wait(store.log(name)).unwrap());

    let stall = directory.stall(&store);
    let _misplaced = first.append_at(7, ["a"]);
    let _batch = WriteBatch::new()
        .append_all(&first, ["b"])
        .append_all(&second, ["c"])
        .set_value(&voter, "vote")
        .commit();
    let appends = [second.append("commit"), voter.append("entry")];
    drop(stall);

    let [commit, entry] = appends.map(wait);
    assert!(matches!(cause_of(commit), LogError::NotNext { .. }));
    assert_eq!(entry.unwrap(), 0);

    let _invalid = WriteBatch::new().set_value(&first, vec![0; 1 << 20]).append_all(&voter, ["d"]).commit();
    assert!(matches!(cause_of(voter.blocking_append("commit")), LogError::TooLarge { .. }));
}

#[test]
fn append_that_waits_for_room_fails_with_the_one_before_it() {
    let (directory, store) = Hooked::open_store(small().max_queued_bytes(1_000));
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let misplaced = log.append_at(7, ["a"]);
    let mut waiting = pin!(log.append_when_ready([[0; 2_000]]));
    assert!(is_pending(waiting.as_mut()));
    drop(stall);

    wait(misplaced).unwrap_err();
    assert!(matches!(cause_of(wait(wait(waiting))), LogError::NotNext { .. }));
    assert_eq!(log.blocking_append("later").unwrap(), 0);
}

#[test]
fn append_when_ready_fails_with_an_earlier_one_that_fails_during_the_call() {
    let store = LogStore::builder().open_in(SimDirectory::new()).unwrap();
    let [log, other] = ["log", "other"].map(|name| wait(store.log(name)).unwrap());

    // The size of the batch varies the time that the call takes, and so the point at which the writer meets it.
    for round in 0..3_000 {
        let mut batch = WriteBatch::new();
        batch.append_all(&log, ["commit"]);
        for _ in 0..1 << (round % 12) {
            batch.append_all(&other, [""; 0]);
        }

        let misplaced = log.append_at(7, ["a"]);
        let commit = wait(batch.commit_when_ready());
        assert!(matches!(cause_of(wait(commit)), LogError::NotNext { .. }));
        wait(misplaced).unwrap_err();
    }
}

#[test]
fn flush_returns_the_error_of_dropped_futures_once() {
    let log = open(small(), &SimDirectory::new());
    drop(append_too_large(&log));
    drop(log.append("commit"));

    // Neither a flush that is dropped, nor a backup, takes the error.
    drop(log.flush());
    wait(log.store().backup_in(SimDirectory::new())).unwrap();

    assert!(matches!(wait(log.flush()), Err(LogError::TooLarge { .. })));
    wait(log.flush()).unwrap();
    assert_eq!(log.blocking_append("later").unwrap(), 0);
    wait(log.store().close()).unwrap();
}

#[test]
fn close_returns_the_error_of_a_log_whose_handles_are_dropped() {
    let changes: [fn(&Log); 2] =
        [|log| drop(log.append_at(7, ["a"])), |log| drop(log.set_value(vec![0; 1 << 20]))];
    for change in changes {
        let store = small().open_in(SimDirectory::new()).unwrap();
        change(&wait(store.log("log")).unwrap());

        let error = wait(store.close()).unwrap_err();
        assert!(matches!(error, LogError::NotNext { .. } | LogError::TooLarge { .. }), "{error}");
        assert!(!error.is_outcome_unknown());
    }
}

#[test]
fn error_that_is_never_taken_stops_only_its_own_thread_for_good() {
    let log = open(small(), &SimDirectory::new());
    let _held = append_too_large(&log);

    let append_twice = || ["first", "second"].map(|entry| log.blocking_append(entry).is_ok());
    assert_eq!(thread::scope(|scope| scope.spawn(append_twice).join().unwrap()), [false, true]);

    assert!(matches!(cause_of(log.blocking_append("commit")), LogError::TooLarge { .. }));
    assert_eq!(contents(&log), ["second"]);
}

#[test]
fn flush_of_another_thread_lets_a_caller_proceed_only_if_it_has_dropped_its_future() {
    let log = open(small(), &SimDirectory::new());
    let flush_elsewhere = || thread::scope(|scope| scope.spawn(|| wait(log.flush())).join().unwrap());

    let _held = append_too_large(&log);
    flush_elsewhere().unwrap_err();
    assert!(matches!(cause_of(log.blocking_append("commit")), LogError::TooLarge { .. }));

    drop(append_too_large(&log));
    flush_elsewhere().unwrap_err();
    assert_eq!(log.blocking_append("later").unwrap(), 0);
}

#[test]
fn error_of_an_earlier_failure_does_not_stand_for_a_later_one() {
    let log = open(small(), &SimDirectory::new());
    let [first, second] = [append_too_large(&log), log.append("a")];
    wait(first).unwrap_err();

    let _third = append_too_large(&log);
    wait(second).unwrap_err();
    assert!(matches!(cause_of(log.blocking_append("commit")), LogError::TooLarge { .. }));
}

#[test]
fn failed_sync_says_that_the_outcome_is_unknown() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    log.blocking_append("a").unwrap();

    directory.fail_sync(0);
    let error = log.blocking_append("b").unwrap_err();
    assert!(error.is_outcome_unknown() && error.to_string().contains("may or may not"), "{error}");
}
