//! Spin hints for short busy-wait loops.

#[cfg(loom)]
use loom::hint as raw;
#[cfg(shuttle)]
use shuttle::hint as raw;
#[cfg(not(any(loom, shuttle)))]
use std::hint as raw;

/// Signals to the processor, or to loom or shuttle, that the current thread is busy-waiting.
#[inline]
pub fn spin_loop() {
    #[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
    crate::test_util::idle::note_spin();
    raw::spin_loop();
}

/// Exponential backoff for compare-and-swap retry loops.
///
/// Pausing after a failure lets the competing thread keep the cache line for a while. The first wait issues
/// one spin hint, and each later wait doubles that, up to 64. Under loom and shuttle, which do not model
/// time, waiting does nothing.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Backoff {
    step: u32,
}

impl Backoff {
    /// Creates a backoff that starts at the shortest delay.
    pub fn new() -> Self {
        Self::default()
    }

    /// Spins for the current delay, then doubles it up to the maximum.
    #[inline]
    pub fn wait(&mut self) {
        if cfg!(any(loom, shuttle)) {
            return;
        }
        for _ in 0..1_u32 << self.step {
            raw::spin_loop();
        }
        self.step = (self.step + 1).min(6);
    }
}
