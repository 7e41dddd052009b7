//! The read path, from acquiring a permit to completion.

use folio_sync::unwind::{self, contained, drop_all};
use folio_sync::{Arc, Executor, Job, Mutex, step};

use super::PermitsFor;
use super::ask::{TRIES, ask};
use super::counts::add;
use super::entry::ReadEntry;
use super::error::ReadError;
use super::fill::Fill;
use super::gaps::{Gap, gaps, merge};
use super::payload::Payload;
use crate::Position;
use crate::pending::{Parts, PendingReads, ReadStorage, StorageFailure, gather, panicked};
use crate::permits::{Acquired, Permit, PermitError, ReadPermits};

/// State shared by the handles of a cache and its reads in flight.
pub(super) struct Core<V> {
    pub(super) fill: Arc<Fill<V>>,
    pub(super) pending: PendingReads<V>,
    /// Whole-range reads that follow a failed gap read. They ignore cached entries.
    pub(super) fallbacks: PendingReads<V>,
    pub(super) storage: Arc<dyn ReadStorage<V>>,
    pub(super) permits: Option<ReadPermits>,
    pub(super) permits_for: PermitsFor,
    /// Resumes reads that waited for a permit.
    pub(super) executor: Option<Arc<dyn Executor>>,
}

/// A validated range to read. It is not empty and does not extend past entry ID `i64::MAX`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) ledger: i64,
    pub(super) first: i64,
    pub(super) count: u32,
    /// Whether this is a single-entry read, which is neither coalesced nor cached.
    pub(super) single: bool,
    /// Whether the read may wait for a permit.
    pub(super) waits: bool,
}

impl Extent {
    fn position(&self) -> Position {
        (self.ledger, self.first)
    }

    fn last(&self) -> i64 {
        self.first.saturating_add(i64::from(self.count) - 1)
    }
}

/// The completion callback of a read.
pub(super) type Done<V> = Box<dyn FnOnce(Result<Vec<ReadEntry<V>>, ReadError>) + Send>;

/// A read that could not complete immediately.
///
/// `done` is called exactly once on every path. On failure, the permit is released first.
struct Read<V: Payload> {
    core: Arc<Core<V>>,
    extent: Extent,
    /// The entries collected so far. The permit is attached to them on completion.
    entries: Vec<ReadEntry<V>>,
    permit: Option<Permit>,
    done: Option<Done<V>>,
}

impl<V: Payload> Core<V> {
    /// Starts a read, first acquiring a permit if every read needs one.
    pub(super) fn read(
        this: &Arc<Self>,
        extent: Extent,
        entries: Vec<ReadEntry<V>>,
        done: impl FnOnce(Result<Vec<ReadEntry<V>>, ReadError>) + Send + 'static,
    ) {
        let (PermitsFor::EveryRead, Some(permits)) = (this.permits_for, &this.permits) else {
            return Self::look_up(this, extent, None, entries, done);
        };

        let bytes = this.bytes(extent);
        match permits.try_acquire(bytes) {
            Some(permit) => Self::look_up(this, extent, Some(permit), entries, done),
            None if !extent.waits => {
                add(&this.fill.counts.failures, 1);
                contained(|| done(Err(ReadError::TooManyReads(PermitError::QueueFull))));
            }
            None => Self::queue(this, permits, bytes, extent, entries, Box::new(done)),
        }
    }

    /// Returns the estimated size of a read in bytes.
    fn bytes(&self, extent: Extent) -> u64 {
        self.fill.estimate().saturating_mul(extent.count.into())
    }

    /// Queues a read until its permit is granted.
    #[cold]
    fn queue(
        this: &Arc<Self>,
        permits: &ReadPermits,
        bytes: u64,
        extent: Extent,
        entries: Vec<ReadEntry<V>>,
        done: Done<V>,
    ) {
        let read = Read { core: Arc::clone(this), extent, entries, permit: None, done: Some(done) };

        // The callback takes the read from this slot if the request is queued. Otherwise `acquire` drops the
        // callback, and this function takes the read back.
        let slot = Arc::new(Mutex::new(Some(read)));
        let waiting = Arc::clone(&slot);
        let acquired = permits.acquire(bytes, move |granted| {
            let read = waiting.lock().take();
            if let Some(read) = read {
                read.granted(granted);
            }
        });

        let outcome = match acquired {
            Ok(Acquired::Queued) => return,
            Ok(Acquired::Now(permit)) => Ok(permit),
            Err(error) => Err(error),
        };

        let read = slot.lock().take();
        match (read, outcome) {
            (Some(read), Ok(permit)) => read.start(permit),
            (Some(read), Err(error)) => read.fail(ReadError::TooManyReads(error)),
            (None, _) => {}
        }
    }

    /// Looks up the range in the cache, completing the read on a full hit and reading storage otherwise.
    #[inline]
    fn look_up(
        this: &Arc<Self>,
        extent: Extent,
        permit: Option<Permit>,
        mut entries: Vec<ReadEntry<V>>,
        done: impl FnOnce(Result<Vec<ReadEntry<V>>, ReadError>) + Send + 'static,
    ) {
        let range = extent.position()..=(extent.ledger, extent.last());
        let lookup = unwind::catch(|| {
            if extent.count == 1 {
                // A point lookup avoids the cost of a range traversal.
                let position = extent.position();
                if let Some(value) = this.fill.cache.get(position) {
                    entries.push(ReadEntry { position, value, permit: None });
                }
                return;
            }

            this.fill.cache.for_each_in_range(range, |position, value| {
                entries.push(ReadEntry { position, value: value.clone(), permit: None });
            });
        });

        let counts = &this.fill.counts;
        if lookup.is_ok() && entries.len() == extent.count as usize {
            add(&counts.hit.reads, 1);
            add(&counts.hit.entries, extent.count.into());
            attach_permit(&mut entries, permit);
            return contained(|| done(Ok(entries)));
        }

        let read = Read { core: Arc::clone(this), extent, entries, permit, done: Some(Box::new(done)) };
        match lookup {
            Ok(()) => read.needs_storage(),
            Err(payload) => read.fail(ReadError::Storage(panicked(payload))),
        }
    }
}

/// Attaches `permit` to all `entries`, so that it is released when the last one is dropped.
fn attach_permit<V>(entries: &mut [ReadEntry<V>], permit: Option<Permit>) {
    let Some(permit) = permit else { return };
    let permit = Arc::new(permit);
    let Some((last, others)) = entries.split_last_mut() else { return };

    for entry in others {
        entry.permit = Some(Arc::clone(&permit));
    }
    last.permit = Some(permit);
}

impl<V: Payload> Read<V> {
    /// Resumes or fails a read that waited for a permit.
    fn granted(self, granted: Result<Permit, PermitError>) {
        match (granted, self.core.executor.clone()) {
            (Err(error), _) => self.fail(ReadError::TooManyReads(error)),
            (Ok(permit), None) => self.start(permit),
            (Ok(permit), Some(executor)) => {
                let submitted = executor.submit(Job::new(move || self.start(permit)));
                // Dropping a rejected job fails the read with `ReadError::Abandoned`.
                drop(submitted);
            }
        }
    }

    /// Continues with storage, first acquiring a permit if the read needs one and has none.
    #[cold]
    fn needs_storage(mut self) {
        let core = Arc::clone(&self.core);
        let (None, Some(permits)) = (&self.permit, &core.permits) else { return self.read_missing() };

        let bytes = core.bytes(self.extent);
        self.permit = permits.try_acquire(bytes);
        if self.permit.is_some() {
            return self.read_missing();
        }

        if !self.extent.waits {
            return self.fail(ReadError::TooManyReads(PermitError::QueueFull));
        }

        // Do not hold cached entries while waiting. The lookup is repeated once the permit is granted.
        let mut entries = std::mem::take(&mut self.entries);
        drop_all(entries.drain(..));
        if let Some(done) = self.done.take() {
            Core::queue(&core, permits, bytes, self.extent, entries, done);
        }
    }

    /// Continues with the cache lookup after acquiring `permit`.
    fn start(mut self, permit: Permit) {
        let Some(done) = self.done.take() else { return };
        Core::look_up(&self.core, self.extent, Some(permit), std::mem::take(&mut self.entries), done);
    }

    /// Truncates the range to the entries that the permit covers, keeping at least one.
    ///
    /// A permit is smaller than requested if the request exceeded the whole budget.
    fn truncate_to_permit(&mut self) {
        let Some(permit) = &self.permit else { return };
        let fits = permit.bytes() / self.core.fill.estimate();
        self.extent.count = u32::try_from(fits).unwrap_or(u32::MAX).clamp(1, self.extent.count);

        let last = self.extent.last();
        let retained = self.entries.partition_point(|entry| entry.position.1 <= last);
        drop_all(self.entries.drain(retained..));
    }

    /// Reads the entries that are not cached from storage.
    fn read_missing(mut self) {
        self.truncate_to_permit();

        let counts = &self.core.fill.counts;
        // Truncation may have removed every missing entry from the range.
        if self.entries.len() == self.extent.count as usize {
            add(&counts.hit.reads, 1);
            add(&counts.hit.entries, self.extent.count.into());
            return self.succeed();
        }

        let wanted = u64::from(self.extent.count);
        let found = self.entries.len() as u64;
        add(&counts.partial_hit, found);
        add(&counts.entries_missed, wanted - found);

        if found == 0 {
            add(&counts.misses, 1);
            return self.read_whole();
        }

        add(&counts.partial, 1);
        let Extent { ledger, first, count, .. } = self.extent;
        let gaps = gaps(first, count, self.entries.iter().map(|entry| entry.position.1));

        let core = Arc::clone(&self.core);
        let gaps_to_merge = gaps.clone();
        let parts = gather(gaps.len(), move |parts| self.on_gaps_read(parts, &gaps_to_merge));
        for (gap, part) in gaps.into_iter().zip(parts) {
            step!("entry_cache.gap", core.pending.read(ledger, gap.first, gap.count, part));
        }
    }

    /// Reads the whole range from storage.
    fn read_whole(self) {
        let core = Arc::clone(&self.core);
        let Extent { ledger, first, count, single, .. } = self.extent;

        if single {
            add(&core.fill.counts.storage_reads, 1);
            ask(&core.storage, (ledger, first), count, TRIES, move |answer| {
                let counts = &self.core.fill.counts;
                match &answer {
                    Ok(stored) => add(&counts.storage_entries, stored.values.len().min(1) as u64),
                    Err(_) => add(&counts.storage_failures, 1),
                }
                self.on_range_read(answer.map(|stored| stored.values));
            });
        } else {
            core.pending.read(ledger, first, count, move |answer| self.on_range_read(answer));
        }
    }

    /// Merges the results of the gap reads with the cached entries, and completes the read.
    ///
    /// If any gap read failed, drops all entries and reads the whole range once instead.
    fn on_gaps_read(mut self, parts: Parts<V>, gaps: &[Gap]) {
        if parts.iter().any(Result::is_err) {
            add(&self.core.fill.counts.fallbacks, 1);
            drop_all(parts.into_iter().flatten().flatten());
            drop_all(self.entries.drain(..));

            let fallbacks = self.core.fallbacks.clone();
            let Extent { ledger, first, count, .. } = self.extent;
            return fallbacks.read(ledger, first, count, move |answer| self.on_range_read(answer));
        }

        let ledger = self.extent.ledger;
        let parts = parts.into_iter().flatten().zip(gaps);
        let parts = parts.map(|(part, gap)| entries(ledger, gap.first, part).collect());
        self.entries = merge(std::mem::take(&mut self.entries), gaps, parts);
        self.succeed();
    }

    /// Completes the read with the result of a whole-range storage read.
    fn on_range_read(mut self, answer: Result<Vec<V>, StorageFailure>) {
        match answer {
            Ok(mut values) => {
                let count = self.extent.count as usize;
                if values.len() > count {
                    drop_all(values.split_off(count));
                }

                let Extent { ledger, first, .. } = self.extent;
                self.entries.extend(entries(ledger, first, values));
                self.succeed();
            }
            Err(failure) => self.fail(ReadError::Storage(failure)),
        }
    }

    /// Completes the read with the collected entries, or with [`ReadError::Missing`] if there are none.
    fn succeed(mut self) {
        let collected = self.entries.len();
        if collected == 0 {
            let position = self.extent.position();
            return self.fail(ReadError::Missing(position));
        }

        if let Some(permit) = &mut self.permit {
            // Release the missing entries' share of the permit.
            let share = permit.bytes() / u64::from(self.extent.count);
            let missing = u64::from(self.extent.count) - collected as u64;
            permit.shrink(permit.bytes() - share * missing);
        }

        let mut entries = std::mem::take(&mut self.entries);
        attach_permit(&mut entries, self.permit.take());
        if let Some(done) = self.done.take() {
            contained(|| done(Ok(entries)));
        }
    }

    /// Releases the entries and the permit, then completes the read with `error`.
    fn fail(mut self, error: ReadError) {
        self.end(error);
    }

    fn end(&mut self, error: ReadError) {
        let Some(done) = self.done.take() else { return };

        add(&self.core.fill.counts.failures, 1);
        drop_all(std::mem::take(&mut self.entries));

        // Release the permit first, so that the callback can retry immediately.
        drop(self.permit.take());
        contained(|| done(Err(error)));
    }
}

impl<V: Payload> Drop for Read<V> {
    /// Fails the read if it is dropped before completion.
    fn drop(&mut self) {
        self.end(ReadError::Abandoned);
    }
}

/// Returns `values` as entries with consecutive IDs starting at `first`.
fn entries<V>(ledger: i64, first: i64, values: Vec<V>) -> impl Iterator<Item = ReadEntry<V>> {
    (first..=i64::MAX).zip(values).map(move |(entry, value)| ReadEntry {
        position: (ledger, entry),
        value,
        permit: None,
    })
}
