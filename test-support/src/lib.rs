//! Helpers shared by the tests of the Folio workspace.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "test helpers are not model-checked")]

mod size;
mod temp_dir;

use std::time::Duration;

pub use size::{count, env_number, quick_or_long};
pub use temp_dir::TempDir;

/// How long a test waits for an event before it reports a hang.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);
