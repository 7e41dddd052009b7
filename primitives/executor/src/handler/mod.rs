//! An executor that passes the queue's tasks to a handler, in one job for each batch.

pub(crate) mod builder;
mod driver;
pub(crate) mod executor;
mod exit;
mod runner;
pub(crate) mod traits;
