//! Copying a store while it is written.
//!
//! The writer [pins](Pinned) one state, and a thread of its own copies that state's files. The destination has a marker
//! file until the copy is synced and verified, so an interrupted backup cannot pass for a store, nor for an empty
//! directory in which a new one may be created.

use std::io;

use super::builder::LogStoreBuilder;
use super::driver::{Core, Job};
use super::error::LogError;
use super::files::{AnyDirectory, AnyFile, read_padded};
use super::format::head::HeadFile;
use super::format::segment::Segment;
use super::format::{COPYING_FILE, file_name, to_usize, watermark};
use super::opening;
use super::writer::Pinned;
use crate::future::Promise;
use crate::storage::file::{LOCK_FILE, is_ignored_file, lock_directory};
use crate::storage::layer::{Directory, Hold, Mode, StoreFile};
use crate::storage::{Damage, OpenError, StoreError};
use crate::wait::wait;

/// The size of each read and write.
const CHUNK_BYTES: u64 = 1 << 20;

/// Checks and locks the `destination`, and copies the store to it. Blocks until the copy is verified.
pub(crate) fn run(core: &Core, destination: impl Directory) -> Result<(), LogError> {
    let path = destination.place();
    let locked = check_empty(&destination).and_then(|()| Ok(lock_directory(&destination, Hold::Alone)?));
    let result = locked.and_then(|_lock| Backup { core, destination: AnyDirectory::new(destination) }.run());
    result.map_err(|error| error.with_path(&path))
}

/// Fails unless the directory is empty, or holds only an unfinished backup.
fn check_empty(destination: &impl Directory) -> Result<(), LogError> {
    let mut names = destination.list().map_err(write_error)?;
    let is_unfinished = names.iter().any(|name| name == COPYING_FILE);
    names.retain(|name| name != LOCK_FILE && !is_ignored_file(name));
    names.retain(|name| !(is_unfinished && name.starts_with("wal-")));

    let Some(name) = names.first() else { return Ok(()) };
    let message = format!("it contains {name}; back up to a new or empty directory");
    Err(OpenError::from(io::Error::new(io::ErrorKind::DirectoryNotEmpty, message)).into())
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn write_error(error: io::Error) -> LogError {
    OpenError::from(io::Error::new(error.kind(), format!("cannot write the backup: {error}"))).into()
}

struct Backup<'a> {
    core: &'a Core,
    destination: AnyDirectory,
}

impl Backup<'_> {
    fn run(&self) -> Result<(), LogError> {
        // Another backup may have finished while this one waited for the lock.
        check_empty(&self.destination)?;

        opening::create_marker(&self.destination, COPYING_FILE).map_err(write_error)?;
        opening::remove_unfinished_store(&self.destination).map_err(write_error)?;
        if let Err(error) = self.copy_and_verify() {
            // This gives back the space. The marker stays, and if this fails, the next backup repeats it.
            let _removed = opening::remove_unfinished_store(&self.destination);
            return Err(error);
        }
        opening::remove_durably(&self.destination, [COPYING_FILE]).map_err(write_error)
    }

    fn copy_and_verify(&self) -> Result<(), LogError> {
        let (promise, pinned) = Promise::new();
        self.core.request(Job::Pin(promise));
        let Pinned { head, active, watermark_position, sealed } = wait(pinned)?;

        // Each segment is released once it is copied. The active one comes first, because it may be a reserved file.
        let copy = self.copy(&active, head.synced)?;
        if let Some(position) = watermark_position {
            copy.write_at(position, watermark::encode(active.salt, 0).as_flattened()).map_err(write_error)?;
        }
        drop(active);
        copy.sync().map_err(write_error)?;

        for segment in sealed {
            self.copy(&segment, segment.size)?.sync().map_err(write_error)?;
        }
        HeadFile::default().persist(&self.destination, head).map_err(write_error)?;

        let report = opening::verify(&self.destination, &LogStoreBuilder::new().read_only(true))?;
        report.damages.into_iter().next().map_or(Ok(()), |damage| Err(StoreError::Damaged(damage).into()))
    }

    /// Copies the first `bytes` of a segment to a file of the segment's size.
    fn copy(&self, segment: &Segment, bytes: u64) -> Result<AnyFile, LogError> {
        let name = file_name(segment.number);
        let read_error = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::Damaged(Damage::new(&name, "missing file")),
            _ => StoreError::read_failed(&format!("could not read {name}"), &error),
        };
        let source = self.core.files.open_uncached(segment.number, Mode::Read);
        self.core.check_open()?;
        let source = source.map_err(read_error)?;

        let copy = self.destination.open(&name, Mode::Create).map_err(write_error)?;
        copy.preallocate(segment.size).map_err(write_error)?;

        let mut buffer = Vec::new();
        for offset in (0..bytes).step_by(to_usize(CHUNK_BYTES)) {
            buffer.resize(to_usize(CHUNK_BYTES.min(bytes - offset)), 0);
            read_padded(&source, offset, &mut buffer).map_err(read_error)?;

            // The next owner of a closed store can reuse its files.
            self.core.check_open()?;
            copy.write_at(offset, &buffer).map_err(write_error)?;
            copy.start_writeback(offset..offset + buffer.len() as u64);
        }
        Ok(copy)
    }
}
