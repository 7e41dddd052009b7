//! Tests of the in-memory stores, the metadata file, backups, inspection and repair.
//!
//! The tests that need only the file store are in `folio-log`.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

// These run no unsafe code, and their repairs use redb.
#[cfg(not(any(tsan, asan)))]
mod archive;
#[cfg(not(any(tsan, asan)))]
mod backup;
#[cfg(all(unix, not(any(tsan, asan))))]
mod children;
// ThreadSanitizer reports races inside the libraries that redb and child processes use.
#[cfg(not(any(tsan, asan)))]
mod inspect;
mod memory;
#[cfg(not(any(tsan, asan)))]
mod misplaced;
mod opening;
#[cfg(not(any(tsan, asan)))]
mod panics;
#[cfg(not(any(tsan, asan)))]
#[path = "../common/process.rs"]
mod process;
#[cfg(not(any(tsan, asan)))]
mod redb;
mod reexports;
mod support;
