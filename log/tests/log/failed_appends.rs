//! What a failed append does to later changes, and who reports its error.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use folio_log::storage::StoreError;
use folio_log::storage::layer::SimDirectory;
use folio_log::{Answer, Log, LogError, LogStore, WriteBatch, wait};
use folio_test_support::wait_until;

use crate::hooked::Hooked;
use crate::support::{contents, is_pending, open, payload, payloads, small};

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
fn appends_of_every_kind_fail_until_each_error_is_returned() {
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
fn append_that_waits_for_room_does_not_fail_with_a_later_one() {
    let (directory, store) = Hooked::open_store(small().max_queued_bytes(1_000));
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let first = log.append("first");
    let mut row = pin!(log.append_when_ready([[0; 2_000]]));
    let mut commit = pin!(log.append_when_ready(["commit"]));
    assert!(is_pending(row.as_mut()) && is_pending(commit.as_mut()));
    let later = log.append("later");
    drop(stall);

    wait(first).unwrap();
    assert_eq!(wait(wait(row)).unwrap(), 1..2);
    assert!(matches!(wait(later), Err(LogError::Busy)));
    assert_eq!(wait(wait(commit)).unwrap(), 2..3);
}

#[test]
fn append_that_waits_for_room_fails_with_a_waiter_before_it() {
    let (directory, store) = Hooked::open_store(small().max_queued_bytes(1_000));
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let misplaced = log.append_at(7, ["a"]);
    let mut row = Box::pin(log.append_when_ready([[0; 2_000]]));
    assert!(is_pending(row.as_mut()));
    drop(stall);
    wait(misplaced).unwrap_err();

    // No failure is outstanding when this call begins, but the row is certain to fail.
    let mut commit = pin!(log.append_when_ready(["commit"]));
    assert!(is_pending(commit.as_mut()));
    assert!(matches!(cause_of(wait(wait(row))), LogError::NotNext { .. }));
    assert!(matches!(cause_of(wait(wait(commit))), LogError::NotNext { .. }));
    assert_eq!(log.blocking_append("later").unwrap(), 0);
}

#[test]
fn deletion_clears_the_failures_of_dropped_futures() {
    let log = open(small(), &SimDirectory::new());
    drop(log.append_at(7, ["misplaced"]));
    wait(log.delete()).unwrap();

    assert_eq!(log.blocking_append("first").unwrap(), 0);
    wait(log.store().close()).unwrap();
}

#[test]
fn close_does_not_answer_for_an_invalid_append_that_starts_after_it() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let closed = store.close();
    let late = append_too_large(&log);
    drop(stall);

    wait(closed).unwrap();
    assert!(matches!(wait(late), Err(LogError::TooLarge { .. })));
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
fn error_of_a_dropped_future_stays_until_appends_are_resumed() {
    let log = open(small(), &SimDirectory::new());
    drop(append_too_large(&log));
    drop(log.append("commit"));

    wait(log.store().backup_in(SimDirectory::new())).unwrap();

    for _ in 0..2 {
        assert!(matches!(wait(log.flush()), Err(LogError::TooLarge { .. })));
        assert!(matches!(cause_of(log.blocking_append("commit")), LogError::TooLarge { .. }));
    }
    [log.set_value("vote"), log.truncate_back(0), log.delete()].into_iter().try_for_each(wait).unwrap();

    wait(log.resume_appends()).unwrap();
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
fn dropped_failure_of_a_value_fails_flushes_but_no_append() {
    let log = open(small(), &SimDirectory::new());
    drop(log.set_value(vec![0; 1 << 20]));

    assert_eq!(log.blocking_append("entry").unwrap(), 0);
    assert!(matches!(wait(log.flush()), Err(LogError::TooLarge { .. })));
    wait(log.resume_appends()).unwrap();
    wait(log.flush()).unwrap();
}

#[test]
fn only_its_own_future_lifts_a_failure_that_is_held() {
    let log = open(small(), &SimDirectory::new());
    let held = append_too_large(&log);

    let try_everything = || {
        log.blocking_append("other").unwrap_err();
        wait(log.flush()).unwrap_err();
        wait(log.resume_appends()).unwrap();
        assert!(matches!(cause_of(log.blocking_append("other")), LogError::TooLarge { .. }));
    };
    thread::scope(|scope| scope.spawn(try_everything).join().unwrap());
    try_everything();

    // The earlier resumes do not cover a future that is dropped after them.
    drop(held);
    log.blocking_append("commit").unwrap_err();
    wait(log.resume_appends()).unwrap();
    assert_eq!(log.blocking_append("later").unwrap(), 0);
}

#[test]
fn flush_reports_no_append_that_starts_after_it() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();

    let stall = directory.stall(&store);
    let before = log.flush();
    drop(log.append_at(7, ["misplaced"]));
    drop(append_too_large(&log));
    let after = log.flush();
    drop(stall);

    wait(before).unwrap();
    wait(after).unwrap_err();
}

#[test]
fn sliding_window_recovers_from_a_full_disk() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    let mut window = VecDeque::new();
    let mut next = 0;
    let mut failures = 0;

    while next < 100 || !window.is_empty() {
        if next == 40 && failures == 0 {
            directory.refuse_writes_above(0);
        }
        if next < 100 && window.len() < 8 {
            window.push_back((next, log.append(payload(1, next))));
            next += 1;
        } else if let Some((index, append)) = window.pop_front()
            && wait(append).is_err()
        {
            assert!(window.drain(..).all(|(_, later)| wait(later).is_err()));
            directory.refuse_writes_above(usize::MAX);
            next = index;
            failures += 1;
        }
    }
    assert_eq!((failures, contents(&log)), (1, payloads(1, 0..100)));
}

#[test]
fn caller_whose_append_has_timed_out_recovers_from_a_full_disk() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    directory.tear_writes_of("refused");

    let stall = directory.stall(&store);
    assert!(is_pending(pin!(log.append("refused"))));
    let flushed = log.flush();
    let resumed = log.resume_appends();
    drop(stall);

    wait(resumed).unwrap();
    assert!(matches!(wait(flushed), Err(LogError::Store(StoreError::Full))));
    assert_eq!(log.blocking_append("retry").unwrap(), 0);
    wait(store.close()).unwrap();
}

#[test]
fn threads_that_retry_without_a_pause_all_recover_from_a_full_disk() {
    const THREADS: u64 = 64;
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    directory.refuse_writes_above(0);

    let failed_threads = AtomicU64::new(0);
    let deadline = Instant::now() + Duration::from_secs(60);
    let append_until_stored = || {
        wait(log.append("entry")).unwrap_err();
        if failed_threads.fetch_add(1, Ordering::Relaxed) + 1 == THREADS {
            directory.refuse_writes_above(usize::MAX);
        }
        while wait(log.append("entry")).is_err() {
            assert!(Instant::now() < deadline, "the threads keep refusing each other");
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(append_until_stored))));
    assert_eq!(log.indexes(), 0..THREADS);
}

#[test]
fn tasks_that_yield_before_a_retry_all_recover_from_a_full_disk() {
    let (directory, store) = Hooked::open_store(small());
    let log = wait(store.log("log")).unwrap();
    directory.refuse_writes_above(0);

    let append_until_stored = async || {
        while log.append("entry").await.is_err() {
            let mut polls = [Poll::Pending, Poll::Ready(())].into_iter();
            poll_fn(|_| polls.next().unwrap()).await;
        }
    };
    let mut tasks: Vec<_> = (0..100).map(|_| Box::pin(append_until_stored())).collect();
    let mut run_tasks = || {
        tasks.retain_mut(|task| is_pending(task.as_mut()));
        tasks.is_empty()
    };

    wait_until("an append fails", || !run_tasks() && wait(log.flush()).is_err());
    directory.refuse_writes_above(usize::MAX);
    wait_until("all tasks have stored their entries", run_tasks);
    assert_eq!(log.indexes(), 0..100);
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

#[test]
fn flush_fails_for_the_caller_that_lost_an_entry_although_another_has_flushed() {
    let log = open(small(), &SimDirectory::new());
    drop(append_too_large(&log));

    thread::scope(|scope| scope.spawn(|| wait(log.flush())).join().unwrap()).unwrap_err();
    assert!(matches!(wait(log.flush()), Err(LogError::TooLarge { .. })));
}

#[test]
fn commit_record_is_not_stored_without_its_row_although_another_task_has_an_error() {
    let log = open(small(), &SimDirectory::new());
    let other = append_too_large(&log);
    let row = log.append("row");

    // Another task runs on this thread between the two appends.
    wait(other).unwrap_err();
    wait(log.flush()).unwrap_err();

    assert!(matches!(cause_of(wait(log.append("commit"))), LogError::TooLarge { .. }));
    wait(row).unwrap_err();
    assert_eq!(log.blocking_append("later").unwrap(), 0);
}
