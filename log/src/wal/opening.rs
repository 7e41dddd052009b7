//! Deciding what a locked directory holds, and creating, migrating or recovering its store.
//!
//! A marker file exists while a store is created or migrated. Without it, an interrupted creation could not be told
//! from a store that has lost some of its files. The [lock file](lock_mark) shows a store that has lost them all.

use std::io;

use folio_sync::Arc;

use super::builder::LogStoreBuilder;
use super::error::LogError;
use super::files::{AnyDirectory, Files};
use super::format::{
    COPYING_FILE, CREATING_FILE, CUT_FILE, HEAD_FILE, MIGRATED_FILE, cut, file_name, file_number,
};
use super::migration::{OldStore, is_old_file};
use super::recovery;
use super::registry::Registry;
use super::report::Recovery;
use super::writer::{Writer, write_error};
use crate::storage::layer::opening::{LOCK_FILE, is_ignored_file};
use crate::storage::layer::{Directory, Mode, StoreFile, lock_mark};
use crate::storage::{OpenError, StoreError};

/// The files of a directory, by their roles.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each file can exist without the others")]
struct Listing {
    numbers: Vec<u64>,
    has_head: bool,
    has_cut: bool,
    is_copying: bool,
    is_creating: bool,
    is_migrated: bool,
    /// The files of a store in format 1.
    old_files: Vec<String>,
    foreign_file: Option<String>,
}

impl Listing {
    fn read(directory: &AnyDirectory) -> io::Result<Self> {
        let mut listing = Self::default();
        for name in directory.list()? {
            match (name.as_str(), file_number(&name)) {
                (_, Some(number)) => listing.numbers.push(number),
                (HEAD_FILE, _) => listing.has_head = true,
                (CUT_FILE, _) => listing.has_cut = true,
                (COPYING_FILE, _) => listing.is_copying = true,
                (CREATING_FILE, _) => listing.is_creating = true,
                (MIGRATED_FILE, _) => listing.is_migrated = true,
                _ if is_old_file(&name) => listing.old_files.push(name),
                // An application may keep its own metadata beside the store.
                _ if name == LOCK_FILE || name.starts_with("metadata") || is_ignored_file(&name) => {}
                _ => listing.foreign_file = Some(name),
            }
        }
        Ok(listing)
    }

    fn has_store(&self) -> bool {
        !self.is_creating && (self.has_head || !self.numbers.is_empty())
    }
}

/// Returns `true` for a name that only a store can have in its directory, in any format.
pub(crate) fn is_own_file(name: &str) -> bool {
    [HEAD_FILE, COPYING_FILE].contains(&name) || file_number(name).is_some() || is_old_file(name)
}

fn io_error(error: io::Error) -> LogError {
    OpenError::from(error).into()
}

/// Returns the writer of the store in `directory`, and what its recovery has found.
pub(crate) fn open(
    directory: &AnyDirectory,
    options: &LogStoreBuilder,
) -> Result<(Box<Writer>, Recovery), LogError> {
    // A killed process may have created or removed files without making that durable.
    if !options.read_only {
        directory.sync().map_err(io_error)?;
    }

    let mut report = Recovery::default();
    let mut listing = Listing::read(directory).map_err(io_error)?;
    if listing.is_copying {
        return Err(io_error(io::Error::other(
            "it holds a backup that has not finished; make the backup again",
        )));
    }
    if !listing.has_store() {
        report.is_new = create(directory, listing, options)?;
        listing = Listing::read(directory).map_err(io_error)?;
    }

    if !listing.is_migrated
        && let Some(file) = listing.old_files.first()
    {
        let message =
            format!("it holds two stores: the `wal-` files, and an older one with {file}; remove one");
        return Err(io_error(io::Error::other(message)));
    }

    if listing.has_cut {
        report.cut = Some(cut::read(directory).map_err(io_error)?);
    }

    let mut writer = recover(directory, &listing, options, &mut report)?;
    if options.read_only {
        return Ok((writer, report));
    }

    lock_mark::mark(directory).map_err(io_error)?;
    match writer.start(&report) {
        // Reads work without it, and the first commit tries again.
        Err(StoreError::Full) => {}
        started => started?,
    }

    // The old files can have intact entries that were not copied, which only a salvage or a deletion may give up.
    if listing.is_migrated && !has_losses(&writer.registry) {
        remove_durably(directory, &listing.old_files).map_err(io_error)?;
        remove_durably(directory, [MIGRATED_FILE]).map_err(io_error)?;
    }
    Ok((writer, report))
}

/// Recovers a finished copy of a store although its marker is still there, and returns the report.
pub(crate) fn verify(directory: &AnyDirectory, options: &LogStoreBuilder) -> Result<Recovery, LogError> {
    let mut report = Recovery::default();
    recover(directory, &Listing::read(directory).map_err(io_error)?, options, &mut report)?;
    Ok(report)
}

/// Recovers and verifies the store, and adds its damage to `report`.
fn recover(
    directory: &AnyDirectory,
    listing: &Listing,
    options: &LogStoreBuilder,
    report: &mut Recovery,
) -> Result<Box<Writer>, LogError> {
    let files = Arc::new(Files::new(directory.clone(), options.read_only));
    let recovered = recovery::recover(&files, &listing.numbers, report)?;
    let mut writer = Writer::new(files, options, recovered);
    writer.has_cut_file = listing.has_cut;

    if options.verified_bytes > 0 {
        writer.verify_newest(options.verified_bytes)?;
    }
    report.damages = writer.registry.damages();
    Ok(writer)
}

fn has_losses(registry: &Registry) -> bool {
    registry.loss.lock().is_some()
        || registry.all().iter().any(|log| log.state.lock().contents.loss.is_some())
}

/// Creates a store, with the logs of the one in format 1 if the directory has that. Returns `true` if not.
fn create(directory: &AnyDirectory, listing: Listing, options: &LogStoreBuilder) -> Result<bool, LogError> {
    let has_old_files = !listing.old_files.is_empty();
    let old = if has_old_files { OldStore::open(directory)? } else { None };

    // Only the files of an interrupted migration can have changes, and then the old store has them too.
    let migrated_id = if old.is_some() && listing.is_creating {
        read_migrated_id(directory).map_err(io_error)?
    } else {
        None
    };
    if let Some(number) =
        recovery::find_used_file(directory, &listing.numbers, migrated_id).map_err(io_error)?
    {
        return Err(io_error(io::Error::other(format!(
            "{} has a store's data, but {CREATING_FILE} remains from a start that was interrupted; move the \
             numbered `wal-` files and {HEAD_FILE} into an empty directory",
            file_name(number)
        ))));
    }
    if old.is_none() && !options.may_create() {
        return Err(OpenError::NotFound { path: String::new() }.into());
    }
    if options.read_only {
        let message =
            "it has format 1, which only a migration can read; open it or a copy of it for writing once";
        return Err(io_error(io::Error::new(io::ErrorKind::Unsupported, message)));
    }
    if old.is_none()
        && let Some(file) = listing.foreign_file
    {
        return Err(OpenError::NotAStore { path: String::new(), file }.into());
    }
    if old.is_none() && lock_mark::is_marked(directory).map_err(io_error)? {
        return Err(OpenError::FilesMissing { path: String::new() }.into());
    }

    // In this order, the marker keeps the ID of the unfinished store for as long as any of its files exists.
    remove_unfinished_store(directory).map_err(io_error)?;
    create_marker(directory, CREATING_FILE).map_err(io_error)?;
    if let Err(error) = write_store(directory, old.as_ref(), options) {
        // The earlier release can then use the disk's space again. If this fails, the next open repeats it.
        let _removed = remove_unfinished_store(directory).and_then(|()| directory.remove(CREATING_FILE));
        return Err(match error {
            StoreError::Full if old.is_some() => io_error(io::Error::new(
                io::ErrorKind::StorageFull,
                "migrating the store from format 1 needs free space for a copy of its entries",
            )),
            error => error.into(),
        });
    }

    if has_old_files {
        create_marker(directory, MIGRATED_FILE).map_err(io_error)?;
    }
    remove_durably(directory, [CREATING_FILE]).map_err(io_error)?;
    Ok(old.is_none())
}

fn write_store(
    directory: &AnyDirectory,
    old: Option<&OldStore>,
    options: &LogStoreBuilder,
) -> Result<(), StoreError> {
    let files = Arc::new(Files::new(directory.clone(), options.read_only));
    let recovered = recovery::empty(&files);
    if old.is_some() {
        write_migrated_id(directory, recovered.store_id)
            .map_err(write_error("could not start the migration"))?;
    }
    let mut writer = Writer::new(files, options, recovered);

    writer.write_snapshot()?;
    if let Some(old) = old {
        old.copy_to(&mut writer)?;
        if let Some(found) = &old.cut {
            cut::write(directory, found).map_err(write_error("could not record the incomplete write"))?;
        }
    }
    writer.close()
}

/// Stores the ID of a migration's new store in the marker, so that the next attempt removes no other store's files.
fn write_migrated_id(directory: &AnyDirectory, store_id: u64) -> io::Result<()> {
    let marker = directory.open(CREATING_FILE, Mode::Create)?;
    marker.write_at(0, &store_id.to_be_bytes())?;
    marker.sync()
}

fn read_migrated_id(directory: &AnyDirectory) -> io::Result<Option<u64>> {
    let marker = directory.open(CREATING_FILE, Mode::Read)?;
    let mut store_id = [0; 8];
    if marker.size()? < 8 {
        return Ok(None);
    }

    marker.read_at(0, &mut store_id)?;
    Ok(Some(u64::from_be_bytes(store_id)))
}

pub(crate) fn remove_unfinished_store(directory: &AnyDirectory) -> io::Result<()> {
    let listing = Listing::read(directory)?;
    let mut names: Vec<_> = listing.numbers.into_iter().map(file_name).collect();
    if listing.has_head {
        names.push(HEAD_FILE.to_owned());
    }
    if listing.has_cut {
        names.push(CUT_FILE.to_owned());
    }
    remove_durably(directory, names)
}

pub(crate) fn create_marker(directory: &AnyDirectory, name: &str) -> io::Result<()> {
    directory.open(name, Mode::Create)?;
    directory.sync()
}

pub(crate) fn remove_durably(
    directory: &AnyDirectory,
    names: impl IntoIterator<Item: AsRef<str>>,
) -> io::Result<()> {
    for name in names {
        directory.remove(name.as_ref())?;
    }
    directory.sync()
}
