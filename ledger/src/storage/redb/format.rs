//! The tables and values in the redb file, and the checks that detect damage to them.

use bytes::Bytes;
use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition, TableError,
    WriteTransaction,
};

use super::MetadataReport;
use super::error::{RedbError, catch_redb_panic};
use super::progress::Progress;
use crate::storage::metadata::Versioned;
use crate::storage::{Damage, OpenError};

pub(super) const VALUES_TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values");
pub(super) const STORE_TABLE: TableDefinition<'_, &str, u64> = TableDefinition::new("store");
/// Only in a backup: the fields of a [`FileExtent`](super::FileExtent) for each file of its log.
pub(super) const EXTENT_TABLE: TableDefinition<'_, &str, [u64; 3]> = TableDefinition::new("extent");
/// The key of the most recently assigned version.
pub(super) const LAST_VERSION_KEY: &str = "version";
/// The key of the wrapping sum of every [`key_digest`]. Format 1 does not have it.
pub(super) const DIGEST_SUM_KEY: &str = "keys";
pub(super) const FORMAT_KEY: &str = "format";
/// The key in [`VALUES_TABLE`] by which an application can tell that its store was restored, and from which backup.
pub(crate) const RESTORED_KEY: &str = "restored";
/// The key in [`VALUES_TABLE`] under which a store counts its backups.
pub(crate) const HISTORY_KEY: &str = "folio-backups";
/// The newest version of Folio's metadata format, which is independent of redb's file format.
///
/// A file has it only once a caller has [asked for it](crate::storage::Change::raise_format).
pub(super) const FORMAT_VERSION: u32 = 3;
/// The format of a new file. It has the same layout as [`FORMAT_VERSION`].
const INITIAL_FORMAT: u32 = 2;
/// The size of the header before each value: an 8-byte version and a 4-byte checksum.
const VALUE_HEADER_BYTES: usize = 12;

/// Fails if the format version is unknown or damaged. Other damage is left to the later checks.
pub(super) fn check_format_version(database: &mut Database, file: &str) -> Result<(), OpenError> {
    let found = catch_redb_panic(|| {
        let found = database.begin_read()?.open_table(STORE_TABLE)?.get_owned(FORMAT_KEY)?;
        Ok(found.map(|found| found.value()))
    });
    match found {
        Ok(Some(found)) if !(1..=u64::from(FORMAT_VERSION)).contains(&found) => {
            match catch_redb_panic(|| Ok(database.check_integrity()?)) {
                Ok(true) => Err(RedbError::UnsupportedFormat(found).into_open_error(file)),
                _ => Err(OpenError::Damaged(vec![file_damage(file, "damaged format version")])),
            }
        }
        _ => Ok(()),
    }
}

/// Begins a transaction that commits in two phases and records redb's allocator state.
///
/// After a one-phase commit and a crash, redb treats damage as an interrupted write and silently returns to
/// the previous commit. The allocator state lets `repair` open a damaged file and read its intact values.
pub(super) fn begin_write(database: &Database) -> Result<WriteTransaction, RedbError> {
    let mut write = database.begin_write()?;
    write.set_two_phase_commit(true);
    write.set_quick_repair(true);
    Ok(write)
}

/// Returns a key's contribution to [`DIGEST_SUM_KEY`]: its checksum, and a count in the upper half.
pub(super) fn key_digest(key: &str) -> u64 {
    1 << 32 | u64::from(crc32c::crc32c(key.as_bytes()))
}

/// Sums the digests of the keys that both a scan and a lookup find.
fn sum_key_digests(values: &impl ReadableTable<&'static str, &'static [u8]>) -> Result<u64, RedbError> {
    let mut progress = Progress::start(values.len()?);
    let mut sum = 0_u64;
    for pair in values.iter()? {
        let (key, _) = pair?;
        progress.count_key();
        if values.get(key.value())?.is_some() {
            sum = sum.wrapping_add(key_digest(key.value()));
        }
    }
    Ok(sum)
}

/// Returns `true` if every stored key can be found. A hidden cursor would let its backlog be trimmed.
pub(super) fn are_keys_intact(database: &Database) -> bool {
    let intact = catch_redb_panic(|| {
        let read = database.begin_read()?;
        let stored = read.open_table(STORE_TABLE)?.get(DIGEST_SUM_KEY)?.map(|sum| sum.value());
        Ok(stored == Some(sum_key_digests(&read.open_table(VALUES_TABLE)?)?))
    });
    intact.unwrap_or(false)
}

/// Creates the tables, or upgrades them from format 1, in one transaction. The file must have been checked.
///
/// `digest_sum` replaces the stored sum, and is needed unless that is known to match the keys.
pub(super) fn create_or_upgrade_tables(
    database: &Database,
    digest_sum: Option<u64>,
) -> Result<(), RedbError> {
    let write = begin_write(database)?;
    {
        let mut store = write.open_table(STORE_TABLE)?;
        write.open_table(VALUES_TABLE)?;

        // From now on, the log may differ from the backup that it came from.
        write.delete_table(EXTENT_TABLE)?;

        let format = store.get(FORMAT_KEY)?.map_or(0, |format| format.value());
        store.insert(FORMAT_KEY, format.max(INITIAL_FORMAT.into()))?;
        if let Some(digest_sum) = digest_sum {
            store.insert(DIGEST_SUM_KEY, digest_sum)?;
        }
    }
    write.commit()?;
    Ok(())
}

/// Passes each key and its stored bytes to `visit`.
///
/// The scan stops at a damaged page, so it is then repeated backwards to reach the values after that page.
fn scan_values(database: &Database, mut visit: impl FnMut(&str, &[u8])) -> Result<(), RedbError> {
    let open = || match database.begin_read()?.open_table(VALUES_TABLE) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        values => Ok(Some(values?)),
    };
    let Some(values) = catch_redb_panic(open)? else { return Ok(()) };
    let mut last = String::new();
    let forwards = catch_redb_panic(|| {
        let mut progress = Progress::start(values.len()?);
        for pair in values.iter()? {
            let (key, value) = pair?;
            progress.count_key();
            visit(key.value(), value.value());
            key.value().clone_into(&mut last);
        }
        Ok(())
    });
    if forwards.is_err() {
        let mut rest = Vec::new();
        let _same_damage = catch_redb_panic(|| {
            for pair in values.iter()?.rev() {
                let (key, value) = pair?;
                if key.value() == last {
                    break;
                }
                rest.push((key.value().to_owned(), value.value().to_vec()));
            }
            Ok(())
        });
        rest.iter().rev().for_each(|(key, value)| visit(key, value));
    }
    forwards
}

/// Fails if the file has any damage, and otherwise returns the value for [`DIGEST_SUM_KEY`].
///
/// Unlike [`inspect`], this does not look up each key, because the integrity check covers the branch pages.
pub(super) fn verify(database: &mut Database, file: &str) -> Result<u64, OpenError> {
    let mut digest_sum = 0_u64;
    let report = find_damage(database, file, |key, _| digest_sum = digest_sum.wrapping_add(key_digest(key)));
    if report.damages.is_empty() { Ok(digest_sum) } else { Err(OpenError::Damaged(report.damages)) }
}

/// Like [`find_damage`], but also reports whether any key is lost.
pub(super) fn inspect(
    database: &mut Database,
    file: &str,
    visit: impl FnMut(&str, Option<Bytes>),
) -> MetadataReport {
    let are_keys_intact = are_keys_intact(database);
    MetadataReport { are_keys_intact, ..find_damage(database, file, visit) }
}

/// Checks every value and redb's own structure. Passes each value to `visit`, or `None` for a damaged one.
fn find_damage(
    database: &mut Database,
    file: &str,
    mut visit: impl FnMut(&str, Option<Bytes>),
) -> MetadataReport {
    let mut report = MetadataReport::default();
    // Values come first: the integrity check repairs or invalidates what it finds damaged.
    let read = scan_values(database, |key, stored| visit(key, check_value(&mut report, file, key, stored)));
    let integrity = catch_redb_panic(|| Ok(database.check_integrity()?));
    match integrity {
        Ok(true) => {}
        Ok(false) => report.damages.push(file_damage(file, "redb integrity check failed")),
        Err(error) => report.damages.push(file_damage(file, error.summary())),
    }
    if let Err(error) = read {
        report.damages.push(file_damage(file, error.summary()));
    }
    report
}

/// Adds a stored value to `report`, and returns its contents unless it is damaged.
pub(super) fn check_value(
    report: &mut MetadataReport,
    file: &str,
    key: &str,
    stored: &[u8],
) -> Option<Bytes> {
    report.values += 1;
    report.bytes += stored.len() as u64;
    let decoded = decode_value(key, stored).map(|value| value.value);
    if decoded.is_none() {
        report.damages.push(value_damage(file, key.to_owned(), "checksum mismatch"));
    }
    decoded
}

pub(super) fn file_damage(file: &str, what: &'static str) -> Damage {
    Damage::new(file, what)
}

/// Creates a [`Damage`] for the value of `key`.
pub(crate) fn value_damage(file: &str, key: String, what: &'static str) -> Damage {
    let mut damage = file_damage(file, what);
    damage.key = Some(key);
    damage
}

fn checksum(key: &str, version: u64, value: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&(key.len() as u64).to_le_bytes());
    let crc = crc32c::crc32c_append(crc, key.as_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &version.to_le_bytes()), value)
}

pub(super) fn encode_value(key: &str, version: u64, value: &[u8]) -> Vec<u8> {
    [&version.to_le_bytes()[..], &checksum(key, version, value).to_le_bytes(), value].concat()
}

pub(super) fn decode_value(key: &str, stored: &[u8]) -> Option<Versioned> {
    let (header, value) = stored.split_at_checked(VALUE_HEADER_BYTES)?;
    let version = u64::from_le_bytes(header[..8].try_into().ok()?);
    let crc = u32::from_le_bytes(header[8..].try_into().ok()?);
    let is_valid = crc == checksum(key, version, value);
    is_valid.then(|| Versioned { version, value: Bytes::copy_from_slice(value) })
}
