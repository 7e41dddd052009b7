//! Tests of opening a `FileStorage` beside a metadata file.

use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{FileStorage, METADATA_FILE, RedbMetadata, RedbOptions};
use folio_test_support::TempDir;

use crate::support::{open, read_only, small};

/// Each error also says what is wrong, so that the user can act on it.
#[test]
fn open_errors_name_the_directory() {
    let temp = TempDir::new("refused");
    let path = temp.path().display().to_string();
    let rejected = |name: &str, options| {
        let error = FileStorage::open(RealDirectory::new(temp.path().join(name)), options).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&format!("{path}/{name}")), "{text}");
        text
    };
    assert!(rejected("none", small()).contains("check that the directory exists"));
    rejected("none", read_only());
    std::fs::create_dir(temp.path().join("other")).unwrap();
    rejected("other", read_only());
    // The directory already has a metadata file with a non-standard name.
    let metadata = temp.path().join("other").join("values.redb");
    let held = RedbMetadata::open(&metadata, &RedbOptions::default()).unwrap();
    let text = rejected("other", small());
    assert!(text.contains("values.redb") && text.contains(METADATA_FILE), "{text}");
    let text = RedbMetadata::open(&metadata, &RedbOptions::default()).unwrap_err().to_string();
    assert!(text.starts_with(&format!("{} is open elsewhere", metadata.display())), "{text}");
    drop(held);
    std::fs::rename(&metadata, metadata.with_file_name(METADATA_FILE)).unwrap();
    let held = open(&RealDirectory::new(temp.path().join("other")), small());
    assert!(rejected("other", small()).contains("is open elsewhere"));
    drop(held);
}
