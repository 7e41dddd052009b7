//! The sources and clusters that an import refuses before it writes.

use std::fs;
use std::path::Path;

use folio_cluster::test_util::MemoryEngines;
use folio_ledger::storage::METADATA_FILE;
use folio_ledger::storage::backup::{LOCK_FILE, MARKER_FILE};
use folio_ledger::storage::layer::{Directory, Hold, RealDirectory};
use folio_ledger::{ImportSurvey, wait};

use super::{
    BUFFER_BYTES, append_to, damage, edit_value, factory, imported, join, store, try_import, varints_size,
};

/// Checks that the import fails with `cause`, and changes neither engine.
#[track_caller]
fn assert_refused(source: &Path, engines: &MemoryEngines, cause: &str) {
    let before = engines.save();
    let error = try_import(source, engines).unwrap_err().to_string();

    assert!(error.contains(cause), "{error}");
    assert!(engines.save() == before, "the cluster was changed");
}

#[track_caller]
fn assert_source_refused(source: &Path, cause: &str) {
    assert_refused(source, &MemoryEngines::new(), cause);
}

#[test]
fn a_missing_or_running_source_is_refused() {
    let data = tempfile::tempdir().unwrap();
    assert_source_refused(data.path(), "there is no store");

    let _running = factory().open(data.path()).unwrap();
    assert_source_refused(data.path(), "is open elsewhere");
}

#[test]
fn a_backup_that_is_being_replaced_is_refused() {
    let backup = tempfile::tempdir().unwrap();
    let data = backup.path().join("data");
    append_to(&data, 1, 1);
    fs::write(backup.path().join(MARKER_FILE), "").unwrap();

    let lock = RealDirectory::new(backup.path()).lock(LOCK_FILE, Hold::Alone).unwrap();
    assert_source_refused(backup.path(), "`folio backup` is writing to it");
    assert_source_refused(&data, "`folio backup` is writing to it");

    drop(lock);
    assert_eq!(try_import(backup.path(), &MemoryEngines::new()).unwrap().entries, 1);
}

#[test]
fn a_damaged_entry_needs_a_repair_first() {
    // Opening the store checks only the newest segment.
    for topics in [2, 24] {
        let data = store(topics, 8 << 10);
        damage(data.path(), b"entry001");
        assert_source_refused(data.path(), "`folio repair`");

        let repaired = tempfile::tempdir().unwrap();
        folio::repair(data.path(), repaired.path(), drop).unwrap();
        assert_eq!(try_import(repaired.path(), &MemoryEngines::new()).unwrap().entries, topics as u64 - 1);
    }
}

#[test]
fn outdated_foreign_and_missing_metadata_is_refused() {
    let data = store(1, 1);
    let file = data.path().join(METADATA_FILE);
    let outdated = fs::read(&file).unwrap();
    append_to(data.path(), 1, 1);

    fs::write(&file, outdated).unwrap();
    assert_source_refused(data.path(), "the metadata is older than the log");

    // With this `unlisted_below`, the same ledger predates the pairing.
    edit_value(data.path(), "folio-store-id", |pairing| {
        pairing.truncate(varints_size(pairing, 1));
        pairing.extend([0xff, 0xff, 0xff, 0xff, 0x7f, 1]);
    });
    assert_source_refused(data.path(), "an earlier release has left ledger");

    fs::copy(store(1, 1).path().join(METADATA_FILE), &file).unwrap();
    assert_source_refused(data.path(), "belongs to another store");
    fs::remove_file(&file).unwrap();
    assert_source_refused(data.path(), "is missing or empty");
}

#[test]
fn values_on_which_no_broker_would_start_are_refused() {
    for (key, value, cause) in [
        ("catalog/record/tenant/shop", r#"{"adminRoles":7}"#, "the record folio://tenant/shop is damaged"),
        ("catalog/head", r#"{"format":2}"#, "upgrade Folio"),
        ("ledgers/0", "\x7f", "upgrade Folio"),
    ] {
        let data = store(1, 1);
        edit_value(data.path(), key, |stored| *stored = value.into());

        assert_source_refused(data.path(), cause);
    }
}

#[test]
fn a_large_cursor_is_imported_whole_or_refused() {
    let data = tempfile::tempdir().unwrap();
    let ack_set = [5; 1_000];
    let add_partly_acknowledged = |count| {
        let factory = factory().open(data.path()).unwrap();
        let ledger = wait(factory.ledger("orders")).unwrap();
        let cursor = wait(ledger.durable_cursor("billing")).unwrap();

        let appends: Vec<_> = (0..count).map(|_| ledger.append_future("batch".into())).collect();
        let positions: Vec<_> = appends.into_iter().map(|append| wait(append).unwrap()).collect();
        for &position in &positions {
            cursor.delete_batch_indexes(position, &ack_set).unwrap();
        }
        wait(factory.close()).unwrap();
        positions
    };

    let positions = add_partly_acknowledged(147);
    let cluster = imported(data.path()).link().connect().unwrap();
    for _owner in 0..2 {
        let factory = factory().with_stores(cluster.log(), cluster.metadata()).unwrap();
        let ledger = wait(factory.ledger("orders")).unwrap();
        let cursor = wait(ledger.durable_cursor("billing")).unwrap();
        assert!(positions.iter().all(|&position| cursor.ack_set(position).as_deref() == Some(&ack_set[..])));
        wait(factory.close()).unwrap();
    }

    add_partly_acknowledged(1);
    assert_source_refused(data.path(), r#"the subscription "billing" of "orders" take"#);
}

#[test]
fn a_cluster_that_is_running_or_has_data_is_refused() {
    let data = store(1, 1);

    let engines = MemoryEngines::new();
    let _running = join(folio::Server::builder(), &engines);
    let error = try_import(data.path(), &engines).unwrap_err();
    assert!(error.to_string().contains("stop all brokers"), "{error}");

    let engines = imported(data.path());
    assert_refused(data.path(), &engines, "the import of this source is already complete");
    assert_refused(store(1, 1).path(), &engines, "it has stored topics or settings");
    assert_refused(data.path(), &engines.with_empty_etcd(), "the bucket is not empty");
}

#[test]
fn ledgers_whose_history_could_fill_etcd_are_refused() {
    let target = MemoryEngines::new().link().import_target(BUFFER_BYTES).unwrap();
    let mut survey = ImportSurvey::default();
    survey.ledgers = 1_000_000;
    assert_eq!(target.check("source", &survey), Ok(false));

    survey.group_bytes = 40 * survey.ledgers;
    let error = target.check("source", &survey).unwrap_err();
    assert!(error.to_string().contains("needs an etcd quota of 2533333333 bytes"), "{error}");
}
