//! Amounts that threads have reserved from a shared counter, and use without accessing that counter.
//!
//! # Guarantees
//! Each unit that is put in is handed out exactly once. A shard holds at most two chunks. All operations are
//! lock-free, and none allocates.
//!
//! # Protocol
//! Each shard is one word, which every operation changes with a single read-modify-write.
//!
//! # Orderings
//! All accesses are `Relaxed`, because an amount publishes no other data.
//!
//! # Limits
//! A thread cannot use the credit of another shard, so the owner of the counter must tolerate
//! [`max_total`](Credit::max_total) being reserved and unused.

use super::{SHARDS, Sharded};
use crate::atomic::{AtomicU64, Ordering};

/// The unused part of what each thread has reserved from a shared counter.
#[derive(Debug)]
pub(super) struct Credit(Sharded<AtomicU64>);

impl Default for Credit {
    fn default() -> Self {
        Self(Sharded::new(AtomicU64::default))
    }
}

impl Credit {
    /// Returns the maximum credit of all threads together, if no call of [`put`](Self::put) exceeds `chunk`.
    pub(super) const fn max_total(chunk: u64) -> u64 {
        2 * chunk * SHARDS as u64
    }

    /// Takes `amount` from the current thread's credit. Returns `false`, and takes nothing, if there is less.
    #[inline]
    pub(super) fn take(&self, amount: u64) -> bool {
        // Relaxed: see the module documentation.
        self.0
            .local()
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |held| held.checked_sub(amount))
            .is_ok()
    }

    /// Adds `amount` to the current thread's credit, and cuts that to `chunk` if it then exceeds two chunks.
    ///
    /// Returns what was cut, which the caller must return to the shared counter.
    #[inline]
    #[must_use = "the excess stays reserved until it is returned to the shared counter"]
    pub(super) fn put(&self, amount: u64, chunk: u64) -> u64 {
        let retained = |held: u64| if held + amount > 2 * chunk { chunk } else { held + amount };
        // Relaxed: see the module documentation.
        let (Ok(held) | Err(held)) =
            self.0.local().try_update(Ordering::Relaxed, Ordering::Relaxed, |held| Some(retained(held)));
        held + amount - retained(held)
    }

    /// Returns the credit of all threads, which must have been joined.
    #[cfg(all(test, loom))]
    pub(super) fn held(&self) -> u64 {
        // Relaxed: see the module documentation.
        self.0.all().map(|shard| shard.load(Ordering::Relaxed)).sum()
    }
}
