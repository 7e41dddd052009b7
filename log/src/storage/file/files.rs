//! Access to segment files through an LRU cache of open handles.
//!
//! # Guarantees
//!
//! Handles are reference-counted, so a file stays open while it is in use. The cache lock is held briefly,
//! and no thread waits for another to open, read or write a file.
//!
//! # Protocol
//!
//! On a miss in a full cache, a thread evicts the least recently used idle handle. It then counts its own
//! file in `pending_opens`. Both steps hold the lock, but the files are closed and opened outside it. An idle
//! handle can only be cloned under the lock, so it cannot come into use during its eviction. The active
//! segment and the segment being allocated are never idle, because the writer and the allocator hold them.
//!
//! # Limits
//!
//! The cache exceeds `max_open_files` only if more files than that are in use at once. At the operating
//! system's open-file limit, all idle handles are closed before the error is returned.

use std::collections::HashMap;
use std::io;

use folio_sync::atomic::Ordering;
use folio_sync::{Arc, Mutex};

use super::archive::{ArchiveFiles, NewFile};
use super::segment::{FileId, FileKind, Segment, index_name};
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, Mode, StoreFile, is_too_many_files};

pub(super) struct SegmentFiles<D: Directory> {
    pub(super) directory: D,
    pub(super) mode: Mode,
    max_open: usize,
    cache: Mutex<FileCache<D::File>>,
}

struct FileCache<F> {
    open: HashMap<FileId, CachedFile<F>>,
    /// The number of files that are being opened. They count towards the limit.
    pending_opens: usize,
    /// A logical clock that advances on each access.
    access_counter: u64,
}

struct CachedFile<F> {
    file: Arc<F>,
    /// The value of `access_counter` at the last access.
    last_access: u64,
}

impl<F> FileCache<F> {
    /// Returns the cached file for `slot`, if any, and marks it as most recently used.
    fn get_and_touch(&mut self, slot: FileId) -> Option<Arc<F>> {
        let cached = self.open.get_mut(&slot)?;
        self.access_counter += 1;
        cached.last_access = self.access_counter;
        Some(Arc::clone(&cached.file))
    }

    /// Caches the file for a slot that is not cached yet.
    fn insert(&mut self, slot: FileId, file: &Arc<F>) {
        self.access_counter += 1;
        self.open.insert(slot, CachedFile { file: Arc::clone(file), last_access: self.access_counter });
    }

    /// Removes and returns the least recently used idle file, or returns `None` if no file is idle.
    fn evict_idle(&mut self) -> Option<Arc<F>> {
        let idle = self.open.iter().filter(|(_, cached)| Arc::strong_count(&cached.file) == 1);
        let slot = idle.min_by_key(|(_, cached)| cached.last_access).map(|(&slot, _)| slot)?;
        self.open.remove(&slot).map(|cached| cached.file)
    }
}

impl<D: Directory> SegmentFiles<D> {
    pub(super) fn new(directory: D, mode: Mode, max_open: usize) -> Self {
        let cache = FileCache { open: HashMap::new(), pending_opens: 0, access_counter: 0 };
        Self { directory, mode, max_open, cache: Mutex::new(cache) }
    }

    /// Returns the file of an existing segment, opening it if it is not cached.
    pub(super) fn get_or_open(&self, segment: &Segment) -> io::Result<Arc<D::File>> {
        let slot = segment.id();
        if let Some(file) = self.get_or_reserve(Some(slot)) {
            return Ok(file);
        }
        let opened = self.open_uncached(&segment.name, self.mode);
        let mut cache = self.cache.lock();
        cache.pending_opens -= 1;
        let file = Arc::new(opened?);
        // If another thread opened the file concurrently, use its handle and close this one.
        if let Some(cached) = cache.get_and_touch(slot) {
            drop(cache);
            return Ok(cached);
        }
        // Relaxed: `remove` sets the flag before it takes the cache lock.
        if !segment.is_removed.load(Ordering::Relaxed) {
            cache.insert(slot, &file);
        }
        Ok(file)
    }

    /// Removes a free segment and its index. A file that stays, or reappears after a power loss, is found to
    /// be free again when the store is next opened.
    pub(super) fn remove(&self, segment: &Segment) {
        self.remove_with(segment, D::remove);
    }

    /// Like [`remove`](Self::remove), but frees the blocks in steps, so that syncs are not delayed.
    pub(super) fn remove_gradually(&self, segment: &Segment) {
        self.remove_with(segment, D::remove_gradually);
    }

    fn remove_with(&self, segment: &Segment, remove: fn(&D, &str) -> io::Result<()>) {
        // Relaxed: `evict` takes the lock under which `get_or_open` reads the flag.
        segment.is_removed.store(true, Ordering::Relaxed);
        self.evict(segment.id());
        let index = (segment.kind == FileKind::Log).then(|| index_name(segment.slot));
        for name in index.iter().chain([&segment.name]) {
            if let Err(error) = remove(&self.directory, name)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(file = name, %error, "could not remove an unused file");
            }
        }
    }

    /// Returns the contents of a segment's index file, or `None` if it is missing or unreadable.
    pub(super) fn read_index(&self, slot: u32) -> Option<Vec<u8>> {
        self.read_whole(&index_name(slot)).ok()
    }

    pub(super) fn read_whole(&self, name: &str) -> io::Result<Vec<u8>> {
        let file = self.open_uncached(name, Mode::Read)?;
        let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes).map(|()| bytes)
    }

    /// Writes a segment's index without syncing it. A missing or torn index is rebuilt from the segment.
    pub(super) fn write_index(&self, slot: u32, bytes: &[u8]) {
        let name = index_name(slot);
        if self.open_uncached(&name, Mode::Create).and_then(|file| file.write_at(0, bytes)).is_err() {
            drop(self.directory.remove(&name));
        }
    }

    /// Creates a zeroed segment file, syncs it and the directory, and returns the segment and its open file.
    pub(super) fn allocate(&self, slot: u32, bytes: u32) -> io::Result<(Arc<Segment>, Arc<D::File>)> {
        let name = FileKind::Log.name(slot);
        let id = (FileKind::Log, slot);
        let file = self.create_cached(id, &name)?;
        let result = file.preallocate(u64::from(bytes)).and_then(|()| file.sync());
        result.and_then(|()| self.retry_with_eviction(|| self.directory.sync())).inspect_err(|_| {
            self.evict(id);
            // If the removal fails, the next allocation of this slot replaces the file.
            drop(self.directory.remove(&name));
        })?;
        Ok((Arc::new(Segment::new(slot, bytes.into())), file))
    }

    /// Creates or truncates a file, and counts it towards the limit.
    fn create_cached(&self, id: FileId, name: &str) -> io::Result<Arc<D::File>> {
        // A cached handle would refer to the file that is being replaced.
        self.evict(id);
        self.get_or_reserve(None);
        let result = self.open_uncached(name, Mode::Create);

        let mut cache = self.cache.lock();
        cache.pending_opens -= 1;
        let file = Arc::new(result?);
        cache.insert(id, &file);
        Ok(file)
    }

    /// Finishes the allocation of an unused file of the right length, without giving up its space.
    pub(super) fn finish_allocation(&self, slot: u32, bytes: u32) -> Option<Arc<Segment>> {
        let segment = Segment::new(slot, bytes.into());
        let file = self
            .get_or_open(&segment)
            .ok()
            .filter(|file| file.size().is_ok_and(|size| size == segment.size))?;
        file.preallocate(segment.size)
            .and_then(|()| file.sync())
            .and_then(|()| self.directory.sync())
            .ok()?;
        Some(Arc::new(segment))
    }

    /// Returns the cached file for `slot`, or reserves capacity for one more file and returns `None`.
    ///
    /// After `None`, the caller must decrement `pending_opens`.
    fn get_or_reserve(&self, slot: Option<FileId>) -> Option<Arc<D::File>> {
        loop {
            let mut cache = self.cache.lock();
            if let Some(file) = slot.and_then(|slot| cache.get_and_touch(slot)) {
                return Some(file);
            }
            let is_full = cache.open.len() + cache.pending_opens >= self.max_open;
            let Some(idle) = is_full.then(|| cache.evict_idle()).flatten() else {
                cache.pending_opens += 1;
                return None;
            };
            drop(cache);
            drop(idle);
        }
    }

    fn evict(&self, slot: FileId) {
        let evicted = self.cache.lock().open.remove(&slot);
        drop(evicted);
    }

    /// Opens any file in the directory without caching it or counting it towards the limit.
    pub(super) fn open_uncached(&self, name: &str, mode: Mode) -> io::Result<D::File> {
        self.retry_with_eviction(|| self.directory.open(name, mode))
    }

    /// Runs an operation that needs a file descriptor, and returns its result.
    ///
    /// While it fails on the open-file limit, closes an idle file and retries, until no idle file is left.
    fn retry_with_eviction<T>(&self, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match operation() {
                Err(error) if is_too_many_files(&error) => {
                    let idle = self.cache.lock().evict_idle();
                    if idle.is_none() {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }
}

impl<D: Directory> ArchiveFiles for SegmentFiles<D> {
    fn read_at(&self, file: &Segment, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.get_or_open(file)?.read_at(offset, buffer)
    }

    fn drop_cache(&self, file: &Segment) {
        if let Ok(file) = self.get_or_open(file) {
            file.drop_cache();
        }
    }

    fn create(&self, file: &Segment) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(self.create_cached(file.id(), &file.name)?))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.retry_with_eviction(|| self.directory.sync())
    }

    fn discard(&self, file: &Segment) {
        self.remove(file);
    }
}

/// Converts an I/O error from reading the file `name` to a [`StoreError`].
pub(super) fn read_error(name: &str, error: &io::Error) -> StoreError {
    if is_too_many_files(error) { StoreError::TooManyFiles } else { StoreError::read_failed(name, error) }
}
