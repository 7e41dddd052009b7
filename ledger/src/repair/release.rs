//! Releases rescued entries in a closed store.

use std::io;
use std::path::Path;

use folio_log::storage::ask;
use folio_log::wait;

use super::adopt_if_backup;
use crate::managed::{LedgerRecord, parse_record_key, record_key};
use crate::storage::{
    Expected, METADATA_FILE, MetadataStore, OpenError, RedbMetadata, RedbOptions, StoreError,
};

/// Releases the rescued entries of the managed ledgers whose names `select` accepts, and returns those names.
///
/// This is [`ManagedLedger::release_rescued`](crate::ManagedLedger::release_rescued) for a store that is not
/// open. The next opening deletes the entries unless a cursor or the retention settings need them.
///
/// # Errors
/// Fails, and releases nothing, if the metadata in `path` is missing, open elsewhere, or damaged.
pub fn release_rescued(
    path: impl AsRef<Path>,
    mut select: impl FnMut(&str) -> bool,
) -> Result<Vec<String>, OpenError> {
    release_selected(path.as_ref(), &mut select)
}

/// Releases the entries. Not generic, so that it is compiled once instead of in each calling crate.
fn release_selected(path: &Path, select: &mut dyn FnMut(&str) -> bool) -> Result<Vec<String>, OpenError> {
    let file = path.join(METADATA_FILE);
    if !file.exists() {
        return Err(OpenError::NotFound { path: file.display().to_string() });
    }
    adopt_if_backup(path, false)?;

    let metadata = RedbMetadata::open(&file, &RedbOptions::default())?;
    let released = wait(async {
        let mut names = Vec::new();
        let mut changes = Vec::new();
        for (key, version) in ask(|done| metadata.list(&record_key(""), done)).await? {
            if let Some(name) = parse_record_key(&key).filter(|name| select(name))
                && let Some(stored) = ask(|done| metadata.get(&key, done)).await?
                && let Ok(mut record) = LedgerRecord::decode(&stored.value)
                && record.release_rescued()
            {
                changes.push(record.to_change(name, Expected::Version(version)));
                names.push(name.to_owned());
            }
        }
        ask(|done| metadata.commit(changes, done)).await.map(|_| names)
    });
    released.map_err(|error: StoreError| OpenError::from(io::Error::other(error)).with_path(file.display()))
}
