//! Benchmarks of the Folio crates, and the command that checks them against targets.
//!
//! Timings on a shared machine drift by more than the differences of interest. The [`runner`] therefore
//! interleaves the cases of a comparison in one process and reports the median of their per-round ratios.
//!
//! ```text
//! cargo run --release -p folio-benches -- ratios                # all groups
//! cargo run --release -p folio-benches -- ratios handover       # one group
//! cargo run --release -p folio-benches -- ratios pulsar         # after benches/java/build
//! cargo run --release -p folio-benches --features wal-peers -- ratios wal
//! cargo run --release -p folio-benches -- ratios --smoke        # short run; checks allocations only
//! cargo run --release -p folio-benches -- open-large --dir DIR  # recovery of 1 GiB and 10 GiB logs
//! cargo run --release -p folio-benches -- cold-read --dir DIR   # publish latency during backlog reads
//! cargo run --release -p folio-benches -- ledgers --dir DIR     # a log with 10 million ledgers
//! cargo bench -p folio-benches-compare                          # the libraries' Criterion benchmarks
//! cargo bench -p folio-benches-compare -- cache                 # those whose name contains "cache"
//! cargo bench -p folio-benches-compare -- --test                # one short trial of each
//! ```
//!
//! Without `-p`, the other crates can enable test pause points in the measured code. `cargo bench`
//! then prints a note, and timed `ratios` runs refuse to start.
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmarks are not model-checked, so they use std threads, atomics and clocks"
)]

pub mod cold_read;
pub mod groups;
pub mod many_ledgers;
pub mod open_large;
pub mod selftest;

use folio_benches_libraries::fixtures;
pub use folio_benches_libraries::runner;

/// Includes the example in `docs/library/log.md` as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/log.md")]
struct WriteAheadLogs;

/// Includes the examples in `docs/library/storage.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/storage.md")]
struct Storage;

/// Includes the examples in `docs/library/replication.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/replication.md")]
struct Replication;

/// Includes the examples in the root README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
