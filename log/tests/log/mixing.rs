//! Files of another store, or of another copy of the store, in its directory.

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{OpenError, Seed};
use folio_log::{LogError, wait};
use folio_test_support::quick_or_long;

use crate::support::{contents, copy_of, damage_of, edit, fill, locate, open, payload, small};

/// The entries and the vote.
type State = (Vec<String>, Vec<u8>);

/// Appends `count` entries of `term`, votes in it, and retains the last `retained` entries.
fn extend(directory: &SimDirectory, term: u64, count: u64, retained: u64) -> State {
    let log = open(small(), directory);
    let end = log.indexes().end + count;
    fill(&log, term, end - count..end);
    wait(log.set_value(format!("vote {term}"))).unwrap();
    wait(log.truncate_front(end.saturating_sub(retained))).unwrap();
    (contents(&log), log.value().into())
}

fn copy_over(source: &SimDirectory, target: &SimDirectory) {
    for file in source.list().unwrap() {
        target.put(&file, source.bytes(&file));
    }
}

/// Returns the state of the log, or `None` if the store or the log refuses to open.
fn state_of(directory: &SimDirectory) -> Option<State> {
    let store = match small().open_in(directory.clone()) {
        Err(error @ LogError::Open(OpenError::Io { .. })) => {
            assert!(error.to_string().contains("two stores, or of two copies of one"), "{error}");
            return None;
        }
        opened => opened.unwrap(),
    };
    let log = wait(store.log("log")).ok()?;
    Some((contents(&log), log.value().into()))
}

#[test]
fn store_that_is_copied_over_another_opens_as_the_copy_or_not_at_all() {
    let mut refusals = 0;
    let cases = quick_or_long(24, 600);
    for number in 0..cases {
        let seed = &mut Seed::new(number);
        let mut grow = |directory, term| extend(directory, term, 1 + seed.below(700), seed.below(400));
        let node = SimDirectory::new();
        let shared = grow(&node, 1);

        // The source is unrelated, an older copy, or a copy that has gone its own way.
        let source = if number % 3 == 0 { SimDirectory::new() } else { copy_of(&node) };
        let expected = if number % 3 == 1 { shared } else { grow(&source, 2) };
        grow(&node, 3);
        copy_over(&source, &node);

        let before = copy_of(&node);
        if let Some(state) = state_of(&node) {
            assert!(state == expected, "seed {number}");
        } else {
            refusals += 1;
            assert!(node.list().unwrap().iter().all(|file| node.bytes(file) == before.bytes(file)));
        }
    }
    assert!((3..cases).contains(&refusals), "{refusals}");
}

#[test]
fn single_file_of_another_store_is_refused_and_not_reused() {
    let [own, other] = [1, 2].map(|term| {
        let directory = SimDirectory::new();
        extend(&directory, term, 10, 10);
        directory
    });
    own.put("wal-00000099", other.bytes(&locate(&other, &payload(2, 0)).0));

    let message = small().open_in(own).unwrap_err().to_string();
    assert!(message.contains("wal-00000099 does not belong with wal-"), "{message}");
}

#[test]
fn older_head_does_not_bring_back_an_older_state() {
    let directory = SimDirectory::new();
    extend(&directory, 1, 10, 1_000);
    let closed_head = directory.bytes("wal-head");
    let log = open(small(), &directory);
    let open_head = directory.bytes("wal-head");
    drop(log);
    extend(&directory, 2, 200, 1_000);

    for head in [closed_head, open_head] {
        directory.put("wal-head", head);
        assert_eq!(state_of(&directory), None);
    }
}

#[test]
fn damage_that_brings_back_the_head_of_a_close_is_not_taken_for_a_mix() {
    let directory = SimDirectory::new();
    extend(&directory, 1, 10, 10);
    let closed_head = directory.bytes("wal-head");
    let expected = extend(&directory, 2, 10, 20);

    directory.put("wal-head", closed_head);
    assert_eq!(state_of(&directory), None);

    edit(&directory, "wal-head", |bytes| bytes[0] ^= 1);
    assert_eq!(state_of(&directory), Some(expected));
}

#[test]
fn later_segment_without_commits_is_refused_unless_it_follows_the_named_one() {
    let directory = SimDirectory::new();
    extend(&directory, 1, 10, 10);
    let older = copy_of(&directory);

    // After changes without a sync, a kill makes the next open start a segment.
    for _ in 0..2 {
        let log = open(small(), &directory);
        wait(log.without_sync().set_value("vote 2")).unwrap();
        directory.kill();
        drop(log);
        drop(open(small(), &directory));
    }

    copy_over(&older, &directory);
    assert_eq!(state_of(&directory), None);
}

#[test]
fn segment_that_another_copy_has_filled_and_sealed_fails_its_checksums() {
    let own = SimDirectory::new();
    extend(&own, 1, 10, 10);
    let other = copy_of(&own);
    extend(&own, 2, 300, 1_000);
    extend(&other, 3, 300, 1_000);

    // Both have their entries at the same offsets.
    let (file, _) = locate(&own, &payload(2, 10));
    own.put(&file, other.bytes(&file));

    assert_eq!(damage_of(wait(small().open_in(own.clone()).unwrap().log("log"))).file, file);
    damage_of(wait(open(small().verified_bytes(0), &own).read(10..11)));
}

#[test]
fn every_mix_of_two_closed_copies_opens_as_one_of_them_or_not_at_all() {
    let older = SimDirectory::new();
    let older_state = extend(&older, 1, 100, 1_000);
    let newer = copy_of(&older);
    let newer_state = extend(&newer, 2, 300, 1_000);

    // Each file with contents comes from the newer copy, or else is as in the older one, which may lack it.
    let mut files = newer.list().unwrap();
    files.retain(|file| newer.bytes(file).iter().any(|&byte| byte != 0));
    for choice in 0..1 << files.len() {
        let mix = copy_of(&older);
        for (_, file) in files.iter().enumerate().filter(|(position, _)| choice >> position & 1 == 1) {
            mix.put(file, newer.bytes(file));
        }

        if let Some(state) = state_of(&mix) {
            assert!(state == older_state || state == newer_state, "mix {choice:b} ends at {}", state.0.len());
        }
    }
}

#[test]
fn backup_that_is_moved_into_a_killed_first_start_opens_whole_or_is_left_alone() {
    // The entries of the first backup are in its only segment, and the second has only a vote.
    for count in [3, 0, 400] {
        let source = SimDirectory::new();
        let expected = extend(&source, 1, count, 1_000);
        let backup = SimDirectory::new();
        wait(open(small(), &source).store().backup_in(backup.clone())).unwrap();

        for number in 0.. {
            let node = SimDirectory::new();
            node.power_off_after(number);
            let has_finished = small().open_in(node.clone()).is_ok();
            node.kill();
            copy_over(&backup, &node);

            match small().open_in(node.clone()) {
                Ok(store) => {
                    let log = wait(store.log("log")).unwrap();
                    assert!((contents(&log), log.value().into()) == expected, "{count}, {number}");
                }
                Err(error) => {
                    assert!(error.to_string().contains("into an empty directory"), "{error}");
                    assert!(backup.list().unwrap().iter().all(|file| node.bytes(file) == backup.bytes(file)));
                }
            }
            if has_finished {
                break;
            }
        }
    }
}
