//! An executor that passes the queue's tasks to a handler, in one job for each batch.

pub(crate) mod builder;
mod driver;
pub(crate) mod executor;
#[cfg(all(any(unix, windows), not(any(loom, shuttle))))]
mod exit;
mod runner;
pub(crate) mod traits;
