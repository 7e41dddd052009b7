//! Tests of write-ahead logs, on real and simulated disks.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests run on real threads")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod backup;
mod batches;
mod blocking;
mod changes;
#[cfg(unix)]
mod children;
mod closing;
mod damage;
mod directories;
mod failed_appends;
mod followers;
#[cfg(not(any(asan, tsan)))]
mod full_disk;
mod hooked;
mod large_writes;
mod last_writes;
mod migration;
mod mixing;
mod opening;
mod pipelining;
// Too slow under the sanitizers, and these histories run no unsafe code but the cache's.
#[cfg(not(any(asan, tsan)))]
mod power_loss;
mod read_only;
mod second_crash;
#[cfg(not(any(asan, tsan)))]
mod settling;
#[cfg(not(any(asan, tsan)))]
mod space;
mod stats;
mod support;
mod without_sync;
