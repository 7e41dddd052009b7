//! The writes just before a power loss, which the head does not cover: telling a torn write from damage.

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::{WriteBatch, wait};
use folio_test_support::quick_or_long;

use crate::support::{
    contents, copy_of, damage_of, edit, fill, flip, locate, open, payload, payloads, small,
};

/// Returns a store with three writes, whose head a power loss has left before all of them.
fn after_power_loss() -> SimDirectory {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    let head = directory.bytes("wal-head");
    fill(&log, 1, 0..2);
    WriteBatch::new().append_all(&log, ["last"]).set_value(&log, "vote").blocking_commit().unwrap();

    let copy = copy_of(&directory);
    copy.put("wal-head", head);
    copy
}

#[test]
fn torn_last_write_is_cut_whole_and_reported_once() {
    let directory = after_power_loss();
    flip(&directory, "vote");

    for cut_logs in [&["log"][..], &[]] {
        let log = open(small(), &directory);
        let recovery = log.store().recovery().clone();
        assert_eq!(recovery.cut.is_some(), !cut_logs.is_empty());
        assert_eq!(recovery.was_interrupted, recovery.cut.is_some());
        assert_eq!(recovery.cut_logs, cut_logs);
        assert_eq!((contents(&log), log.value()), (payloads(1, 0..2), "".into()));
    }
}

#[test]
fn killed_store_reports_no_cut_wherever_its_last_write_has_ended() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    let cut_after_kill = || small().open_in(copy_of(&directory)).unwrap().recovery().cut.clone();

    assert_eq!(cut_after_kill(), None);
    for length in 0..100 {
        log.blocking_append(vec![b'x'; length]).unwrap();
        assert_eq!(cut_after_kill(), None, "{length}");
    }
}

#[test]
fn later_write_proves_that_an_erased_one_was_synced() {
    let directory = after_power_loss();
    let (file, offset) = locate(&directory, &payload(1, 0));
    edit(&directory, &file, |bytes| bytes[offset + 102..offset + 250].fill(0));

    let store = small().open_in(directory).unwrap();
    assert_eq!(damage_of(wait(store.log("log"))).log(), Some("log"));
    assert_eq!(wait(store.salvage()).unwrap().logs[0].indexes, 0..1);
    assert_eq!(wait(store.log("log")).unwrap().value(), "vote");
}

#[test]
fn cut_is_reported_again_after_a_killed_open() {
    for operations in 0.. {
        let directory = after_power_loss();
        flip(&directory, "vote");
        directory.power_off_after(operations);
        if small().open_in(directory.clone()).is_ok() {
            break;
        }

        directory.kill();
        assert_eq!(small().open_in(directory).unwrap().recovery().cut_logs, ["log"], "{operations}");
    }
}

#[test]
fn cut_of_a_damaged_store_is_reported_until_the_store_is_changed() {
    let directory = after_power_loss();
    flip(&directory, "vote");
    flip(&directory, &payload(1, 1));
    damage_of(wait(small().open_in(directory.clone()).unwrap().log("log")));

    let store = small().open_in(directory.clone()).unwrap();
    assert_eq!(store.recovery().cut_logs, ["log"]);
    assert_eq!(wait(store.salvage()).unwrap().logs[0].indexes, 0..1);
    drop(store);
    assert_eq!(small().open_in(directory).unwrap().recovery().cut, None);
}

/// Stores `count` votes of `length` bytes, and erases them from each offset on, with the head before all of them.
fn check_erased_votes(count: usize, length: usize) {
    let vote = |number: usize| format!("vote {number:->length$}.");
    let original = SimDirectory::new();
    let log = open(small(), &original);
    let head = original.bytes("wal-head");
    for number in 1..=count {
        wait(log.set_value(vote(number))).unwrap();
    }
    let original = copy_of(&original);
    original.put("wal-head", head);

    // Without damage, an interrupted store has nothing to report.
    let recovery = small().open_in(copy_of(&original)).unwrap().recovery().clone();
    assert!(recovery.was_interrupted && recovery.cut.is_none() && recovery.damages.is_empty());

    let (file, last_vote) = locate(&original, &vote(count));
    let end = last_vote + vote(count).len();
    for (case, offset) in (0..end).step_by(quick_or_long(56, 1)).enumerate() {
        let directory = copy_of(&original);
        edit(&directory, &file, |bytes| match case % 3 {
            0 => bytes[offset..].fill(0),
            1 => bytes[offset..].fill(0xA5),
            _ => bytes[offset..end].fill(0),
        });

        let store = small().open_in(directory).unwrap();
        if let Ok(log) = wait(store.log("log")) {
            assert!(store.recovery().cut.is_some(), "silent at {offset}");
            assert!(log.value() == vote(count - 1), "more than the last vote is lost at {offset}");
        }
    }
}

#[test]
#[cfg_attr(any(asan, tsan), ignore = "opens too many stores for a sanitizer")]
fn erased_votes_before_the_last_are_an_error() {
    check_erased_votes(80, 2);
    check_erased_votes(12, 700);
    check_erased_votes(3, 5_000);
}

#[test]
fn erased_last_write_at_the_end_of_a_page_is_reported() {
    let mut cuts = 0;
    for length in (3_700..4_000).step_by(8) {
        let original = SimDirectory::new();
        let log = open(small(), &original);
        let head = original.bytes("wal-head");
        let first_vote = format!("vote {:->length$}", 1);
        wait(log.set_value(first_vote.clone())).unwrap();
        wait(log.set_value("vote 2")).unwrap();

        let directory = copy_of(&original);
        directory.put("wal-head", head);
        let (file, offset) = locate(&directory, &first_vote);
        edit(&directory, &file, |bytes| bytes[offset + first_vote.len()..].fill(0));

        let recovery = small().open_in(directory).unwrap().recovery().clone();
        assert!(recovery.cut.is_some() || !recovery.damages.is_empty(), "silent at {length}");
        cuts += usize::from(recovery.cut.is_some());
    }

    // Where no further write fits in the page, the erased one is provably the last.
    assert!(cuts > 0);
}

/// Returns the offset of the watermark in a `segment`.
fn watermark_position(segment: &[u8]) -> usize {
    let summary_bytes = u32::from_le_bytes(segment[120..124].try_into().unwrap()) as usize;
    (160 + 2 * summary_bytes).next_multiple_of(16)
}

#[test]
fn erased_votes_are_an_error_although_the_watermark_is_damaged_too() {
    let original = SimDirectory::new();
    let log = open(small(), &original);
    let head = original.bytes("wal-head");
    for number in 0..200 {
        wait(log.set_value(format!("vote {number:03}"))).unwrap();
    }

    let (file, offset) = locate(&original, "vote 100");
    for damaged in [0..8, 8..16, 0..16] {
        let directory = copy_of(&original);
        directory.put("wal-head", head.clone());
        edit(&directory, &file, |bytes| {
            let position = watermark_position(bytes);
            bytes[position..][damaged].fill(0);
            bytes[offset..].fill(0);
        });
        damage_of(wait(small().open_in(directory).unwrap().log("log")));
    }
}

#[test]
fn head_of_an_earlier_close_hides_no_erased_write() {
    let directory = SimDirectory::new();
    wait(open(small(), &directory).set_value("vote 1")).unwrap();
    let head = directory.bytes("wal-head");
    fill(&open(small(), &directory), 1, 0..3);

    directory.put("wal-head", head);
    let (file, offset) = locate(&directory, "vote 1");
    edit(&directory, &file, |bytes| bytes[offset + "vote 1".len()..].fill(0));
    damage_of(wait(small().open_in(directory).unwrap().log("log")));
}

#[test]
fn segment_that_the_head_does_not_name_yet_is_passed_over() {
    let original = SimDirectory::new();
    let log = open(small(), &original);
    fill(&log, 1, 0..100);
    let head = original.bytes("wal-head");
    let large = "starts a segment".repeat(1_000);
    log.blocking_append(large.clone()).unwrap();

    // The power loss leaves the snapshot without its watermark and end marks.
    let directory = copy_of(&original);
    directory.put("wal-head", head);
    let (file, _) = locate(&directory, &large);
    let position = watermark_position(&directory.bytes(&file));
    edit(&directory, &file, |bytes| bytes[position..].fill(0));
    let unnamed = directory.bytes(&file);

    let log = open(small(), &directory);
    assert!(log.store().recovery().cut.is_none());
    fill(&log, 2, 100..101);
    drop(log);
    assert_eq!(contents(&open(small(), &directory)), [payloads(1, 0..100), payloads(2, 100..101)].concat());

    // Nor does it stand in for a later segment.
    directory.remove(&locate(&directory, &payload(2, 100)).0).unwrap();
    directory.put("wal-00000099", unnamed);
    damage_of(wait(small().open_in(directory).unwrap().log("log")));
}
