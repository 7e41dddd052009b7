//! Allocates ledger IDs that are unique across all factories that use the same stores.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_sync::time::Clock;
use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex};

use crate::storage::{Change, Done, Expected, MetadataStore, StoreError, Versioned};

/// The metadata key of the first unreserved ledger ID.
pub(crate) const NEXT_LEDGER_KEY: &str = "next-ledger";
/// The error message for a malformed value under [`NEXT_LEDGER_KEY`].
const INVALID_NEXT_ID: &str = "the `next-ledger` value in the metadata store is not a valid ledger ID";
/// The greatest valid ledger ID. A greater one indicates damaged metadata, and allocating after it could
/// exhaust the IDs for all managed ledgers.
const MAX_LEDGER_ID: i64 = i64::MAX / 2;
/// The number of IDs reserved at a time. IDs that are unused when the process exits are never allocated.
const BLOCK_SIZE: i64 = 1_000;
/// The maximum number of attempts to reserve a block when other factories compete for it.
const MAX_ATTEMPTS: u32 = 32;
/// The number of attempts that are made without a delay.
const IMMEDIATE_ATTEMPTS: u32 = 3;
/// The range of the upper bound of the random delay between attempts. The bound doubles with each attempt.
const BACKOFF: [Duration; 2] = [Duration::from_millis(16), Duration::from_secs(1)];

/// Allocates ledger IDs from blocks that it reserves in the metadata store.
///
/// One refill request serves all waiters. If a waiter times out while that request is still pending, it sends
/// one more, so a single lost response does not fail any waiter.
#[derive(Clone)]
pub(crate) struct LedgerIdAllocator {
    metadata: Arc<dyn MetadataStore>,
    timers: Arc<dyn Timers>,
    clock: Arc<dyn Clock>,
    block: Arc<Mutex<IdBlock>>,
}

#[derive(Default)]
struct IdBlock {
    available: Reserved,
    /// No block starts below this ID.
    floor: i64,
    /// Whether a refill request is in flight.
    is_refilling: bool,
    /// The ID of the latest refill request.
    request_id: u64,
    /// The pending reservations, each with its retry timeout and callback.
    waiters: Vec<(Wanted, Duration, Done<i64>)>,
}

/// IDs that no other factory allocates.
#[derive(Clone, Default)]
struct Reserved {
    ids: Range<i64>,
    /// The store's [takeovers](MetadataStore::takeovers) just before the IDs were reserved.
    takeovers: u64,
}

/// The conditions that a ledger ID must meet.
#[derive(Clone, Copy)]
struct Wanted {
    above: i64,
    /// The ID must have been reserved after this many takeovers.
    takeovers: u64,
}

/// The state of a waiter's retry timer.
enum RetryTimer {
    /// The timer has not been scheduled yet.
    Unset,
    Armed(TimerId),
    /// The waiter has completed and no longer needs the timer.
    Cancelled,
}

impl IdBlock {
    fn take(&mut self, wanted: Wanted) -> Option<i64> {
        let Reserved { ids, takeovers } = &mut self.available;
        let ledger_id = ids.start.max(wanted.above + 1);
        if ledger_id >= ids.end || *takeovers < wanted.takeovers {
            return None;
        }

        ids.start = ledger_id + 1;
        Some(ledger_id)
    }

    /// Marks a refill as in flight and returns its request ID.
    fn begin_refill(&mut self) -> u64 {
        self.is_refilling = true;
        self.request_id += 1;
        self.request_id
    }
}

impl LedgerIdAllocator {
    pub(crate) fn new(
        metadata: Arc<dyn MetadataStore>,
        timers: Arc<dyn Timers>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { metadata, timers, clock, block: Arc::new(Mutex::new(IdBlock::default())) }
    }

    /// Skips the IDs below `floor`. Must be called before the first [`reserve`](Self::reserve).
    pub(crate) fn start_at(&self, floor: i64) {
        self.block.lock().floor = floor.min(MAX_LEDGER_ID);
    }

    /// Reserves an unused ledger ID greater than `above`, and passes it to `done`.
    ///
    /// If the store does not respond within `timeout`, the request is retried once.
    pub(crate) fn reserve(&self, above: i64, timeout: Duration, done: Done<i64>) {
        self.allocate(Wanted { above, takeovers: 0 }, timeout, done);
    }

    /// Like [`reserve`](Self::reserve), for a new managed ledger.
    ///
    /// Another process may have deleted one with the same name. If the store counts takeovers, the ID is greater
    /// than all IDs of that one, so that a reader that resumes from one of its positions skips nothing.
    pub(crate) fn reserve_first(&self, above: i64, timeout: Duration, done: Done<i64>) {
        self.allocate(Wanted { above, takeovers: self.takeovers() }, timeout, done);
    }

    fn takeovers(&self) -> u64 {
        let mut takeovers = 0;
        contained(|| takeovers = self.metadata.takeovers());
        takeovers
    }

    fn allocate(&self, wanted: Wanted, timeout: Duration, done: Done<i64>) {
        if wanted.above > MAX_LEDGER_ID {
            return done.complete(Err(StoreError::Invalid(
                "the last ledger ID or epoch is too large; the metadata may be damaged",
            )));
        }

        let mut block = self.block.lock();
        if let Some(ledger_id) = block.take(wanted) {
            drop(block);
            return done.complete(Ok(ledger_id));
        }

        let retry_timer = Arc::new(Mutex::new(RetryTimer::Unset));
        let timer_to_cancel = Arc::clone(&retry_timer);
        let timers = Arc::clone(&self.timers);
        let done = Done::new(move |ledger_id| {
            let previous = std::mem::replace(&mut *timer_to_cancel.lock(), RetryTimer::Cancelled);
            if let RetryTimer::Armed(timer_id) = previous {
                let _cancelled = timers.cancel(timer_id);
            }
            done.complete(ledger_id);
        });

        block.waiters.push((wanted, timeout, done));
        let needs_refill = !block.is_refilling;
        let request_id = if needs_refill { block.begin_refill() } else { block.request_id };
        drop(block);

        let ids = self.clone();
        if let Ok(timer_id) = self.timers.once(timeout, Job::new(move || ids.retry_refill(request_id))) {
            let mut retry_timer = retry_timer.lock();
            // The waiter may have completed before its timer was set.
            if matches!(*retry_timer, RetryTimer::Cancelled) {
                drop(retry_timer);
                let _cancelled = self.timers.cancel(timer_id);
            } else {
                *retry_timer = RetryTimer::Armed(timer_id);
            }
        }

        if needs_refill {
            self.refill(request_id, 1);
        }
    }

    /// Starts another refill if `request_id` is still the pending request.
    ///
    /// A late response to the earlier request is safe, because each request reserves a different block.
    fn retry_refill(&self, request_id: u64) {
        let mut block = self.block.lock();
        if block.is_refilling && block.request_id == request_id {
            let request_id = block.begin_refill();
            drop(block);
            self.refill(request_id, 1);
        }
    }

    fn refill(&self, request_id: u64, attempts: u32) {
        let ids = self.clone();
        let found = Done::new(move |found: Result<Option<Versioned>, StoreError>| {
            let (expected, next) = match found {
                Ok(None) => (Expected::Absent, 0),
                Ok(Some(stored)) => match <[u8; 8]>::try_from(&stored.value[..]).map(i64::from_le_bytes) {
                    Ok(next) if (0..i64::MAX - BLOCK_SIZE).contains(&next) => {
                        (Expected::Version(stored.version), next)
                    }
                    _ => return ids.finish_refill(request_id, &Err(StoreError::Invalid(INVALID_NEXT_ID))),
                },
                Err(error) => return ids.finish_refill(request_id, &Err(error)),
            };
            ids.commit_block(expected, next, (request_id, attempts));
        });

        contained(|| self.metadata.get(NEXT_LEDGER_KEY, found));
    }

    fn commit_block(&self, expected: Expected, next: i64, (request_id, attempts): (u64, u32)) {
        let ids = self.clone();
        let block = self.block.lock();
        let above = block.waiters.iter().map(|(wanted, ..)| wanted.above).max().unwrap_or(-1);
        let first = next.max(above + 1).max(block.floor).max(block.available.ids.end);
        drop(block);

        let end = first + BLOCK_SIZE;
        let reserved = Reserved { ids: first..end, takeovers: self.takeovers() };
        let value = Some(Bytes::copy_from_slice(&end.to_le_bytes()));

        let written = Done::new(move |written: Result<Vec<_>, StoreError>| match written {
            Ok(_) => ids.finish_refill(request_id, &Ok(reserved)),
            // Another request reserved this block first.
            Err(StoreError::Conflict { .. }) if attempts < MAX_ATTEMPTS => {
                ids.back_off(request_id, attempts);
            }
            Err(error) => ids.finish_refill(request_id, &Err(error)),
        });

        let change = Change { key: NEXT_LEDGER_KEY.to_owned(), expected, value };
        contained(|| self.metadata.commit(vec![change], written));
    }

    /// Starts the next attempt after a random delay, so that competing factories stop colliding.
    fn back_off(&self, request_id: u64, attempts: u32) {
        let Some(doublings) = attempts.checked_sub(IMMEDIATE_ATTEMPTS) else {
            return self.refill(request_id, attempts + 1);
        };

        // The clock is the source of randomness, which keeps simulations reproducible.
        let mut hasher = DefaultHasher::new();
        contained(|| (self.clock.wall(), self.clock.now().as_nanos(), attempts).hash(&mut hasher));
        let fraction = u32::try_from(hasher.finish() >> 48).unwrap_or(0);
        let delay = BACKOFF[0].saturating_mul(1 << doublings).min(BACKOFF[1]) * fraction / (1 << 16);

        let ids = self.clone();
        // If the timer is rejected or cancelled, dropping the callback fails the waiters.
        let resume = Done::new(move |fired: Result<(), StoreError>| match fired {
            Ok(()) => ids.refill(request_id, attempts + 1),
            Err(error) => ids.finish_refill(request_id, &Err(error)),
        });
        let _timer = self.timers.once(delay, Job::new(move || resume.complete(Ok(()))));
    }

    /// Installs the new block and serves the waiters, or fails them with the error.
    ///
    /// A waiter that the block cannot serve starts another refill.
    fn finish_refill(&self, request_id: u64, result: &Result<Reserved, StoreError>) {
        let mut block = self.block.lock();
        if result.is_err() && request_id != block.request_id {
            // A newer request has superseded this one.
            return;
        }

        block.is_refilling = false;
        let waiters = std::mem::take(&mut block.waiters);
        // The block of a late response may precede the current one, and IDs must not go backwards.
        if let Ok(reserved) = result
            && reserved.ids.start >= block.available.ids.end
        {
            block.available = reserved.clone();
        }
        drop(block);

        for (wanted, timeout, done) in waiters {
            match result {
                Ok(_) => self.allocate(wanted, timeout, done),
                Err(error) => done.complete(Err(error.clone())),
            }
        }
    }
}
