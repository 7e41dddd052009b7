//! The metadata files of backups. Values are copied as they are stored, with their versions and checksums.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use folio_log::unstable::{platform, random_id};
use redb::{Builder, ReadableDatabase, ReadableTable};

use super::error::{GuardedDatabase, RedbError, catch_redb_panic};
use super::format::{
    DIGEST_SUM_KEY, EXTENT_TABLE, LAST_VERSION_KEY, RESTORED_KEY, STORE_TABLE, VALUES_TABLE, begin_write,
    encode_value, file_damage, key_digest,
};
use super::headroom::HeadroomBackend;
use super::overlay::OverlayBackend;
use super::snapshot::Page;
use super::{BackupMarks, Extent, RedbMetadata, open_database_with};
use crate::storage::{METADATA_FILE, OpenError};

/// Both files are accessed in key order, so a small cache is enough.
const CACHE_BYTES: usize = 4 << 20;

/// The metadata of an earlier backup. It only saves transfers, so what cannot be read counts as absent.
pub(crate) struct EarlierCopy(GuardedDatabase);

impl EarlierCopy {
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let opened = open_database_with(METADATA_FILE, CACHE_BYTES, |builder| {
            builder.create_with_backend(OverlayBackend::new(File::open(path)?, true)?)
        });
        opened.ok().map(|(database, _)| Self(database))
    }

    /// Returns one page of values.
    pub(crate) fn values_after(&self, key: &str) -> Vec<(String, Vec<u8>)> {
        let page = catch_redb_panic(|| Page::read(&self.0.begin_read()?.open_table(VALUES_TABLE)?, key));
        page.unwrap_or_default().values.into_iter().collect()
    }
}

/// A metadata file that is being written.
pub(crate) struct MetadataCopy {
    database: GuardedDatabase,
    file: File,
}

impl MetadataCopy {
    /// Initializes an empty `file` with the source file's own `fields`.
    pub(crate) fn create(file: File, fields: &[(String, u64)]) -> io::Result<Self> {
        let clone = file.try_clone()?;
        let created = catch_redb_panic(|| {
            let backend = HeadroomBackend::for_copy(clone)?;
            let database = GuardedDatabase::new(
                Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(backend)?,
            );

            let write = begin_write(&database)?;
            for (name, value) in fields {
                write.open_table(STORE_TABLE)?.insert(name.as_str(), value)?;
            }
            write.commit()?;
            Ok(Self { database, file })
        });
        created.map_err(into_io_error)
    }

    /// Adds values, and makes them durable.
    pub(crate) fn insert(&self, values: &BTreeMap<String, Vec<u8>>) -> io::Result<()> {
        let inserted = catch_redb_panic(|| {
            let write = begin_write(&self.database)?;
            let mut table = write.open_table(VALUES_TABLE)?;
            for (key, stored) in values {
                table.insert(key.as_str(), stored.as_slice())?;
            }
            drop(table);
            Ok(write.commit()?)
        });
        inserted.map_err(into_io_error)
    }

    /// Returns the marks of the source, once all its values are inserted.
    pub(crate) fn marks(&self) -> BackupMarks {
        BackupMarks::of(&self.database)
    }

    /// Records `extent`, sets [`RESTORED_KEY`] to a new random number as a commit would, and closes the file.
    pub(crate) fn finish(self, extent: &Extent) -> io::Result<()> {
        let marked = catch_redb_panic(|| {
            let write = begin_write(&self.database)?;
            {
                let mut files = write.open_table(EXTENT_TABLE)?;
                for (name, file) in extent {
                    files.insert(name.as_str(), [file.size, file.used_bytes, file.digest])?;
                }

                let mut values = write.open_table(VALUES_TABLE)?;
                let mut store = write.open_table(STORE_TABLE)?;
                let version: u64 = store.get(LAST_VERSION_KEY)?.map_or(0, |last| last.value()) + 1;
                let digest_sum: u64 = store.get(DIGEST_SUM_KEY)?.map_or(0, |sum| sum.value());

                let encoded = encode_value(RESTORED_KEY, version, random_id().to_string().as_bytes());
                if values.insert(RESTORED_KEY, encoded.as_slice())?.is_none() {
                    store.insert(DIGEST_SUM_KEY, digest_sum.wrapping_add(key_digest(RESTORED_KEY)))?;
                }
                store.insert(LAST_VERSION_KEY, version)?;
            }
            Ok(write.commit()?)
        });
        marked.map_err(into_io_error)?;

        // Closing the database writes to its file, and reports no error.
        drop(self.database);
        platform::sync_all(&self.file)
    }
}

impl RedbMetadata {
    /// Checks each value of the closed file in `directory`, and that its keys match the digest of them.
    pub(crate) fn verify(directory: &Path) -> Result<(), OpenError> {
        let mut report = Self::check(directory.join(METADATA_FILE))?;
        if !report.are_keys_intact {
            report.damages.push(file_damage(METADATA_FILE, "missing or damaged keys"));
        }
        if report.damages.is_empty() { Ok(()) } else { Err(OpenError::Damaged(report.damages)) }
    }
}

fn into_io_error(error: RedbError) -> io::Error {
    match error {
        RedbError::Library(error) => match *error {
            redb::Error::Io(error) => error,
            other => io::Error::other(other),
        },
        other => io::Error::other(other.summary()),
    }
}
