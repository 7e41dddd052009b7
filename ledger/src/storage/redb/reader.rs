//! Reads a sound metadata file without changing it, and without loading it into memory.

use std::path::Path;

use bytes::Bytes;
use folio_log::unstable::reject_non_regular_file;
use redb::{ReadOnlyTable, ReadableDatabase, ReadableTable};

use super::error::{GuardedDatabase, RedbError, catch_redb_panic};
use super::format::{VALUES_TABLE, check_format_version, decode_value, verify};
use super::overlay::OverlayBackend;
use super::{METADATA_FILE, open_database_with};
use crate::storage::{OpenError, StoreError};

/// The cache for reading a file from start to end.
pub(super) const CACHE_BYTES: usize = 8 << 20;

/// The values of a metadata file, as the next start would recover them.
pub(crate) struct MetadataReader {
    /// Declared first, so that its transaction ends before the database is closed.
    values: ReadOnlyTable<&'static str, &'static [u8]>,
    _database: GuardedDatabase,
}

impl MetadataReader {
    /// Opens the [`METADATA_FILE`] in `directory`. Fails if any part of it is damaged.
    pub(crate) fn open(directory: &Path) -> Result<Self, OpenError> {
        let path = directory.join(METADATA_FILE);
        Self::open_file(&path).map_err(|error| error.with_path(path.display()))
    }

    fn open_file(path: &Path) -> Result<Self, OpenError> {
        reject_non_regular_file(path)?;
        if !path.try_exists()? || path.metadata()?.len() == 0 {
            return Err(OpenError::MetadataMissing { path: String::new() });
        }

        let (mut database, _) = open_database_with(METADATA_FILE, CACHE_BYTES, |builder| {
            builder.create_with_backend(OverlayBackend::open(path)?)
        })?;
        check_format_version(&mut database, METADATA_FILE)?;
        verify(&mut database, METADATA_FILE)?;

        let values = catch_redb_panic(|| Ok(database.begin_read()?.open_table(VALUES_TABLE)?))
            .map_err(|error| error.into_open_error(METADATA_FILE))?;
        Ok(Self { values, _database: database })
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        read(|| self.values.get(key)?.map(|stored| decode(key, stored.value())).transpose())
    }

    /// Returns the keys that start with `prefix` and their values, in key order.
    pub(crate) fn scan(
        &self,
        prefix: String,
    ) -> Result<impl Iterator<Item = Result<(String, Bytes), StoreError>>, StoreError> {
        let mut pairs = read(|| Ok(self.values.range(prefix.as_str()..)?))?;

        let mut next = move || match pairs.next().transpose()? {
            Some((key, stored)) if key.value().starts_with(&prefix) => {
                Ok(Some((key.value().to_owned(), decode(key.value(), stored.value())?)))
            }
            _ => Ok(None),
        };
        Ok(std::iter::from_fn(move || read(&mut next).transpose()))
    }
}

fn read<R>(call: impl FnOnce() -> Result<R, RedbError>) -> Result<R, StoreError> {
    catch_redb_panic(call).map_err(|error| error.into_read_error(METADATA_FILE))
}

fn decode(key: &str, stored: &[u8]) -> Result<Bytes, RedbError> {
    decode_value(key, stored).map(|found| found.value).ok_or(RedbError::ChecksumMismatch)
}
