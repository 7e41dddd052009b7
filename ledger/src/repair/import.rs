//! Copies a sound data directory to other stores, such as those of a cluster.
//!
//! Unlike a repair, this reads the directory as the next start would recover it, and keeps the IDs of managed ledgers.
//! The directory is a [sequence of items](items), which each step walks without collecting it:
//!
//! 1. [`ImportSource::survey`] checks the metadata, and measures the items.
//! 2. [`ImportSource::verify`] checks the entries.
//! 3. [`ImportSource::copy_to`] writes the items in [batches](batch), and records its position after each.

mod batch;
mod items;

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use folio_log::storage::ask;
use folio_log::wait;

use self::batch::ImportBatch;
use self::items::{Item, READ_LIMITS};
use crate::encoding::Properties;
use crate::error::Mismatch;
use crate::managed::parse_record_key;
use crate::storage::backup::extent;
use crate::storage::layer::RealDirectory;
use crate::storage::{
    BackupMarks, Change, Expected, FileOptions, FileStorage, LogStorage, MetadataLimits, MetadataReader,
    MetadataStore, OpenError, StoreError,
};

/// Adapts what an application has stored to the destination of an import. Errors are messages for the operator.
///
/// Apart from the defaults, all results must be the same each time, or an interrupted import cannot be resumed.
#[doc(hidden)]
pub trait ImportConversion {
    /// Returns the values that the destination gets unless the source has the same keys.
    fn defaults(&self) -> Vec<(String, Bytes)>;

    /// Checks one of the application's own values. Returns `false` to omit it.
    fn check_value(&self, key: &str, value: &[u8]) -> Result<bool, String>;

    /// Returns `true` if the managed ledger `name` counts towards [`ImportSurvey::topics`].
    fn is_topic(&self, name: &str) -> bool;

    /// Returns `true` if the managed ledger `name` is [replaced](Self::replace) by values. It must fit in memory.
    fn is_replaced(&self, name: &str) -> bool;

    /// Returns the values that replace a managed ledger, whose `id` is unique. They override those of the source.
    fn replace(
        &self,
        name: &str,
        id: u64,
        properties: Properties,
        entries: &[Bytes],
    ) -> Result<Vec<(String, Bytes)>, String>;

    /// Changes the properties of a cursor.
    fn adjust_cursor(&self, properties: &mut Properties);
}

/// Why an import did not finish. The source is unchanged.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The source could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The source needs a repair.
    #[error("the store is damaged: {0}; run `folio repair`, and import its copy")]
    Damaged(String),
    /// The source has something that the destination cannot store.
    #[error("{0}")]
    Unsupported(String),
    /// A read of the source, or a request to the destination, has failed.
    #[error("{0}")]
    Store(StoreError),
}

impl From<StoreError> for ImportError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged(damage) => Self::Damaged(damage.to_string()),
            error => Self::Store(error),
        }
    }
}

impl From<Mismatch> for ImportError {
    fn from(mismatch: Mismatch) -> Self {
        Self::Damaged(mismatch.to_string())
    }
}

/// What an import copies.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ImportSurvey {
    /// The number of managed ledgers that [are topics](ImportConversion::is_topic).
    pub topics: u64,
    /// The number of ledgers.
    pub ledgers: u64,
    /// The total size of the ledgers' group names, in bytes.
    pub group_bytes: u64,
    /// The number of entries.
    pub entries: u64,
    /// The total payload size of the entries, in bytes.
    pub bytes: u64,
    /// The number of metadata values.
    pub values: u64,
    /// The total size of the metadata's keys and values, in bytes.
    pub metadata_bytes: u64,
    /// The *work* of all items, which is the unit of progress. It is greater than 0.
    pub work: u64,
}

/// A data directory that is open for an import. It is never changed, and cannot be opened for writing meanwhile.
///
/// All methods block.
#[doc(hidden)]
pub struct ImportSource {
    log: FileStorage,
    metadata: MetadataReader,
    conversion: Box<dyn ImportConversion>,
    limits: MetadataLimits,
}

#[doc(hidden)]
impl ImportSource {
    /// Opens the store in `path`, for a destination whose metadata store has `limits`.
    pub fn open(
        path: &Path,
        conversion: Box<dyn ImportConversion>,
        limits: MetadataLimits,
    ) -> Result<Self, ImportError> {
        let options = FileOptions { read_only: true, ..FileOptions::default() };
        let (log, mut report) = FileStorage::open(RealDirectory::new(path), options)?;
        report.damages.extend(extent::differences(path, &BackupMarks::read(path)?, report.cut.as_ref())?);
        if !report.damages.is_empty() {
            return Err(OpenError::Damaged(report.damages).into());
        }

        Ok(Self { log, metadata: MetadataReader::open(path)?, conversion, limits })
    }

    /// Checks that the metadata matches the log and fits the destination, and returns the totals.
    ///
    /// `digest` receives the fields that identify the source: its store ID, its metadata and the sizes of its ledgers.
    pub fn survey(&self, digest: &mut dyn FnMut(&[u8])) -> Result<ImportSurvey, ImportError> {
        let store_id = self.check_pairing()?;
        digest(&store_id.unwrap_or(0).to_le_bytes());

        let mut survey = ImportSurvey::default();
        self.walk(&mut |item| {
            survey.work += item.work();
            match item {
                Item::Ledger(ledger) => {
                    survey.ledgers += 1;
                    survey.group_bytes += ledger.group.len() as u64;
                    survey.entries += ledger.entries.cast_unsigned();
                    survey.bytes += ledger.bytes;
                    digest(&ledger.entries.to_le_bytes());
                    digest(&ledger.bytes.to_le_bytes());
                }
                Item::Value(key, value) => {
                    let is_topic = parse_record_key(&key).is_some_and(|name| self.conversion.is_topic(name));
                    survey.topics += u64::from(is_topic);
                    survey.values += 1;
                    survey.metadata_bytes += (key.len() + value.len()) as u64;
                    digest(key.as_bytes());
                    digest(&value);

                    self.limits.validate(&[put(key.clone(), value)]).map_err(|error| {
                        ImportError::Unsupported(format!(
                            "the metadata key {key:?} cannot be stored: {error}"
                        ))
                    })?;
                }
            }
            Ok(())
        })?;

        // A release that measures work differently would resume at the wrong item.
        digest(&survey.work.to_le_bytes());
        Ok(survey)
    }

    /// Reads all entries, and fails if one is damaged. Calls `progress` with the work done.
    pub fn verify(&self, progress: &mut dyn FnMut(u64)) -> Result<(), ImportError> {
        let mut position = 0;
        self.walk(&mut |item| {
            if let Item::Ledger(ledger) = &item {
                let mut done = position;
                self.read(ledger, READ_LIMITS, |_, entries| {
                    done += payload_bytes(&entries);
                    progress(done);
                    Ok(())
                })?;
            }
            position += item.work();
            Ok(())
        })
    }

    /// Copies all items to stores that nothing else uses. Calls `progress` with the work done.
    ///
    /// The stores must be empty, or have an interrupted copy of a source with the same digest. That copy continues from
    /// the position that it has stored under `position_key`, which the caller deletes in the end.
    pub fn copy_to(
        &self,
        log: &dyn LogStorage,
        metadata: &dyn MetadataStore,
        position_key: &str,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), ImportError> {
        let stored = wait(ask(|done| metadata.get(position_key, done)))?;
        let start = stored.and_then(|stored| stored.value[..].try_into().ok()).map_or(0, u64::from_le_bytes);
        progress(start);

        let mut write = |batch: ImportBatch, end: u64| -> Result<(), ImportError> {
            batch.write(self, log, metadata, progress)?;

            let position = put(position_key.to_owned(), Bytes::copy_from_slice(&end.to_le_bytes()));
            wait(ask(|done| metadata.commit(vec![position], done)))?;
            progress(end);
            Ok(())
        };

        let mut batch = ImportBatch::starting_at(start);
        if start == 0 {
            for (key, value) in self.conversion.defaults() {
                batch.push(Item::Value(key, value));
            }
        }

        let mut position = 0;
        self.walk(&mut |item| {
            position += item.work();
            if position > start {
                batch.push(item);
            }
            if batch.is_full(log) {
                write(std::mem::replace(&mut batch, ImportBatch::starting_at(position)), position)?;
            }
            Ok(())
        })?;
        write(batch, position)
    }
}

impl fmt::Debug for ImportSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ImportSource").finish_non_exhaustive()
    }
}

/// Returns an unconditional write, because an interrupted attempt may have stored the key.
fn put(key: String, value: Bytes) -> Change {
    Change { key, expected: Expected::Any, value: Some(value) }
}

fn payload_bytes(entries: &[Bytes]) -> u64 {
    entries.iter().map(|entry| entry.len() as u64).sum()
}
