//! Free segments: allocating the next one, and returning the others to the file system.

use std::collections::VecDeque;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::Instant;

use super::allocator::SegmentAllocator;
use super::segment::{DATA_OFFSET, Segment};
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile, capacity_error};

/// A store is busy for this long after it has filled a segment.
const BUSY_PERIOD: Duration = Duration::from_secs(1);
/// A busy store keeps as many free segments as it filled in this time.
const ROLL_HISTORY: Duration = Duration::from_secs(10);
/// The number of free segments that a store with an archive reserves, so that it can free space on a full disk.
///
/// One takes the records of deletions, and the other yields its space to the job that applies them.
pub(super) const RESERVED_SEGMENTS: usize = 2;

/// The reserved segments to which a change may roll.
#[derive(Clone, Copy)]
pub(super) enum Reserve {
    None,
    /// For compaction, which soon returns a segment, and for what consumers need in order to open a topic.
    AllButOne,
    /// For deletions.
    All,
}

/// The segments that hold no live entries.
pub(super) struct SegmentPool<D: Directory> {
    /// Reusable segments in the order of their last generation, which is 0 for a new file.
    free: Vec<(u64, Arc<Segment>)>,
    /// Segments of another size, which cannot be reused.
    obsolete: Vec<(u64, Arc<Segment>)>,
    /// Slots whose files are missing or may be incomplete.
    unallocated_slots: Vec<u32>,
    /// Removed slots are not reused, so a queued removal cannot hit a new file.
    next_slot: u32,
    /// `None` in a stepped store, which allocates and removes files inline.
    pub(super) allocator: Option<SegmentAllocator<D>>,
    /// Whether the active segment's successor was requested from the allocator.
    pub(super) is_next_requested: bool,
    /// Whether the last allocation failed and no segment was freed since.
    pub(super) is_exhausted: bool,
    /// What the change that is being staged may use.
    usable_reserve: Reserve,
    /// The number of rolls that are not yet in `roll_times`.
    pub(super) unrecorded_rolls: usize,
    /// The times of the rolls within [`ROLL_HISTORY`].
    roll_times: VecDeque<Instant>,
}

impl<D: Directory> SegmentPool<D> {
    pub(super) fn new(unallocated_slots: Vec<u32>, next_slot: u32) -> Self {
        let (free, obsolete) = (Vec::new(), Vec::new());
        Self {
            free,
            obsolete,
            unallocated_slots,
            next_slot,
            allocator: None,
            is_next_requested: false,
            is_exhausted: false,
            usable_reserve: Reserve::None,
            unrecorded_rolls: 0,
            roll_times: VecDeque::new(),
        }
    }

    /// Returns `true` if the next roll gets a file that has been written before.
    pub(super) fn is_next_reused(&self) -> bool {
        self.free.last().is_some_and(|&(generation, _)| generation != 0)
    }

    fn take_slot(&mut self) -> u32 {
        self.unallocated_slots.pop().unwrap_or_else(|| {
            self.next_slot += 1;
            self.next_slot - 1
        })
    }
}

impl<D: Directory> LogWriter<D> {
    /// Adds a free segment. The deletions or moves that emptied it must be durable.
    pub(super) fn add_free_segment(&mut self, generation: u64, segment: Arc<Segment>) {
        if self.withhold_if_pinned(generation, &segment) {
            return;
        }

        let SegmentPool { free, obsolete, is_exhausted, .. } = &mut self.segment_pool;
        let list =
            if segment.size == u64::from(self.shared.options.segment_bytes) { &mut *free } else { obsolete };
        list.insert(list.partition_point(|&(older, _)| older < generation), (generation, segment));
        *is_exhausted = false;

        if free.len() >= RESERVED_SEGMENTS {
            self.remove_ballast();
        }
    }

    /// Allocates the space that a copy of a store lacks, as far as the disk has it. No append may come to do that.
    ///
    /// A backup has no free segments, and any copy can be sparse.
    pub(super) fn restore_reserves(&mut self) -> Result<(), StoreError> {
        self.active.file.fill_holes();

        let has_sealed =
            self.shared.state.lock().index.segments.range(..self.active.generation).next().is_some();
        let control_reserve = self.shared.options.control_reserve(self.table.ledgers.len());
        let needs_successor = has_sealed || !self.fits(self.compaction_reserve(), control_reserve);
        match self.ensure_free_segments(self.reserved_segments() + usize::from(needs_successor)) {
            Err(error) if error.is_retryable() => Ok(()),
            ensured => ensured,
        }
    }

    /// Requests the next segment in the background, once, well before appends need it.
    pub(super) fn preallocate_if_due(&mut self) {
        let reserved = self.reserved_segments();
        let due_bytes = if self.reserves_for_squeezing() { 0 } else { self.active.size / 4 };
        let pool = &mut self.segment_pool;
        if pool.is_next_requested
            || pool.free.len() > reserved
            || self.archiver.is_borrowing_space()
            || self.active.write_offset < DATA_OFFSET + due_bytes
        {
            return;
        }
        if pool.allocator.as_ref().is_some_and(|allocator| !allocator.has_pending()) {
            pool.is_next_requested = true;
            let slot = pool.take_slot();
            pool.allocator
                .as_mut()
                .expect("checked above")
                .request_allocation(slot, self.shared.options.segment_bytes);
        }
    }

    pub(super) fn reserved_segments(&self) -> usize {
        // The first job has allocated the reserve for the archive that it creates.
        if self.archiver.current.exists() || self.archiver.pending_job().is_some() {
            RESERVED_SEGMENTS
        } else {
            0
        }
    }

    /// Stages a change that helps to free space.
    pub(super) fn with_reserve<T>(&mut self, reserve: Reserve, stage: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.segment_pool.usable_reserve, reserve);
        let staged = stage(self);
        self.segment_pool.usable_reserve = before;
        staged
    }

    /// Returns the space of a free segment to the file system at once, if there is such a segment.
    pub(super) fn release_reserved_segment(&mut self) {
        // The last one stays for the records of deletions, unless the active segment has plenty of space for them.
        if self.segment_pool.free.len() < RESERVED_SEGMENTS && !self.fits(self.active.size as usize / 2, 0) {
            return;
        }

        let free = &mut self.segment_pool.free;
        // A segment that failed to start must stay, as in `remove_free_segments`.
        if free.first().is_some_and(|&(generation, _)| generation < self.active.generation) {
            self.shared.files.remove(&free.remove(0).1);
        }
    }

    /// Allocates segments until the next roll has one.
    pub(super) fn ensure_free_segment(&mut self) -> Result<(), StoreError> {
        let reserved = match self.segment_pool.usable_reserve {
            Reserve::None => self.reserved_segments(),
            Reserve::AllButOne => self.reserved_segments().min(1),
            Reserve::All => 0,
        };
        self.ensure_free_segments(reserved + 1)
    }

    pub(super) fn ensure_free_segments(&mut self, count: usize) -> Result<(), StoreError> {
        while self.segment_pool.free.len() < count {
            match self.allocate_free_segment() {
                Err(StoreError::Full) if self.reclaim_pinned_space() => {}
                allocated => allocated?,
            }
        }
        Ok(())
    }

    fn allocate_free_segment(&mut self) -> Result<(), StoreError> {
        if self.archiver.is_borrowing_space() {
            return Err(StoreError::Full);
        }
        let (slot, result) =
            match self.segment_pool.allocator.as_mut().and_then(SegmentAllocator::wait_and_take) {
                Some((slot, result))
                    if !result.as_ref().is_err_and(|error| capacity_error(error).is_some()) =>
                {
                    (slot, result)
                }
                // Allocate inline. If the allocator ran out of space, some may have been freed since.
                failed => {
                    let slot = failed.map_or_else(|| self.segment_pool.take_slot(), |(slot, _)| slot);
                    (slot, self.shared.files.allocate(slot, self.shared.options.segment_bytes))
                }
            };
        let (segment, _) = result.map_err(|error| self.on_allocation_failure(slot, &error))?;
        self.add_free_segment(0, segment);
        Ok(())
    }

    /// Allocates a segment of any size. Once it is free, it is reused only if that is the store's segment size.
    pub(super) fn allocate_segment_of(
        &mut self,
        bytes: u32,
    ) -> Result<(Arc<Segment>, Arc<D::File>), StoreError> {
        self.undo_partial_write()?;
        let slot = self.segment_pool.take_slot();
        self.shared.files.allocate(slot, bytes).map_err(|error| self.on_allocation_failure(slot, &error))
    }

    fn on_allocation_failure(&mut self, slot: u32, error: &std::io::Error) -> StoreError {
        self.segment_pool.unallocated_slots.push(slot);
        self.schedule.is_stale |= !self.segment_pool.is_exhausted;
        self.segment_pool.is_exhausted = true;
        capacity_error(error).unwrap_or_else(|| self.fail("could not allocate a segment", error))
    }

    /// Opens the most recently used free segment and takes it off the free list.
    pub(super) fn take_free_segment(&mut self) -> Result<(Arc<Segment>, Arc<D::File>), StoreError> {
        self.ensure_free_segment()?;
        let (generation, segment) = self.segment_pool.free.pop().expect("ensured above");
        match self.shared.files.get_or_open(&segment) {
            Ok(file) => Ok((segment, file)),
            Err(error) => {
                self.segment_pool.free.push((generation, segment));
                Err(capacity_error(&error).unwrap_or_else(|| self.fail("could not open a segment", &error)))
            }
        }
    }

    /// Removes the free segments that will not be needed soon.
    ///
    /// Returns the time until it should be called again.
    ///
    /// Synced writes are much faster to a reused file than to a new one, so a busy store keeps several. Any
    /// other store keeps one.
    pub(super) fn trim_free_segments(&mut self, now: Instant) -> Option<Duration> {
        let SegmentPool { unrecorded_rolls, roll_times, .. } = &mut self.segment_pool;
        roll_times.extend(std::iter::repeat_n(now, std::mem::take(unrecorded_rolls)));
        roll_times.drain(..roll_times.partition_point(|&time| now.since(time) > ROLL_HISTORY));
        let busy_for = roll_times.back().and_then(|&time| BUSY_PERIOD.checked_sub(now.since(time)));
        let retain_count = if busy_for.is_some() { roll_times.len() } else { 1 };
        self.remove_free_segments(retain_count);
        busy_for.filter(|_| self.segment_pool.free.len() > self.reserved_segments() + 1)
    }

    /// Removes the files of all free segments except the reserve and the `retain_count` most recently used.
    pub(super) fn remove_free_segments(&mut self, retain_count: usize) {
        if self.failure.is_some() {
            return;
        }
        let reserved = self.reserved_segments();
        let retain_count = retain_count + reserved;
        let SegmentPool { free, obsolete, unallocated_slots, allocator, .. } = &mut self.segment_pool;
        let mut surplus = Vec::new();
        if free.len() > reserved {
            unallocated_slots
                .extend(allocator.as_mut().and_then(SegmentAllocator::wait_and_take).map(|(slot, _)| slot));
            surplus.extend(unallocated_slots.drain(..).map(|slot| Arc::new(Segment::new(slot, 0))));
        }
        for (list, retain_count) in [(free, retain_count), (obsolete, 0)] {
            // A segment that failed to start stays until a newer one exists. Otherwise its generation could
            // be used again, and a power loss could bring the file back as the newest.
            let older = list.partition_point(|&(generation, _)| generation < self.active.generation);
            surplus.extend(
                list.drain(..older.min(list.len().saturating_sub(retain_count))).map(|(_, segment)| segment),
            );
        }
        for segment in surplus {
            self.remove_file(segment);
        }
    }

    /// Removes a file, in the background unless the store is stepped.
    pub(super) fn remove_file(&self, file: Arc<Segment>) {
        match &self.segment_pool.allocator {
            Some(allocator) => allocator.request_removal(file),
            None => self.shared.files.remove(&file),
        }
    }
}
