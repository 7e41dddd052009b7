//! Backups of an open store.

mod fixture;
mod replacing;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use folio_ledger::storage::backup::{Progress, back_up};
use folio_ledger::storage::{LogStorage, METADATA_FILE, MetadataStore, RedbMetadata, RedbOptions};
use folio_ledger::unstable::StoredBackup;
use folio_ledger::{BackupError, BackupReport, LedgerFactory, ask, repair, wait};
use folio_log::unstable::platform;
use folio_sync::time::Instant;
use tempfile::TempDir;

use self::fixture::{SEGMENT_BYTES, STARTED, Store, assert_restores, restore};

/// The size of the value in which a store counts its backups, with its key. Each backup changes it.
const HISTORY_BYTES: u64 = 41;

/// Returns a directory, a store in it that has archived, recent and active segments, and a path for its backup.
fn set_up() -> (TempDir, Store, PathBuf) {
    let root = tempfile::tempdir().unwrap();
    let mut store = Store::open(&root.path().join("store"));
    store.change(|log, done| log.pair(7, done)).unwrap();
    store.set(0..10, Some(b"first"));
    store.fill(0..9, 1);
    store.stepper.archive_all().unwrap();
    store.fill(9..19, 1);

    let backup = root.path().join("backup");
    (root, store, backup)
}

#[track_caller]
fn assert_fails(result: Result<BackupReport, BackupError>, cause: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

fn count_files(directory: &Path) -> usize {
    fs::read_dir(directory).unwrap().count()
}

#[test]
fn files_that_are_freed_during_a_backup_are_still_copied() {
    let (_root, mut store, backup) = set_up();
    let at_start = store.contents();

    let replace_everything = |store: &mut Store| {
        store.delete(0..19);
        store.stepper.archive_all().unwrap();
        store.fill(19..50, 2);
    };
    store.back_up_while(&backup, replace_everything).unwrap();
    assert_restores(&backup, &at_start);

    // The next segments reuse files whose names the backup has.
    store.stepper.maintain(Instant::ORIGIN);
    store.fill(50..70, 3);
    store.back_up(&backup).unwrap();
    assert_restores(&backup, &store.contents());
}

#[test]
#[ignore = "slow"]
fn metadata_commits_during_a_backup_are_left_out() {
    // The originals of the large values end pages early.
    for (keys, bytes) in [(5_000, 8), (600, 60_000)] {
        let (_root, mut store, backup) = set_up();
        store.set((0..keys).step_by(2), Some(&vec![1; bytes]));
        let at_start = store.contents();

        let change = |store: &mut Store| {
            store.set((0..keys).step_by(3), Some(b"second"));
            store.set((0..keys).step_by(4), None);
            store.set((0..keys + 20).step_by(5), Some(b"third"));
        };
        store.back_up_while(&backup, change).unwrap();
        assert_restores(&backup, &at_start);

        store.back_up(&backup).unwrap();
        assert_restores(&backup, &store.contents());
    }
}

#[test]
fn a_snapshot_does_not_make_the_metadata_file_grow() {
    let (root, mut store, backup) = set_up();
    store.back_up_until(&backup, STARTED).unwrap_err();

    for _ in 0..100 {
        store.set(0..1, Some(&vec![1; 60_000]));
    }
    let bytes = root.path().join("store").join(METADATA_FILE).metadata().unwrap().len();
    assert!(bytes < 50 * 60_000, "{bytes}");
}

#[test]
fn a_repetition_copies_only_the_changes() {
    let (_root, mut store, backup) = set_up();
    store.set(0..2_500, Some(&[1; 100]));
    let first = store.back_up(&backup).unwrap();
    assert_eq!(first.copied_bytes, first.total_bytes);

    // Two pages of metadata and the active segment are compared, and no other file is fetched.
    assert_eq!(store.back_up_until(&backup, STARTED + 5).unwrap().copied_bytes, HISTORY_BYTES);

    store.set((0..2_500).step_by(500), Some(&[2; 100]));
    assert!((500..1_000).contains(&store.back_up(&backup).unwrap().copied_bytes));

    store.fill(19..20, 2);
    assert!(store.back_up(&backup).unwrap().copied_bytes <= SEGMENT_BYTES.into());
    assert_restores(&backup, &store.contents());
}

#[test]
fn each_backup_has_a_new_number_under_the_key_restored() {
    let (root, mut store, backup) = set_up();
    let back_up_and_restore = |source: &mut Store, name: &str| {
        source.back_up(&backup).unwrap();
        restore(&backup, &root.path().join(name))
    };
    let mut first = back_up_and_restore(&mut store, "first");
    let second = back_up_and_restore(&mut store, "second");
    let of_first = back_up_and_restore(&mut first, "of-first");
    assert!(store.contents().restored.is_none());

    let values = [first, second, of_first].map(|copy| copy.contents().restored.unwrap());
    assert_eq!(values.each_ref().map(|stored| stored.version), [12, 13, 14]);

    let numbers = values.map(|stored| str::from_utf8(&stored.value).unwrap().parse::<u64>().unwrap());
    assert_eq!(BTreeSet::from(numbers).len(), 3);
}

#[test]
fn a_repair_preserves_the_key_restored() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    let factory = LedgerFactory::builder().open(path("store")).unwrap();
    drop(wait(factory.ledger("orders")).unwrap());
    factory.backup(path("backup")).unwrap();
    wait(factory.close()).unwrap();

    repair(path("backup/data"), path("repaired"), drop).unwrap();
    let read = |name: &str| {
        let metadata = RedbMetadata::open(path(name).join(METADATA_FILE), &RedbOptions::default()).unwrap();
        wait(ask(|done| metadata.get("restored", done))).unwrap().unwrap().value
    };
    assert_eq!(read("repaired"), read("backup/data"));
}

#[test]
fn a_restored_store_that_has_diverged_reuses_no_different_file() {
    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    let mut restored = restore(&backup, &root.path().join("restored"));

    // Both seal the same generation, and assign the same file numbers and versions.
    for (store, byte) in [(&mut store, 2), (&mut restored, 3)] {
        store.fill(19..25, byte);
        store.stepper.archive_all().unwrap();
        store.set(0..5, Some(&[byte]));
        store.back_up(&backup).unwrap();
        assert_restores(&backup, &store.contents());
    }
}

#[test]
#[cfg(unix)]
fn an_interrupted_backup_leaves_the_earlier_one_and_is_continued() {
    let (_root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    let earlier = store.contents();

    store.delete(5..12);
    store.fill(19..35, 2);
    store.set(5..15, Some(b"second"));

    // Each attempt gets the metadata and one file, so they end only if they build on each other.
    let mut attempts = 0;
    while store.back_up_until(&backup, STARTED + 3).is_err() {
        assert_restores(&backup, &earlier);
        attempts += 1;
        assert!(attempts < 30);
    }
    assert!(attempts >= 4);
    assert_restores(&backup, &store.contents());
    assert!(!backup.join("staging").exists());
}

#[test]
fn a_backup_shares_no_file_with_one_that_was_moved_away() {
    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    store.back_up_until(&backup, STARTED + 2).unwrap_err();
    assert!(count_files(&backup.join("staging")) > 5);

    let moved = root.path().join("moved");
    fs::rename(backup.join("data"), &moved).unwrap();
    store.back_up(&backup).unwrap();

    for file in fs::read_dir(&moved).unwrap() {
        fs::write(file.unwrap().path(), "overwritten in place").unwrap();
    }
    assert_restores(&backup, &store.contents());
}

#[test]
fn interrupted_renames_are_undone_or_completed() {
    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();

    fs::rename(backup.join("data"), backup.join("previous")).unwrap();
    store.back_up_until(&backup, 1).unwrap_err();
    assert_restores(&backup, &store.contents());

    for leftover in ["previous", "staging"] {
        fs::rename(backup.join("data"), root.path().join("older")).unwrap();
        store.delete(9..19);
        store.fill(9..19, leftover.as_bytes()[0]);
        store.back_up(&backup).unwrap();
        fs::rename(root.path().join("older"), backup.join(leftover)).unwrap();

        store.back_up(&backup).unwrap();
        assert_restores(&backup, &store.contents());
        assert!(!backup.join(leftover).exists());
    }
}

#[test]
fn the_snapshot_of_a_silent_backup_expires_and_its_files_are_freed() {
    let (root, mut store, backup) = set_up();
    let files = || count_files(&root.path().join("store"));

    let stall = |store: &mut Store| {
        store.delete(0..19);
        store.stepper.archive_all().unwrap();
        for seconds in [0, 59] {
            store.stepper.maintain(Instant::ORIGIN + Duration::from_secs(seconds));
        }
        assert_fails(store.back_up(&root.path().join("other")), "another backup of this store");

        let pinned = files();
        store.stepper.maintain(Instant::ORIGIN + Duration::from_secs(60));
        assert!(files() + 5 <= pinned, "{} of {pinned} files are left", files());
    };
    assert_fails(store.back_up_while(&backup, stall), "no request for a minute");
    store.back_up(&root.path().join("other")).unwrap();
}

#[test]
fn damage_in_the_store_does_not_replace_a_sound_backup() {
    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    let earlier = store.contents();

    let mut damaged = 0;
    for name in fs::read_dir(backup.join("data")).unwrap().map(|file| file.unwrap().file_name()) {
        let name = name.to_str().unwrap();
        let offset = match name.split('-').next().unwrap() {
            "segment" | "sorted" => 10_000,
            "table" | "manifest" => 10,
            _ => continue,
        };

        let path = root.path().join("store").join(name);
        let original = fs::read(&path).unwrap();
        let mut flipped = original.clone();
        flipped[offset] ^= 1;
        fs::write(&path, flipped).unwrap();

        let result = store.back_up(&backup);
        assert!(
            matches!(&result, Err(BackupError::Damaged(damage)) if damage.file == name),
            "{name}: {result:?}"
        );
        fs::write(&path, original).unwrap();
        damaged += 1;
    }
    assert!(damaged >= 7);
    assert_restores(&backup, &earlier);

    store.back_up(&backup).unwrap();
    assert_restores(&backup, &earlier);
}

#[test]
fn a_damaged_response_is_detected() {
    let (_root, mut store, backup) = set_up();
    let mut exchange = |request: &[u8]| {
        let mut response = store.answer(request)?;
        if let Some(byte) = response.get_mut(60_000) {
            *byte ^= 1;
        }
        Ok(response)
    };
    assert_fails(back_up(&backup, &mut exchange, &mut |_| ()), "damaged in transit");
}

#[test]
fn a_changed_or_missing_file_of_the_backup_is_copied_again() {
    let (_root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();

    fs::write(backup.join("data/segment-00000000"), vec![9; SEGMENT_BYTES as usize]).unwrap();
    fs::remove_file(backup.join("data/segment-00000001")).unwrap();
    assert_eq!(store.back_up(&backup).unwrap().copied_bytes, 2 * u64::from(SEGMENT_BYTES) + HISTORY_BYTES);
    assert_restores(&backup, &store.contents());
}

#[test]
fn a_backup_that_was_used_as_a_store_is_kept() {
    let (_root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();

    let mut in_place = Store::open(&backup.join("data"));
    assert_fails(store.back_up(&backup), "a server is running");
    in_place.fill(19..20, 2);
    let only_there = in_place.contents();
    drop(in_place);

    assert_eq!(store.back_up(&backup).unwrap().kept_backup, Some(1));
    assert!(Store::open(&backup.join("kept-1")).contents() == only_there);

    for file in fs::read_dir(backup.join("kept-1")).unwrap() {
        fs::write(file.unwrap().path(), "overwritten in place").unwrap();
    }
    assert_restores(&backup, &store.contents());
}

#[test]
fn unsuitable_directories_are_refused() {
    let (root, mut store, backup) = set_up();
    assert_fails(store.back_up(root.path()), "it is not a backup, and contains \"store\"");
    assert_eq!(count_files(root.path()), 1);

    for inside in ["store", "store/new/backup", "new/../store/new"] {
        assert_fails(store.back_up(&root.path().join(inside)), "within the data directory");
    }
    assert!(!root.path().join("store/new").exists());

    store
        .back_up_while(&backup, |store| assert_fails(store.back_up(&backup), "another backup or an import"))
        .unwrap();
    assert_fails(Store::open(&root.path().join("other")).back_up(&backup), "another store");
    assert_restores(&backup, &store.contents());
}

#[test]
#[cfg(unix)]
fn symbolic_links_in_the_directory_are_refused() {
    let (root, mut store, backup) = set_up();
    store.back_up_until(&backup, 1).unwrap_err();
    fs::remove_dir_all(backup.join("staging")).unwrap();

    let target = root.path().join("target");
    fs::create_dir(&target).unwrap();
    fs::write(target.join("file"), "unrelated").unwrap();

    for name in ["data", "staging", "previous", "LOCK", "staging/.inventory"] {
        let link = backup.join(name);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        drop(fs::remove_file(&link));
        std::os::unix::fs::symlink(&target, &link).unwrap();

        assert_fails(store.back_up(&backup), &format!("{name} is a symbolic link"));
        fs::remove_file(&link).unwrap();
    }
    assert_eq!(fs::read_to_string(target.join("file")).unwrap(), "unrelated");
}

#[test]
fn backup_format_1_is_written_and_later_ones_are_refused() {
    let (_root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    assert!(fs::read_to_string(backup.join("FOLIO-BACKUP")).unwrap().starts_with("folio-backup-format=1\n"));
    assert!(
        fs::read_to_string(backup.join("data/.inventory")).unwrap().contains("\nstore 0000000000000007\n")
    );

    // The number is the XXH64 of the file's contents.
    fs::remove_dir_all(backup.join("data")).and_then(|()| fs::create_dir(backup.join("data"))).unwrap();
    fs::write(backup.join("data/metadata.redb"), "abc").unwrap();
    fs::write(backup.join("data/.inventory"), "metadata.redb 44bc2cf5ad770999\nstore 0000000000000007\n")
        .unwrap();
    assert_eq!(store.back_up(&backup).unwrap().kept_backup, None);

    fs::write(backup.join("FOLIO-BACKUP"), "folio-backup-format=2\n").unwrap();
    assert_fails(store.back_up(&backup), "backup format 2");
}

/// Returns the segments in `directory` that have holes, to which a write can fail on a full disk.
#[cfg(target_os = "linux")]
fn sparse_segments(directory: &Path) -> Vec<PathBuf> {
    use std::os::unix::fs::MetadataExt;

    let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    files
        .filter(|file| file.file_name().to_str().unwrap().starts_with("segment-"))
        .filter(|file| file.metadata().is_ok_and(|found| found.blocks() * 512 < found.len()))
        .map(|file| file.path())
        .collect()
}

#[test]
#[cfg(target_os = "linux")]
fn restore_allocates_the_holes_and_the_free_segments_that_the_backup_lacks() {
    use folio_ledger::storage::layer::RealDirectory;

    use crate::support::files;

    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    assert!(!sparse_segments(&backup.join("data")).is_empty());

    let restored = root.path().join("restored");
    StoredBackup::open(&backup).unwrap().restore(&restored, &mut |_| ()).unwrap();
    assert!(sparse_segments(&restored).is_empty());

    let before = files(&RealDirectory::new(&restored), "segment-").len();
    assert_eq!(before, files(&RealDirectory::new(backup.join("data")), "segment-").len() + 3);
    assert!(Store::open(&restored).contents().ledgers == store.contents().ledgers);
    assert_eq!(files(&RealDirectory::new(&restored), "segment-").len(), before);
}

#[test]
#[cfg(target_os = "linux")]
fn sparse_copy_of_a_closed_store_gets_its_space_back() {
    let root = tempfile::tempdir().unwrap();
    let mut store = Store::open(root.path());
    store.fill(0..1, 1);
    let Store { stepper, .. } = store;
    stepper.finish();
    let copy = tempfile::tempdir().unwrap();
    fixture::copy_store(root.path(), copy.path());

    let files = fs::read_dir(copy.path()).unwrap().map(|file| file.unwrap().path());
    for path in files.filter(|path| path.metadata().unwrap().len() == u64::from(SEGMENT_BYTES)) {
        let file = fs::File::options().write(true).open(path).unwrap();
        file.set_len(32 << 10).and_then(|()| file.set_len(SEGMENT_BYTES.into())).unwrap();
    }
    assert!(!sparse_segments(copy.path()).is_empty());

    let _store = Store::open(copy.path());
    assert!(sparse_segments(copy.path()).is_empty());
}

#[test]
#[ignore = "needs a small volume; run it with `ci/disk`"]
fn real_full_disk_allows_a_backup_and_frees_space_in_a_restored_store() {
    let volume = tempfile::tempdir_in(std::env::var_os("FOLIO_SMALL_VOLUME").unwrap()).unwrap();
    let (root, mut original, backup) = set_up();
    original.back_up(&backup).unwrap();
    let restored = volume.path().join("restored");
    StoredBackup::open(&backup).unwrap().restore(&restored, &mut |_| ()).unwrap();

    let mut filler = fs::File::create(volume.path().join("filler")).unwrap();
    std::io::copy(&mut std::io::repeat(1), &mut filler).unwrap_err();
    let mut store = Store::open(&restored);

    let second_backup = root.path().join("second");
    store.back_up(&second_backup).unwrap();
    assert_restores(&second_backup, &store.contents());

    store.set(0..10, None);
    store.delete(0..19);
    for seconds in 0..20 {
        store.stepper.maintain(Instant::ORIGIN + Duration::from_secs(60 * seconds));
    }
    store.fill(20..25, 2);
}

#[test]
#[ignore = "needs a small volume; run it with `ci/disk`"]
fn real_full_disk_fails_the_backup_but_not_the_store() {
    let volume = tempfile::tempdir_in(std::env::var_os("FOLIO_SMALL_VOLUME").unwrap()).unwrap();
    let fill_volume = || {
        let mut filler = fs::File::create(volume.path().join("filler")).unwrap();
        std::io::copy(&mut std::io::repeat(1), &mut filler).unwrap_err();
        filler
    };
    let (_root, mut outside, backup_outside) = set_up();
    let backup_inside = volume.path().join("backup");
    outside.back_up(&backup_inside).unwrap();
    let earlier = outside.contents();

    let mut inside = Store::open(&volume.path().join("store"));
    inside.fill(0..20, 1);
    let reuse_pinned_space = |store: &mut Store| {
        store.delete(0..20);
        fill_volume();
        store.fill(20..25, 2);
    };
    assert_fails(inside.back_up_while(&backup_outside, reuse_pinned_space), "its disk is full");

    // First the metadata has no space, and then only the log.
    let filler = fill_volume();
    assert_fails(outside.back_up(&backup_inside), "space");
    for round in 1..7 {
        outside.fill(round * 50..round * 50 + 50, 2);
        outside.stepper.archive_all().unwrap();
    }
    filler.set_len(filler.metadata().unwrap().len() - (3 << 20)).unwrap();
    assert_fails(outside.back_up(&backup_inside), "but the backup needs");
    assert_restores(&backup_inside, &earlier);

    // Another writer takes the space after the copy of the log has begun.
    filler.set_len(0).unwrap();
    let mut take_space = |progress: Progress| {
        if matches!(progress, Progress::Log { .. }) && filler.metadata().unwrap().len() == 0 {
            let length = fill_volume().metadata().unwrap().len();
            filler.set_len(length - (2 << 20)).unwrap();
        }
    };
    let result = back_up(&backup_inside, &mut |request| outside.answer(request), &mut take_space);
    assert_fails(result, "but the backup needs");

    filler.set_len(0).unwrap();
    outside.back_up(&backup_inside).unwrap();
    assert_restores(&backup_inside, &outside.contents());
}

#[test]
#[ignore = "needs a small volume; run it with `ci/disk`"]
fn real_backup_takes_the_space_of_its_own_unfinished_copy() {
    let volume = tempfile::tempdir_in(std::env::var_os("FOLIO_SMALL_VOLUME").unwrap()).unwrap();
    let (_root, mut store, _) = set_up();
    store.fill(20..620, 2);

    // Without an inventory, every staged file counts as unfinished.
    let backup = volume.path().join("backup");
    store.back_up(&backup).unwrap();
    fs::rename(backup.join("data"), backup.join("staging")).unwrap();
    fs::remove_file(backup.join("staging/.inventory")).unwrap();

    let mut filler = fs::File::create(volume.path().join("filler")).unwrap();
    std::io::copy(&mut std::io::repeat(1), &mut filler).unwrap_err();

    // The filler may have taken the blocks that are reserved for root, which do not count as available.
    while platform::available_bytes(volume.path()).unwrap() < 3 << 20 {
        filler.set_len(filler.metadata().unwrap().len() - (256 << 10)).unwrap();
    }

    store.back_up(&backup).unwrap();
    assert_restores(&backup, &store.contents());
}
