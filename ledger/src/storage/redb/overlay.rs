//! A copy-on-write redb backend for inspecting a file without modifying it.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::path::Path;

use folio_sync::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend, StorageError};

use super::uninitialized::is_uninitialized;

const PAGE_BYTES: usize = 4096;

/// A backend that reads from a file and buffers all writes in memory.
#[derive(Debug)]
pub(super) struct OverlayBackend {
    file: FileBackend,
    /// Whether the file is open read-only, in which case only shared locks can be taken.
    is_read_only: bool,
    state: Mutex<OverlayState>,
}

#[derive(Debug)]
struct OverlayState {
    len: u64,
    /// The length of the file prefix that is still visible. Unwritten bytes after it read as zeros.
    base_len: u64,
    /// Full copies of the modified pages, keyed by page index.
    dirty_pages: BTreeMap<u64, Box<[u8; PAGE_BYTES]>>,
}

impl OverlayBackend {
    /// Opens an overlay on an existing file.
    pub(super) fn open(path: &Path) -> Result<Self, DatabaseError> {
        // Taking an exclusive lock requires write access.
        let opened = match OpenOptions::new().read(true).write(true).open(path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) =>
            {
                File::open(path).map(|file| (file, true))
            }
            opened => opened.map(|file| (file, false)),
        };
        let (file, is_read_only) = opened.map_err(StorageError::from)?;
        Self::new(file, is_read_only)
    }

    pub(super) fn new(file: File, is_read_only: bool) -> Result<Self, DatabaseError> {
        let unmade = is_uninitialized(&file).map_err(StorageError::from)?;
        let len = if unmade { 0 } else { file.metadata().map_err(StorageError::from)?.len() };
        let written = Mutex::new(OverlayState { len, base_len: len, dirty_pages: BTreeMap::new() });
        Ok(Self { file: FileBackend::new(file)?, is_read_only, state: written })
    }

    /// Returns `true` if the file is empty or its creation was interrupted.
    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().len == 0
    }

    /// Reads a page from the underlying file, with zeros from `base_len` onwards.
    fn read_base_page(&self, number: u64, of_file: u64) -> io::Result<Box<[u8; PAGE_BYTES]>> {
        let mut page = Box::new([0; PAGE_BYTES]);
        let begin = number * PAGE_BYTES as u64;
        let some =
            usize::try_from(of_file.saturating_sub(begin)).map_or(PAGE_BYTES, |some| some.min(PAGE_BYTES));
        if some > 0 {
            self.file.read(begin, &mut page[..some])?;
        }
        Ok(page)
    }
}

/// Splits a byte range at page boundaries.
///
/// Yields the page index, the offset within that page, and the matching range of the caller's buffer.
fn split_by_page(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let begin = usize::try_from(at % PAGE_BYTES as u64).expect("a page offset fits in usize");
        let part = done..len.min(done + PAGE_BYTES - begin);
        done = part.end;
        (!part.is_empty()).then_some((at / PAGE_BYTES as u64, begin, part))
    })
}

impl StorageBackend for OverlayBackend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let written = self.state.lock();
        if offset.checked_add(out.len() as u64).is_none_or(|end| end > written.len) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        for (number, begin, part) in split_by_page(offset, out.len()) {
            let out = &mut out[part];
            let end = begin + out.len();
            match written.dirty_pages.get(&number) {
                Some(page) => out.copy_from_slice(&page[begin..end]),
                None => out.copy_from_slice(&self.read_base_page(number, written.base_len)?[begin..end]),
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut written = self.state.lock();
        if len < written.len {
            // Truncated bytes must read as zeros if the file grows again.
            let last = len / PAGE_BYTES as u64;
            let mut page = match written.dirty_pages.remove(&last) {
                Some(page) => page,
                None => self.read_base_page(last, written.base_len)?,
            };
            page[usize::try_from(len % PAGE_BYTES as u64).expect("a page offset fits in usize")..].fill(0);
            written.dirty_pages.split_off(&last);
            written.dirty_pages.insert(last, page);
            written.base_len = written.base_len.min(len);
        }
        written.len = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut written = self.state.lock();
        for (number, begin, part) in split_by_page(offset, data.len()) {
            let mut page = match written.dirty_pages.remove(&number) {
                Some(page) => page,
                None => self.read_base_page(number, written.base_len)?,
            };
            page[begin..begin + part.len()].copy_from_slice(&data[part]);
            written.dirty_pages.insert(number, page);
        }
        written.len = written.len.max(offset + data.len() as u64);
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        if self.is_read_only {
            return self.file.try_lock_shared_range(start, end);
        }
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
