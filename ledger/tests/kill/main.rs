//! Processes that are killed, again and again: nothing that they were answered is lost.
// What redb and the child processes stand on reports itself under ThreadSanitizer.
#![cfg(not(any(loom, shuttle, tsan, asan)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod child;
mod compaction;
mod cursors;
mod managed;
#[path = "../common/process.rs"]
mod process;
mod store;
