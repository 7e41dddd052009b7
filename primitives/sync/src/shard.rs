//! State that is split between threads, so that they do not write to the same cache line.
//!
//! This module serves Folio's other crates, and is not part of the public API.

mod credit;
#[cfg(all(test, loom))]
mod models;
#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
mod watermark;

use credit::Credit;
pub use watermark::Watermark;

/// The number of shards. It is small under a model checker, so that three threads share one.
const SHARDS: usize = if cfg!(any(loom, shuttle)) { 2 } else { 64 };

/// A value that has a cache line to itself, and the adjacent line that processors prefetch with it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

/// One value for each of 64 shards, to which threads are assigned in turn.
///
/// A thread always gets the same shard, but other threads may get it too.
///
/// # Memory
/// At least 8 KiB.
#[derive(Debug)]
pub struct Sharded<T> {
    shards: Box<[Padded<T>; SHARDS]>,
    threads: Threads,
}

impl<T> Sharded<T> {
    /// Calls `make` for the value of each shard.
    pub fn new(mut make: impl FnMut() -> T) -> Self {
        Self { shards: Box::new(std::array::from_fn(|_| Padded(make()))), threads: Threads::default() }
    }

    /// Returns the value of the current thread's shard.
    #[inline]
    pub fn local(&self) -> &T {
        &self.shards[self.threads.current() % SHARDS].0
    }

    /// Returns the values of all shards, always in the same order.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.shards.iter().map(|shard| &shard.0)
    }
}

/// Numbers threads in the order in which they first ask.
#[derive(Debug, Default)]
struct Threads {
    /// A model checker needs the same numbers in each execution, which a process-wide counter would not give.
    #[cfg(any(loom, shuttle))]
    seen: std::sync::Mutex<Vec<crate::thread::ThreadId>>,
}

impl Threads {
    #[cfg(not(any(loom, shuttle)))]
    #[inline]
    #[expect(clippy::unused_self, reason = "only a model checker numbers threads per instance")]
    fn current(&self) -> usize {
        use crate::atomic::{AtomicUsize, Ordering};

        static NEXT: AtomicUsize = AtomicUsize::new(0);
        std::thread_local! {
            // Relaxed: the counter publishes no other data. The value has no destructor, so it remains
            // accessible while the thread exits.
            static NUMBER: usize = NEXT.fetch_add(1, Ordering::Relaxed);
        }
        NUMBER.with(|number| *number)
    }

    #[cfg(any(loom, shuttle))]
    fn current(&self) -> usize {
        let id = crate::thread::current().id();
        let mut seen = self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        seen.iter().position(|other| *other == id).unwrap_or_else(|| {
            seen.push(id);
            seen.len() - 1
        })
    }
}
