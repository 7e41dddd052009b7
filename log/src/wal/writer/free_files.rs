//! The files that hold no live data: allocating, reusing and removing them.
//!
//! Up to three files are [reserved](super::reserves), and the others are *spare*. A spare file is worth retaining for a
//! while, because syncs to blocks that were written before are faster.

use std::cmp::Ordering;
use std::io;
use std::ops::RangeInclusive;

use folio_sync::{Arc, Mutex, MutexGuard};

use super::reserves::{Reserve, Reserves, Slot};
use super::write_error;
use crate::storage::io_pool::IoPool;
use crate::storage::layer::{Directory, Mode, StoreFile, capacity_error};
use crate::storage::{Done, StoreError};
use crate::wal::files::{AnyFile, Files};
use crate::wal::format::segment::MAX_SEGMENT_BYTES;
use crate::wal::format::{PAGE_BYTES, file_name};

#[derive(Clone, Copy)]
pub(crate) struct FreeFile {
    pub(super) number: u64,
    pub(super) size: u64,
    /// Whether it has been a segment, so that its blocks have probably been written.
    pub(super) is_written: bool,
    /// Whether its size is known to be durable.
    pub(super) is_synced: bool,
}

impl FreeFile {
    /// Describes a file of `length` bytes that an earlier process has left.
    pub(crate) fn found(number: u64, length: u64) -> Self {
        let size = (length - length % PAGE_BYTES).min(MAX_SEGMENT_BYTES);
        Self { number, size, is_written: false, is_synced: false }
    }
}

/// Dropping this waits for its background work.
pub(crate) struct FreeFiles {
    shared: Arc<Shared>,
    background: IoPool<Shared>,
}

struct Shared {
    files: Arc<Files>,
    list: Mutex<List>,
    /// Held during background work, so that the writer can wait for it when the disk is full.
    work: Mutex<()>,
}

struct List {
    /// The file in each [`Slot`].
    reserved: [Option<FreeFile>; 3],
    /// In the order of their sizes.
    spares: Vec<FreeFile>,
    /// The numbers of the files that have yet to be removed.
    unwanted: Vec<u64>,
    next_number: u64,
}

impl List {
    fn add(&mut self, file: FreeFile) {
        self.spares.insert(self.spares.partition_point(|other| other.size <= file.size), file);
    }

    fn slot(&mut self, slot: Slot) -> &mut Option<FreeFile> {
        &mut self.reserved[slot as usize]
    }

    /// Fills the empty slots with the spare files that fit them best, which may still be too small or too large.
    fn reserve_spares(&mut self, reserves: Reserves) {
        for Reserve { slot, size } in reserves {
            if self.slot(slot).is_none() && !self.spares.is_empty() {
                let position = self.spares.partition_point(|file| file.size < size);
                let file = self.spares.remove(position.min(self.spares.len() - 1));
                *self.slot(slot) = Some(file);
            }

            // After a merge, the freed files have the space that its reserve lacks. A later slot must not keep it.
            if slot == Slot::Merge && self.slot(slot).is_none_or(|file| file.size < size) {
                return;
            }
        }
    }

    /// Takes the smallest spare file that has one of `sizes`.
    fn take_spare(&mut self, sizes: RangeInclusive<u64>) -> Option<FreeFile> {
        let position = self.spares.iter().position(|file| sizes.contains(&file.size))?;
        Some(self.spares.remove(position))
    }
}

impl FreeFiles {
    pub(crate) fn new(files: &Arc<Files>, mut spares: Vec<FreeFile>, next_number: u64) -> Self {
        spares.sort_by_key(|file| file.size);
        let list = Mutex::new(List { reserved: [None; 3], spares, unwanted: Vec::new(), next_number });
        let shared = Arc::new(Shared { files: Arc::clone(files), list, work: Mutex::new(()) });
        Self { background: IoPool::new("folio-files", Arc::clone(&shared)), shared }
    }

    pub(super) fn add(&self, file: FreeFile) {
        self.shared.list.lock().add(file);
    }

    /// Marks a file for removal by the next [`trim`](Self::trim).
    pub(super) fn discard(&self, number: u64) {
        self.shared.list.lock().unwanted.push(number);
    }

    /// Locks the list, in which no file is spare that a reserve lacks.
    fn list(&self, reserves: Reserves) -> MutexGuard<'_, List> {
        let mut list = self.shared.list.lock();
        list.reserve_spares(reserves);
        list
    }

    /// Returns `true` if the `required` ones of all `reserves` exist.
    pub(super) fn has(&self, required: &[Reserve], reserves: Reserves) -> bool {
        let files = self.list(reserves).reserved;
        required
            .iter()
            .all(|reserve| files[reserve.slot as usize].is_some_and(|file| file.size >= reserve.size))
    }

    /// Allocates what the `required` ones of all `reserves` lack. On a full disk, first frees what none of them needs.
    pub(super) fn ensure(&self, required: &[Reserve], reserves: Reserves) -> Result<(), StoreError> {
        self.retry_after_minimizing(reserves, || {
            let files = self.list(reserves).reserved;
            for &Reserve { slot, size } in required {
                let file = files[slot as usize];
                if file.map_or(0, |file| file.size) < size {
                    let resized = self.shared.grow_or_allocate(file, size, with_headroom(size))?;
                    *self.shared.list.lock().slot(slot) = Some(resized);
                }
            }
            Ok(())
        })
    }

    /// Returns a file of about `desired` bytes. If the disk lacks the space, returns any with at least `needed` bytes.
    pub(super) fn take_or_allocate(
        &self,
        needed: u64,
        desired: u64,
        reserves: Reserves,
    ) -> Result<FreeFile, StoreError> {
        if let Some(file) = self.list(reserves).take_spare(needed.max(desired / 2)..=2 * desired) {
            return Ok(file);
        }
        match self.shared.allocate(desired, desired) {
            Err(StoreError::Full) => {}
            allocated => return allocated,
        }
        if let Some(file) = self.list(reserves).take_spare(needed..=2 * desired) {
            return Ok(file);
        }

        self.minimize(reserves)?;
        self.shared.allocate(needed, desired)
    }

    /// Returns a small file with at least `needed` bytes, and takes the reserve for merges only as a last resort.
    pub(super) fn take_reserved(&self, needed: u64, reserves: Reserves) -> Result<FreeFile, StoreError> {
        let take = |slot| self.list(reserves).slot(slot).take_if(|file| file.size >= needed);
        if let Some(file) = take(Slot::SecondState).or_else(|| take(Slot::FirstState)) {
            return Ok(file);
        }

        self.take_or_allocate(needed, needed, reserves).or_else(|error| take(Slot::Merge).ok_or(error))
    }

    /// Returns a file of exactly `size` bytes for a merge, from the space of its reserve if the disk has no other.
    pub(super) fn allocate_for_merge(&self, size: u64, reserves: Reserves) -> Result<FreeFile, StoreError> {
        match self.retry_after_minimizing(reserves, || self.shared.allocate(size, size)) {
            Err(StoreError::Full) => {}
            allocated => return allocated,
        }

        let reserve = self.list(reserves).slot(Slot::Merge).ok_or(StoreError::Full)?;
        let file = match reserve.size.cmp(&size) {
            Ordering::Less => self.shared.grow_or_allocate(Some(reserve), size, size)?,
            Ordering::Equal => reserve,
            Ordering::Greater => self.shrink_reserved(Slot::Merge, reserve, size)?,
        };

        // Another process must not take the rest during the merge.
        let rest = reserve.size.saturating_sub(size);
        let remainder = if rest > 0 { self.shared.allocate(PAGE_BYTES, rest).ok() } else { None };
        *self.shared.list.lock().slot(Slot::Merge) = remainder;
        Ok(file)
    }

    /// Allocates a file of `size` bytes in the background, unless a spare one will do.
    pub(super) fn prepare(&self, size: u64, reserves: Reserves) {
        let has_spare = self.list(reserves).spares.last().is_some_and(|file| file.size >= size / 2);
        if !has_spare {
            self.run_in_background(move |shared| {
                // The writer meets any error again when it needs the file.
                if let Ok(file) = shared.allocate(size, size) {
                    shared.list.lock().add(file);
                }
            });
        }
    }

    /// Removes the spare files in the background, except up to `count` that have one of `sizes`.
    pub(super) fn trim(&self, count: usize, sizes: RangeInclusive<u64>, reserves: Reserves) {
        let mut list = self.list(reserves);
        for file in std::mem::take(&mut list.spares) {
            if list.spares.len() < count && sizes.contains(&file.size) {
                list.spares.push(file);
            } else {
                list.unwanted.push(file.number);
            }
        }

        let has_work = !list.unwanted.is_empty();
        drop(list);
        if has_work {
            self.run_in_background(Shared::remove_unwanted);
        }
    }

    /// Shrinks the reserved files that are over half larger than necessary.
    pub(super) fn shrink_oversized(&self, reserves: Reserves) -> Result<(), StoreError> {
        for Reserve { slot, size } in reserves {
            let max_size = (size / 2 * 3).next_multiple_of(PAGE_BYTES);
            let file = *self.list(reserves).slot(slot);
            if let Some(file) = file.filter(|file| file.size > max_size) {
                let shrunk =
                    self.shrink_reserved(slot, file, with_headroom(size).next_multiple_of(PAGE_BYTES))?;
                *self.shared.list.lock().slot(slot) = Some(shrunk);
            }
        }
        Ok(())
    }

    /// Shrinks or replaces the `file` in `slot`. The caller must update the slot.
    fn shrink_reserved(&self, slot: Slot, file: FreeFile, size: u64) -> Result<FreeFile, StoreError> {
        let files = &self.shared.files;
        match files.get(file.number).and_then(|opened| opened.truncate(size)) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
            truncated => {
                truncated.map_err(write_error("could not shrink a file"))?;
                files.note_size(file.number, Some(size));
                return Ok(FreeFile { size, is_synced: false, ..file });
            }
        }

        // Another process can take the space of a removed file, so allocate first if possible.
        let replacement = match self.shared.allocate(size, size) {
            Err(StoreError::Full) => None,
            allocated => Some(allocated?),
        };
        *self.shared.list.lock().slot(slot) = None;
        self.shared.remove(file.number);
        replacement.map_or_else(|| self.shared.allocate(size, size), Ok)
    }

    /// Gives back all the space that the reserves do not need, and waits until it is free.
    pub(super) fn minimize(&self, reserves: Reserves) -> Result<(), StoreError> {
        self.remove_spares(reserves);
        self.shrink_oversized(reserves)
    }

    fn retry_after_minimizing<T>(
        &self,
        reserves: Reserves,
        attempt: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match attempt() {
            Err(StoreError::Full) => self.minimize(reserves).and_then(|()| attempt()),
            result => result,
        }
    }

    fn remove_spares(&self, reserves: Reserves) {
        // An allocation in progress adds another one.
        drop(self.shared.work.lock());

        let mut list = self.list(reserves);
        let spares = std::mem::take(&mut list.spares);
        list.unwanted.extend(spares.iter().map(|file| file.number));
        drop(list);
        self.finish_removals();
    }

    fn finish_removals(&self) {
        let _work = self.shared.work.lock();
        self.shared.remove_unwanted();
    }

    fn run_in_background(&self, work: impl FnOnce(&Shared) + Send + 'static) {
        let job = move |shared: &Shared| {
            let _work = shared.work.lock();
            work(shared);
            Ok(())
        };
        self.background.submit(job, Done::new(drop));
    }
}

/// Returns a little more than `size`, so that a reserve need not grow with every commit.
fn with_headroom(size: u64) -> u64 {
    size + size / 4
}

impl Shared {
    /// Gives a reserved `file`, or else a new one, the sizes that [`allocate`](Self::allocate) would.
    ///
    /// A file that grows does not give up its space meanwhile, and keeps it after an error.
    fn grow_or_allocate(
        &self,
        file: Option<FreeFile>,
        needed: u64,
        desired: u64,
    ) -> Result<FreeFile, StoreError> {
        let Some(FreeFile { number, .. }) = file else { return self.allocate(needed, desired) };
        check_size(needed)?;

        let grown = self.files.get(number).and_then(|file| preallocate(&file, needed, desired));
        let size = grown.map_err(write_error("could not allocate a file"))?;
        self.files.note_size(number, Some(size));
        Ok(FreeFile { number, size, is_written: false, is_synced: false })
    }

    /// Creates a durable file of `desired` bytes. While the disk lacks the space, halves that down to `needed`.
    fn allocate(&self, needed: u64, desired: u64) -> Result<FreeFile, StoreError> {
        check_size(needed)?;
        let mut list = self.list.lock();
        let number = list.next_number;
        list.next_number += 1;
        drop(list);

        let created = self.create(number, needed, desired);
        let size =
            created.inspect_err(|_| self.remove(number)).map_err(write_error("could not allocate a file"))?;
        self.files.note_size(number, Some(size));
        Ok(FreeFile { number, size, is_written: false, is_synced: true })
    }

    fn create(&self, number: u64, needed: u64, desired: u64) -> io::Result<u64> {
        let file = self.files.open_uncached(number, Mode::Create)?;
        let size = preallocate(&file, needed, desired)?;

        file.sync()?;
        drop(file);
        self.files.directory.sync()?;
        Ok(size)
    }

    fn remove_unwanted(&self) {
        let unwanted = std::mem::take(&mut self.list.lock().unwanted);
        for number in unwanted {
            self.remove(number);
        }
    }

    fn remove(&self, number: u64) {
        self.files.close(number);

        // The next open finds the file again.
        let name = file_name(number);
        match self.files.directory.remove_gradually(&name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = name, %error, "cannot remove a free file");
            }
            _ => self.files.note_size(number, None),
        }
    }
}

fn check_size(needed: u64) -> Result<(), StoreError> {
    if needed > MAX_SEGMENT_BYTES {
        return Err(StoreError::Invalid("the names and values of the logs exceed what one store can hold"));
    }
    Ok(())
}

/// Extends `file` to `desired` bytes, or to as few as `needed` if the disk lacks the space. Returns the size.
fn preallocate(file: &AnyFile, needed: u64, desired: u64) -> io::Result<u64> {
    let mut size = desired.min(MAX_SEGMENT_BYTES);
    while let Err(error) = file.preallocate(size.next_multiple_of(PAGE_BYTES)) {
        if size <= needed || capacity_error(&error).is_none() {
            return Err(error);
        }
        size = (size / 2).max(needed);
    }
    Ok(size.next_multiple_of(PAGE_BYTES))
}
