//! File operations by path, for the platforms on which no directory is held.

use std::fs::File;
use std::io;
use std::path::Path;

use super::{Access, Location};
use crate::storage::layer::opening::reject_non_regular_file;

impl Location {
    pub(crate) fn open_directory(&self) -> io::Result<File> {
        File::open(&self.path)
    }

    pub(crate) fn open(&self, name: impl AsRef<Path>, access: Access) -> io::Result<File> {
        let path = self.path.join(name);
        reject_non_regular_file(&path)?;

        File::options()
            .read(true)
            .write(access != Access::Read)
            .create(matches!(access, Access::Replace | Access::CreateIfMissing))
            .truncate(access == Access::Replace)
            .open(path)
    }

    /// Lists the names that are valid UTF-8. A store creates no others.
    pub(crate) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path.join(name))
    }
}
