//! Disk space: small stores, growing stores and full disks.

use folio_log::storage::StoreError;
use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::{Log, LogError, LogStore, wait};
use folio_test_support::{quick_or_long, wait_until};

use crate::support::{contents, fill, open, payload, payloads, small};

#[test]
fn ten_entries_take_a_quarter_of_a_megabyte() {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(directory.path()).unwrap();
    fill(&log, 1, 0..10);

    let files = std::fs::read_dir(directory.path()).unwrap();
    assert_eq!(files.map(|file| file.unwrap().metadata().unwrap().len()).sum::<u64>(), 256 << 10);
}

#[test]
fn short_log_stays_under_two_megabytes_through_long_use() {
    let directory = SimDirectory::new();
    let mut next = 0;
    for _restart in 0..quick_or_long(3, 100) {
        let log = open(LogStore::builder(), &directory);
        for _ in 0..100 {
            next = wait(log.append_all(payloads(1, next..next + 100))).unwrap().end;
            wait(log.set_value(payload(1, next))).unwrap();
            wait(log.truncate_front(next - 50)).unwrap();
        }

        assert_eq!(contents(&log), payloads(1, next - 50..next));
        wait_until("the store is small", || directory.used() < 2_000_000);
    }
}

#[test]
fn zeros_are_written_once_ahead_of_small_commits_and_not_of_large_ones() {
    let directory = SimDirectory::new();
    let log = open(LogStore::builder(), &directory);
    let written_by = |appends: usize, entry_bytes: usize| {
        let before = directory.bytes_written();
        for _ in 0..appends {
            log.blocking_append(vec![1; entry_bytes]).unwrap();
        }
        directory.bytes_written() - before
    };

    // The first entry makes the segments large enough for all that follow.
    written_by(1, 512 << 10);
    assert!((400_000..410_000).contains(&written_by(10, 40_000)));
    assert!((260_000..270_000).contains(&written_by(1, 1_000)));
    assert!((100_000..110_000).contains(&written_by(100, 1_000)));
}

#[test]
fn large_entry_fits_into_a_new_store() {
    let directory = SimDirectory::new();
    let options = LogStore::builder().segment_bytes(4 << 20);
    let entry = "e".repeat(512 << 10);
    wait(open(options.clone(), &directory).append(&entry)).unwrap();
    assert_eq!(contents(&open(options, &directory)), [entry]);
}

#[test]
fn thousands_of_logs_outgrow_the_segments_and_reach_the_archive() {
    let directory = SimDirectory::new();
    let count = quick_or_long(1_000, 20_000);
    for round in 0..2 {
        let store = small().open_in(directory.clone()).unwrap();
        let logs: Vec<_> = (0..count).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();
        let appends: Vec<_> = (0..).zip(&logs).map(|(n, log)| log.append(payload(n, round))).collect();
        assert!(appends.into_iter().all(|append| wait(append).unwrap() == round));

        for (n, log) in (0..).zip(&logs).step_by(37) {
            assert_eq!(contents(log), payloads(n, 0..round + 1));
        }
        assert_eq!(wait(store.names()).unwrap().len(), count);
    }
    assert!(directory.list().unwrap().iter().any(|file| file.starts_with("manifest-")));
}

#[test]
fn archived_entries_are_truncated_at_both_ends_and_their_space_returns() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let logs: Vec<_> = (0..8).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();

    // Interleaved logs make the store sort its segments into the archive.
    let mut end = 0;
    wait_until("entries are archived", || {
        for _ in 0..20 {
            let appends: Vec<_> = logs.iter().map(|log| log.append_all(payloads(1, end..end + 3))).collect();
            end = appends.into_iter().map(|append| wait(append).unwrap().end).max().unwrap();
        }
        end > 1_500 && directory.list().unwrap().iter().any(|file| file.starts_with("manifest-"))
    });

    let used = directory.used();
    for log in &logs {
        wait(log.truncate_back(40)).unwrap();
        fill(log, 2, 40..42);
        wait(log.truncate_front(30)).unwrap();
    }
    drop((logs, store));

    let store = small().open_in(directory.clone()).unwrap();
    assert_eq!(contents(&wait(store.log("5")).unwrap()), [payloads(1, 30..40), payloads(2, 40..42)].concat());
    wait_until("the space returns", || directory.used() < used / 2);
}

#[test]
fn truncation_frees_a_full_disk() {
    // The first disk fills while the segments still grow.
    for room in [200 << 10, 2 << 20] {
        let directory = SimDirectory::new();
        directory.set_room(Some(room));
        let store = small().open_in(directory.clone()).unwrap();
        let log = wait(store.log("log")).unwrap();

        let mut end = 0;
        for batch in [10, 1] {
            loop {
                match wait(log.append_at(end, payloads(1, end..end + batch))) {
                    Ok(indexes) => end = indexes.end,
                    Err(LogError::Store(StoreError::Full)) => break,
                    Err(error) => panic!("{error}"),
                }
            }
        }

        // Retries of a change that needs a new ledger must not use up the reserve.
        let other = wait(store.log("other")).unwrap();
        let syncs = directory.count(Op::Sync);
        for _ in 0..100 {
            assert!(matches!(wait(other.append([0; 500])), Err(LogError::Store(StoreError::Full))));
        }
        assert!(directory.count(Op::Sync) - syncs < 50);
        assert_eq!(contents(&log), payloads(1, 0..end));

        wait_until("the truncation succeeds", || wait(log.truncate_front(end - 5)).is_ok());
        wait_until("an append succeeds", || wait(log.append_at(end, [payload(2, end)])).is_ok());
        let expected = [payloads(1, end - 5..end), payloads(2, end..end + 1)].concat();
        assert_eq!(contents(&log), expected);

        drop((log, other, store));
        assert_eq!(contents(&open(small(), &directory)), expected);
    }
}
