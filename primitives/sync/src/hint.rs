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
