//! A count of bytes in flight that pauses callers at a limit, and resumes them at half of it.
//!
//! # Guarantees
//! *Bound.* The bytes in flight exceed the limit by no more than the acquisitions whose callers are waiting.
//!
//! *No lost resume.* After `wait`, some call runs its `resume`, at the latest when nothing is in flight.
//!
//! *Sharing.* A thread writes to the shared word about once per *chunk* of bytes, which is 1/1024 of the
//! limit and at most 1 MiB. All operations are lock-free, and none allocates.
//!
//! # Protocol
//! One word holds a waiter flag and the *reserved* bytes: those in flight, plus the threads' *credit*.
//!
//! - `acquire` uses the thread's credit. If that is too small, it reserves the bytes in the word, with one
//!   more chunk as credit if that fits within the limit.
//! - `release` adds to the thread's credit, and subtracts any excess from the word.
//! - `wait` sets the flag. It, or the subtraction that later reaches half of the limit, clears the flag, and
//!   the thread that clears it resumes all waiters. All credit together is less than half of the limit, so
//!   such a subtraction always follows.
//!
//! # Orderings
//! Setting the flag (`Release`) pairs with clearing it (`Acquire`), so the thread that resumes the waiters
//! finds all of them. The count is `Relaxed`, because it publishes no other data.
//!
//! # Limits
//! Credit counts as in flight, so callers are paused earlier and resumed later than with an exact count: by up
//! to 1/512 of the limit per thread, and by up to 1/8 in total.

use super::Credit;
use crate::atomic::{AtomicU64, Ordering};
use crate::step;

/// Set while a caller waits.
const HAS_WAITERS: u64 = 1;

/// A chunk is the limit divided by this value.
const CHUNKS: u64 = 1024;

/// The largest chunk, which keeps the word from overflowing if the limit is huge.
const MAX_CHUNK: u64 = 1 << 20;

const _: () = assert!(Credit::max_total(1) < CHUNKS / 2, "unused credit must not keep a waiter paused");

/// Counts the bytes that any threads acquire and release, against a limit.
///
/// Each operation takes a function `resume`, which it may call, and which must then resume all waiters.
#[derive(Debug)]
pub struct Watermark {
    /// The reserved bytes multiplied by 2, with [`HAS_WAITERS`] in the lowest bit.
    word: AtomicU64,
    credit: Credit,
    max_bytes: u64,
}

impl Watermark {
    /// Creates a count of 0 with the limit `max_bytes`.
    pub fn new(max_bytes: u64) -> Self {
        Self { word: AtomicU64::new(0), credit: Credit::default(), max_bytes }
    }

    /// Adds `bytes` to the count. Returns `true` if the caller must [wait](Self::wait) before it adds more.
    #[inline]
    pub fn acquire(&self, bytes: u64, resume: impl FnOnce()) -> bool {
        !self.credit.take(bytes) && self.reserve(bytes, resume)
    }

    /// Subtracts `bytes`, which any thread has acquired, from the count.
    #[inline]
    pub fn release(&self, bytes: u64, resume: impl FnOnce()) {
        let excess = self.credit.put(bytes, self.chunk());
        if excess == 0 {
            return;
        }
        // Relaxed: the count publishes no other data, and `resume_if_low` synchronizes.
        let word = self.word.fetch_sub(2 * excess, Ordering::Relaxed);
        if word & HAS_WAITERS != 0 {
            self.resume_if_low(word / 2 - excess, resume);
        }
    }

    /// Announces a waiter, which the caller has already stored where every `resume` finds it.
    pub fn wait(&self, resume: impl FnOnce()) {
        // Release: publishes the waiter. Pairs with the Acquire in `resume_if_low`.
        let word = step!("watermark.wait", self.word.fetch_or(HAS_WAITERS, Ordering::Release));
        self.resume_if_low(word / 2, resume);
    }

    /// Returns the bytes in flight plus the threads' credit.
    pub fn reserved(&self) -> u64 {
        // Relaxed: the count publishes no other data.
        self.word.load(Ordering::Relaxed) / 2
    }

    #[inline]
    fn chunk(&self) -> u64 {
        MAX_CHUNK.min(self.max_bytes / CHUNKS)
    }

    /// Reserves `bytes`, and a chunk of credit if it fits. Returns `true` if the limit is then exceeded.
    #[cold]
    fn reserve(&self, bytes: u64, resume: impl FnOnce()) -> bool {
        let chunk = self.chunk();
        let spare = |word: u64| if word / 2 + bytes + chunk <= self.max_bytes { chunk } else { 0 };
        let add = |word| Some(word + 2 * (bytes + spare(word)));
        // Relaxed: the count publishes no other data.
        let (Ok(word) | Err(word)) =
            step!("watermark.reserve", self.word.try_update(Ordering::Relaxed, Ordering::Relaxed, add));
        self.release(spare(word), resume);
        word / 2 + bytes > self.max_bytes
    }

    /// Clears the waiter flag if `reserved` is at most half of the limit, and calls `resume` if it was set.
    #[cold]
    fn resume_if_low(&self, reserved: u64, resume: impl FnOnce()) {
        // Acquire: pairs with the Release in `wait`.
        let take_flag = || self.word.fetch_and(!HAS_WAITERS, Ordering::Acquire) & HAS_WAITERS != 0;
        if reserved <= self.max_bytes / 2 && take_flag() {
            resume();
        }
    }
}
