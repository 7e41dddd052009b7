//! Coalesces overlapping storage reads.
//!
//! # Guarantees
//! *Coalescing.* A request joins every storage read in flight that overlaps its range, unless that read is
//! detached (see below). It starts one new storage read for each gap before, between or after those reads, or
//! for the whole range if there is no overlap.
//!
//! *Exactly once.* Each callback is called once, with an error or a possibly empty prefix of the requested
//! entries. If any storage read that a request waits for fails, the request fails and its other entries are
//! dropped. Storage may return fewer entries than it has, so a request starts again if the read that it has
//! joined ends before its first entry.
//!
//! *User code.* Callbacks, and the clones and destructors of entries, never run under a lock. A storage read
//! is removed before its result is delivered, so no request can join it during delivery and callbacks may
//! call any method. Panics in callbacks are caught.
//!
//! *Progress.* One lock guards the reads in flight. It is held only to join, register, detach or remove them.
//!
//! # Protocol
//! A storage read is in one of three states:
//!
//! - *Open.* Requests can join it. A request joins or opens all the reads it needs in one critical section.
//! - *Detached*, by an invalidation or by the failure of another read of the same ledger. It keeps its
//!   waiting requests, but no more can join.
//! - *Removed*, when storage completes it. This happens once, because completing consumes the [`ReadDone`].
//!   The waiting requests then receive the result in the order they joined.
//!
//! # Orderings
//! The lock provides all ordering. Counters are `Relaxed` because they publish no other data.
//!
//! # Limits
//! - The number of reads in flight is unbounded. The caller must limit it.
//! - If storage leaks a [`ReadDone`], the requests that wait for it never complete. One that may have to start
//!   again also keeps the storage alive.
//! - Callbacks run on the thread that completes the storage read. If storage completes reads synchronously, a
//!   callback that starts another read recurses.

mod gather;
#[cfg(all(test, loom))]
mod models;
mod open;
mod storage;

use std::fmt;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::unwind::{self, contained, drop_all};
use folio_sync::{Arc, Mutex, arc_dyn, step};
use gather::concatenate;
use open::{Open, Reader, Segment};

pub(crate) use gather::{Parts, gather, whole};
pub use storage::{ReadDone, ReadStorage, StorageFailure, Stored};

/// The completion callback of a read request.
pub(crate) type Done<V> = Box<dyn FnOnce(Result<Vec<V>, StorageFailure>) + Send>;

/// Cumulative statistics of [`PendingReads`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingCounts {
    /// The number of requests that joined at least one storage read already in flight.
    pub coalesced: u64,
    /// The number of storage reads started.
    pub begun: u64,
    /// The number of storage reads completed, including failures.
    pub answered: u64,
    /// The number of storage reads that failed.
    pub failed: u64,
}

/// A storage wrapper that lets concurrent requests for overlapping ranges share storage reads.
///
/// Clones share the same state. See the [module documentation](self) for its guarantees.
///
/// ```
/// use folio_cache::pending::{PendingReads, ReadDone, ReadStorage};
///
/// /// Storage in which the value of each entry is its ID.
/// struct Numbers;
///
/// impl ReadStorage<i64> for Numbers {
///     fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<i64>) {
///         done.succeed((first..first + i64::from(count)).collect::<Vec<_>>());
///     }
/// }
///
/// let reads = PendingReads::new(Numbers);
/// let (tx, rx) = std::sync::mpsc::channel();
/// reads.read(1, 5, 3, move |entries| tx.send(entries.unwrap()).unwrap());
/// assert_eq!(rx.recv()?, [5, 6, 7]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct PendingReads<V> {
    storage: Arc<dyn ReadStorage<V>>,
    shared: Arc<Shared<V>>,
}

/// State kept alive by each read in flight.
///
/// It excludes the storage, which may own the read's completion and would form a reference cycle.
struct Shared<V> {
    open: Mutex<Open<V>>,
    coalesced: AtomicU64,
    begun: AtomicU64,
    answered: AtomicU64,
    failed: AtomicU64,
}

impl<V: Clone + Send + 'static> PendingReads<V> {
    /// Creates a `PendingReads` that reads from `storage`.
    pub fn new(storage: impl ReadStorage<V>) -> Self {
        let shared = Shared {
            open: Mutex::default(),
            coalesced: AtomicU64::new(0),
            begun: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        };
        Self { storage: arc_dyn!(storage => dyn ReadStorage<V>), shared: Arc::new(shared) }
    }

    /// Reads up to `count` consecutive entries of `ledger`, starting at `first`.
    ///
    /// `done` is called exactly once, possibly before this method returns. On success it receives the prefix
    /// of the range that storage has, which may be empty. The range is truncated at entry ID `i64::MAX`.
    pub fn read(
        &self,
        ledger: i64,
        first: i64,
        count: u32,
        done: impl FnOnce(Result<Vec<V>, StorageFailure>) + Send + 'static,
    ) {
        let Some(more) = count.checked_sub(1) else { return deliver(Box::new(done), Ok(Vec::new())) };

        let last = first.saturating_add(more.into());
        let segments = step!("pending.attach", self.attach(ledger, first, last, done));
        for segment in segments {
            if segment.is_new {
                self.begin(ledger, segment);
            }
        }
    }

    /// Joins the open reads that overlap `first..=last`, and opens reads for the gaps.
    ///
    /// Returns the subranges in order. The caller must start the storage reads for the new ones.
    fn attach(
        &self,
        ledger: i64,
        first: i64,
        last: i64,
        done: impl FnOnce(Result<Vec<V>, StorageFailure>) + Send + 'static,
    ) -> Vec<Segment> {
        let mut open = self.shared.open.lock();
        let segments = open.cover(ledger, first, last);

        let done: Done<V> = if open.skip(segments[0]) == 0 {
            Box::new(done)
        } else {
            // The joined read starts earlier and may end before `first`. The request then starts again.
            let reads = self.clone();
            let count = u32::try_from(last - first + 1).unwrap_or(u32::MAX);
            Box::new(move |result| match result {
                Ok(entries) if entries.is_empty() => reads.read(ledger, first, count, done),
                result => done(result),
            })
        };

        if let [segment] = segments[..] {
            open.join(segment, done);
        } else {
            let wanted: Vec<_> = segments.iter().map(Segment::count).collect();
            let parts = gather(segments.len(), move |parts| done(concatenate(parts, &wanted)));
            for (segment, part) in segments.iter().zip(parts) {
                open.join(*segment, part);
            }
        }
        drop(open);

        if segments.iter().any(|segment| !segment.is_new) {
            // Relaxed: the counter publishes no other data.
            self.shared.coalesced.fetch_add(1, Ordering::Relaxed);
        }
        segments
    }

    /// Starts the storage read for a newly opened subrange.
    fn begin(&self, ledger: i64, new: Segment) {
        // Relaxed: the counter publishes no other data.
        self.shared.begun.fetch_add(1, Ordering::Relaxed);

        let shared = Arc::clone(&self.shared);
        let answered = ReadDone::new(move |answer| shared.complete(new.read, answer));
        let count = u32::try_from(new.count()).expect("a subrange should not be longer than its request");
        contained(|| self.storage.read(ledger, new.first, count, answered));
    }

    /// Prevents later requests from joining the storage reads of `ledger` that are in flight.
    ///
    /// Requests that have already joined still receive their results.
    pub fn invalidate(&self, ledger: i64) {
        step!("pending.detach", self.shared.open.lock().detach(ledger));
    }

    /// Applies [`invalidate`](Self::invalidate) to every ledger.
    pub fn clear(&self) {
        self.shared.open.lock().detach_all();
    }

    /// Returns the number of storage reads in flight, without locking.
    pub fn in_flight(&self) -> u64 {
        let counts = self.counts();
        counts.begun.saturating_sub(counts.answered)
    }

    /// Returns the cumulative statistics, without locking.
    pub fn counts(&self) -> PendingCounts {
        // Relaxed: the counters publish no other data.
        PendingCounts {
            coalesced: self.shared.coalesced.load(Ordering::Relaxed),
            answered: self.shared.answered.load(Ordering::Relaxed),
            failed: self.shared.failed.load(Ordering::Relaxed),
            begun: self.shared.begun.load(Ordering::Relaxed),
        }
    }
}

impl<V: Clone + Send + 'static> Shared<V> {
    /// Delivers the result of a storage read to the requests that wait for it.
    fn complete(&self, read: u64, answer: Result<Stored<V>, StorageFailure>) {
        // Remove the read first, so that no request joins it during delivery.
        let taken = step!("pending.take", self.open.lock().take(read, answer.is_err()));

        // Relaxed: the counters publish no other data.
        self.answered.fetch_add(1, Ordering::Relaxed);
        if answer.is_err() {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }

        let Some(readers) = taken else { return };
        match answer {
            Ok(stored) => distribute(readers, stored.values),
            Err(failure) => {
                for reader in readers {
                    deliver(reader.done, Err(failure.clone()));
                }
            }
        }
    }
}

/// Passes each reader its subrange of `values`. The last reader gets the originals and the others get clones.
fn distribute<V: Clone>(mut readers: Vec<Reader<V>>, mut values: Vec<V>) {
    let Some(last) = readers.pop() else { return drop_all(values) };

    for reader in readers {
        let copy =
            unwind::catch(|| values.get(reader.part(values.len())).map_or_else(Vec::new, <[V]>::to_vec));
        deliver(reader.done, copy.map_err(panicked));
    }

    let part = last.part(values.len());
    let after = values.split_off(part.end);
    let own = if part.start == 0 { std::mem::take(&mut values) } else { values.split_off(part.start) };
    drop_all(values.into_iter().chain(after));
    deliver(last.done, Ok(own));
}

/// Calls `done` with `result`, catching any panic.
fn deliver<V>(done: Done<V>, result: Result<Vec<V>, StorageFailure>) {
    contained(|| done(result));
}

/// Discards a panic payload and returns [`StorageFailure::Panicked`].
pub(crate) fn panicked(payload: unwind::Payload) -> StorageFailure {
    unwind::discard(payload);
    StorageFailure::Panicked
}

impl<V> Clone for PendingReads<V> {
    fn clone(&self) -> Self {
        Self { storage: Arc::clone(&self.storage), shared: Arc::clone(&self.shared) }
    }
}

impl<V: Clone + Send + 'static> fmt::Debug for PendingReads<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingReads").field("counts", &self.counts()).finish_non_exhaustive()
    }
}
