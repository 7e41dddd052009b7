//! The atomic state word of the read permits.

use folio_sync::atomic::{AtomicU64, Ordering};

/// Disables the lock-free path. Set while requests are queued, and permanently after closing.
const HELD_UP: u64 = 1 << 63;

/// The maximum number of bytes in use, which is also the mask of the byte count.
pub(super) const MAX_BYTES: u64 = HELD_UP - 1;

/// The number of bytes in use and the `HELD_UP` flag.
///
/// All accesses are `Relaxed` because the word publishes no other data. It is changed only by
/// read-modify-writes.
pub(super) struct Word(AtomicU64);

/// Returns `true` if `bytes` more bytes fit within `budget`.
fn fits(word: u64, bytes: u64, budget: u64) -> bool {
    budget.checked_sub(word & MAX_BYTES).is_some_and(|available| bytes <= available)
}

impl Word {
    pub(super) fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Applies `change` atomically. Returns the previous value, as `Err` if `change` returned `None`.
    fn change(&self, change: impl FnMut(u64) -> Option<u64>) -> Result<u64, u64> {
        // Relaxed (both): see `Word`.
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, change)
    }

    /// Reserves `bytes` if they fit and `HELD_UP` is clear. Returns `true` on success.
    pub(super) fn take(&self, bytes: u64, budget: u64) -> bool {
        self.change(|word| (word & HELD_UP == 0 && fits(word, bytes, budget)).then(|| word + bytes)).is_ok()
    }

    /// Reserves `bytes` and returns `true` if they fit. Otherwise sets `HELD_UP` and returns `false`.
    ///
    /// The caller must hold the lock, and the queue must be empty.
    pub(super) fn take_or_hold_up(&self, bytes: u64, budget: u64) -> bool {
        let next = |word| Some(if fits(word, bytes, budget) { word + bytes } else { word | HELD_UP });
        self.change(next).is_ok_and(|word| fits(word, bytes, budget))
    }

    /// Reserves `bytes` for the first waiter and returns `true` if they fit. The caller must hold the lock.
    pub(super) fn grant(&self, bytes: u64, budget: u64) -> bool {
        self.change(|word| fits(word, bytes, budget).then(|| word + bytes)).is_ok()
    }

    /// Releases `bytes`. Returns `true` if requests may be waiting.
    pub(super) fn give_back(&self, bytes: u64) -> bool {
        // Relaxed: see `Word`.
        self.0.fetch_sub(bytes, Ordering::Relaxed) & HELD_UP != 0
    }

    /// Clears `HELD_UP` once the queue is empty. The caller must hold the lock.
    pub(super) fn clear_held_up(&self) {
        // Relaxed: see `Word`.
        self.0.fetch_and(MAX_BYTES, Ordering::Relaxed);
    }

    /// Sets `HELD_UP`, so that new requests take the lock. The caller must hold the lock.
    pub(super) fn hold_up(&self) {
        // Relaxed: see `Word`.
        self.0.fetch_or(HELD_UP, Ordering::Relaxed);
    }

    /// Returns the number of bytes in use.
    pub(super) fn in_use(&self) -> u64 {
        // Relaxed: see `Word`.
        self.0.load(Ordering::Relaxed) & MAX_BYTES
    }
}
