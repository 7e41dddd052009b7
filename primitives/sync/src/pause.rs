//! Pause points, where a test can stop a thread before or after a named step.
//!
//! Production code names its steps with [`step!`](crate::step), and tests control them through
//! `test_util::pause`. With `Model::at_every_step`, loom explores the interleavings of the steps. Without the
//! `test-util` feature, a step only evaluates its expression.

/// Evaluates an expression as a named step and returns its value: `step!("queue.claim", expression)`.
///
/// A test can pause a thread immediately before or after the step.
#[macro_export]
macro_rules! step {
    ($name:literal, $step:expr) => {{
        $crate::pause::before($name);
        let result = $step;
        $crate::pause::after($name);
        result
    }};
}

/// Whether pause points are enabled in this build.
///
/// If `true`, every step costs two relaxed loads and branches, and more after a test creates a `Stop`.
pub const COMPILED_IN: bool = cfg!(all(feature = "test-util", not(any(loom, shuttle))));

/// Blocks if a test has asked the current thread to pause before `step`.
#[inline]
pub fn before(step: &'static str) {
    #[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
    crate::test_util::pause::reached(step, crate::test_util::pause::When::Before);
    #[cfg(all(feature = "test-util", loom))]
    crate::test_util::pulse::beat();
    #[cfg(any(not(feature = "test-util"), loom, shuttle))]
    let _ = step;
}

/// Blocks if a test has asked the current thread to pause after `step`.
#[inline]
pub fn after(step: &'static str) {
    #[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
    crate::test_util::pause::reached(step, crate::test_util::pause::When::After);
    #[cfg(all(feature = "test-util", loom))]
    crate::test_util::pulse::beat();
    #[cfg(any(not(feature = "test-util"), loom, shuttle))]
    let _ = step;
}
