//! Helpers shared by the tests of the Folio workspace.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "test helpers are not model-checked")]

mod forward;
mod random;
mod size;
mod temp_dir;

use std::time::Duration;

pub use random::Random;
pub use size::{count, env_number, quick_or_long};
pub use temp_dir::TempDir;

/// How long a test waits for an event before it reports a hang.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it holds.
///
/// # Panics
/// Panics with `what` after [`HANG_TIMEOUT`].
#[track_caller]
#[allow(clippy::disallowed_methods, reason = "it waits for real threads")]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = std::time::Instant::now();
    while !condition() {
        assert!(start.elapsed() < HANG_TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}
