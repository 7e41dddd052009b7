//! The file system abstraction used by the file store, and its operating system implementation.

#[doc(hidden)]
pub(crate) mod opening;
#[doc(hidden)]
pub(crate) mod platform;
#[cfg(feature = "test-util")]
mod sim;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

pub(crate) use opening::{create_directory, reject_non_regular_file, retry_while_locked};
#[cfg(feature = "test-util")]
pub use sim::{Crash, Op, SimDirectory};

/// The alignment of the offset, the length and the memory of a direct write.
pub(crate) const DIRECT_ALIGN: usize = 4096;

/// Returns `true` if `error` means that the limit on open files was reached.
pub(crate) fn is_too_many_files(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| platform::TOO_MANY_FILES.contains(&code))
}

/// A flat directory that holds a store's files.
pub trait Directory: Send + Sync + 'static {
    /// A handle to an open file in the directory.
    type File: StoreFile;
    /// A guard that holds the directory lock until it is dropped.
    type Lock: Send + Sync + 'static;

    /// Opens the file `name` in the given mode.
    ///
    /// # Errors
    /// Fails if the file does not exist and `mode` is not [`Mode::Create`], or if an I/O error occurs.
    fn open(&self, name: &str, mode: Mode) -> io::Result<Self::File>;

    /// Opens the existing file `name` for writes that bypass the operating system's cache.
    ///
    /// The store only calls [`write_at`](StoreFile::write_at) on this handle, with an offset, a length and an address
    /// that are multiples of 4096. The file's other handles must read those bytes, and their syncs must cover them.
    ///
    /// # Errors
    /// The default returns `Unsupported`. After any error, or a write that fails with `InvalidInput`, the store uses
    /// an ordinary handle.
    fn open_direct(&self, _name: &str) -> io::Result<Self::File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the names of all files in the directory.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Removes a file. Until the directory is synced, the file may reappear after a crash.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Like [`remove`](Self::remove), but may take longer in order not to delay the syncs of other files.
    ///
    /// Reads through handles that are still open may then fail. The default calls `remove`.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }

    /// Blocks until all file creations and removals are durable.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn sync(&self) -> io::Result<()>;

    /// Locks the directory through the lock file `name` and returns a guard.
    ///
    /// An exclusive lock creates the file if necessary. The call may wait briefly for a conflicting lock to
    /// be released.
    ///
    /// # Errors
    /// Returns `WouldBlock` if a conflicting lock is held, or the underlying I/O error.
    fn lock(&self, name: &str, mode: Hold) -> io::Result<Self::Lock>;

    /// Returns the directory's name for use in error messages.
    fn place(&self) -> String {
        "the directory".to_owned()
    }
}

/// An open file that supports positional reads and writes.
pub trait StoreFile: Send + Sync + 'static {
    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Returns the underlying I/O error. Some of the bytes may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes all of `slices` in order, starting at `offset`. The call may advance the slices.
    ///
    /// The default joins them, and calls [`write_at`](Self::write_at).
    ///
    /// # Errors
    /// Returns the underlying I/O error. Some of the bytes may have been written.
    fn write_vectored_at(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let slices: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        self.write_at(offset, &slices.concat())
    }

    /// Reads exactly enough bytes at `offset` to fill `buffer`.
    ///
    /// # Errors
    /// Returns `UnexpectedEof` if the file is too short, or the underlying I/O error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Fills `buffer` like [`read_at`](Self::read_at) if that needs no access to the disk, and returns whether it did.
    ///
    /// An async task may call this, so it must not block. The default returns `false`.
    fn read_cached_at(&self, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }

    /// Hints that the bytes in `range` will be read soon. The default does nothing.
    fn read_ahead(&self, _range: Range<u64>) {}

    /// Hints that the bytes in `range`, which were just written, will be synced soon. The default does nothing.
    fn start_writeback(&self, _range: Range<u64>) {}

    /// Blocks until the file's contents and length are durable.
    ///
    /// # Errors
    /// Returns the underlying I/O error. The contents on disk are then unknown, even if a later sync
    /// succeeds.
    fn sync(&self) -> io::Result<()>;

    /// Extends the file to `bytes` bytes and allocates disk space for all of them.
    ///
    /// New space reads as zeros. Existing contents may be overwritten with zeros.
    ///
    /// # Errors
    /// Returns the underlying I/O error, such as `StorageFull`.
    fn preallocate(&self, bytes: u64) -> io::Result<()>;

    /// Tries to allocate disk space for any holes in the file, without changing its contents. The default does nothing.
    fn fill_holes(&self) {}

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Hints that the operating system should drop its cached copy of the file. The default does nothing.
    ///
    /// After large reads or writes, Linux caches a file in units of up to 2 MiB. Each small synced write then
    /// dirties a whole unit.
    fn drop_cache(&self) {}

    /// Like [`drop_cache`](Self::drop_cache), but only for the bytes in `range`, which have been synced.
    fn drop_cached_range(&self, _range: Range<u64>) {}
}

/// The access mode for [`Directory::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Creates or truncates a file, and opens it for reading and writing.
    Create,
}

/// The lock mode for [`Directory::lock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// An exclusive lock.
    Alone,
    /// A lock shared with other readers. It does not create the lock file.
    Shared,
}

/// A [`Directory`] on the operating system's file system.
#[derive(Clone, Debug)]
pub struct RealDirectory(PathBuf);

impl RealDirectory {
    /// Creates a handle to the existing directory at `path`.
    ///
    /// If the directory is new, the caller must sync its parent to make it durable.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Directory for RealDirectory {
    type File = RealFile;
    type Lock = RealLock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<RealFile> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            Mode::Read => &mut options,
            Mode::Write => options.write(true),
            Mode::Create => options.write(true).create(true).truncate(true),
        };
        let path = self.0.join(name);
        reject_non_regular_file(&path)?;
        options.open(path).map(RealFile)
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, name: &str) -> io::Result<RealFile> {
        let file = self.open(name, Mode::Write)?;
        platform::bypass_cache(&file.0)?;
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.0)? {
            // Skip names that are not valid UTF-8, which the store never creates.
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.0.join(name))
    }

    #[cfg(target_os = "linux")]
    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        // Shrinking the target of a link would destroy a file that the directory does not own.
        let path = self.0.join(name);
        let is_large =
            |found: std::fs::Metadata| found.is_file() && found.len() > platform::SHRINK_STEP_BYTES;
        let file = path.symlink_metadata().is_ok_and(is_large).then(|| self.open(name, Mode::Write));
        self.remove(name)?;

        // A power loss must not bring the file back incomplete. After an error, closing it frees the rest.
        if let Some(Ok(RealFile(file))) = file {
            let _freed = self.sync().and_then(|()| platform::shrink_unlinked(&file));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        platform::sync_directory(&self.0)
    }

    fn lock(&self, name: &str, mode: Hold) -> io::Result<RealLock> {
        let path = self.0.join(name);
        reject_non_regular_file(&path)?;
        let file = match mode {
            Hold::Alone => OpenOptions::new().write(true).create(true).truncate(false).open(path)?,
            Hold::Shared => File::open(path)?,
        };
        let locked = retry_while_locked(
            || match mode {
                Hold::Alone => file.try_lock(),
                Hold::Shared => file.try_lock_shared(),
            },
            |locked| matches!(locked, Err(TryLockError::WouldBlock)),
        );
        match locked {
            Ok(()) => Ok(RealLock { _file: file }),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn place(&self) -> String {
        self.0.display().to_string()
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
    fn write_vectored_at(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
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

    #[cfg(target_os = "linux")]
    fn fill_holes(&self) {
        // A write to a hole reports any lack of space itself.
        let _allocated = self.size().and_then(|bytes| platform::allocate(&self.0, bytes));
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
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
    /// Closing this file releases the lock.
    _file: File,
}
