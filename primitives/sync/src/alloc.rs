//! A global allocator that counts allocations and deallocations.
//!
//! It requires the `count-allocations` feature, and is unavailable under `--cfg loom` and `--cfg shuttle`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ops::Sub;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

const SHARDS: usize = 64;

#[repr(align(128))]
struct Shard {
    allocations: AtomicU64,
    frees: AtomicU64,
    allocated_bytes: AtomicU64,
    freed_bytes: AtomicU64,
}

static COUNTS: [Shard; SHARDS] = [const {
    Shard {
        allocations: AtomicU64::new(0),
        frees: AtomicU64::new(0),
        allocated_bytes: AtomicU64::new(0),
        freed_bytes: AtomicU64::new(0),
    }
}; SHARDS];

static NEXT: AtomicUsize = AtomicUsize::new(0);

static PAUSED: AtomicBool = AtomicBool::new(false);

std::thread_local! {
    /// This thread's shard index, or `SHARDS` if none has been assigned yet.
    static SHARD: Cell<usize> = const { Cell::new(SHARDS) };
}

fn shard() -> &'static Shard {
    // `SHARD` has no destructor, so it remains accessible during thread exit.
    let index = SHARD.with(|shard| {
        if shard.get() == SHARDS {
            // Relaxed: the counter only spreads threads evenly over the shards.
            shard.set(NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS);
        }
        shard.get()
    });
    &COUNTS[index]
}

/// An allocator wrapper that counts the allocations of all threads.
///
/// ```
/// use folio_sync::alloc::{self, Counting, Counts};
///
/// #[global_allocator]
/// static ALLOCATOR: Counting = Counting::system();
///
/// let before = Counts::now();
/// drop(std::hint::black_box(Box::new(7_u64)));
/// let during = Counts::now() - before;
/// assert_eq!((during.allocations, during.frees, during.allocated_bytes), (1, 1, 8));
///
/// alloc::pause();
/// let before = Counts::now();
/// drop(std::hint::black_box(Box::new(7_u64)));
/// assert_eq!(Counts::now() - before, Counts::default(), "not counted while paused");
/// alloc::resume();
/// ```
#[derive(Debug)]
pub struct Counting<A = System>(A);

impl Counting<System> {
    /// Creates a counting wrapper around the system allocator.
    pub const fn system() -> Self {
        Self(System)
    }
}

impl<A> Counting<A> {
    /// Creates a counting wrapper around `allocator`.
    pub const fn new(allocator: A) -> Self {
        Self(allocator)
    }
}

/// Pauses counting on all threads, so that timed code does not pay for counter updates.
pub fn pause() {
    // Relaxed: the flag publishes no data, and running threads may observe it late.
    PAUSED.store(true, Ordering::Relaxed);
}

/// Resumes counting after a [`pause`].
pub fn resume() {
    // Relaxed: as in `pause`.
    PAUSED.store(false, Ordering::Relaxed);
}

fn paused() -> bool {
    // Relaxed: as in `pause`.
    PAUSED.load(Ordering::Relaxed)
}

fn count_allocation(bytes: usize) {
    if paused() {
        return;
    }
    let shard = shard();
    // Relaxed: the counters publish no data. Readers synchronize with the measured threads separately.
    shard.allocations.fetch_add(1, Ordering::Relaxed);
    shard.allocated_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
}

fn count_free(bytes: usize) {
    if paused() {
        return;
    }
    let shard = shard();
    // Relaxed: as in `count_allocation`.
    shard.frees.fetch_add(1, Ordering::Relaxed);
    shard.freed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
}

// SAFETY: every call is forwarded unchanged to another `GlobalAlloc`. Counting neither allocates nor unwinds.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counting<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the inner call has the same contract, which the caller upholds.
        let block = unsafe { self.0.alloc(layout) };
        if !block.is_null() {
            count_allocation(layout.size());
        }
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the inner call has the same contract, which the caller upholds.
        let block = unsafe { self.0.alloc_zeroed(layout) };
        if !block.is_null() {
            count_allocation(layout.size());
        }
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the inner call has the same contract, which the caller upholds.
        let moved = unsafe { self.0.realloc(block, layout, new_size) };
        if !moved.is_null() {
            count_free(layout.size());
            count_allocation(new_size);
        }
        moved
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_free(layout.size());
        // SAFETY: the inner call has the same contract, which the caller upholds.
        unsafe { self.0.dealloc(block, layout) }
    }
}

/// A snapshot of the allocation counters.
///
/// Subtract an earlier snapshot to get the activity between the two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Blocks allocated. A reallocation counts as one allocation and one free.
    pub allocations: u64,
    /// Blocks freed.
    pub frees: u64,
    /// Bytes allocated.
    pub allocated_bytes: u64,
    /// Bytes freed.
    pub freed_bytes: u64,
}

impl Counts {
    /// Returns the totals for all threads, which are zero unless [`Counting`] is the global allocator.
    ///
    /// Concurrent allocations may be missed. Join or otherwise synchronize with the measured threads first.
    pub fn now() -> Self {
        let mut sum = Self::default();
        for shard in &COUNTS {
            // Relaxed: as in `count_allocation`.
            sum.allocations += shard.allocations.load(Ordering::Relaxed);
            sum.frees += shard.frees.load(Ordering::Relaxed);
            sum.allocated_bytes += shard.allocated_bytes.load(Ordering::Relaxed);
            sum.freed_bytes += shard.freed_bytes.load(Ordering::Relaxed);
        }
        sum
    }

    /// Returns the bytes allocated minus the bytes freed.
    pub fn live_bytes(&self) -> i64 {
        self.allocated_bytes.cast_signed() - self.freed_bytes.cast_signed()
    }
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            allocations: self.allocations - earlier.allocations,
            frees: self.frees - earlier.frees,
            allocated_bytes: self.allocated_bytes - earlier.allocated_bytes,
            freed_bytes: self.freed_bytes - earlier.freed_bytes,
        }
    }
}
