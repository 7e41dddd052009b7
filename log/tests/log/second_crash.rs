//! A kill, which leaves unsynced writes in the page cache, and then a power loss, which undoes them.

use folio_log::storage::Seed;
use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::{Log, LogStore, LogStoreBuilder, WriteBatch, wait};

use crate::support::{copy_of, open};

/// Returns the highest sequence number in the header of any segment.
fn last_sequence(directory: &SimDirectory) -> u64 {
    let segments = directory.list().unwrap().into_iter().filter(|file| file.starts_with("wal-0"));
    let sequence = |file: String| Some(u64::from_le_bytes(*directory.bytes(&file).get(8..)?.first_chunk()?));
    segments.filter_map(sequence).max().unwrap()
}

fn salts(directory: &SimDirectory) -> Vec<Vec<u8>> {
    let segments = directory.list().unwrap().into_iter().filter(|file| file.starts_with("wal-0"));
    let salts = segments.filter_map(|file| directory.bytes(&file).get(16..24).map(<[u8]>::to_vec));
    salts.filter(|salt| salt != &[0; 8]).collect()
}

/// Opens the store, and kills its process after `operations` of `work`.
fn run_and_kill(options: &LogStoreBuilder, directory: &SimDirectory, operations: u64, work: impl Fn(&Log)) {
    let log = open(options.clone(), directory);
    directory.power_off_after(operations);
    work(&log);
    directory.kill();
}

/// Returns the least number of operations after which `run` has written the header of a new segment.
fn operations_until_roll(original: &SimDirectory, run: impl Fn(u64) -> SimDirectory) -> u64 {
    let known = salts(original);
    let counts: Vec<_> = (0..1_500).collect();
    counts.partition_point(|&count| salts(&run(count)).iter().all(|salt| known.contains(salt))) as u64
}

fn assert_sound(directory: SimDirectory) {
    directory.set_room(None);
    assert_eq!(LogStore::builder().open_in(directory).unwrap().recovery().damages, []);
}

#[test]
fn no_file_is_freed_on_the_word_of_a_head_that_is_not_synced() {
    let options = LogStore::builder();
    let original = SimDirectory::new();
    wait(open(options.clone(), &original).set_value("vote")).unwrap();

    let vote_until_killed = |operations| {
        let directory = copy_of(&original);
        run_and_kill(&options, &directory, operations, |log| {
            let _killed = (0..200).try_for_each(|_| wait(log.without_sync().set_value([2; 2_000])));
        });
        directory
    };
    let roll = operations_until_roll(&original, vote_until_killed);

    for first in roll..roll + 6 {
        for second in 0..16 {
            let directory = vote_until_killed(first);

            // The larger value needs larger reserves, for which spare files are removed.
            directory.set_room(Some(directory.used()));
            run_and_kill(&options, &directory, second, |log| {
                let _killed =
                    WriteBatch::new().set_value(log, [3; 6_000]).append_all(log, ["e"]).blocking_commit();
            });
            directory.crash(&mut Seed::new(100 * first + 7 * second));
            assert_sound(directory);
        }
    }
}

#[test]
fn header_of_an_interrupted_roll_that_returns_is_no_foreign_file() {
    let options = LogStore::builder().segment_bytes(32 << 10);
    let mut original = SimDirectory::new();
    wait(open(options.clone(), &original).set_value("vote")).unwrap();

    // Each crash comes after a new segment is synced, and before the head names it.
    for _ in 0..2 {
        let vote_until_killed = |operations| {
            let directory = copy_of(&original);
            directory.set_room(Some(directory.used()));
            run_and_kill(
                &options,
                &directory,
                operations,
                |log| while wait(log.set_value("vote")).is_ok() {},
            );
            directory
        };
        original = copy_of(&vote_until_killed(operations_until_roll(&original, vote_until_killed) + 2));
    }

    for number in 0..48 {
        // Growing the reserves overwrites their headers without a sync.
        let directory = copy_of(&original);
        run_and_kill(&options, &directory, number / 6, |log| {
            let mut batch = WriteBatch::new();
            for name in ["a", "b", "c"] {
                batch.set_value(&wait(log.store().log(name)).unwrap(), [3; 2_000]);
            }
            let _killed = batch.blocking_commit();
        });

        let before = last_sequence(&directory);
        run_and_kill(&options, &directory, u64::MAX, |log| {
            while last_sequence(&directory) == before {
                wait(log.set_value("vote")).unwrap();
            }
        });
        directory.crash(&mut Seed::new(number));
        assert_sound(directory);
    }
}

#[test]
fn reserve_whose_growth_a_failed_sync_has_dropped_is_not_taken_for_a_shortened_file() {
    let options = LogStore::builder().segment_bytes(32 << 10);
    for syncs in 0..16 {
        let directory = SimDirectory::new();
        run_and_kill(&options, &directory, u64::MAX, |log| {
            log.blocking_append("entry").unwrap();
            wait(log.set_value([1; 2_000])).unwrap();
            directory.set_room(Some(directory.used()));
            directory.fail(Op::Sync, 8 + syncs, std::io::ErrorKind::Other);
            while wait(log.set_value([2; 2_000])).is_ok() {}
        });

        let before = last_sequence(&directory);
        run_and_kill(&options, &directory, u64::MAX, |log| {
            while last_sequence(&directory) == before {
                // A synced change would extend the file with zeros.
                wait(log.without_sync().set_value([3; 2_000])).unwrap();
            }
        });
        directory.crash(&mut Seed::new(syncs));
        assert_sound(directory);
    }
}
