//! Temporary directories for benchmarks that write to disk.

use std::path::Path;

use tempfile::TempDir;

/// A temporary directory that is removed on drop.
///
/// It is next to the executable, because the system's temporary directory may be in memory.
#[derive(Debug)]
pub(in crate::groups) struct Folder(TempDir);

impl Folder {
    /// Creates an empty directory with a unique name.
    pub(in crate::groups) fn create() -> Self {
        let mut parent = std::env::current_exe().expect("failed to locate the executable");
        parent.pop();
        let folder = TempDir::with_prefix_in("folio-benches.storage-", parent);
        Self(folder.expect("failed to create a directory next to the executable"))
    }

    pub(in crate::groups) fn path(&self) -> &Path {
        self.0.path()
    }
}
