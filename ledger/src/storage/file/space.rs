//! Free segments: allocating the next one, and returning the others to the file system.

use std::collections::VecDeque;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::Instant;

use super::maker::Maker;
use super::segment::{DATA, Segment};
use super::writer::{Writer, no_room};
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// A store is busy for this long after it has filled a segment.
const BUSY: Duration = Duration::from_secs(1);
/// A busy store keeps as many free segments as it filled in this time.
const HISTORY: Duration = Duration::from_secs(10);

/// The segments that hold no live entries.
pub(super) struct Space<D: Directory> {
    /// Reusable segments in the order of their last generation, which is 0 for a new file.
    free: Vec<(u64, Arc<Segment>)>,
    /// Segments of another size, which cannot be reused.
    obsolete: Vec<(u64, Arc<Segment>)>,
    /// Slots whose files are missing or may be incomplete.
    unallocated: Vec<u32>,
    /// Removed slots are not reused, so a queued removal cannot hit a new file.
    next_slot: u32,
    /// `None` in a stepped store, which allocates and removes files inline.
    pub(super) maker: Option<Maker<D>>,
    /// Whether the active segment's successor was requested from the maker.
    pub(super) is_requested: bool,
    /// Whether the last allocation failed and no segment was freed since.
    pub(super) is_exhausted: bool,
    /// The number of rolls that are not yet in `rolled_at`.
    pub(super) new_rolls: usize,
    /// The times of the rolls within [`HISTORY`].
    rolled_at: VecDeque<Instant>,
}

impl<D: Directory> Space<D> {
    pub(super) fn new(unallocated: Vec<u32>, next_slot: u32) -> Self {
        let (free, obsolete) = (Vec::new(), Vec::new());
        Self {
            free,
            obsolete,
            unallocated,
            next_slot,
            maker: None,
            is_requested: false,
            is_exhausted: false,
            new_rolls: 0,
            rolled_at: VecDeque::new(),
        }
    }

    fn next_slot(&mut self) -> u32 {
        self.unallocated.pop().unwrap_or_else(|| {
            self.next_slot += 1;
            self.next_slot - 1
        })
    }
}

impl<D: Directory> Writer<D> {
    /// Adds a free segment. The deletions or moves that emptied it must be durable.
    pub(super) fn set_free(&mut self, generation: u64, segment: Arc<Segment>) {
        let Space { free, obsolete, is_exhausted, .. } = &mut self.space;
        let list =
            if segment.bytes == u64::from(self.shared.options.segment_bytes) { free } else { obsolete };
        list.insert(list.partition_point(|&(older, _)| older < generation), (generation, segment));
        *is_exhausted = false;
    }

    /// Requests the next segment in the background, once, when a quarter of the active one is written.
    pub(super) fn look_ahead(&mut self) {
        let space = &mut self.space;
        if space.is_requested || !space.free.is_empty() || self.active.offset < DATA + self.active.bytes / 4 {
            return;
        }
        if space.maker.as_ref().is_some_and(|maker| !maker.is_asked()) {
            space.is_requested = true;
            let slot = space.next_slot();
            space.maker.as_mut().expect("checked above").ask(slot);
        }
    }

    /// Allocates a segment unless one is free.
    pub(super) fn ensure_free_segment(&mut self) -> Result<(), StoreError> {
        if !self.space.free.is_empty() {
            return Ok(());
        }
        let (slot, made) = match self.space.maker.as_mut().and_then(Maker::take) {
            Some((slot, made)) if !made.as_ref().is_err_and(|error| no_room(error).is_some()) => (slot, made),
            // Space may have become available since the maker failed.
            full => {
                let slot = full.map_or_else(|| self.space.next_slot(), |(slot, _)| slot);
                (slot, self.shared.files.make(slot, self.shared.options.segment_bytes))
            }
        };
        let (segment, _) = made.map_err(|error| self.allocation_failed(slot, &error))?;
        self.set_free(0, segment);
        Ok(())
    }

    /// Allocates a segment below the configured size. It is removed, not reused, once it is free.
    pub(super) fn make_small_segment(
        &mut self,
        bytes: u32,
    ) -> Result<(Arc<Segment>, Arc<D::File>), StoreError> {
        self.take_back()?;
        let slot = self.space.next_slot();
        self.shared.files.make(slot, bytes).map_err(|error| self.allocation_failed(slot, &error))
    }

    fn allocation_failed(&mut self, slot: u32, error: &std::io::Error) -> StoreError {
        self.space.unallocated.push(slot);
        self.space.is_exhausted = true;
        no_room(error).unwrap_or_else(|| self.fail("making a segment", error))
    }

    /// Opens the most recently used free segment and takes it off the free list.
    pub(super) fn take_free_segment(&mut self) -> Result<(Arc<Segment>, Arc<D::File>), StoreError> {
        self.ensure_free_segment()?;
        let (generation, segment) = self.space.free.pop().expect("ensured above");
        match self.shared.files.get(&segment) {
            Ok(file) => Ok((segment, file)),
            Err(error) => {
                self.space.free.push((generation, segment));
                Err(no_room(&error).unwrap_or_else(|| self.fail("opening a segment", &error)))
            }
        }
    }

    /// Removes the free segments that will not be needed soon. Returns the time until it should be called again.
    ///
    /// Synced writes are much faster to a reused file than to a new one, so a busy store keeps several. Any other
    /// store keeps one.
    pub(super) fn return_space(&mut self, now: Instant) -> Option<Duration> {
        let Space { new_rolls, rolled_at, .. } = &mut self.space;
        rolled_at.extend(std::iter::repeat_n(now, std::mem::take(new_rolls)));
        rolled_at.drain(..rolled_at.partition_point(|&at| now.since(at) > HISTORY));
        let busy_for = rolled_at.back().and_then(|&at| BUSY.checked_sub(now.since(at)));
        let kept = if busy_for.is_some() { rolled_at.len() } else { 1 };
        self.remove_free_segments(kept);
        busy_for.filter(|_| self.space.free.len() > 1)
    }

    /// Removes the files of all free segments but the `kept` most recently used.
    pub(super) fn remove_free_segments(&mut self, kept: usize) {
        if self.failed.is_some() {
            return;
        }
        let Space { free, obsolete, unallocated, maker, .. } = &mut self.space;
        let mut surplus = Vec::new();
        if !free.is_empty() {
            unallocated.extend(maker.as_mut().and_then(Maker::take).map(|(slot, _)| slot));
            surplus.extend(unallocated.drain(..).map(|slot| Arc::new(Segment::new(slot, 0))));
        }
        for (list, kept) in [(free, kept), (obsolete, 0)] {
            // A segment that failed to start stays until a newer one exists. Otherwise its generation could be
            // used again, and a power loss could bring the file back as the newest.
            let older = list.partition_point(|&(generation, _)| generation < self.active.generation);
            surplus
                .extend(list.drain(..older.min(list.len().saturating_sub(kept))).map(|(_, segment)| segment));
        }
        for segment in surplus {
            match maker {
                Some(maker) => maker.remove(segment),
                None => self.shared.files.remove(&segment),
            }
        }
    }
}
