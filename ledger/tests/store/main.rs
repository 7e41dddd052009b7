//! The stores, in memory and in files: what they keep, on disks of all kinds.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod blocked;
mod compaction;
// Thousands of histories; they run no unsafe code.
#[cfg(not(asan))]
mod crash;
mod crash_again;
mod damage;
mod failures;
mod file;
mod full;
// What redb and child processes stand on reports itself under ThreadSanitizer.
#[cfg(not(any(tsan, asan)))]
mod inspect;
mod layer;
mod level_memory;
mod memory;
mod open_files;
mod opening;
#[cfg(not(any(tsan, asan)))]
mod panics;
#[cfg(not(any(tsan, asan)))]
#[path = "../common/process.rs"]
mod process;
#[cfg(not(any(tsan, asan)))]
mod redb;
mod reuse;
mod support;
