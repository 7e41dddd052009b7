//! Verifying a backup, and restoring it to a new data directory.
//!
//! A restore verifies the copy instead of the backup, which also finds what went wrong while copying. A marker file
//! keeps the directory from being opened until then, and lets a repetition remove what an interrupted restore has left.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use folio_log::unstable::{allocate_reserves, is_log_file, platform, resolve};

use super::restored::{adopt, check_copy, lock_for_reading};
use crate::storage::backup::extent::RESTORING_FILE;
use crate::storage::backup::{
    MARKER_FILE, PREVIOUS, STAGING, check_format, create_private_directory, list_names, private_file,
};
use crate::storage::layer::{Directory, Hold, Mode, RealDirectory, RealFile, RealLock, StoreFile};
use crate::storage::{BackupMarks, Cut, Damage, METADATA_FILE, OpenError, RedbMetadata};

/// The bytes that are copied between two reports of progress.
const STEP_BYTES: u64 = 8 << 20;
/// The progress of a restore at which all files have been copied.
const COPIED_PERCENT: u64 = 60;

/// Why a backup was not verified or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// One of the two directories is unsuitable or in use.
    #[error("{0}")]
    Refused(String),
    /// The backup is damaged in the given ways.
    #[error(
        "the backup is damaged: {}; use another backup, or copy what is intact with `folio repair`",
        .0.join("; ")
    )]
    Damaged(Vec<String>),
    /// A file could not be read or written.
    #[error("cannot restore {}: {error}", .path.display())]
    Io {
        /// The file or its directory.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
}

impl RestoreError {
    fn at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io { path: path.to_owned(), error }
    }
}

impl From<OpenError> for RestoreError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Damaged(damages) => Self::Damaged(damages.iter().map(Damage::to_string).collect()),
            OpenError::Io { path, error } => Self::Io { path: path.into(), error },
            other => Self::Refused(other.to_string()),
        }
    }
}

/// A backup, or a copy of a stopped store, that is open for reading. No backup or server can change it meanwhile.
pub struct StoredBackup {
    data: PathBuf,
    marks: BackupMarks,
    replaces_original: bool,
    _locks: [Option<RealLock>; 2],
}

impl fmt::Debug for StoredBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredBackup").field("data", &self.data).finish_non_exhaustive()
    }
}

impl StoredBackup {
    /// Opens the directory of a backup, or a data directory.
    ///
    /// # Errors
    /// Fails if `path` is neither, or is in use.
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        let refuse =
            |reason: &str| RestoreError::Refused(format!("cannot read {}: {reason}", path.display()));
        let path = path.canonicalize().map_err(|error| refuse(&error.to_string()))?;
        if path.is_file() {
            return Err(refuse("it is a file; if it is an archive, unpack it, and name the directory"));
        }

        let root = path.ancestors().take(2).find(|root| root.join(MARKER_FILE).is_file());
        let mut root_lock = None;
        if let Some(root) = root {
            root_lock = lock_for_reading(root).map_err(|_| refuse("`folio backup` is writing to it"))?;
            let marker = fs::read(root.join(MARKER_FILE)).map_err(|error| refuse(&error.to_string()))?;
            check_format(&marker).map_err(|reason| refuse(&reason))?;
        }

        let candidates = [path.clone(), path.join("data"), path.join(PREVIOUS)];
        let has_store = |directory: &PathBuf| {
            list_names(directory).is_ok_and(|names| names.iter().any(|name| is_store_file(name)))
        };
        let data = candidates.into_iter().find(has_store).ok_or_else(|| {
            refuse("it has no complete backup in `data`; if it has a directory `kept-N`, name that")
        })?;
        if data.join(RESTORING_FILE).exists() || root.is_some_and(|root| data == root.join(STAGING)) {
            return Err(refuse("it is an unfinished copy"));
        }

        let data_lock = lock_for_reading(&data)?;
        if !data.join(METADATA_FILE).exists() {
            return Err(RestoreError::Damaged(vec![format!("{METADATA_FILE} is missing")]));
        }
        Ok(Self {
            marks: BackupMarks::read(&data)?,
            data,
            replaces_original: false,
            _locks: [root_lock, data_lock],
        })
    }

    /// Sets whether the restored store replaces its original, and so lacks [`COPIED_KEY`](super::COPIED_KEY).
    #[must_use]
    pub fn replaces_original(self, replaces_original: bool) -> Self {
        Self { replaces_original, ..self }
    }

    /// Returns the data directory.
    pub fn path(&self) -> &Path {
        &self.data
    }

    /// Returns `true` if the backup records its extent. Otherwise, a log that lacks its last writes can pass as whole.
    pub fn has_extent(&self) -> bool {
        self.marks.valid_extent().is_some()
    }

    /// Reads the whole backup, and changes nothing. Calls `progress` with the percentage done.
    ///
    /// Returns the incomplete last write, which only the copy of a used store may have.
    ///
    /// # Errors
    /// Fails if the backup is damaged or cannot be read.
    pub fn verify(&self, progress: &mut dyn FnMut(u64)) -> Result<Option<Cut>, RestoreError> {
        let cut = self.verify_copy(&self.data, progress)?;
        progress(100);
        Ok(cut)
    }

    fn verify_copy(
        &self,
        directory: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<Cut>, RestoreError> {
        let findings = check_copy(directory, &self.marks, progress)?;
        if findings.faults.is_empty() {
            Ok(findings.cut)
        } else {
            Err(RestoreError::Damaged(findings.faults))
        }
    }

    /// Makes the new or empty directory `into` a verified, durable store. Calls `progress` with the percentage done.
    ///
    /// Returns the incomplete last write, which only the copy of a used store may have.
    ///
    /// # Errors
    /// Fails if `into` is unsuitable, the backup is damaged, or a file cannot be copied. No store is left then.
    pub fn restore(&self, into: &Path, progress: &mut dyn FnMut(u64)) -> Result<Option<Cut>, RestoreError> {
        let io_error = RestoreError::at(into);
        let target = RealDirectory::new(resolve(into).map_err(io_error)?);
        self.check_target(target.path())?;

        let _locks = claim(&target)?;
        let restored = self.write_store(&target, progress);
        if restored.is_err() {
            // The marker stays, or a server would start on the empty directory as if nothing were missing.
            let _removed = remove_store(&target);
            return restored;
        }

        target.remove(RESTORING_FILE).and_then(|()| target.sync()).map_err(io_error)?;
        progress(100);
        restored
    }

    fn check_target(&self, target: &Path) -> Result<(), RestoreError> {
        if target.is_symlink() {
            return Err(refuse_target(target, "it is a symbolic link to nothing"));
        }
        if target.starts_with(&self.data) || target.ancestors().any(|path| path.join(MARKER_FILE).exists()) {
            return Err(refuse_target(target, "it is within a backup"));
        }
        if target.ancestors().skip(1).any(|path| path.join(METADATA_FILE).exists()) {
            return Err(refuse_target(target, "it is within a data directory"));
        }

        let names = list_names(target).map_err(|error| refuse_target(target, &error.to_string()))?;
        if names.is_empty() || target.join(RESTORING_FILE).exists() {
            return Ok(());
        }
        Err(refuse_target(target, "it is not empty; move it away, or name a new directory"))
    }

    fn write_store(
        &self,
        target: &RealDirectory,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<Cut>, RestoreError> {
        let io_error = RestoreError::at(target.path());
        remove_store(target).map_err(io_error)?;

        // The extent decides what is copied, so it is checked first.
        progress(0);
        if self.has_extent() {
            RedbMetadata::verify(&self.data)?;
        }

        let files = self.files().map_err(RestoreError::at(&self.data))?;
        let total_bytes = files.iter().map(|file| file.used_bytes).sum::<u64>().max(1);
        if let Some(available) = platform::available_bytes(target.path()).filter(|&free| free < total_bytes) {
            let reason = format!(
                "its disk has {} MiB of free space, but the backup has {} MiB",
                available >> 20,
                total_bytes.div_ceil(1 << 20)
            );
            return Err(refuse_target(target.path(), &reason));
        }

        let mut done_bytes = 0;
        for file in files {
            let copy = target.path().join(&file.name);
            let mut on_step = |bytes| {
                done_bytes += bytes;
                progress(COPIED_PERCENT * done_bytes / total_bytes);
            };
            file.copy(&self.data, &copy, &mut on_step).map_err(RestoreError::at(&copy))?;
        }
        target.sync().map_err(io_error)?;

        let cut = self.verify_copy(target.path(), &mut |percent| {
            progress(COPIED_PERCENT + (100 - COPIED_PERCENT) * percent / 100);
        })?;
        adopt(target.path(), &self.marks, self.replaces_original)?;
        allocate_reserves(target).map_err(io_error)?;
        Ok(cut)
    }

    fn files(&self) -> io::Result<Vec<StoredFile>> {
        let mut files = Vec::new();
        for name in list_names(&self.data)?.into_iter().filter(|name| is_store_file(name)) {
            let size = RealDirectory::new(&self.data).open(&name, Mode::Read)?.size()?;
            let recorded = self.marks.valid_extent().and_then(|extent| extent.get(&name));
            let used_bytes = recorded.map_or(size, |file| file.used_bytes.min(size));
            files.push(StoredFile { name, size, used_bytes });
        }

        // The metadata goes last, because every release refuses a log without it.
        files.sort_by_key(|file| file.name == METADATA_FILE);
        Ok(files)
    }
}

struct StoredFile {
    name: String,
    size: u64,
    used_bytes: u64,
}

impl StoredFile {
    fn copy(&self, directory: &Path, to: &Path, on_step: &mut dyn FnMut(u64)) -> io::Result<()> {
        let mut source = File::open(directory.join(&self.name))?.take(self.used_bytes);
        let mut copy = private_file().create_new(true).open(to)?;
        while let bytes @ 1.. = io::copy(&mut source.by_ref().take(STEP_BYTES), &mut copy)? {
            on_step(bytes);
        }

        // The verification must read the disk.
        let copy = RealFile::new(copy);
        copy.finish(self.size)?;
        copy.drop_cache();
        Ok(())
    }
}

fn is_store_file(name: &str) -> bool {
    name == METADATA_FILE || is_log_file(name)
}

fn refuse_target(target: &Path, reason: &str) -> RestoreError {
    RestoreError::Refused(format!("cannot restore to {}: {reason}", target.display()))
}

/// Creates the target and its marker, and locks it against servers and other restores.
fn claim(target: &RealDirectory) -> Result<[Option<RealLock>; 2], RestoreError> {
    let refuse = |error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock => refuse_target(target.path(), "another restore is writing to it"),
        _ => refuse_target(target.path(), &error.to_string()),
    };
    create_private_directory(target.path()).map_err(refuse)?;
    let store_lock = lock_for_reading(target.path())?;
    let marker_lock = target.lock(RESTORING_FILE, Hold::Alone).map_err(refuse)?;

    // The other restore may have finished while this one was waiting for the lock.
    if !target.path().join(RESTORING_FILE).exists() {
        return Err(refuse(io::ErrorKind::WouldBlock.into()));
    }
    target.sync().map_err(refuse)?;
    Ok([store_lock, Some(marker_lock)])
}

fn remove_store(target: &RealDirectory) -> io::Result<()> {
    target.list()?.iter().filter(|name| is_store_file(name)).try_for_each(|name| target.remove(name))
}
