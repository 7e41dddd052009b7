//! Temporary directories.

use std::path::Path;

/// A temporary directory that is removed with its contents when dropped.
#[derive(Debug)]
pub struct TempDir(tempfile::TempDir);

impl TempDir {
    /// Creates an empty directory whose name includes `name`.
    ///
    /// # Panics
    /// Panics if the directory cannot be created.
    pub fn new(name: &str) -> Self {
        let directory = tempfile::TempDir::with_prefix(format!("folio-{name}-"));
        Self(directory.expect("the temporary directory must be writable"))
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}
