//! A backup's directory: checking and locking it, and replacing the backup in it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use folio_log::unstable::{
    LOCK_FILE, MARKER_FILE, create_directory, is_ignored_file, is_log_file, platform, resolve,
};

use super::BackupError;
use super::inventory::INVENTORY_FILE;
use super::protocol::{digest, file_stamp};
use crate::storage::METADATA_FILE;
use crate::storage::layer::{Directory, Hold, RealDirectory, RealLock};

const FORMAT_PREFIX: &str = "folio-backup-format=";
const FORMAT: &str = "1";
const INSTRUCTIONS: &str = "To restore this backup, run `folio restore THIS_DIRECTORY --data NEW_DIRECTORY`.";

/// The name of the last backup between two renames, on a file system that cannot exchange directories.
pub const PREVIOUS: &str = "previous";
const KEPT_PREFIX: &str = "kept-";
pub(crate) const STAGING: &str = "staging";
/// The staged file that is being replaced. Stores ignore names that start with a dot.
pub(super) const OUTDATED_FILE: &str = ".outdated";

pub(super) const BEING_READ: &str = "another command is reading its directory `data`";

/// Returns the name of the directory with a [kept backup](super::BackupReport::kept_backup).
pub fn kept_name(number: u32) -> String {
    format!("{KEPT_PREFIX}{number}")
}

/// Returns `false` if `marker` names no format, and fails with the reason if it names an unsupported one.
pub(crate) fn check_format(marker: &[u8]) -> Result<bool, String> {
    match String::from_utf8_lossy(marker)
        .split_whitespace()
        .next()
        .and_then(|word| word.strip_prefix(FORMAT_PREFIX))
    {
        Some(FORMAT) => Ok(true),
        Some(other) => {
            Err(format!("it has backup format {other}, but this release supports format {FORMAT}"))
        }
        None => Ok(false),
    }
}

/// Returns the options to open or create a file that only its owner can read. A store has messages and credentials.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Creates a private directory and its lock file, unless they exist.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent().filter(|_| !path.exists()) {
        create_directory(parent)?;

        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.recursive(true).create(path)?;
        RealDirectory::new(parent).sync()?;
    }
    private_file().open(path.join(LOCK_FILE)).map(drop)
}

/// Returns the names in a directory, except its lock and the files that stores ignore. A missing one has none.
pub(crate) fn list_names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = match RealDirectory::new(directory).list() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    names.retain(|name| name != LOCK_FILE && !is_ignored_file(name));
    Ok(names)
}

pub(super) fn list(directory: &Path) -> Result<Vec<String>, BackupError> {
    list_names(directory).map_err(BackupError::at(directory))
}

/// A backup's directory, which is locked against other backups.
pub(super) struct Destination {
    root: PathBuf,
    /// The last complete backup, which may not exist.
    pub(super) data: PathBuf,
    /// The backup that is being made.
    pub(super) staging: PathBuf,
    /// The space to leave free, because the store may be writing to the same disk.
    pub(super) margin_bytes: u64,
    root_lock: Option<RealLock>,
    /// Keeps a server from starting on `data`, whose files are linked into `staging`.
    data_lock: Option<RealLock>,
}

impl Destination {
    /// Opens the directory `path`, or creates it.
    pub(super) fn open(path: &Path) -> Result<Self, BackupError> {
        let io_error = BackupError::at(path);
        let root = resolve(path).map_err(io_error)?;
        let mut destination = Self {
            data: root.join("data"),
            staging: root.join(STAGING),
            root,
            margin_bytes: 0,
            root_lock: None,
            data_lock: None,
        };
        destination.check_location()?;
        destination.check_links()?;

        create_private_directory(&destination.root).map_err(io_error)?;
        destination.root_lock = destination.lock(
            &destination.root,
            Hold::Alone,
            "another backup or an import is using it, or a restore",
        )?;
        destination.check_or_write_marker()?;

        destination.finish_renames().map_err(io_error)?;
        destination.data_lock = destination.lock(
            &destination.data,
            Hold::Shared,
            "a server is running on its directory `data`",
        )?;
        create_private_directory(&destination.staging).map_err(io_error)?;
        Ok(destination)
    }

    pub(super) fn refuse(&self, reason: impl Into<String>) -> BackupError {
        BackupError::Destination { path: self.root.clone(), reason: reason.into() }
    }

    /// Returns a number that tells this directory from others, on any machine.
    pub(super) fn id(&self) -> Result<u64, BackupError> {
        let seed = digest(0, self.root.as_os_str().as_encoded_bytes());
        let stamp = self.root.join(MARKER_FILE).metadata().and_then(|marker| file_stamp(seed, &marker));
        stamp.map_err(BackupError::at(&self.root))
    }

    fn check_location(&self) -> Result<(), BackupError> {
        // The lock file is no sign of a store, because it can be removed.
        let has_log = |path: &Path| list(path).is_ok_and(|names| names.iter().any(|name| is_log_file(name)));
        let is_store = |path: &&Path| path.join(METADATA_FILE).exists() && has_log(path);
        if let Some(store) = self.root.ancestors().find(is_store) {
            return Err(self.refuse(format!("it is within the data directory {}", store.display())));
        }

        match list(&self.root)?.first() {
            Some(name) if !self.root.join(MARKER_FILE).exists() => Err(self
                .refuse(format!("it is not a backup, and contains {name:?}; use a new or empty directory"))),
            _ => Ok(()),
        }
    }

    /// Fails if a symbolic link would make the backup write or delete files outside its directory.
    fn check_links(&self) -> Result<(), BackupError> {
        // All other files are unlinked before they are written.
        let mut paths = vec![self.root.join(MARKER_FILE), self.root.join(LOCK_FILE)];
        for directory in [&self.data, &self.staging, &self.root.join(PREVIOUS)] {
            paths.extend([directory.clone(), directory.join(LOCK_FILE), directory.join(INVENTORY_FILE)]);
        }

        match paths.iter().find(|path| path.is_symlink()) {
            Some(link) => Err(self.refuse(format!("{} is a symbolic link; remove it", link.display()))),
            None => Ok(()),
        }
    }

    fn lock(&self, directory: &Path, hold: Hold, conflict: &str) -> Result<Option<RealLock>, BackupError> {
        match RealDirectory::new(directory).lock(LOCK_FILE, hold) {
            Ok(lock) => Ok(Some(lock)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(self.refuse(conflict)),
            Err(error) => Err(BackupError::at(directory)(error)),
        }
    }

    fn check_or_write_marker(&self) -> Result<(), BackupError> {
        let path = self.root.join(MARKER_FILE);
        let io_error = BackupError::at(&path);
        let mut marker = private_file().open(&path).map_err(io_error)?;

        if check_format(&fs::read(&path).map_err(io_error)?).map_err(|reason| self.refuse(reason))? {
            return Ok(());
        }

        // The file is new, or a crash has interrupted its creation.
        let written = marker.write_all(format!("{FORMAT_PREFIX}{FORMAT}\n{INSTRUCTIONS}\n").as_bytes());
        written.and_then(|()| platform::sync_all(&marker)).and_then(|()| self.sync()).map_err(io_error)
    }

    /// Fails if writing `bytes` more would leave less than the margin free.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), BackupError> {
        let needed = bytes.saturating_add(self.margin_bytes);
        match platform::available_bytes(&self.staging) {
            Some(available) if available < needed => Err(self.refuse(format!(
                "its disk has {} MiB of free space, but the backup needs {} MiB, including a margin; the \
                 unfinished copy in `staging` may be deleted",
                available >> 20,
                needed.div_ceil(1 << 20)
            ))),
            _ => Ok(()),
        }
    }

    /// Removes a staged file if it exists.
    pub(super) fn unstage(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.staging.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Creates a staged file. An existing one, which the last backup may share, becomes [`OUTDATED_FILE`].
    ///
    /// It cannot be opened and unlinked instead, because SMB does not free the name of an open file.
    pub(super) fn create(&self, name: &str) -> io::Result<File> {
        let path = self.staging.join(name);
        self.unstage(OUTDATED_FILE)?;
        if path.symlink_metadata().is_ok() {
            fs::rename(&path, self.staging.join(OUTDATED_FILE))?;
        }
        private_file().create_new(true).open(path)
    }

    /// Makes the staged files, which must be durable, the backup.
    ///
    /// The earlier backup moves to the staging directory. If `must_keep`, it is kept under the returned number instead.
    pub(super) fn commit(&mut self, must_keep: bool) -> Result<Option<u32>, BackupError> {
        let staging = RealDirectory::new(&self.staging);
        self.unstage(OUTDATED_FILE).and_then(|()| staging.sync()).map_err(BackupError::at(&self.staging))?;

        self.close_data()?;
        self.swap(must_keep).map_err(BackupError::at(&self.data))
    }

    /// Releases the lock of `data`, because SMB and Windows cannot rename a directory that has an open file.
    fn close_data(&mut self) -> Result<(), BackupError> {
        self.data_lock = None;

        // A reader opens files by name, and would mix the two backups.
        self.lock(&self.data, Hold::Alone, BEING_READ).map(drop)
    }

    fn swap(&self, must_keep: bool) -> io::Result<Option<u32>> {
        let kept = if must_keep { Some(self.keep_data()?) } else { None };

        if !self.data.try_exists()? {
            fs::rename(&self.staging, &self.data)?;
        } else if !platform::exchange(&self.staging, &self.data)? {
            fs::rename(&self.data, self.root.join(PREVIOUS))?;
            self.sync()?;
            fs::rename(&self.staging, &self.data)?;
        }
        self.finish_renames()?;
        Ok(kept)
    }

    /// Moves the last backup to a directory whose number follows those of all kept backups, and returns that number.
    fn keep_data(&self) -> io::Result<u32> {
        let names = list_names(&self.root)?;
        let numbers = names.iter().filter_map(|name| name.strip_prefix(KEPT_PREFIX)?.parse::<u32>().ok());
        let number = numbers.max().unwrap_or(0).saturating_add(1);

        let path = self.root.join(kept_name(number));
        fs::rename(&self.data, &path)?;
        self.sync()?;
        tracing::warn!(path = %path.display(), "kept the last backup, which may have data that the store lacks");
        Ok(number)
    }

    /// Makes the renames of a commit durable, and completes or undoes them if they were interrupted.
    fn finish_renames(&self) -> io::Result<()> {
        // Until this sync, a power loss could turn the staging directory back into the backup.
        self.sync()?;

        let previous = self.root.join(PREVIOUS);
        if previous.try_exists()? {
            fs::rename(previous, if self.data.try_exists()? { &self.staging } else { &self.data })?;
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        RealDirectory::new(&self.root).sync()
    }
}
