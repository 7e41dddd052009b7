//! Which parts of the last backup a repetition replaces, and when it keeps that backup.

use std::fs;
use std::path::Path;

use folio_ledger::storage::METADATA_FILE;
use folio_ledger::unstable::StoredBackup;

use super::fixture::{STARTED, Store, assert_restores, copy_store, restore};
use super::set_up;

/// Flips a bit, and leaves the modification time as it was, like a failing disk.
fn flip(path: &Path, offset: usize) {
    let modified = path.metadata().unwrap().modified().unwrap();
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
    fs::File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
}

fn verify(backup: &Path) -> Result<(), String> {
    StoredBackup::open(backup)
        .and_then(|backup| backup.verify(&mut drop).map(drop))
        .map_err(|error| error.to_string())
}

#[test]
fn a_damaged_or_missing_file_fails_the_verification_until_the_next_backup() {
    let (_root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    let data = backup.join("data");
    let names = fs::read_dir(&data).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let names: Vec<_> = names.filter(|name| name.contains('-')).collect();

    let faults: [fn(&Path); 2] = [|path| flip(path, 10), |path| fs::remove_file(path).unwrap()];
    // The active segment is compared with the store's in any case.
    for (fault, repaired) in faults.into_iter().zip([names.len() as u64 - 1, 0]) {
        for name in &names {
            fault(&data.join(name));
        }
        let error = verify(&backup).unwrap_err();
        assert!(names.len() > 7 && names.iter().all(|name| error.contains(name)), "{error}");

        let report = store.back_up(&backup).unwrap();
        assert_eq!((report.repaired_files, report.kept_backup), (repaired, None));
        assert_eq!(verify(&backup), Ok(()));
    }
    assert_restores(&backup, &store.contents());
}

#[test]
fn damage_is_also_replaced_without_digests_and_in_the_inventory_and_the_metadata() {
    let (_root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();

    let inventory = fs::read_to_string(backup.join("data/.inventory")).unwrap();
    let without_digests: String =
        inventory.split_inclusive('\n').filter(|line| !line.contains('#')).collect();
    fs::write(backup.join("data/.inventory"), without_digests.replace("store 0", "store 1")).unwrap();
    flip(&backup.join("data/segment-00000000"), 10_000);
    assert_eq!(store.back_up(&backup).unwrap().repaired_files, 1);

    let metadata = backup.join("data").join(METADATA_FILE);
    for (offset, _) in
        fs::read(&metadata).unwrap().windows(5).enumerate().filter(|(_, text)| text == b"first")
    {
        flip(&metadata, offset);
    }
    assert!(verify(&backup).unwrap_err().contains(METADATA_FILE));

    assert_eq!(store.back_up(&backup).unwrap().kept_backup, Some(1));
    assert_restores(&backup, &store.contents());
}

#[test]
fn a_backup_that_is_copied_over_a_newer_store_is_refused() {
    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    store.fill(19..40, 2);
    drop(store);

    copy_store(&backup.join("data"), &root.path().join("store"));
    let error = folio_ledger::LedgerFactory::open_dir(root.path().join("store")).unwrap_err().to_string();
    assert!(error.contains("does not belong to the backup"), "{error}");
}

#[test]
fn a_newer_backup_is_kept_even_if_the_store_has_overtaken_it() {
    // The second source is like a snapshot of the file system, which leaves no mark of a restore.
    for source in ["backup/data", "store"] {
        let (root, mut store, backup) = set_up();
        store.back_up(&backup).unwrap();
        copy_store(&root.path().join(source), &root.path().join("older"));
        store.fill(19..20, 2);
        assert_eq!(store.back_up(&backup).unwrap().kept_backup, None);

        let mut older = Store::open(&root.path().join("older"));
        older.fill(19..30, 3);
        older.set(0..100, Some(b"later"));
        older.back_up_until(&backup, STARTED + 3).unwrap_err();
        assert_eq!(older.back_up(&backup).unwrap().kept_backup, Some(1), "{source}");
        assert_eq!(older.back_up(&backup).unwrap().kept_backup, None);
        assert_restores(&backup, &older.contents());

        let mut kept = Store::open(&backup.join("kept-1")).contents();
        kept.restored = None;
        assert!(kept == store.contents());
        assert_eq!(store.back_up(&backup).unwrap().kept_backup, Some(2));
    }
}

#[test]
fn restarts_other_backups_and_a_restore_of_the_last_backup_keep_nothing() {
    let (root, mut store, backup) = set_up();
    store.back_up(&backup).unwrap();
    store.back_up(&root.path().join("other")).unwrap();
    drop(store);

    assert_eq!(Store::open(&root.path().join("store")).back_up(&backup).unwrap().kept_backup, None);
    assert_eq!(restore(&backup, &root.path().join("restored")).back_up(&backup).unwrap().kept_backup, None);
}
