//! File operations that are relative to a directory's descriptor.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Weak;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat, unlinkat};
use rustix::io::retry_on_intr;

use super::{Access, Location};

impl Location {
    /// Calls `operation` with a directory, and the path of the file `name` from there.
    fn at<T>(
        &self,
        name: impl AsRef<Path>,
        operation: impl Fn(BorrowedFd<'_>, &Path) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let held = self.held.lock().iter().find_map(Weak::upgrade);
        Ok(retry_on_intr(|| match &held {
            Some(directory) => operation(directory.as_fd(), name.as_ref()),
            None => operation(CWD, &self.path.join(&name)),
        })?)
    }

    fn open_with(&self, name: &Path, flags: OFlags) -> io::Result<File> {
        let permissions = Mode::from_raw_mode(0o666);
        self.at(name, |base, path| openat(base, path, flags | OFlags::CLOEXEC, permissions)).map(File::from)
    }

    pub(crate) fn open_directory(&self) -> io::Result<File> {
        // An empty path would otherwise stand for the working directory.
        if self.path.as_os_str().is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.open_with(Path::new("."), OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Opens a regular file. Opening a FIFO could block forever, and locking a directory would succeed.
    pub(crate) fn open(&self, name: impl AsRef<Path>, access: Access) -> io::Result<File> {
        let name = name.as_ref();

        // Opening the file reports any other problem.
        if let Ok(found) = self.at(name, |base, path| statat(base, path, AtFlags::empty()))
            && !FileType::from_raw_mode(found.st_mode).is_file()
        {
            return Err(io::Error::other(format!("{} is not a regular file", name.display())));
        }

        let flags = match access {
            Access::Read => OFlags::RDONLY,
            Access::Write => OFlags::RDWR,
            Access::Replace => OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC,
            Access::CreateIfMissing => OFlags::RDWR | OFlags::CREATE,
        };
        self.open_with(name, flags)
    }

    /// Lists the names that are valid UTF-8. A store creates no others.
    pub(crate) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_directory()?)? {
            if let Ok(name) = entry?.file_name().to_str()
                && ![".", ".."].contains(&name)
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.at(name, |base, path| unlinkat(base, path, AtFlags::empty()))
    }

    /// Returns the size of a regular file, or `None` for a symbolic link or anything else.
    #[cfg(target_os = "linux")]
    pub(crate) fn size_unless_link(&self, name: &str) -> Option<u64> {
        let found = self.at(name, |base, path| statat(base, path, AtFlags::SYMLINK_NOFOLLOW)).ok()?;
        found.st_size.try_into().ok().filter(|_| FileType::from_raw_mode(found.st_mode).is_file())
    }
}
