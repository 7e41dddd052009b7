//! Temporary in-memory or file-backed stores for a run.

use std::sync::Arc;

use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{
    Durability, FileOptions, FileStorage, LogStorage, METADATA_FILE, MemoryMetadata, MemoryStorage,
    MetadataStore, RedbMetadata, RedbOptions,
};
use tempfile::TempDir;

use crate::run::RunError;
use crate::settings::{BrokerSettings, Storage};

/// The log and metadata stores of a run.
pub(crate) struct Stores {
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    /// The data directory of file-backed stores. Must be dropped after the stores.
    pub(crate) folder: Option<TempDir>,
}

/// Creates empty stores for one run.
pub(crate) fn open(settings: &BrokerSettings) -> Result<Stores, RunError> {
    let durability = match settings.storage {
        Storage::Memory => {
            let (log, metadata) =
                (Arc::new(MemoryStorage::with_max_bytes(usize::MAX)), Arc::new(MemoryMetadata::new()));
            return Ok(Stores { log, metadata, folder: None });
        }
        Storage::Written => Durability::Written,
        Storage::Synced => Durability::Synced,
    };
    let inside = settings.folder.clone().unwrap_or_else(std::env::temp_dir);
    // Do not create `inside`: a mistyped path would silently benchmark the wrong disk.
    let folder = TempDir::with_prefix_in("folio-perf-", &inside).map_err(|error| {
        RunError::Storage(format!("cannot create a data directory in {}: {error}", inside.display()))
    })?;
    let options = FileOptions { durability, ..FileOptions::default() };
    let storage = |error: &dyn std::fmt::Display| RunError::Storage(error.to_string());
    let (log, _) =
        FileStorage::open(RealDirectory::new(folder.path()), options).map_err(|error| storage(&error))?;
    let metadata = RedbMetadata::open(folder.path().join(METADATA_FILE), &RedbOptions::default())
        .map_err(|error| storage(&error))?;
    Ok(Stores { log: Arc::new(log), metadata: Arc::new(metadata), folder: Some(folder) })
}
