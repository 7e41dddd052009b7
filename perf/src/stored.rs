//! Temporary in-memory or file-backed stores for a run.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{
    Durability, FileOptions, FileStorage, LogStorage, METADATA_FILE, MemoryMetadata, MemoryStorage,
    MetadataStore, RedbMetadata, RedbOptions,
};

use crate::run::RunError;
use crate::settings::{BrokerSettings, Storage};

/// A folder of a run's own, removed with all that is in it when this is dropped.
pub(crate) struct Folder(PathBuf);

impl Folder {
    /// In a folder that is there: a wrong path would be measured as whatever disk it happens to be on.
    fn make(inside: &Path) -> std::io::Result<Self> {
        /// So that runs of one process do not meet.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = inside.join(format!("folio-perf-{}-{number}", std::process::id()));
        std::fs::create_dir(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // What cannot be removed is left to whoever cleans up such folders.
        let _removed = std::fs::remove_dir_all(&self.0);
    }
}

/// The log and metadata stores of a run.
pub(crate) struct Stores {
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    /// The data directory of file-backed stores. Must be dropped after the stores.
    pub(crate) folder: Option<Folder>,
}

/// Creates empty stores for one run.
pub(crate) fn open(settings: &BrokerSettings) -> Result<Stores, RunError> {
    let durability = match settings.storage {
        Storage::Memory => {
            let (log, metadata) = (Arc::new(MemoryStorage::new()), Arc::new(MemoryMetadata::new()));
            return Ok(Stores { log, metadata, folder: None });
        }
        Storage::Written => Durability::Written,
        Storage::Synced => Durability::Synced,
    };
    let inside = settings.folder.clone().unwrap_or_else(std::env::temp_dir);
    let folder = Folder::make(&inside).map_err(|error| {
        RunError::Storage(format!("cannot create a data directory in {}: {error}", inside.display()))
    })?;
    let options = FileOptions { durability, ..FileOptions::default() };
    let storage = |error: &dyn std::fmt::Display| RunError::Storage(error.to_string());
    let (log, _) =
        FileStorage::open(RealDirectory::new(&folder.0), options).map_err(|error| storage(&error))?;
    let metadata = RedbMetadata::open(folder.0.join(METADATA_FILE), &RedbOptions::default())
        .map_err(|error| storage(&error))?;
    Ok(Stores { log: Arc::new(log), metadata: Arc::new(metadata), folder: Some(folder) })
}
