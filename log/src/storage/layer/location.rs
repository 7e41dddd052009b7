//! Finding the files of a directory: through its descriptor while it is held, and otherwise by its path.
//!
//! A path can come to name another directory while a store is open, through a rename, a mount, a changed symbolic link
//! or a new working directory.

#[cfg(not(unix))]
mod by_path;
#[cfg(unix)]
mod unix;

use std::fmt;
use std::fs::File;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use folio_sync::Mutex;

/// A held descriptor, in the standard `Arc`, because the `Weak` of `folio_sync::Arc` cannot be named.
pub type Held = Arc<File>;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    /// For writing, and empty.
    Replace,
    CreateIfMissing,
}

/// Clones share the held descriptors.
#[derive(Clone)]
pub(crate) struct Location {
    path: PathBuf,
    /// Descriptors of one directory. No operation on the list can panic halfway.
    held: Arc<AssertUnwindSafe<Mutex<Vec<Weak<File>>>>>,
}

impl Location {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, held: Arc::default() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Finds files through `directory` for as long as the result exists.
    pub(super) fn hold(&self, directory: File) -> Held {
        let directory = Held::new(directory);
        let mut held = self.held.lock();
        held.retain(|earlier| earlier.strong_count() > 0);
        held.push(Held::downgrade(&directory));
        directory
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}
