//! The file system abstraction used by the stores, and its operating system implementation.

#[doc(hidden)]
pub(crate) mod location;
pub(crate) mod lock_mark;
#[doc(hidden)]
pub(crate) mod opening;
#[doc(hidden)]
pub(crate) mod platform;
#[doc(hidden)]
pub(crate) mod real;
#[doc(hidden)]
pub(crate) mod removal;
#[cfg(feature = "test-util")]
mod sim;
#[doc(hidden)]
pub(crate) mod util;

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;

pub(crate) use opening::create_directory;
pub use real::{RealDirectory, RealFile, RealLock};
#[cfg(feature = "test-util")]
pub use sim::{Crash, Op, SimDirectory};
pub(crate) use util::{capacity_error, random_id};

/// The alignment of the offset, the length and the memory of a direct write.
pub(crate) const DIRECT_ALIGN: usize = 4096;

/// Returns `true` if `error` means that the limit on open files was reached.
pub(crate) fn is_too_many_files(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| platform::TOO_MANY_FILES.contains(&code))
}

/// Adds to `error` that it comes from syncing `directory`.
fn directory_sync_error(directory: impl fmt::Display, error: io::Error) -> io::Error {
    // This error is recognized by its code, which a new one would not have.
    if is_too_many_files(&error) {
        return error;
    }
    io::Error::new(error.kind(), format!("could not sync the directory {directory}: {error}"))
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

    /// Sets the length of the file to `bytes`. Frees what is cut off, and allocates nothing for what is added.
    ///
    /// # Errors
    /// The default returns `Unsupported`. The store then replaces the file with a shorter one, which on a full disk can
    /// lose its space to another process. It also cannot record in its lock file that it exists.
    fn truncate(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Tries to allocate disk space for any holes in the file, without changing its contents. The default does nothing.
    fn fill_holes(&self) {}

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Returns `true` if the file is known to have no name any more, so that closing it discards its contents.
    ///
    /// The store then fails. The default returns `false`.
    fn is_removed(&self) -> bool {
        false
    }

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
