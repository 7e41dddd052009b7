//! The atomic state word that records requests for eviction passes and allows one job at a time.

use folio_sync::atomic::{AtomicU32, Ordering};

/// An eviction job is queued or running.
const QUEUED: u32 = 1;
/// The manager is closed, so no pass may start.
const CLOSED: u32 = 2;
/// Requests a pass that evicts entries older than the TTL.
pub(super) const TICK: u32 = 4;
/// Requests a pass because the charged weight may exceed the high watermark.
pub(super) const PRESSURE: u32 = 8;

pub(super) struct Word(AtomicU32);

impl Word {
    pub(super) fn new() -> Self {
        Self(AtomicU32::new(0))
    }

    /// Requests a pass. Returns `true` if the caller must submit the job.
    #[must_use = "eviction stops if this returns `true` and the job is not submitted"]
    pub(super) fn demand(&self, request: u32) -> bool {
        // Release: publishes the charged weight. Pairs with the Acquire in `begin`.
        self.0.fetch_or(QUEUED | request, Ordering::Release) & (QUEUED | CLOSED) == 0
    }

    /// Clears and returns the request flags at the start of a pass. Returns `None` if the manager is closed.
    pub(super) fn begin(&self) -> Option<u32> {
        // Acquire: sees the weight charged before the request, and the effects of the previous pass. Pairs
        // with the Release in `demand`, and in `end` and `abandon`, whose release sequence `demand`
        // continues.
        let word = self.0.fetch_and(QUEUED | CLOSED, Ordering::Acquire);
        (word & CLOSED == 0).then_some(word & !QUEUED)
    }

    /// Tries to end the job. Returns `false` if another pass was requested or the manager is closed.
    pub(super) fn end(&self) -> bool {
        // Release: orders this pass before the next one. Pairs with the Acquire in `begin`. Relaxed on
        // failure, because the caller then calls `begin`.
        self.0.compare_exchange(QUEUED, 0, Ordering::Release, Ordering::Relaxed).is_ok()
    }

    /// Ends the job and discards any pending requests.
    pub(super) fn abandon(&self) {
        // Release: as in `end`.
        self.0.fetch_and(CLOSED, Ordering::Release);
    }

    pub(super) fn close(&self) {
        // Relaxed: the flag publishes no other data.
        self.0.fetch_or(CLOSED, Ordering::Relaxed);
    }

    pub(super) fn is_closed(&self) -> bool {
        // Relaxed: the flag publishes no other data.
        self.0.load(Ordering::Relaxed) & CLOSED != 0
    }
}
