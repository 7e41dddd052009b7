//! The files of segments, of which only so many are open.
//!
//! # Guarantees
//! A file that somebody has is open: what is taken here is shared, and closed only by the last who has it. Nobody waits for another's opening, reading or
//! writing, only for a short look at what is open.
//!
//! # Protocol
//! One lock guards what is open. Whoever misses a file makes room under the lock, by taking out the one that was used the longest time ago and that nobody has,
//! and counts its own as being opened; it closes and opens after it has left the lock. A file is shared under the lock only, so that one that nobody
//! has stays so until it is taken out. The writer has the file that it writes, and the maker the one that it makes: these are never taken out.
//!
//! # Limits
//! As many as the options say; more only while more than those are in use at once. A process that may open no more closes its own idle ones first, and only then
//! hears that there are too many.

use std::collections::HashMap;
use std::io;

use folio_sync::atomic::Ordering;
use folio_sync::{Arc, Mutex};

use super::segment::{Segment, file_name, index_name};
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, Mode, StoreFile, is_too_many_files};

pub(super) struct SegmentFiles<D: Directory> {
    pub(super) directory: D,
    pub(super) mode: Mode,
    max_open: usize,
    cache: Mutex<FileCache<D::File>>,
}

struct FileCache<F> {
    open: HashMap<u32, CachedFile<F>>,
    /// How many are being opened.
    pending_opens: usize,
    /// Counts the uses.
    access_counter: u64,
}

struct CachedFile<F> {
    file: Arc<F>,
    /// When it was last taken.
    last_access: u64,
}

impl<F> FileCache<F> {
    /// The file of a slot, used now.
    fn get_and_touch(&mut self, slot: u32) -> Option<Arc<F>> {
        let open = self.open.get_mut(&slot)?;
        self.access_counter += 1;
        open.last_access = self.access_counter;
        Some(Arc::clone(&open.file))
    }

    /// Adds the file of a slot that has none here.
    fn insert(&mut self, slot: u32, file: &Arc<F>) {
        self.access_counter += 1;
        self.open.insert(slot, CachedFile { file: Arc::clone(file), last_access: self.access_counter });
    }

    /// Takes out the file that was used the longest time ago, of those that nobody has.
    fn evict_idle(&mut self) -> Option<Arc<F>> {
        let idle = self.open.iter().filter(|(_, open)| Arc::strong_count(&open.file) == 1);
        let slot = idle.min_by_key(|(_, open)| open.last_access).map(|(&slot, _)| slot)?;
        self.open.remove(&slot).map(|open| open.file)
    }
}

impl<D: Directory> SegmentFiles<D> {
    pub(super) fn new(directory: D, mode: Mode, most: usize) -> Self {
        let pool = FileCache { open: HashMap::new(), pending_opens: 0, access_counter: 0 };
        Self { directory, mode, max_open: most, cache: Mutex::new(pool) }
    }

    /// The file of a segment that is there.
    pub(super) fn get_or_open(&self, segment: &Segment) -> io::Result<Arc<D::File>> {
        let slot = segment.slot;
        if let Some(file) = self.get_or_reserve(Some(slot)) {
            return Ok(file);
        }
        let opened = self.open_uncached(&segment.name, self.mode);
        let mut pool = self.cache.lock();
        pool.pending_opens -= 1;
        let file = Arc::new(opened?);
        // Another may have opened it as well: one of the two stays.
        if let Some(theirs) = pool.get_and_touch(slot) {
            drop(pool);
            return Ok(theirs);
        }
        // Relaxed: `remove` sets the flag before it takes the pool's lock.
        if !segment.is_removed.load(Ordering::Relaxed) {
            pool.insert(slot, &file);
        }
        Ok(file)
    }

    /// Removes a free segment and its index. A file that stays, or reappears after a power loss, is found to
    /// be free again when the store is next opened.
    pub(super) fn remove(&self, segment: &Segment) {
        // Relaxed: `forget` takes the lock under which `get` reads the flag.
        segment.is_removed.store(true, Ordering::Relaxed);
        self.evict(segment.slot);
        for name in [&index_name(segment.slot), &segment.name] {
            if let Err(error) = self.directory.remove(name)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(file = name, %error, "could not remove an unused file");
            }
        }
    }

    /// Returns the contents of a segment's index file, or `None` if it is missing or unreadable.
    pub(super) fn read_index(&self, slot: u32) -> Option<Vec<u8>> {
        let file = self.open_uncached(&index_name(slot), Mode::Read).ok()?;
        let mut bytes = vec![0; usize::try_from(file.size().ok()?).ok()?];
        file.read_at(0, &mut bytes).ok().map(|()| bytes)
    }

    /// Writes a segment's index without syncing it. A missing or torn index is rebuilt from the segment.
    pub(super) fn write_index(&self, slot: u32, bytes: &[u8]) {
        let name = index_name(slot);
        if self.open_uncached(&name, Mode::Create).and_then(|file| file.write_at(0, bytes)).is_err() {
            drop(self.directory.remove(&name));
        }
    }

    /// Makes the file of a segment, full of zeros, on disk with its name.
    pub(super) fn allocate(&self, slot: u32, bytes: u32) -> io::Result<(Arc<Segment>, Arc<D::File>)> {
        let name = file_name(slot);
        // What was open under this name is another file now.
        self.evict(slot);
        self.get_or_reserve(None);
        let made = self.open_uncached(&name, Mode::Create);
        let mut pool = self.cache.lock();
        pool.pending_opens -= 1;
        let file = Arc::new(made?);
        pool.insert(slot, &file);
        drop(pool);
        let made = file.preallocate(u64::from(bytes)).and_then(|()| file.sync());
        made.and_then(|()| self.retry_with_eviction(|| self.directory.sync())).inspect_err(|_| {
            self.evict(slot);
            // Nothing needs it; what stays is made again by whoever needs the slot.
            drop(self.directory.remove(&name));
        })?;
        Ok((Arc::new(Segment::new(slot, bytes.into())), file))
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

    /// The file of this slot if it is open; if not, there is room for one, which counts as being opened.
    fn get_or_reserve(&self, slot: Option<u32>) -> Option<Arc<D::File>> {
        loop {
            let mut pool = self.cache.lock();
            if let Some(file) = slot.and_then(|slot| pool.get_and_touch(slot)) {
                return Some(file);
            }
            let full = pool.open.len() + pool.pending_opens >= self.max_open;
            let Some(idle) = full.then(|| pool.evict_idle()).flatten() else {
                pool.pending_opens += 1;
                return None;
            };
            drop(pool);
            drop(idle);
        }
    }

    fn evict(&self, slot: u32) {
        let gone = self.cache.lock().open.remove(&slot);
        drop(gone);
    }

    /// Opens a file of any kind, which does not count.
    pub(super) fn open_uncached(&self, name: &str, mode: Mode) -> io::Result<D::File> {
        self.retry_with_eviction(|| self.directory.open(name, mode))
    }

    /// Does what needs another open file; while the system lets no more be open, those that nobody uses are closed.
    fn retry_with_eviction<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match call() {
                Err(error) if is_too_many_files(&error) => {
                    let idle = self.cache.lock().evict_idle();
                    if idle.is_none() {
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
    }
}

/// What a read of a file came to that failed.
pub(super) fn read_error(name: &str, error: &io::Error) -> StoreError {
    if is_too_many_files(error) { StoreError::TooManyFiles } else { StoreError::read_failed(name, error) }
}
