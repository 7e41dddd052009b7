//! A write-ahead log, for Raft or a database.
//!
//! The entries of a [`Log`] have consecutive indexes, and stay until you truncate them. A [`LogStore`] holds many
//! logs. Their pages have the examples.
#![forbid(unsafe_code)]

mod done;
#[doc(hidden)]
mod encoding;
mod future;
#[cfg(not(any(loom, shuttle)))]
mod log;
mod position;
pub mod storage;
mod task;
pub mod unstable;
#[cfg(not(any(loom, shuttle)))]
mod wait;

pub use future::Answer;
#[cfg(not(any(loom, shuttle)))]
pub use log::{
    Follower, Log, LogEntry, LogError, LogStore, LogStoreBuilder, Recovery, Salvage, SalvagedLog, WriteBatch,
};
#[cfg(not(any(loom, shuttle)))]
pub use wait::wait;
