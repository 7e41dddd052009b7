//! The store's directory behind a trait object, and its open segments and their sizes.

use std::collections::HashMap;
use std::io;
use std::ops::Range;

use folio_sync::{Arc, Mutex, arc_dyn};

use super::format::{file_name, head};
use crate::storage::layer::{Directory, Hold, Mode, StoreFile, is_too_many_files};

const MAX_OPEN_FILES: usize = 128;

/// A file of any [`Directory`]. Clones share the handle.
#[derive(Clone)]
pub(crate) struct AnyFile(Arc<dyn StoreFile>);

impl StoreFile for AnyFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        self.0.read_cached_at(offset, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn start_writeback(&self, range: Range<u64>) {
        self.0.start_writeback(range);
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.0.preallocate(bytes)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.truncate(bytes)
    }

    fn fill_holes(&self) {
        self.0.fill_holes();
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn is_removed(&self) -> bool {
        self.0.is_removed()
    }

    fn drop_cached_range(&self, range: Range<u64>) {
        self.0.drop_cached_range(range);
    }
}

/// Fills `buffer` from `offset`, with zeros past the end of the file, so that checksums tell what is missing.
pub(crate) fn read_padded(file: &AnyFile, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    match file.read_at(offset, buffer) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            let available = usize::try_from(file.size()?.saturating_sub(offset)).unwrap_or(usize::MAX);
            let (present, missing) = buffer.split_at_mut(available.min(buffer.len()));
            missing.fill(0);
            if present.is_empty() { Ok(()) } else { file.read_at(offset, present) }
        }
        read => read,
    }
}

/// A directory whose lock the store already holds, and whose files are [`AnyFile`]s.
pub(crate) struct Locked<D: ?Sized>(Arc<D>);

/// Any directory. The store is thus compiled once, and not in each crate that opens one.
pub(crate) type AnyDirectory = Locked<dyn Directory<File = AnyFile, Lock = ()>>;

impl AnyDirectory {
    pub(crate) fn new(directory: impl Directory) -> Self {
        Self(arc_dyn!(Locked(Arc::new(directory)) => dyn Directory<File = AnyFile, Lock = ()>))
    }
}

impl Clone for AnyDirectory {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<D: Directory + ?Sized> Directory for Locked<D> {
    type File = AnyFile;
    type Lock = ();

    fn open(&self, name: &str, mode: Mode) -> io::Result<AnyFile> {
        Ok(AnyFile(arc_dyn!(self.0.open(name, mode)? => dyn StoreFile)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        self.0.remove_gradually(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn lock(&self, _name: &str, _mode: Hold) -> io::Result<()> {
        Ok(())
    }

    fn place(&self) -> String {
        self.0.place()
    }
}

/// The numbered files, of which a bounded set is open.
pub(crate) struct Files {
    pub(crate) directory: AnyDirectory,
    pub(crate) is_read_only: bool,
    open: Mutex<HashMap<u64, AnyFile>>,
    sizes: Mutex<HashMap<u64, u64>>,
}

impl Files {
    pub(crate) fn new(directory: AnyDirectory, is_read_only: bool) -> Self {
        Self { directory, is_read_only, open: Mutex::default(), sizes: Mutex::default() }
    }

    /// Records the size of a file, or with `None` that it is removed.
    pub(crate) fn note_size(&self, number: u64, size: Option<u64>) {
        let mut sizes = self.sizes.lock();
        match size {
            Some(size) => sizes.insert(number, size),
            None => sizes.remove(&number),
        };
    }

    /// Returns the size of all files of the store.
    pub(crate) fn total_bytes(&self) -> u64 {
        head::FILE_BYTES + self.sizes.lock().values().sum::<u64>()
    }

    pub(crate) fn get_if_open(&self, number: u64) -> Option<AnyFile> {
        self.open.lock().get(&number).cloned()
    }

    pub(crate) fn get(&self, number: u64) -> io::Result<AnyFile> {
        if let Some(file) = self.get_if_open(number) {
            return Ok(file);
        }
        let file = self.open_uncached(number, if self.is_read_only { Mode::Read } else { Mode::Write })?;

        let mut open = self.open.lock();
        let any = open.keys().next().copied().filter(|_| open.len() >= MAX_OPEN_FILES);
        let closed = [any.and_then(|any| open.remove(&any)), open.insert(number, file.clone())];

        // Closing a file can block.
        drop(open);
        drop(closed);
        Ok(file)
    }

    /// Opens a file. At the process's limit on open files, closes the others and tries again.
    pub(crate) fn open_uncached(&self, number: u64, mode: Mode) -> io::Result<AnyFile> {
        let name = file_name(number);
        match self.directory.open(&name, mode) {
            Err(error) if is_too_many_files(&error) => {
                self.close_all();
                self.directory.open(&name, mode)
            }
            opened => opened,
        }
    }

    pub(crate) fn close(&self, number: u64) {
        let closed = self.open.lock().remove(&number);
        drop(closed);
    }

    pub(crate) fn close_all(&self) {
        let closed = std::mem::take(&mut *self.open.lock());
        drop(closed);
    }
}
