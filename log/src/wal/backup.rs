//! Copying a store while it is written.
//!
//! The writer [pins](Pinned) one state, and a thread of its own copies that state's files. The destination has a marker
//! file until the copy is synced and verified, so an interrupted backup cannot pass for a store, nor for an empty
//! directory in which a new one may be created.
//!
//! The copy also gets reserves, so that it can be truncated and compacted on a disk that fills before its first open.

use std::{fmt, io};

use crc32fast::Hasher;

use super::builder::LogStoreBuilder;
use super::driver::{Core, Job};
use super::error::LogError;
use super::files::{AnyDirectory, AnyFile, read_padded};
use super::format::head::{Head, HeadFile};
use super::format::segment::Segment;
use super::format::{COPYING_FILE, file_name, file_number, to_usize, watermark};
use super::opening;
use super::writer::{ActiveContents, Pinned};
use crate::future::Promise;
use crate::storage::layer::opening::{LOCK_FILE, is_ignored_file, lock_directory};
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

/// Converts an error of the store in the destination, which must not pass for an error of the original.
fn destination_error(error: &impl fmt::Display) -> LogError {
    write_error(io::Error::other(error.to_string()))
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
        let Pinned { head, active, watermark_position, sealed, reserves } = wait(pinned)?;

        // Each segment is released once it is copied.
        let mut copies = vec![self.copy_active(active, head, watermark_position)?];
        for segment in sealed {
            let mut copy = self.create_copy(segment.number, segment.size)?;
            self.read_segment(&segment, segment.size, |chunk| copy.append(chunk))?;
            copies.push(copy.finish()?);
        }
        HeadFile::default().persist(&self.destination, head).map_err(write_error)?;
        self.verify(&copies)?;

        let last_number = copies.iter().map(|copy| copy.number).max().unwrap_or(0);
        reserves.allocate(&self.destination, last_number + 1).map_err(|error| destination_error(&error))
    }

    /// Copies the records of the active segment that `head` covers, with a watermark that claims none.
    fn copy_active(
        &self,
        active: ActiveContents,
        head: Head,
        watermark_position: Option<u64>,
    ) -> Result<Written, LogError> {
        let size = match &active {
            ActiveContents::InFile(segment) => segment.size,
            ActiveContents::InMemory { size, .. } => *size,
        };
        let mut copy = self.create_copy(head.number, size)?;

        let watermark = watermark::encode(head.salt, 0);
        let mut append = |chunk: &mut [u8]| {
            // The watermark is aligned, so it lies in one chunk.
            let position = watermark_position.and_then(|position| position.checked_sub(copy.bytes));
            let stored =
                position.and_then(|position| chunk.get_mut(to_usize(position)..)?.first_chunk_mut::<16>());
            if let Some(stored) = stored {
                stored.copy_from_slice(watermark.as_flattened());
            }
            copy.append(chunk)
        };
        match active {
            ActiveContents::InFile(segment) => self.read_segment(&segment, head.synced, append)?,
            ActiveContents::InMemory { mut synced, .. } => append(&mut synced)?,
        }
        copy.finish()
    }

    /// Passes the first `bytes` of a segment to `visit`, in chunks.
    fn read_segment(
        &self,
        segment: &Segment,
        bytes: u64,
        mut visit: impl FnMut(&mut [u8]) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let name = file_name(segment.number);
        let read_error = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::Damaged(Damage::new(&name, "missing file")),
            _ => StoreError::read_failed(&format!("could not read {name}"), &error),
        };
        let source = self.core.files.open_uncached(segment.number, Mode::Read);
        self.core.check_open()?;
        let source = source.map_err(read_error)?;

        let mut buffer = Vec::new();
        for offset in (0..bytes).step_by(to_usize(CHUNK_BYTES)) {
            buffer.resize(to_usize(CHUNK_BYTES.min(bytes - offset)), 0);
            read_padded(&source, offset, &mut buffer).map_err(read_error)?;

            // The next owner of a closed store can reuse its files.
            self.core.check_open()?;
            visit(&mut buffer)?;
        }
        Ok(())
    }

    fn create_copy(&self, number: u64, size: u64) -> Result<FileCopy, LogError> {
        let file = self.destination.open(&file_name(number), Mode::Create).map_err(write_error)?;
        file.preallocate(size).map_err(write_error)?;
        Ok(FileCopy { file, number, bytes: 0, hasher: Hasher::new() })
    }

    /// Verifies the copy. Reports damage of the store only if the destination has just what was read from the store.
    fn verify(&self, copies: &[Written]) -> Result<(), LogError> {
        let report = opening::verify(&self.destination, &LogStoreBuilder::new().read_only(true))
            .map_err(|error| destination_error(&error))?;
        let Some(damage) = report.damages.into_iter().next() else { return Ok(()) };

        for copy in copies {
            copy.compare(&self.destination).map_err(write_error)?;
        }

        // The head is not copied, and a failed read names no segment.
        if file_number(&damage.file).is_none() {
            return Err(destination_error(&damage.what));
        }
        Err(StoreError::Damaged(damage).into())
    }
}

/// A file of the destination that is being written.
struct FileCopy {
    file: AnyFile,
    number: u64,
    bytes: u64,
    hasher: Hasher,
}

impl FileCopy {
    fn append(&mut self, chunk: &[u8]) -> Result<(), LogError> {
        let end = self.bytes + chunk.len() as u64;
        self.file.write_at(self.bytes, chunk).map_err(write_error)?;
        self.file.start_writeback(self.bytes..end);

        self.bytes = end;
        self.hasher.update(chunk);
        Ok(())
    }

    fn finish(self) -> Result<Written, LogError> {
        self.file.sync().map_err(write_error)?;
        Ok(Written { number: self.number, bytes: self.bytes, checksum: self.hasher.finalize() })
    }
}

/// What was written to a file of the destination.
struct Written {
    number: u64,
    bytes: u64,
    checksum: u32,
}

impl Written {
    /// Fails unless the file still starts with what was written.
    fn compare(&self, destination: &AnyDirectory) -> io::Result<()> {
        let name = file_name(self.number);
        let file = destination.open(&name, Mode::Read)?;

        let mut hasher = Hasher::new();
        let mut buffer = Vec::new();
        for offset in (0..self.bytes).step_by(to_usize(CHUNK_BYTES)) {
            buffer.resize(to_usize(CHUNK_BYTES.min(self.bytes - offset)), 0);
            file.read_at(offset, &mut buffer)?;
            hasher.update(&buffer);
        }

        if hasher.finalize() != self.checksum {
            return Err(io::Error::other(format!("its disk returns other data for {name} than was written")));
        }
        Ok(())
    }
}
