//! Recording in the lock file that its directory has a store.
//!
//! The lock file is created before the store, so its existence cannot tell an interrupted first start from a store
//! whose files were removed. It is therefore empty until the store exists, and one byte long from then on.
//!
//! Only the length is set. That needs no space on a full disk, and works where a lock excludes other handles' writes.

use std::io;

use super::capacity_error;
use super::opening::LOCK_FILE;
use super::{Directory, Mode, StoreFile};

/// Returns `true` if the lock file says that the directory has had a store.
pub(crate) fn is_marked(directory: &impl Directory) -> io::Result<bool> {
    match directory.open(LOCK_FILE, Mode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        opened => Ok(opened?.size()? > 0),
    }
}

/// Marks the lock file of a store whose own files are durable.
pub(crate) fn mark(directory: &impl Directory) -> io::Result<()> {
    let marked = directory.open(LOCK_FILE, Mode::Write).and_then(|file| {
        if file.size()? == 0 {
            file.truncate(1)?;
            file.sync()?;
        }
        Ok(())
    });

    match marked {
        // A custom directory may have no lock file, or be unable to set a length.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported) => Ok(()),
        // A store must open on a full disk. The next open tries again.
        Err(error) if capacity_error(&error).is_some() => Ok(()),
        marked => marked,
    }
}
