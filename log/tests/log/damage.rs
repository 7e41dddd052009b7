//! Damaged and missing files: which logs open, what is reported, and what a salvage retains.

use folio_log::storage::Seed;
use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::{LogStore, wait};
use folio_test_support::{quick_or_long, wait_until};

use crate::support::{
    contents, copy_of, damage_of, edit, fill, flip, locate, open, payload, payloads, small,
};

const NAMES: [&str; 2] = ["a", "b"];
const ENTRIES: u64 = 100;

/// Returns a store of two segments, in which log `n` has the entries of term `n` and a vote.
fn two_logs(is_killed: bool) -> SimDirectory {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let logs = NAMES.map(|name| wait(store.log(name)).unwrap());
    for index in 0..ENTRIES {
        for (term, log) in (0..).zip(&logs) {
            log.blocking_append(payload(term, index)).unwrap();
        }
    }
    for log in &logs {
        wait(log.set_value(format!("vote of {}", log.name()))).unwrap();
    }

    if is_killed {
        directory.kill();
    }
    directory
}

/// Returns how many entries a log of [`two_logs`] has, and whether it has its vote.
fn remains(store: &LogStore, term: u64, name: &str) -> (u64, bool) {
    let log = wait(store.log(name)).unwrap();
    assert_eq!(contents(&log), payloads(term, 0..log.indexes().end));

    let has_vote = log.value() == format!("vote of {name}");
    assert!(has_vote || log.value().is_empty());
    (log.indexes().end, has_vote)
}

/// Checks that each log is whole or refused, and that a salvage reports its losses. Returns how many were refused.
fn check_damaged(directory: &SimDirectory, case: &str) -> usize {
    let store = small().open_in(directory.clone()).unwrap();
    let refused: Vec<_> = NAMES.into_iter().filter(|name| wait(store.log(name)).is_err()).collect();
    assert!(refused.is_empty() || !store.recovery().damages.is_empty(), "{case}");

    let report = wait(store.salvage()).unwrap();
    drop(store);
    let store = small().open_in(directory.clone()).unwrap();
    assert_eq!(store.recovery().damages, [], "{case}");

    for (term, name) in (0..).zip(NAMES) {
        let (count, has_vote) = remains(&store, term, name);
        match report.logs.iter().find(|log| log.name == name) {
            _ if !refused.contains(&name) => assert_eq!((count, has_vote), (ENTRIES, true), "{case}"),
            Some(log) => assert!(log.indexes == (0..count) && (has_vote || log.may_be_stale), "{case}"),
            None => assert!(report.may_lack_logs, "{case}"),
        }
    }
    refused.len()
}

#[test]
#[cfg_attr(any(asan, tsan), ignore = "opens too many stores for a sanitizer")]
fn flipped_bit_costs_at_most_one_log_and_is_never_silent() {
    let mut counts = [0; 3];
    for is_killed in [false, true] {
        let original = two_logs(is_killed);
        for file in original.list().unwrap() {
            // Payloads are mostly spaces, and free space is zeros.
            let bytes = original.bytes(&file);
            let offsets = (0..bytes.len()).filter(|&offset| ![0, b' '].contains(&bytes[offset]));
            for offset in offsets.step_by(quick_or_long(97, 5)) {
                let directory = copy_of(&original);
                edit(&directory, &file, |bytes| bytes[offset] ^= 1 << (offset % 8));
                counts[check_damaged(&directory, &format!("{file} at {offset}"))] += 1;
            }
        }
    }
    assert!(counts[0] > 10 && counts[1] > 10 && counts[2] == 0, "{counts:?}");
}

#[test]
fn missing_shortened_or_zeroed_file_is_never_silent() {
    let mut refused = 0;
    for is_killed in [false, true] {
        let original = two_logs(is_killed);
        for file in original.list().unwrap() {
            let directory = copy_of(&original);
            directory.remove(&file).unwrap();
            refused += check_damaged(&directory, &format!("without {file}"));

            let used = original.bytes(&file).iter().rposition(|&byte| byte != 0).unwrap_or(0);
            let faults: [fn(&mut Vec<u8>, usize); 3] =
                [Vec::truncate, |bytes, at| bytes[at..].fill(0), |bytes, at| bytes[at..at + 512].fill(0)];
            for offset in (0..used).step_by(quick_or_long(3_584, 512)) {
                for (number, fault) in faults.iter().enumerate() {
                    let directory = copy_of(&original);
                    edit(&directory, &file, |bytes| fault(bytes, offset));
                    refused += check_damaged(&directory, &format!("fault {number} in {file} at {offset}"));
                }
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn damaged_vote_is_an_error_after_a_kill_or_an_idle_second() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    wait(log.set_value("vote 1")).unwrap();
    wait(log.set_value("vote 2")).unwrap();
    let killed = copy_of(&directory);

    let syncs = directory.count(Op::Sync);
    wait_until("the store has marked its end", || directory.count(Op::Sync) > syncs);
    directory.crash(&mut Seed::new(0));
    drop(log);

    for directory in [killed, directory] {
        flip(&directory, "vote 2");
        let store = small().open_in(directory).unwrap();
        assert_eq!(damage_of(wait(store.log("log"))).what, "its value fails its checksum");

        let report = wait(store.salvage()).unwrap().to_string();
        assert!(report.ends_with("entries from 0 on may be missing, and the value may be stale"), "{report}");
        assert_eq!(wait(store.log("log")).unwrap().value(), "vote 1");
    }
}

#[test]
fn oldest_damaged_entry_of_a_large_store_is_found_by_default() {
    let directory = SimDirectory::new();
    let log = open(LogStore::builder(), &directory);
    for index in 0..48 {
        let mut entry = payload(1, index).into_bytes();
        entry.resize(1 << 20, 0);
        log.blocking_append(entry).unwrap();
    }
    drop(log);
    flip(&directory, &payload(1, 5));
    flip(&directory, &payload(1, 1));

    let store = LogStore::builder().open_in(directory).unwrap();
    assert_eq!(damage_of(wait(store.log("log"))).index(), Some(1));
}

#[test]
fn after_an_erased_write_only_logs_that_prove_themselves_open_and_the_others_stay_refused() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let [whole, hit, idle] = ["whole", "hit", "idle"].map(|name| wait(store.log(name)).unwrap());
    for (term, log) in [(1, &whole), (2, &hit), (3, &idle)] {
        fill(log, term, 0..1);
    }
    wait(hit.set_value("erased vote")).unwrap();
    fill(&hit, 2, 1..2);
    fill(&whole, 1, 1..2);
    drop((whole, hit, idle, store));

    let (file, offset) = locate(&directory, "erased vote");
    edit(&directory, &file, |bytes| bytes[offset - 60..offset].fill(0));

    for start in [2, 402] {
        let store = small().open_in(directory.clone()).unwrap();
        assert_eq!(damage_of(wait(store.names())).log(), None);
        for name in ["hit", "idle", "unknown"] {
            assert_eq!(damage_of(wait(store.log(name))).log(), Some(name));
        }

        let whole = wait(store.log("whole")).unwrap();
        fill(&whole, 1, start..start + 400);
        assert_eq!(contents(&whole), payloads(1, 0..start + 400));
    }

    let store = small().open_in(directory).unwrap();
    wait(store.delete("hit")).unwrap();
    fill(&wait(store.log("hit")).unwrap(), 4, 0..1);
}

#[test]
fn damaged_entry_is_named_by_log_and_index() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    wait(log.truncate_front(70_100)).unwrap();
    fill(&log, 1, 70_100..70_400);
    drop(log);
    flip(&directory, &payload(1, 70_123));

    let message = wait(small().open_in(directory.clone()).unwrap().log("log")).unwrap_err().to_string();
    assert!(
        message.starts_with(r#"entry 70123 of the log "log" is damaged: checksum mismatch in wal-"#),
        "{message}"
    );

    // In a file that the open does not verify, only the reads of that entry fail.
    let log = open(small().verified_bytes(1), &directory);
    let damage = damage_of(wait(log.read(..)));
    assert_eq!((damage.log(), damage.index()), (Some("log"), Some(70_123)));
    assert_eq!(wait(log.read(70_124..)).unwrap().len(), 276);

    let report = wait(log.store().salvage()).unwrap();
    assert!(!report.logs[0].may_be_stale && !report.may_lack_logs);
    fill(&log, 2, 70_123..70_125);
    assert_eq!(contents(&log), [payloads(1, 70_100..70_123), payloads(2, 70_123..70_125)].concat());
}

#[test]
fn file_that_is_partly_within_the_verified_bytes_is_verified() {
    let directory = two_logs(false);
    flip(&directory, &payload(0, 30));
    assert_eq!(small().verified_bytes(20_000).open_in(directory).unwrap().recovery().damages.len(), 1);
}

#[test]
fn read_error_in_an_entry_stops_only_its_log_and_cuts_nothing() {
    let original = two_logs(false);
    let mut confined = 0;
    for reads in 0..30 {
        let directory = copy_of(&original);

        // The open reads an entry a second time before it gives up.
        for after in [reads, reads + 1] {
            directory.fail(Op::Read, after, std::io::ErrorKind::Other);
        }
        if let Ok(store) = small().open_in(directory)
            && store.recovery().damages.len() == 1
        {
            confined += 1;
            assert!(wait(store.salvage()).unwrap().is_empty());
            assert_eq!([remains(&store, 0, "a"), remains(&store, 1, "b")], [(ENTRIES, true); 2]);
        }
    }
    assert!(confined >= 2, "{confined}");
}

#[test]
fn restoring_a_missing_file_repairs_the_store() {
    let directory = two_logs(false);
    for text in [payload(0, 0), payload(0, ENTRIES - 1)] {
        let (file, _) = locate(&directory, &text);
        let bytes = directory.bytes(&file);
        directory.remove(&file).unwrap();
        assert_eq!(
            damage_of(wait(small().verified_bytes(1).open_in(directory.clone()).unwrap().log("a"))).file,
            file
        );

        directory.put(&file, bytes);
        assert_eq!(check_damaged(&directory, &file), 0);
    }
}

#[test]
fn damaged_log_can_be_deleted_beside_a_whole_one() {
    let directory = two_logs(false);
    flip(&directory, &payload(0, ENTRIES - 2));

    let store = small().open_in(directory.clone()).unwrap();
    assert_eq!(wait(store.names()).unwrap(), NAMES);
    wait(store.delete("a")).unwrap();
    drop(store);

    let store = small().open_in(directory).unwrap();
    assert_eq!([remains(&store, 0, "a"), remains(&store, 1, "b")], [(0, false), (ENTRIES, true)]);
}

#[test]
fn interrupted_salvage_can_be_repeated() {
    let original = two_logs(false);
    flip(&original, &payload(0, 7));

    for operations in 0.. {
        let directory = copy_of(&original);
        let store = small().open_in(directory.clone()).unwrap();
        directory.power_off_after(operations);
        let has_finished = wait(store.salvage()).is_ok();
        drop(store);
        directory.crash(&mut Seed::new(operations));

        let store = small().open_in(directory).unwrap();
        assert!(wait(store.salvage()).unwrap().is_empty() || !has_finished);
        assert_eq!([remains(&store, 0, "a"), remains(&store, 1, "b")], [(7, true), (ENTRIES, true)]);
        if has_finished {
            break;
        }
    }
}

#[test]
fn lost_write_stays_an_error_wherever_the_first_change_is_interrupted() {
    let original = SimDirectory::new();
    let log = open(small(), &original);
    fill(&log, 1, 0..3);
    let (file, _) = locate(&original, &payload(1, 0));
    let before = original.bytes(&file);
    wait(log.set_value("vote")).unwrap();

    // Only the head shows that the disk has dropped the vote.
    let original = copy_of(&original);
    original.put(&file, before);

    for operations in 0.. {
        let directory = copy_of(&original);
        let store = small().open_in(directory.clone()).unwrap();
        directory.power_off_after(operations);
        let has_finished = wait(store.delete("other")).is_ok();
        directory.kill();

        damage_of(wait(small().open_in(directory).unwrap().log("log")));
        if has_finished {
            break;
        }
    }
}
