//! A redb backend that keeps disk space allocated past the end of its file.
//!
//! Acknowledging and deleting both need metadata commits, so commits have to succeed on a full disk.

use std::fs::File;
use std::io;
use std::ops::Bound;

use folio_log::unstable::platform;
use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend, StorageError};

/// redb grows its file by doubling, so the headroom equals the file's length, within these bounds.
const MIN_HEADROOM: u64 = 2 << 20;
const MAX_HEADROOM: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct HeadroomBackend {
    backend: FileBackend,
    file: File,
    has_headroom: bool,
}

impl HeadroomBackend {
    pub(super) fn new(file: File) -> Result<Self, DatabaseError> {
        let len = file.metadata().map_err(StorageError::from)?.len();
        let clone = file.try_clone().map_err(StorageError::from)?;

        let headroom = Self { backend: FileBackend::new(clone), file, has_headroom: true };
        headroom.reserve(len);
        Ok(headroom)
    }

    /// Returns a backend for a backup, which needs no headroom, but the same [sync](platform::sync_data).
    pub(super) fn for_copy(file: File) -> Result<Self, DatabaseError> {
        let clone = file.try_clone().map_err(StorageError::from)?;
        Ok(Self { backend: FileBackend::new(clone), file, has_headroom: false })
    }

    /// Allocates as much of the headroom as the disk allows. Without it, commits can fail with `Full`.
    fn reserve(&self, len: u64) {
        let mut headroom = len.clamp(MIN_HEADROOM, MAX_HEADROOM);
        while let Err(error) = platform::reserve(&self.file, len + headroom)
            && error.kind() == io::ErrorKind::StorageFull
            && headroom >= 4096
        {
            headroom /= 2;
        }
    }
}

impl StorageBackend for HeadroomBackend {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        // Shrinking a file also frees the space after its end.
        self.backend.set_len(len)?;
        if self.has_headroom {
            self.reserve(len);
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(platform::sync_data(&self.file)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.backend.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}
