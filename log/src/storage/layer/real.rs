//! The operating system's directories and files.

use std::fs::{File, TryLockError};
use std::io;
#[cfg(target_os = "linux")]
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::location::{Access, Held, Location};
use super::opening::LOCK_FILE;
use super::opening::retry_while_locked;
use super::{Directory, Hold, Mode, StoreFile, directory_sync_error, platform};

/// A [`Directory`] on the operating system's file system.
///
/// On Unix, a store's lock also holds the directory itself. Until the lock is dropped, this handle and its clones refer
/// to that directory even if it is moved, and removing the lock file does not release it.
#[derive(Clone, Debug)]
pub struct RealDirectory(Location);

impl RealDirectory {
    /// Creates a handle to the existing directory at `path`.
    ///
    /// If the directory is new, the caller must sync its parent to make it durable.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(Location::new(path.into()))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Locks the directory itself, and makes this handle refer to it for as long as the result exists.
    pub(crate) fn lock_directory(&self, mode: Hold) -> io::Result<Option<FileLock>> {
        // Windows refuses to move a directory with open files.
        if cfg!(not(unix)) {
            return Ok(None);
        }

        let directory = self.0.open_directory()?;
        match lock_file(&directory, mode) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            // Some network file systems cannot lock a directory, which leaves the lock file.
            _ => Ok(Some(FileLock(self.0.hold(directory)))),
        }
    }
}

/// Makes `directory` and its clones follow a move for as long as the result exists, without locking it.
pub fn hold_directory(directory: &RealDirectory) -> io::Result<Option<Held>> {
    if cfg!(not(unix)) {
        return Ok(None);
    }
    Ok(Some(directory.0.hold(directory.0.open_directory()?)))
}

/// Opens a regular file of `directory`, for a user that needs more than a [`StoreFile`].
pub fn open_file(directory: &RealDirectory, name: &Path, access: Access) -> io::Result<File> {
    directory.0.open(name, access)
}

fn lock_file(file: &File, mode: Hold) -> io::Result<()> {
    let locked = retry_while_locked(
        || match mode {
            Hold::Alone => file.try_lock(),
            Hold::Shared => file.try_lock_shared(),
        },
        |locked| matches!(locked, Err(TryLockError::WouldBlock)),
    );
    Ok(locked?)
}

impl Directory for RealDirectory {
    type File = RealFile;
    type Lock = RealLock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<RealFile> {
        let access = match mode {
            Mode::Read => Access::Read,
            Mode::Write => Access::Write,
            Mode::Create => Access::Replace,
        };
        self.0.open(name, access).map(RealFile)
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, name: &str) -> io::Result<RealFile> {
        let file = self.open(name, Mode::Write)?;
        platform::bypass_cache(&file.0)?;
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    #[cfg(target_os = "linux")]
    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        // Shrinking the target of a link would destroy a file that the directory does not own.
        let is_large = self.0.size_unless_link(name).is_some_and(|size| size > platform::SHRINK_STEP_BYTES);
        let file = is_large.then(|| self.open(name, Mode::Write));
        self.remove(name)?;

        // A power loss must not bring the file back incomplete. After an error, closing it frees the rest.
        if let Some(Ok(RealFile(file))) = file {
            let _freed = self.sync().and_then(|()| platform::shrink_unlinked(&file));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // Windows has no documented way to sync a directory.
        if cfg!(windows) {
            return Ok(());
        }

        let synced = self.0.open_directory().and_then(|directory| platform::sync_all(&directory));
        synced.map_err(|error| directory_sync_error(self.path().display(), error))
    }

    fn lock(&self, name: &str, mode: Hold) -> io::Result<RealLock> {
        // Locks of other names must not conflict with the store's.
        let directory = if name == LOCK_FILE { self.lock_directory(mode)? } else { None };

        let access = match mode {
            Hold::Alone => Access::CreateIfMissing,
            Hold::Shared => Access::Read,
        };
        let file = self.0.open(name, access)?;
        lock_file(&file, mode)?;
        Ok(RealLock { _file: FileLock(Held::new(file)), _directory: directory })
    }

    fn place(&self) -> String {
        self.path().display().to_string()
    }
}

/// An open file in a [`RealDirectory`].
#[derive(Debug)]
pub struct RealFile(File);

impl RealFile {
    #[doc(hidden)]
    pub fn new(file: File) -> Self {
        Self(file)
    }

    /// Hints that reads through this handle need no read-ahead, and that their pages will not be used again.
    ///
    /// Read-ahead would occupy the disk for long, and cache the active segment in [large units](StoreFile::drop_cache).
    #[doc(hidden)]
    pub fn advise_single_pass(&self) {
        platform::advise_single_pass(&self.0);
    }

    /// Sets the file's length, and makes all of it durable, including its modification time.
    #[doc(hidden)]
    pub fn finish(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)?;
        platform::sync_all(&self.0)
    }
}

/// The size of each write when filling a file with zeros.
const ZERO_FILL_BYTES: usize = 1 << 20;

impl StoreFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        platform::write_all_at(&self.0, bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn write_vectored_at(&self, offset: u64, slices: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        platform::write_all_vectored_at(&self.0, slices, offset)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        platform::read_exact_at(&self.0, buffer, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        let length = buffer.len();
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        rustix::io::preadv2(&self.0, &mut [io::IoSliceMut::new(buffer)], offset, flags) == Ok(length)
    }

    #[cfg(target_os = "linux")]
    fn read_ahead(&self, range: Range<u64>) {
        platform::advise(&self.0, range, rustix::fs::Advice::WillNeed);
    }

    #[cfg(target_os = "linux")]
    fn start_writeback(&self, range: Range<u64>) {
        // Linux starts writing the dirty pages of the range, and does not drop those that are being written.
        self.drop_cached_range(range);
    }

    fn sync(&self) -> io::Result<()> {
        platform::sync_data(&self.0)
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        // Reserve the space instead of writing zeros where possible. This is equally safe, because unwritten
        // space reads as zeros. It makes the median commit slower, but avoids the long stalls that
        // zero-filling the next segment can cause in concurrent commits.
        #[cfg(target_os = "linux")]
        if platform::allocate(&self.0, bytes)? {
            return Ok(());
        }
        let zeros = vec![0; ZERO_FILL_BYTES];
        let mut offset = 0;
        while offset < bytes {
            let chunk_len =
                usize::try_from(bytes - offset).map_or(ZERO_FILL_BYTES, |rest| rest.min(ZERO_FILL_BYTES));
            platform::write_all_at(&self.0, &zeros[..chunk_len], offset)?;
            offset += chunk_len as u64;
            // Sync periodically, so that syncs of other files do not wait for the whole fill to be flushed.
            if offset.is_multiple_of(8 * ZERO_FILL_BYTES as u64) {
                platform::sync_data(&self.0)?;
            }
        }
        self.0.set_len(bytes)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    #[cfg(target_os = "linux")]
    fn fill_holes(&self) {
        // A write to a hole reports any lack of space itself.
        let _allocated = self.size().and_then(|bytes| platform::allocate(&self.0, bytes));
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(unix)]
    fn is_removed(&self) -> bool {
        use std::os::unix::fs::MetadataExt;

        self.0.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self) {
        let _only_a_hint = rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed);
    }

    #[cfg(target_os = "linux")]
    fn drop_cached_range(&self, range: Range<u64>) {
        platform::advise(&self.0, range, rustix::fs::Advice::DontNeed);
    }
}

/// A guard that holds the lock of a [`RealDirectory`] until it is dropped.
#[derive(Debug)]
pub struct RealLock {
    _file: FileLock,
    _directory: Option<FileLock>,
}

/// A locked file or directory, which is unlocked when this is dropped.
#[derive(Debug)]
pub(crate) struct FileLock(Held);

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing the file is not enough while a forked child has a copy of its descriptor.
        let _released_by_closing = self.0.unlock();
    }
}
