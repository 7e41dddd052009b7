//! Managed ledgers and durable cursors, from opening to deletion, on stores with injected faults.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod append;
// Some modules are excluded under ThreadSanitizer. Most of their tests are single-threaded, and the rest
// would report races inside redb and the standard library's channels.
#[cfg(not(tsan))]
mod commit_limits;
#[cfg(not(tsan))]
mod cursors;
#[cfg(not(tsan))]
mod embedded;
mod failed_appends;
mod handles;
mod harness;
#[cfg(not(tsan))]
mod ids;
mod lifecycle;
#[cfg(not(tsan))]
mod long_list;
mod next_entries;
mod open;
mod panics;
mod payloads;
#[cfg(not(tsan))]
#[path = "../common/process.rs"]
mod process;
#[cfg(not(tsan))]
mod random_faults;
mod read;
#[cfg(not(tsan))]
mod reentrancy;
mod remote;
#[cfg(not(tsan))]
mod retention;
mod rollover;
#[path = "../common/scoped_log.rs"]
mod scoped_log;
mod space;
#[cfg(not(tsan))]
mod threads;
#[cfg(not(tsan))]
mod timeouts;
mod trim;
mod unlisted;
