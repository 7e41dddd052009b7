//! Preparing the path and taking the lock of a store that is being opened.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use folio_sync::thread;

use super::{Directory, Hold, RealDirectory};
use crate::storage::OpenError;

/// The name of a store's lock file.
pub const LOCK_FILE: &str = "LOCK";

/// Returns `true` for files that operating systems and tools put into otherwise empty directories.
pub fn is_ignored_file(name: &str) -> bool {
    const IGNORED_NAMES: [&str; 5] =
        ["lost+found", "System Volume Information", "$RECYCLE.BIN", "desktop.ini", "Thumbs.db"];
    name.starts_with('.') || IGNORED_NAMES.contains(&name)
}

/// Locks a store's directory.
///
/// A reader needs no lock if the lock file is missing: a writer would have created it.
pub(crate) fn lock_directory<D: Directory>(directory: &D, hold: Hold) -> Result<Option<D::Lock>, OpenError> {
    match directory.lock(LOCK_FILE, hold) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::Locked { path: String::new() })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && hold == Hold::Shared => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Retries `attempt` for about half a second while it finds a lock held, and returns the last result.
///
/// A lock can be held briefly without a real conflict: a child process shares the file locks of a killed
/// parent until it calls `exec`, and a dropped store may not have released its lock yet.
pub fn retry_while_locked<T>(mut attempt: impl FnMut() -> T, is_held: impl Fn(&T) -> bool) -> T {
    const MAX_ATTEMPTS: u32 = 100;
    const RETRY_INTERVAL: Duration = Duration::from_millis(5);
    for _ in 1..MAX_ATTEMPTS {
        let result = attempt();
        if !is_held(&result) {
            return result;
        }
        thread::sleep(RETRY_INTERVAL);
    }
    attempt()
}

/// Fails if `path` exists but is not a regular file.
///
/// Opening a FIFO can block forever, and locking a directory would succeed.
pub fn reject_non_regular_file(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => {
            let name = path.file_name().unwrap_or_default().display();
            Err(io::Error::other(format!("{name} is not a regular file")))
        }
        // Opening the file reports any other problem.
        _ => Ok(()),
    }
}

/// Like [`Path::canonicalize`], for a path that need not exist.
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        match component {
            Component::ParentDir => _ = resolved.pop(),
            Component::Normal(name) => {
                resolved = resolved.join(name).canonicalize().unwrap_or(resolved.join(name));
            }
            root => resolved.push(root),
        }
    }
    Ok(resolved)
}

/// Creates `path` and its missing ancestors, and syncs their parents so that they survive a power loss.
///
/// After a failed sync, removes them again. The next call would otherwise take them for durable.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if path.as_os_str().is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path must not be empty"));
    }

    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    std::fs::create_dir_all(path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => io::ErrorKind::NotADirectory.into(),
        _ => error,
    })?;

    let synced = missing.iter().filter_map(|created| created.parent()).try_for_each(|parent| {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        RealDirectory::new(parent).sync()
    });
    if synced.is_err() {
        for created in missing {
            // This fails if another process has begun to use the directory.
            let _removed = std::fs::remove_dir(created);
        }
    }
    synced
}
