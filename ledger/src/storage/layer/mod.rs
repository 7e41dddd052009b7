//! The files of a store: what it needs of a directory, and the real one.

pub(super) mod platform;
#[cfg(feature = "test-util")]
mod sim;

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use folio_sync::thread;

#[cfg(feature = "test-util")]
pub use sim::{Crash, Op, SimDirectory};

/// Tries for a lock, for half a second while somebody holds it: a program that any thread starts has all locks of this process until it runs, and a store that was
/// dropped may have its lock for a moment.
pub(crate) fn retry_while_locked<T>(mut attempt: impl FnMut() -> T, is_held: impl Fn(&T) -> bool) -> T {
    const MAX_ATTEMPTS: u32 = 100;
    const RETRY_INTERVAL: Duration = Duration::from_millis(5);
    for _ in 1..MAX_ATTEMPTS {
        let tried = attempt();
        if !is_held(&tried) {
            return tried;
        }
        thread::sleep(RETRY_INTERVAL);
    }
    attempt()
}

/// Whether a file is not opened because too many are open.
pub(crate) fn is_too_many_files(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| platform::TOO_MANY_FILES.contains(&code))
}

/// Refuses what is there and is no file: whoever opens a pipe may wait for ever, and a folder can be locked.
pub(crate) fn reject_non_regular_file(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(found) if !found.is_file() => {
            let name = path.file_name().unwrap_or_default().display();
            Err(io::Error::other(format!("{name} is no regular file")))
        }
        // What else is wrong is told by opening it.
        _ => Ok(()),
    }
}

/// A directory without directories in it.
pub trait Directory: Send + Sync + 'static {
    /// A file of it.
    type File: StoreFile;
    /// Keeps others out while it lives.
    type Lock: Send + Sync + 'static;

    /// Opens a file.
    ///
    /// # Errors
    /// When it is not there, or the system says so.
    fn open(&self, name: &str, mode: Mode) -> io::Result<Self::File>;

    /// The names of all files.
    ///
    /// # Errors
    /// The system's.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Removes a file; it may be back after a crash until the directory is synced.
    ///
    /// # Errors
    /// The system's.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns when the names of all files are on disk.
    ///
    /// # Errors
    /// The system's.
    fn sync(&self) -> io::Result<()>;

    /// Locks the directory by a file that is made if need be: for oneself, or with others who share it. A lock that is held may be waited for a moment.
    ///
    /// # Errors
    /// `WouldBlock` when it is locked otherwise.
    fn lock(&self, name: &str, how: Hold) -> io::Result<Self::Lock>;

    /// What errors call it.
    fn place(&self) -> String {
        "the directory".to_owned()
    }
}

/// A file of a store.
pub trait StoreFile: Send + Sync + 'static {
    /// Writes all of this at an offset.
    ///
    /// # Errors
    /// The system's; some of it may be written then.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills the buffer from an offset on.
    ///
    /// # Errors
    /// `UnexpectedEof` when the file ends before; otherwise the system's.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;

    /// Returns when what was written to it is on disk, with its length.
    ///
    /// # Errors
    /// The system's; it is not known then what is on disk, and asking again tells nothing.
    fn sync(&self) -> io::Result<()>;

    /// Makes the file this long, full of zeros, with room on the disk for all of it.
    ///
    /// # Errors
    /// The system's, `StorageFull` among them.
    fn preallocate(&self, bytes: u64) -> io::Result<()>;

    /// How long it is.
    ///
    /// # Errors
    /// The system's.
    fn size(&self) -> io::Result<u64>;
}

/// What a file is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// To be read.
    Read,
    /// To be read and written.
    Write,
    /// To be read and written; it is made empty, whether it was there or not.
    Create,
}

/// With whom a directory is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// With nobody.
    Alone,
    /// With others who only read. Makes no file.
    Shared,
}

/// A directory of the system.
#[derive(Clone, Debug)]
pub struct RealDirectory(PathBuf);

impl RealDirectory {
    /// The directory of this path, which must be there; its own name is on disk when whoever made it has synced the directory above.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Its path.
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

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.0)? {
            // What is not text is not of ours.
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.0.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        platform::sync_directory(&self.0)
    }

    fn lock(&self, name: &str, how: Hold) -> io::Result<RealLock> {
        let path = self.0.join(name);
        reject_non_regular_file(&path)?;
        let file = match how {
            Hold::Alone => OpenOptions::new().write(true).create(true).truncate(false).open(path)?,
            Hold::Shared => File::open(path)?,
        };
        let locked = retry_while_locked(
            || match how {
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

/// A file of the system.
#[derive(Debug)]
pub struct RealFile(File);

/// How many zeros are written at once.
const ZERO_FILL_BYTES: usize = 1 << 20;

impl StoreFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        platform::write_all_at(&self.0, bytes, offset)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        platform::read_exact_at(&self.0, into, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if platform::allocate(&self.0, bytes)? {
            return Ok(());
        }
        let zeros = vec![0; ZERO_FILL_BYTES];
        let mut offset = 0;
        while offset < bytes {
            let some =
                usize::try_from(bytes - offset).map_or(ZERO_FILL_BYTES, |rest| rest.min(ZERO_FILL_BYTES));
            platform::write_all_at(&self.0, &zeros[..some], offset)?;
            offset += some as u64;
            // In parts, so that the syncs of others need not wait for all of it.
            if offset.is_multiple_of(8 * ZERO_FILL_BYTES as u64) {
                self.0.sync_data()?;
            }
        }
        self.0.set_len(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

/// The held lock of a [`RealDirectory`].
#[derive(Debug)]
pub struct RealLock {
    /// Its descriptor holds the lock.
    _file: File,
}
