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
        let uninitialized = is_uninitialized(&file).map_err(StorageError::from)?;
        let len = if uninitialized { 0 } else { file.metadata().map_err(StorageError::from)?.len() };
        let state = Mutex::new(OverlayState { len, base_len: len, dirty_pages: BTreeMap::new() });
        Ok(Self { file: FileBackend::new(file), is_read_only, state })
    }

    /// Returns `true` if the file is empty or its creation was interrupted.
    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().len == 0
    }

    /// Reads a page from the underlying file, with zeros from `base_len` onwards.
    fn read_base_page(&self, page_index: u64, base_len: u64) -> Result<Box<[u8; PAGE_BYTES]>, BackendError> {
        let mut page = Box::new([0; PAGE_BYTES]);
        let start = page_index * PAGE_BYTES as u64;
        let available = usize::try_from(base_len.saturating_sub(start))
            .map_or(PAGE_BYTES, |available| available.min(PAGE_BYTES));
        if available > 0 {
            self.file.read(start, &mut page[..available])?;
        }
        Ok(page)
    }
}

/// Splits a byte range at page boundaries.
///
/// Yields the page index, the offset within that page, and the matching range of the caller's buffer.
fn split_by_page(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut consumed = 0;
    std::iter::from_fn(move || {
        let position = offset + consumed as u64;
        let start = usize::try_from(position % PAGE_BYTES as u64).expect("a page offset fits in usize");
        let range = consumed..len.min(consumed + PAGE_BYTES - start);
        consumed = range.end;
        (!range.is_empty()).then_some((position / PAGE_BYTES as u64, start, range))
    })
}

impl StorageBackend for OverlayBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.state.lock();
        if offset.checked_add(out.len() as u64).is_none_or(|end| end > state.len) {
            return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
        }
        for (page_index, start, range) in split_by_page(offset, out.len()) {
            let out = &mut out[range];
            let end = start + out.len();
            match state.dirty_pages.get(&page_index) {
                Some(page) => out.copy_from_slice(&page[start..end]),
                None => out.copy_from_slice(&self.read_base_page(page_index, state.base_len)?[start..end]),
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        if len < state.len {
            // Truncated bytes must read as zeros if the file grows again.
            let last = len / PAGE_BYTES as u64;
            let mut page = match state.dirty_pages.remove(&last) {
                Some(page) => page,
                None => self.read_base_page(last, state.base_len)?,
            };
            page[usize::try_from(len % PAGE_BYTES as u64).expect("a page offset fits in usize")..].fill(0);
            state.dirty_pages.split_off(&last);
            state.dirty_pages.insert(last, page);
            state.base_len = state.base_len.min(len);
        }
        state.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        for (page_index, start, range) in split_by_page(offset, data.len()) {
            let mut page = match state.dirty_pages.remove(&page_index) {
                Some(page) => page,
                None => self.read_base_page(page_index, state.base_len)?,
            };
            page[start..start + range.len()].copy_from_slice(&data[range]);
            state.dirty_pages.insert(page_index, page);
        }
        state.len = state.len.max(offset + data.len() as u64);
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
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
