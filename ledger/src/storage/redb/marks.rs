//! What a metadata file says about backups: whether it is one, its extent, and the backups that preceded it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use redb::{Database, ReadableDatabase, ReadableTable, TableError};

use super::error::{RedbError, catch_redb_panic};
use super::format::{
    EXTENT_TABLE, HISTORY_KEY, LAST_VERSION_KEY, RESTORED_KEY, STORE_TABLE, VALUES_TABLE, decode_value,
};
use super::open_database_with;
use super::overlay::OverlayBackend;
use super::reader::CACHE_BYTES;
use crate::storage::{METADATA_FILE, OpenError, Versioned};

/// What a backup records about one file of its log.
#[derive(Clone, Copy)]
pub(crate) struct FileExtent {
    pub(crate) size: u64,
    /// The length of the part that belongs to the backup. Zeros follow it.
    pub(crate) used_bytes: u64,
    /// The digest of that part.
    pub(crate) digest: u64,
}

/// The files of a backup's log, by name.
pub(crate) type Extent = BTreeMap<String, FileExtent>;

/// Whatever is damaged counts as absent. The checks of the whole file report it.
#[derive(Default)]
pub(crate) struct BackupMarks {
    pub(crate) last_version: u64,
    pub(crate) restored: Option<Versioned>,
    pub(crate) history: Option<Versioned>,
    /// Empty if it is damaged. A backup by an earlier release has none.
    pub(crate) extent: Option<Extent>,
}

impl BackupMarks {
    /// Reads the marks of the store in `directory`, without changing it. Fails only if the file is open elsewhere.
    pub(crate) fn read(directory: &Path) -> Result<Self, OpenError> {
        let path = directory.join(METADATA_FILE);
        if !path.is_file() {
            return Ok(Self::default());
        }

        let opened = open_database_with(METADATA_FILE, CACHE_BYTES, |builder| {
            builder.create_with_backend(OverlayBackend::new(File::open(&path)?, true)?)
        });
        match opened {
            Ok((database, _)) => Ok(Self::of(&database)),
            Err(error @ OpenError::Locked { .. }) => Err(error.with_path(path.display())),
            Err(_) => Ok(Self::default()),
        }
    }

    pub(super) fn of(database: &Database) -> Self {
        let last_version = catch_redb_panic(|| {
            let found = database.begin_read()?.open_table(STORE_TABLE)?.get_owned(LAST_VERSION_KEY)?;
            Ok(found.map_or(0, |version| version.value()))
        });
        let value = |key: &str| {
            catch_redb_panic(|| {
                let found = database.begin_read()?.open_table(VALUES_TABLE)?.get_owned(key)?;
                Ok(found.and_then(|stored| decode_value(key, stored.value())))
            })
        };

        Self {
            last_version: last_version.unwrap_or_default(),
            restored: value(RESTORED_KEY).unwrap_or_default(),
            history: value(HISTORY_KEY).unwrap_or_default(),
            extent: catch_redb_panic(|| read_extent(database)).unwrap_or(Some(Extent::new())),
        }
    }

    /// Returns `true` if this is a backup that has never been used as a store, by any release.
    ///
    /// The last commit of a backup sets [`RESTORED_KEY`], and a store makes a commit before it writes a ledger.
    pub(crate) fn is_unused_backup(&self) -> bool {
        self.restored.as_ref().is_some_and(|restored| restored.version == self.last_version)
    }

    /// Returns the extent that the log must have. An earlier release changes the log without removing the extent.
    pub(crate) fn valid_extent(&self) -> Option<&Extent> {
        self.extent.as_ref().filter(|extent| self.is_unused_backup() && !extent.is_empty())
    }
}

fn read_extent(database: &Database) -> Result<Option<Extent>, RedbError> {
    let table = match database.begin_read()?.open_table(EXTENT_TABLE) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        opened => opened?,
    };

    let mut extent = Extent::new();
    for pair in table.iter()? {
        let (name, fields) = pair?;
        let [size, used_bytes, digest] = fields.value();
        extent.insert(name.value().to_owned(), FileExtent { size, used_bytes, digest });
    }
    Ok(Some(extent))
}
