//! Tests of the log and metadata stores, in memory and on real and simulated disks.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

// These run no unsafe code, and their repairs use redb.
#[cfg(not(any(tsan, asan)))]
mod archive;
#[cfg(not(any(tsan, asan)))]
mod backup;
mod blocked_disk;
#[cfg(all(unix, not(any(tsan, asan))))]
mod children;
mod compaction;
// Too slow under AddressSanitizer, and these histories run no unsafe code.
#[cfg(not(asan))]
mod crash;
mod damage;
mod direct_writes;
mod failures;
mod file;
mod full_disk;
mod repeated_crashes;
// ThreadSanitizer reports races inside the libraries that redb and child processes use.
mod directory;
#[cfg(not(any(tsan, asan)))]
mod inspect;
mod large_entries;
mod memory;
mod memory_durability;
#[cfg(not(any(tsan, asan)))]
mod misplaced;
mod mixed_files;
mod open_files;
mod opening;
#[cfg(not(any(tsan, asan)))]
mod panics;
#[cfg(not(any(tsan, asan)))]
#[path = "../common/process.rs"]
mod process;
#[cfg(not(any(tsan, asan)))]
mod redb;
mod reexports;
mod reuse;
mod support;
