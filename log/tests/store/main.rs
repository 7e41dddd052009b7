//! Tests of the file store, on real and simulated disks.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

// These run no unsafe code.
#[cfg(not(any(tsan, asan)))]
mod archive;
mod blocked_disk;
mod compaction;
// Too slow under AddressSanitizer, and these histories run no unsafe code.
#[cfg(not(asan))]
mod crash;
mod damage;
mod direct_writes;
mod directory;
mod failures;
mod file;
mod full_disk;
mod large_entries;
mod memory_durability;
mod mixed_files;
mod open_files;
mod opening;
mod repeated_crashes;
mod reuse;
mod support;
