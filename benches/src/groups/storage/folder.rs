//! Temporary directories for benchmarks that write to disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary directory that is removed on drop.
///
/// It is next to the executable, because the system's temporary directory may be in memory.
#[derive(Debug)]
pub(in crate::groups) struct Folder(PathBuf);

impl Folder {
    /// Creates an empty directory with a unique name.
    pub(in crate::groups) fn create() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // Relaxed: the number only needs to be unique.
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::current_exe()
            .expect("failed to locate the executable")
            .with_extension(format!("storage-{}-{count}", std::process::id()));
        fs::create_dir(&path).expect("failed to create a directory next to the executable");
        Self(path)
    }

    pub(in crate::groups) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = fs::remove_dir_all(&self.0);
    }
}
