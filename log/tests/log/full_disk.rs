//! What still works on a full disk: calls that free space, small changes of values, and backups.

use std::io::ErrorKind;

use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{Answer, Log, LogError, LogStore, WriteBatch, wait};
use folio_test_support::{count, env_number};

use crate::hooked::{Hooked, Stall};
use crate::support::{contents, copy_of, fill, is_pending, open, payload, payloads, small};

fn disk_of(bytes: u64) -> SimDirectory {
    let directory = SimDirectory::new();
    directory.set_room(Some(bytes));
    directory
}

/// Lets another program take all the free space.
fn exhaust(directory: &SimDirectory) {
    directory.set_room(Some(directory.used()));
}

/// Removes the files that were never written, which the backups of version 0.1.2 lack.
fn remove_reserves(directory: &SimDirectory) {
    for file in directory.list().unwrap() {
        if file.starts_with("wal-") && directory.bytes(&file).iter().all(|&byte| byte == 0) {
            directory.remove(&file).unwrap();
        }
    }
}

fn open_logs(directory: &SimDirectory, count: u64) -> Vec<Log> {
    let store = small().open_in(directory.clone()).unwrap();
    (0..count).map(|n| wait(store.log(&n.to_string())).unwrap()).collect()
}

/// Ends the store's threads without letting them write.
fn kill(store: &LogStore, directory: &SimDirectory) {
    directory.power_off_after(0);
    let _closed = wait(store.close());
    directory.kill();
}

/// Returns `false` if the disk is full.
#[track_caller]
fn is_stored<T>(result: Result<T, LogError>) -> bool {
    match result {
        Ok(_) => true,
        Err(LogError::Store(StoreError::Full)) => false,
        Err(error) => panic!("{error}"),
    }
}

/// Appends to the logs in turn, at most `max_count` times. Returns how many appends have found space.
fn append_in_turn(logs: &[Log], max_count: usize) -> usize {
    let append = |log: &&Log| is_stored(log.without_sync().blocking_append([1; 1_000]));
    logs.iter().cycle().take(max_count).take_while(append).count()
}

fn back_up(store: &LogStore) -> SimDirectory {
    let destination = SimDirectory::new();
    wait(store.backup_in(destination.clone())).unwrap();
    destination
}

struct RunningBackup {
    stall: Stall,
    answer: Answer<(), LogError>,
    destination: SimDirectory,
}

impl RunningBackup {
    fn finish(self) -> SimDirectory {
        drop(self.stall);
        wait(self.answer).unwrap();
        self.destination
    }
}

/// Starts a backup, and holds it up before it has copied its first file.
fn start_backup(store: &LogStore) -> RunningBackup {
    let destination = Hooked::new(SimDirectory::new());
    let mut backup = None;
    let stall = destination.stall_write_of(|| backup = Some(store.backup_in(destination.clone())));
    RunningBackup { stall, answer: backup.unwrap(), destination: destination.inner }
}

/// Replaces the value of `log` until the store has started several segments.
fn vote_many_times(log: &Log) {
    for _ in 0..150 {
        wait(log.set_value(log.value())).unwrap();
    }
}

fn check_emptied_logs_make_room(logs: &[Log]) {
    append_in_turn(logs, usize::MAX);
    for log in logs.iter().step_by(2) {
        wait(log.truncate_front(log.indexes().end)).unwrap();
    }
    let count = append_in_turn(logs, usize::MAX);
    assert!(count > 400, "{count} appends");
}

#[test]
fn backup_has_the_reserves_for_a_disk_that_is_full_before_its_first_open() {
    let logs = open_logs(&SimDirectory::new(), 10);
    append_in_turn(&logs, 1_000);

    let restored = back_up(&logs[0].store());
    exhaust(&restored);
    check_emptied_logs_make_room(&open_logs(&restored, 10));
}

#[test]
fn open_allocates_the_reserves_that_a_copy_lacks() {
    let logs = open_logs(&SimDirectory::new(), 10);
    append_in_turn(&logs, 1_000);

    let restored = back_up(&logs[0].store());
    remove_reserves(&restored);
    let logs = open_logs(&restored, 10);
    exhaust(&restored);
    check_emptied_logs_make_room(&logs);
}

#[test]
fn backup_needs_no_space_in_a_killed_store_without_reserves() {
    let original = SimDirectory::new();
    let log = open(small(), &original);
    log.without_sync().blocking_append_all(payloads(1, 0..10)).unwrap();

    let killed = copy_of(&original);
    remove_reserves(&killed);
    exhaust(&killed);

    let backup = back_up(&small().open_in(killed).unwrap());
    assert_eq!(contents(&open(small(), &backup)), payloads(1, 0..10));
}

#[test]
fn backup_after_a_refused_write_of_compaction_is_whole() {
    let original = disk_of(400 << 10);
    let logs = open_logs(&original, 2);
    append_in_turn(&logs, usize::MAX);
    wait(logs[0].delete()).unwrap();
    let expected = contents(&logs[1]);
    let original = copy_of(&original);

    // One of these is the write of the snapshot that installs a merge.
    for skipped in 0..20 {
        let directory = copy_of(&original);
        let logs = open_logs(&directory, 2);
        exhaust(&directory);
        for after in skipped..skipped + 100 {
            directory.fail(Op::Write, after, ErrorKind::StorageFull);
        }
        let _refused = logs[0].blocking_append([0; 10_000]);

        // A write that cannot be undone fails every call, until the disk takes the end marks.
        let destination = SimDirectory::new();
        while !is_stored(wait(logs[1].store().backup_in(destination.clone()))) {}
        assert!(contents(&open_logs(&destination, 2)[1]) == expected, "write {skipped}");
    }
}

#[test]
fn truncations_and_votes_succeed_on_a_full_disk_while_backups_run() {
    let directory = disk_of(1 << 20);
    let logs = open_logs(&directory, 4);
    wait(logs[0].set_value([0; 2_000])).unwrap();
    append_in_turn(&logs, usize::MAX);

    // Another program takes whatever the store frees, and each backup finds another reserved file active.
    directory.set_room(Some(0));
    let mut backups = Vec::new();
    for log in &logs {
        vote_many_times(&logs[0]);
        let indexes: Vec<_> = logs.iter().map(Log::indexes).collect();
        backups.push((start_backup(&log.store()), indexes));

        vote_many_times(&logs[0]);
        wait(log.truncate_front(log.indexes().end - 1)).unwrap();
    }

    for (backup, indexes) in backups {
        assert!(open_logs(&backup.finish(), 4).iter().map(Log::indexes).eq(indexes));
    }
    directory.set_room(Some(1 << 20));
    assert!(append_in_turn(&logs, usize::MAX) > 500);
}

#[test]
fn values_can_grow_a_little_on_a_full_disk_and_further_with_a_truncation() {
    for (log_count, value_bytes) in [(1, 0), (1, 3_000), (300, 0), (300, 40)] {
        let directory = SimDirectory::new();
        let logs = open_logs(&directory, log_count);
        for log in &logs {
            fill(log, 1, 0..2);
            wait(log.set_value(vec![0; value_bytes])).unwrap();
        }

        // Values that grow while the disk is full use up the slack that the reserves have by chance.
        exhaust(&directory);
        append_in_turn(&logs, usize::MAX);
        let grow = |batch: &mut WriteBatch, log: &Log, bytes: usize| {
            batch.set_value(log, vec![0; log.value().len() + bytes]).blocking_commit()
        };
        for log in &logs {
            grow(&mut WriteBatch::new(), log, 60).unwrap();
        }
        while logs.iter().all(|log| is_stored(grow(&mut WriteBatch::new(), log, 4))) {}

        for log in &logs {
            grow(WriteBatch::new().truncate_front(log, 1), log, 60).unwrap();
        }
        vote_many_times(&logs[0]);

        let value = logs[0].value();
        kill(&logs[0].store(), &directory);
        let logs = open_logs(&directory, log_count);
        vote_many_times(&logs[0]);
        assert_eq!(logs[0].value(), value);
        assert!(logs.iter().all(|log| wait(log.read(..)).unwrap()[0].payload == payload(1, 1)));
    }
}

/// Starts appends, truncations and reads without waiting in between. Returns the first error of a truncation.
fn pipeline(logs: &[Log], seed: &mut Seed) -> Result<(), LogError> {
    let mut truncations = Vec::new();
    let mut reads = Vec::new();
    for log in logs.iter().cycle().take(40) {
        let indexes = log.indexes();
        match seed.below(8) {
            0 => truncations.push(log.truncate_front(indexes.end.min(indexes.start + seed.below(20)))),
            1 => {
                let mut read = Box::pin(log.read(..));
                if is_pending(read.as_mut()) {
                    reads.push(read);
                }
            }
            _ => drop(log.without_sync().append(vec![1; usize::try_from(seed.below(8_000)).unwrap()])),
        }
    }

    // The futures of the refused appends are dropped, so their failures would block the next append.
    for log in logs {
        wait(log.resume_appends())?;
    }
    truncations.into_iter().try_for_each(wait)
}

#[test]
fn truncations_and_votes_succeed_after_any_history_of_a_full_disk() {
    let seeds = env_number("FOLIO_SEED").map_or_else(|| 0..count("FOLIO_SEEDS", 8, 300), |n| n..n + 1);
    for number in seeds {
        let seed = &mut Seed::new(number);
        let mut directory = disk_of((300 + seed.below(700)) << 10);
        let log_count = 1 + seed.below(8);
        let mut logs = open_logs(&directory, log_count);
        for log in &logs {
            let bytes = seed.below([600, 8_000 / log_count][usize::from(number % 2 == 1)]);
            wait(log.set_value(vec![0; usize::try_from(bytes).unwrap()])).unwrap();
        }

        let mut backups = Vec::new();
        for step in 0..150 {
            let log = &logs[usize::try_from(seed.below(log_count)).unwrap()];
            let indexes = log.indexes();
            let mut result = Ok(());
            match seed.below(40) {
                0..8 => _ = append_in_turn(&logs, usize::try_from(seed.below(400)).unwrap()),
                8..14 => result = pipeline(&logs, seed),
                14..24 => {
                    let index = indexes.start + seed.below(indexes.end - indexes.start + 1);
                    result = wait(log.truncate_front(index));
                }
                24..32 => result = (0..seed.below(60)).try_for_each(|_| wait(log.set_value(log.value()))),
                32..34 => backups.push(start_backup(&log.store())),
                34..36 => finish_backups(&mut backups),
                // With 0, another program also takes whatever the store frees.
                36 => directory.set_room(Some(if seed.happens(500) { 0 } else { directory.used() })),
                37 => directory.set_room(Some(directory.used() + seed.below(200 << 10))),
                _ => {
                    finish_backups(&mut backups);
                    let store = log.store();
                    let restored = seed.happens(200).then(|| back_up(&store)).inspect(exhaust);
                    kill(&store, &directory);

                    directory = restored.unwrap_or(directory);
                    logs = open_logs(&directory, log_count);
                }
            }
            assert!(result.is_ok(), "seed {number}, step {step}: {result:?}");
        }
        finish_backups(&mut backups);
    }
}

fn finish_backups(backups: &mut Vec<RunningBackup>) {
    for backup in backups.drain(..) {
        backup.finish();
    }
}
