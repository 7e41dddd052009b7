//! The files that hold no live data: allocating, reusing and removing them.
//!
//! The smallest files that satisfy the [`Reserves`] are *reserved*, and the others are *spare*. A spare file is
//! worth retaining for a while, because syncs to blocks that were written before are faster.

use std::io;
use std::ops::RangeInclusive;

use folio_sync::{Arc, Mutex};

use super::space::Reserves;
use super::write_error;
use crate::log::TARGET;
use crate::log::files::Files;
use crate::log::format::segment::MAX_SEGMENT_BYTES;
use crate::log::format::{PAGE_BYTES, file_name};
use crate::storage::file::capacity_error;
use crate::storage::io_pool::IoPool;
use crate::storage::layer::{Directory, Mode, StoreFile};
use crate::storage::{Done, StoreError};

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
    /// In the order of their sizes.
    free: Vec<FreeFile>,
    /// The numbers of the files that have yet to be removed.
    unwanted: Vec<u64>,
    next_number: u64,
}

impl List {
    fn add(&mut self, file: FreeFile) {
        self.free.insert(self.free.partition_point(|other| other.size <= file.size), file);
    }

    /// Returns the position of the file for each reserve. Larger reserves choose first.
    ///
    /// If none is large enough, the largest stands in, because it may be all that a truncation can use.
    fn reserved(&self, reserves: Reserves) -> [Option<usize>; 3] {
        let mut taken = [None; 3];
        for (rank, size) in reserves.into_iter().enumerate().rev().filter(|&(_, size)| size > 0) {
            let mut others = (0..self.free.len()).filter(|&at| !taken.contains(&Some(at)));
            taken[rank] = others.clone().find(|&at| self.free[at].size >= size).or(others.next_back());
        }
        taken
    }

    /// Returns the size of a reserve that no file satisfies.
    fn missing(&self, reserves: Reserves) -> Option<u64> {
        // A large file must not be counted for a small reserve, or the large one would be allocated again.
        let mut sizes = self.free.iter().rev().map(|file| file.size);
        reserves.into_iter().rev().find(|&size| sizes.next().unwrap_or(0) < size)
    }

    /// Returns the spare files, in the order of their sizes.
    fn spares(&self, reserves: Reserves) -> impl DoubleEndedIterator<Item = FreeFile> {
        let taken = self.reserved(reserves);
        (0..self.free.len()).filter(move |&at| !taken.contains(&Some(at))).map(|at| self.free[at])
    }

    fn discard(&mut self, number: u64) {
        self.free.retain(|file| file.number != number);
        self.unwanted.push(number);
    }
}

impl FreeFiles {
    pub(crate) fn new(files: &Arc<Files>, mut free: Vec<FreeFile>, next_number: u64) -> Self {
        free.sort_by_key(|file| file.size);
        let list = Mutex::new(List { free, unwanted: Vec::new(), next_number });
        let shared = Arc::new(Shared { files: Arc::clone(files), list, work: Mutex::new(()) });
        Self { background: IoPool::new("folio-files", Arc::clone(&shared)), shared }
    }

    pub(super) fn add(&self, file: FreeFile) {
        self.shared.list.lock().add(file);
    }

    /// Marks a file for removal by the next [`trim`](Self::trim).
    pub(super) fn discard(&self, number: u64) {
        self.shared.list.lock().discard(number);
    }

    pub(super) fn largest_spare(&self, reserves: Reserves) -> u64 {
        self.shared.list.lock().spares(reserves).next_back().map_or(0, |file| file.size)
    }

    /// Takes the smallest spare file that has one of `sizes`.
    pub(super) fn take(&self, sizes: RangeInclusive<u64>, reserves: Reserves) -> Option<FreeFile> {
        let mut list = self.shared.list.lock();
        let taken = list.spares(reserves).find(|file| sizes.contains(&file.size))?;
        list.free.retain(|file| file.number != taken.number);
        Some(taken)
    }

    /// Allocates the reserves that are missing. On a full disk, first frees what the `present` reserves do not need.
    pub(super) fn ensure(&self, reserves: Reserves, present: Reserves) -> Result<(), StoreError> {
        match self.ensure_without_removals(reserves) {
            Err(StoreError::Full) => {
                self.remove_spares(present);
                self.shrink_oversized(present)?;
                self.ensure_without_removals(reserves)
            }
            ensured => ensured,
        }
    }

    pub(super) fn ensure_without_removals(&self, reserves: Reserves) -> Result<(), StoreError> {
        loop {
            let Some(size) = self.shared.list.lock().missing(reserves) else { return Ok(()) };
            self.add(self.shared.allocate_reserve(size)?);
        }
    }

    /// Returns a file of `desired` bytes. If the disk lacks the space, returns any with at least `needed` bytes.
    pub(super) fn allocate_up_to(
        &self,
        needed: u64,
        desired: u64,
        reserves: Reserves,
    ) -> Result<FreeFile, StoreError> {
        match self.shared.allocate(desired, desired) {
            Err(StoreError::Full) => {}
            allocated => return allocated,
        }
        if let Some(file) = self.take(needed..=2 * desired, reserves) {
            return Ok(file);
        }

        self.remove_spares(reserves);
        self.shrink_oversized(reserves)?;
        self.shared.allocate(needed, desired)
    }

    /// Allocates a file of `size` bytes in the background, unless a spare one will do.
    pub(super) fn prepare(&self, size: u64, reserves: Reserves) {
        if self.largest_spare(reserves) < size / 2 {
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
        let mut list = self.shared.list.lock();
        let mut retained = 0;
        for file in list.spares(reserves).collect::<Vec<_>>() {
            if retained < count && sizes.contains(&file.size) {
                retained += 1;
            } else {
                list.discard(file.number);
            }
        }

        let has_work = !list.unwanted.is_empty();
        drop(list);
        if has_work {
            self.run_in_background(Shared::remove_unwanted);
        }
    }

    /// Replaces the reserved files that are far larger than necessary.
    pub(super) fn shrink_oversized(&self, reserves: Reserves) -> Result<(), StoreError> {
        let list = self.shared.list.lock();
        let files = list.reserved(reserves).map(|position| position.map(|at| list.free[at]));
        drop(list);

        for (file, size) in files.into_iter().zip(reserves) {
            let Some(file) = file.filter(|file| file.size > 2 * size) else { continue };

            // Another process can take the space of a removed file, so allocate first if possible.
            let mut replacement = self.shared.allocate_reserve(size);
            if matches!(replacement, Err(StoreError::Full)) {
                self.discard(file.number);
                self.finish_removals();
                replacement = self.shared.allocate_reserve(size);
            }
            self.add(replacement?);
        }
        Ok(())
    }

    /// Removes the spare files, and waits until their space is free.
    pub(super) fn remove_spares(&self, reserves: Reserves) {
        // An allocation in progress adds another one.
        drop(self.shared.work.lock());

        let mut list = self.shared.list.lock();
        for file in list.spares(reserves).collect::<Vec<_>>() {
            list.discard(file.number);
        }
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

impl Shared {
    /// Allocates a little more than `size` if possible, so that a reserve is not replaced whenever it grows.
    fn allocate_reserve(&self, size: u64) -> Result<FreeFile, StoreError> {
        self.allocate(size, size + size / 4)
    }

    /// Creates a durable file of `desired` bytes. While the disk lacks the space, halves that down to `needed`.
    fn allocate(&self, needed: u64, desired: u64) -> Result<FreeFile, StoreError> {
        if needed > MAX_SEGMENT_BYTES {
            return Err(StoreError::Invalid(
                "the names and values of the logs exceed what one store can hold",
            ));
        }
        let mut list = self.list.lock();
        let number = list.next_number;
        list.next_number += 1;
        drop(list);

        let created = self.create(number, needed, desired.min(MAX_SEGMENT_BYTES));
        let size =
            created.inspect_err(|_| self.remove(number)).map_err(write_error("could not allocate a file"))?;
        Ok(FreeFile { number, size, is_written: false, is_synced: true })
    }

    fn create(&self, number: u64, needed: u64, mut size: u64) -> io::Result<u64> {
        let file = self.files.open_uncached(number, Mode::Create)?;
        while let Err(error) = file.preallocate(size.next_multiple_of(PAGE_BYTES)) {
            if size <= needed || capacity_error(&error).is_none() {
                return Err(error);
            }
            size = (size / 2).max(needed);
        }

        file.sync()?;
        drop(file);
        self.files.directory.sync()?;
        Ok(size.next_multiple_of(PAGE_BYTES))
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
        if let Err(error) = self.files.directory.remove_gradually(&name)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(target: TARGET, file = name, %error, "cannot remove a free file");
        }
    }
}
