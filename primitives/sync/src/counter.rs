//! An atomic counter for statistics.

use crate::atomic::{AtomicU64, Ordering};

/// A `u64` statistic that any thread can read or update.
///
/// All operations use [`Ordering::Relaxed`], so a counter cannot be used to synchronize threads.
///
/// ```
/// let delivered = folio_sync::Counter::default();
/// delivered.set(2);
/// delivered.add(3);
/// assert_eq!(delivered.get(), 5);
/// ```
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `amount`, wrapping around on overflow.
    #[inline]
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Subtracts `amount`, wrapping around on overflow.
    #[inline]
    pub fn subtract(&self, amount: u64) {
        self.add(amount.wrapping_neg());
    }

    /// Replaces the current value.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
