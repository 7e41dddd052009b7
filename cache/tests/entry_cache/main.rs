//! Reads of a ledger through its cache, and what bounds them: the budget, the permits, and the cursors that still have to come.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and their helpers unwrap as they do"
)]

mod active_cursors;
mod bytes_in_flight;
mod common;
mod entries;
mod manager;
mod manager_threads;
#[cfg(feature = "bytes")]
mod payloads;
mod pending;
mod permits;
// ThreadSanitizer has nothing to see in one thread, and does not see into the locks of what runs it.
#[cfg(not(tsan))]
mod permits_properties;
mod permits_stalled;
mod reads;
mod reexports;
mod storage;
#[cfg(feature = "bytes")]
mod threads;
