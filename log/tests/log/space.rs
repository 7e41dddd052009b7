//! Disk space: stores that grow and shrink, and full disks.

use folio_log::storage::layer::SimDirectory;
use folio_log::storage::{Seed, StoreError};
use folio_log::{Log, LogError, LogStore, WriteBatch, wait};
use folio_test_support::{quick_or_long, wait_until};

use crate::support::{contents, fill, open, payload, payloads, small};

#[test]
fn ten_entries_take_292_kibibytes() {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(directory.path()).unwrap();
    fill(&log, 1, 0..10);

    // On Windows, the directory entry of an open file can have an outdated size.
    let paths = std::fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
    let paths = paths.filter(|path| !path.ends_with("LOCK"));
    assert_eq!(paths.map(|path| path.metadata().unwrap().len()).sum::<u64>(), 292 << 10);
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
    assert!((400_000..450_000).contains(&written_by(10, 40_000)));
    assert!((260_000..270_000).contains(&written_by(1, 1_000)));
    assert!((100_000..220_000).contains(&written_by(100, 1_000)));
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
fn thousands_of_logs_outgrow_the_segments() {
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
}

fn disk_of(bytes: u64) -> SimDirectory {
    let directory = SimDirectory::new();
    directory.set_room(Some(bytes));
    directory
}

#[test]
fn bursts_and_large_entries_fit_on_small_disks() {
    for (disk_bytes, count, entry_bytes) in
        [(30 << 20, 400, 20_000), (60 << 20, 1, 5 << 20), (6 << 20, 1, 5 << 20)]
    {
        let log = open(LogStore::builder(), &disk_of(disk_bytes));
        let appends: Vec<_> = (0..count).map(|_| log.append(vec![1; entry_bytes])).collect();
        assert!(appends.into_iter().map(|append| wait(append).unwrap()).eq(0..count));
    }
}

#[test]
fn files_shrink_after_a_burst() {
    for is_reopened in [true, false] {
        let directory = disk_of(100 << 20);
        let mut log = open(LogStore::builder(), &directory);
        log.blocking_append_all(["a".repeat(8_000_000), "last".into()]).unwrap();
        wait(log.truncate_front(1)).unwrap();

        if is_reopened {
            drop(log);
            assert!(directory.used() < 400_000, "{}", directory.used());
            log = open(LogStore::builder(), &directory);
        }
        wait_until("the store is small", || directory.used() < 400_000);
        assert_eq!(contents(&log), ["last"]);
    }
}

#[test]
fn slow_log_does_not_retain_the_space_of_a_busy_one() {
    let directory = SimDirectory::new();
    let store = small().cache_bytes(0).open_in(directory.clone()).unwrap();
    let [slow, busy] = ["slow", "busy"].map(|name| wait(store.log(name)).unwrap());

    let count = quick_or_long(600, 20_000);
    for index in 0..count {
        let mut batch = WriteBatch::new();
        batch.append_all(&slow, [payload(1, index)]).append_all(&busy, [[0; 15_000]]);
        batch.truncate_front(&busy, index).blocking_commit().unwrap();
    }

    wait_until("the space returns", || directory.used() < 700_000 + 300 * count);
    assert!(directory.bytes_written() < 2 * 15_000 * count, "{}", directory.bytes_written());
    drop((slow, busy, store));
    assert_eq!(
        contents(&wait(small().open_in(directory).unwrap().log("slow")).unwrap()),
        payloads(1, 0..count)
    );
}

/// Appends to the logs in turn until the disk has no space for one more entry.
fn fill_disk(logs: &[Log]) {
    for count in [10, 1] {
        for log in logs.iter().cycle() {
            let end = log.indexes().end;
            match log.blocking_append_all(payloads(1, end..end + count)) {
                Ok(_) => {}
                Err(LogError::Store(StoreError::Full)) => break,
                Err(error) => panic!("{error}"),
            }
        }
    }
}

#[test]
fn full_disk_takes_any_number_of_votes_and_a_truncation_frees_it() {
    for room in [200 << 10, 2 << 20] {
        let directory = disk_of(room);
        let mut log = open(small(), &directory);
        for round in 0..3 {
            fill_disk(std::slice::from_ref(&log));
            let indexes = log.indexes();
            assert!(
                (indexes.end - indexes.start) * 135 > (room - 100_000) / 4 * 3,
                "{indexes:?} in {room} bytes"
            );

            if round == 1 {
                drop(log);
                log = open(small(), &directory);
            }
            for term in 0..500 {
                wait(log.set_value(payload(term, 0))).unwrap();
            }

            wait(log.truncate_front(indexes.end - 5)).unwrap();
            fill(&log, 1, indexes.end..indexes.end + 100);
            assert_eq!(contents(&log), payloads(1, indexes.end - 5..indexes.end + 100));
        }
    }
}

#[test]
fn deleting_one_of_five_interleaved_logs_frees_a_full_disk() {
    let store = small().open_in(disk_of(2 << 20)).unwrap();
    let logs = ["a", "b", "c", "d", "e"].map(|name| wait(store.log(name)).unwrap());
    fill_disk(&logs);
    let count = logs[0].indexes().end;

    let message = wait(logs[0].append([0; 16_000])).unwrap_err().to_string();
    assert_eq!(message, "the store is out of space; add disk space or quota, or truncate a log");

    wait(logs[0].delete()).unwrap();
    fill_disk(&logs[..1]);
    assert!(logs[0].indexes().end > count / 2, "{:?} after {count}", logs[0]);
    for log in &logs {
        assert_eq!(contents(log), payloads(1, log.indexes()));
    }
}

/// Appends an entry of `entry_bytes` to each log in turn until the disk is full. Returns the payload bytes of all logs.
fn fill_in_turn(logs: &[Log], entry_bytes: usize) -> u64 {
    loop {
        let mut batch = WriteBatch::new();
        for log in logs {
            batch.append_all(log, [vec![1; entry_bytes]]);
        }
        match batch.blocking_commit() {
            Ok(()) => {}
            Err(LogError::Store(StoreError::Full)) => break,
            Err(error) => panic!("{error}"),
        }
    }
    logs.iter().map(|log| (log.indexes().end - log.indexes().start) * entry_bytes as u64).sum()
}

#[test]
fn full_disk_can_be_filled_again_after_every_second_log_is_emptied() {
    let disk_bytes = quick_or_long(6, 20) << 20;
    for (count, entry_bytes, restarts) in [(10, 1_000, true), (100, 100, false), (100, 100, true)] {
        let directory = disk_of(disk_bytes);
        let open_logs = || {
            let store = LogStore::builder().open_in(directory.clone()).unwrap();
            (0..count).map(|n| wait(store.log(&n.to_string())).unwrap()).collect::<Vec<_>>()
        };

        let mut logs = open_logs();
        let first = fill_in_turn(&logs, entry_bytes);
        assert!(first > disk_bytes * 6 / 10, "{first} bytes of {count} logs");
        for round in 0..4 {
            for log in logs.iter().skip(round % 2).step_by(2) {
                wait(log.truncate_front(log.indexes().end)).unwrap();
            }
            if restarts {
                drop(logs);
                logs = open_logs();
            }

            let stored = fill_in_turn(&logs, entry_bytes);
            assert!(
                stored > first * 9 / 10,
                "{stored} bytes of {count} logs in round {round}, after {first}"
            );
        }
    }
}

#[test]
fn merge_that_frees_little_leaves_the_reserve_for_the_next() {
    for disk_kibibytes in (900..1_100).step_by(quick_or_long(40, 4)) {
        let store = small().open_in(disk_of(disk_kibibytes << 10)).unwrap();
        let logs: Vec<_> = (0..8).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();

        // These make the files for snapshots larger than what the merge of a small segment frees.
        for log in &logs {
            wait(log.set_value([0; 1_500])).unwrap();
        }
        let first = fill_in_turn(&logs, 1_000);

        for log in &logs[3..] {
            wait(log.truncate_front(log.indexes().end)).unwrap();
        }
        let second = fill_in_turn(&logs[..1], 1_000) + fill_in_turn(&logs[1..], 1_000);
        assert!(second > first * 8 / 10, "{second} bytes after {first}, in {disk_kibibytes} KiB");
    }
}

#[test]
fn large_first_write_of_a_segment_leaves_space_for_its_reserve() {
    for disk_kibibytes in (150..220).step_by(4) {
        let directory = disk_of(disk_kibibytes << 10);
        let log = open(small(), &directory);
        fill_disk(std::slice::from_ref(&log));
        wait(log.truncate_front(log.indexes().end)).unwrap();

        // The close gives back the space of all entries, and of their reserve.
        wait(log.store().close()).unwrap();
        let log = open(small(), &directory);
        log.blocking_append_all(vec![[0; 15_000]; 2]).unwrap();
        assert!(log.blocking_append([0; 1_000]).is_ok(), "{disk_kibibytes} KiB");
    }
}

/// Replaces the value of `log` until the store has started several segments.
fn vote_many_times(log: &Log) {
    for _ in 0..100 {
        wait(log.set_value(log.value())).unwrap();
    }
}

#[test]
fn reserves_survive_on_a_disk_that_gives_back_no_removed_file() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let [log, other] = ["log", "other"].map(|name| wait(store.log(name)).unwrap());
    wait(log.set_value([0; 2_000])).unwrap();
    wait(other.set_value([0; 8_000])).unwrap();

    // The reserves are now too large, and the close shrinks them.
    directory.set_room(Some(0));
    wait(other.delete()).unwrap();
    drop((log, other, store));
    vote_many_times(&open(small(), &directory));
}

#[test]
fn reserves_allow_for_the_first_entries_of_many_logs() {
    let directory = SimDirectory::new();
    let open_logs = || {
        let store = LogStore::builder().open_in(directory.clone()).unwrap();
        (0..5_000).map(|n| wait(store.log(&n.to_string())).unwrap()).collect::<Vec<_>>()
    };
    let commit = |logs: &[Log], add: &dyn Fn(&mut WriteBatch, &Log)| {
        let mut batch = WriteBatch::new();
        for log in logs {
            add(&mut batch, log);
        }
        batch.blocking_commit()
    };
    commit(&open_logs(), &|batch, log| _ = batch.truncate_front(log, 1)).unwrap();

    let logs = open_logs();
    wait(logs[0].set_value(vec![0; 25_000])).unwrap();
    for room in (directory.used()..).step_by(64 << 10) {
        directory.set_room(Some(room));
        if commit(&logs, &|batch, log| _ = batch.append_all(log, ["e"])).is_ok() {
            break;
        }
    }

    directory.set_room(Some(0));
    vote_many_times(&logs[0]);
}

#[test]
fn values_of_the_same_size_can_always_be_replaced_on_a_full_disk() {
    for number in 0..quick_or_long(10, 300) {
        let seed = &mut Seed::new(number);
        let store = LogStore::builder().open_in(disk_of((400 + seed.below(1_000)) << 10)).unwrap();
        let logs = ["a", "b", "c"].map(|name| wait(store.log(name)).unwrap());
        for log in &logs {
            wait(log.set_value("")).unwrap();
        }

        for log in logs.iter().cycle().take(200) {
            let bytes = vec![0; usize::try_from(seed.below(40_000)).unwrap()];
            let grown = match seed.below(10) {
                0..6 => log.blocking_append(bytes).map(drop),
                6..9 => wait(log.set_value(bytes)),
                _ => wait(log.truncate_front(log.indexes().start + seed.below(20))),
            };
            assert!(matches!(grown, Ok(()) | Err(LogError::Store(StoreError::Full))), "{grown:?}");
            assert!(wait(log.set_value(log.value())).is_ok(), "seed {number}");
        }
    }
}

#[test]
// Only Unix reports the blocks of a file.
#[cfg(unix)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: fills holes with fallocate")]
fn sparse_copy_of_a_store_gets_its_space_back() {
    use std::os::unix::fs::MetadataExt;

    let directory = tempfile::tempdir().unwrap();
    fill(&Log::open(&directory).unwrap(), 1, 0..3);

    let mut files = Vec::new();
    for entry in std::fs::read_dir(&directory).unwrap() {
        let file = std::fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
        let before = file.metadata().unwrap();
        file.set_len(before.len().min(8_192)).and_then(|()| file.set_len(before.len())).unwrap();
        files.push((file, before.blocks().min(before.len() / 512)));
    }

    assert_eq!(contents(&Log::open(&directory).unwrap()), payloads(1, 0..3));
    assert!(files.iter().all(|(file, blocks)| file.metadata().unwrap().blocks() >= *blocks));
}

#[test]
fn open_files_are_bounded_and_yield_to_the_limit_of_the_process() {
    let directory = SimDirectory::new();
    let log = open(small().segment_bytes(32 << 10).cache_bytes(0), &directory);
    let entry = "e".repeat(4_000);
    for _ in 0..1_200 {
        log.blocking_append(&entry).unwrap();
    }
    assert!((100..135).contains(&directory.most_open_files()));

    directory.set_open_files(Some(5));
    assert!(contents(&log) == vec![entry; 1_200]);
}
