//! Managed ledgers from their first opening to their end, and what cursors keep, over stores that fail when the test says.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod append;
// In most of these one thread does all, and ThreadSanitizer has nothing to see; in the others it would report what redb and channels stand on.
#[cfg(not(tsan))]
mod cursors;
#[cfg(not(tsan))]
mod embedded;
mod end;
#[cfg(not(tsan))]
mod ids;
#[cfg(not(tsan))]
mod limits;
#[cfg(not(tsan))]
mod long_list;
#[cfg(not(tsan))]
mod nested;
mod open;
mod panics;
#[cfg(not(tsan))]
#[path = "../common/process.rs"]
mod process;
mod read;
mod remote;
mod roll;
#[path = "../common/scoped_log.rs"]
mod scoped_log;
mod space;
#[cfg(not(tsan))]
mod stuck;
#[cfg(not(tsan))]
mod threads;
mod trim;
#[cfg(not(tsan))]
mod truth;
mod unlisted;
mod world;
